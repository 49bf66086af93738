// The text of documents that are being edited, and its way to the nodes: check, review, apply.
// A draft is only in this tab's memory. It stays while other pages are looked at.

import { api } from "../address.js";
import { asApiError, send } from "../api.js";
import { redraw, reread } from "../reading.js";
import { changeQuery, expecting } from "./report.js";

/** @import { ApiError } from "../api.js" */
/** @import { ChangeReport, Fields, Files } from "../types.js" */

/**
 * @typedef {object} Draft
 * @property {string} name
 * @property {string | null} base the revision from which it was made; `null` for a new document
 * @property {string} main
 * @property {Files} served the files of that revision
 * @property {Files} files
 * @property {number} loads grows when the text is replaced, and not when it is typed
 * @property {{ report?: ChangeReport, error?: ApiError }} [checked] of an earlier text while `isChecking`
 * @property {boolean} [isChecking]
 * @property {{ files: Files, report?: ChangeReport, error?: ApiError }} [review]
 * @property {{ since: number, stop: () => void }} [applying]
 * @property {ChangeReport} [applied]
 */

/** The check begins so long after the last key. */
const TYPING_MS = 600;

/** @type {Map<string, Draft>} */
const drafts = new Map();
let loads = 0;

/** @param {Draft} draft */
export const isEdited = ({ served, files }) => Object.keys(files).some((path) => files[path] !== served[path]);

/** @param {string} name */
export const draftOf = (name) => drafts.get(name);

export const editedNames = () => [...drafts.values()].filter(isEdited).map(({ name }) => name);

export const forgetDrafts = () => drafts.clear();

/**
 * Begins anew from what is served.
 * @param {{ name: string, base: string | null, main: string, served: Files }} from
 */
export function load({ name, base, main, served }) {
  const applied = drafts.get(name)?.applied;
  /** @type {Draft} */
  const draft = { name, base, main, served, files: served, loads: ++loads, applied: applied?.revision === base ? applied : undefined };
  drafts.set(name, draft);
  return draft;
}

/**
 * @param {Draft} draft
 * @param {boolean} impact
 * @returns {Promise<{ report?: ChangeReport, error?: ApiError }>}
 */
const compare = ({ name, main, files }, impact) =>
  send("POST", api(["documents", name, "diff"], { impact }), { main, files }).then((report) => ({ report }), (thrown) => ({ error: asApiError(thrown) }));

/**
 * Checks the text once it has not changed for a moment. Only one check is under way at a time.
 * @param {Draft} draft
 */
async function check(draft) {
  if (draft.isChecking) return;
  draft.isChecking = true;
  for (let seen = null; seen !== draft.files; ) {
    seen = draft.files;
    await new Promise((done) => setTimeout(done, TYPING_MS));
    if (seen === draft.files) draft.checked = await compare(draft, false);
  }
  draft.isChecking = false;
  redraw();
}

/**
 * Browsers give the text with line feeds. A file whose lines ended with a carriage return gets them again.
 * @param {Draft} draft
 * @param {string} path
 * @param {string} text
 */
export function edit(draft, path, text) {
  const served = draft.served[path];
  const hasReturns = typeof served === "string" && served.includes("\r\n") && !/(^|[^\r])\n/.test(served);
  draft.files = { ...draft.files, [path]: hasReturns ? text.replaceAll("\n", "\r\n") : text };
  draft.review = draft.applied = undefined;
  check(draft);
  redraw();
}

/** @param {Draft} draft */
export async function review(draft) {
  const mine = (draft.review = { files: draft.files });
  redraw();
  const result = await compare(draft, true);
  if (draft.review === mine) [draft.review, draft.checked] = [{ ...mine, ...result }, result];
  redraw();
}

/**
 * Applies the text that was reviewed, if the revision with which it was compared is still served.
 * @param {Draft} draft
 * @param {Fields} fields
 */
export async function apply(draft, fields) {
  const { name, main, review: reviewed } = draft;
  if (!reviewed?.report || draft.applying) return;
  const abort = new AbortController();
  draft.applying = { since: Date.now(), stop: () => abort.abort() };
  redraw();
  try {
    const options = { headers: expecting(draft.base), signal: abort.signal };
    /** @type {ChangeReport} */
    const applied = await send("PUT", api(["documents", name], changeQuery(fields)), { main, files: reviewed.files }, options);
    Object.assign(draft, { applied, base: applied.revision, served: reviewed.files, review: undefined, checked: undefined });
  } catch (thrown) {
    const error = asApiError(thrown);
    if (abort.signal.aborted) error.message = "Stopped. The trial ends within five seconds; check the history to see whether the change was stored before then.";
    draft.review = { ...reviewed, error };
  }
  draft.applying = undefined;
  reread();
}

addEventListener("beforeunload", (event) => editedNames().length > 0 && event.preventDefault());
