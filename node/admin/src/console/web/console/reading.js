// Keeps the answers that the current view reads, asks for them again, and draws the view when one has come.
// Nothing is asked while the tab is hidden, and an answer that no view reads any more is forgotten.

import { asApiError, fetchOk } from "./api.js";
import { stamp } from "./format.js";
import { session } from "./session.js";

/** @import { Answer, Silent } from "./types.js" */

/**
 * `isUrgent` asks at once, also in a pause. `at` and `bytes` are of the last answer.
 * @typedef {Answer<unknown> & { every: number, keep: number, at: number, bytes: number, isUrgent: boolean, isAsked: boolean, isRead: boolean,
 *   request?: RequestInit }} Entry
 */

const TIMEOUT_MS = 15_000;
const RETRY_MS = 2000;

/** An answer that lacks the part of a member is asked for again after this time, also one that is otherwise read once. */
const INCOMPLETE_MS = 5000;

/** A large answer is asked for less often, so that it takes the node about a hundredth of its time. */
const BYTES_PER_MS = 40;

/** Many answers take the node longer with each route, so above this many the intervals grow, up to `SLOWER_MAX` times. */
const ROUTES_AT_FULL_PACE = 2000;
const SLOWER_MAX = 5;

/** @type {Map<string, Entry>} */
const entries = new Map();
let draw = () => {};
let isDrawPending = false;
/** The time at which a pause began. */
let paused = "";
let lastAnswer = Date.now();
let hasFailed = false;

/**
 * The newest answer of a page of the admin API.
 * @template T
 * @param {string} path
 * @param {number} every milliseconds between two answers; by default it is asked once for each visit
 * @param {number} keep for how many milliseconds earlier answers are kept
 */
export function read(path, every = Infinity, keep = 0) {
  const entry = entries.get(path) ?? { recent: [], every, keep, at: 0, bytes: 0, isUrgent: true, isAsked: false, isRead: false };
  entries.set(path, Object.assign(entry, entry.isRead ? { every: Math.min(every, entry.every), keep: Math.max(keep, entry.keep) } : { every, keep, isRead: true }));
  return /** @type {Answer<T>} */ (entry);
}

/**
 * The answer of a page that takes its question by POST, and changes nothing.
 * @template T
 * @param {string} path
 * @param {unknown} question
 * @returns {Answer<T>}
 */
export function readPosted(path, question) {
  const body = JSON.stringify(question);
  // The fragment tells questions apart, and is not sent.
  return Object.assign(read(`${path}#${body}`), { request: { method: "POST", headers: { "content-type": "application/json" }, body } });
}

/**
 * @param {string} path
 * @param {Entry} entry
 */
async function ask(path, entry) {
  const { isUrgent } = entry;
  Object.assign(entry, { isAsked: true, isUrgent: false });
  try {
    const text = await (await fetchOk(path, { ...entry.request, signal: AbortSignal.timeout(TIMEOUT_MS) })).text();
    const [value, at] = [JSON.parse(text), Date.now()];
    [lastAnswer, hasFailed] = [at, false];
    const recent = entry.keep ? [...entry.recent.filter((earlier) => earlier.at > at - entry.keep), { at, value }] : [];
    if (isUrgent || !paused) Object.assign(entry, { value, error: undefined, recent, at, bytes: text.length });
  } catch (thrown) {
    const error = asApiError(thrown);
    hasFailed = error.status === 0;
    // Without an answer the last one stays, and the top of the page says how old it is.
    if (!hasFailed) [entry.value, lastAnswer] = [undefined, Date.now()];
    [entry.error, entry.at] = [error, Date.now()];
  }
  entry.isAsked = false;
  redraw();
}

/**
 * The members whose part is missing in an answer.
 * @param {Entry} entry
 */
const silentIn = (entry) => /** @type {{ silent?: Silent[] } | undefined} */ (entry.value)?.silent ?? [];

/** The factor by which the intervals grow for the size of the configuration. */
export const slowdown = () => Math.min(SLOWER_MAX, Math.max(1, (session().routes ?? 0) / ROUTES_AT_FULL_PACE));

/** @param {Entry} entry */
function isDue(entry) {
  const { error, every, at, bytes } = entry;
  const mayPass = error && (error.status === 0 || error.status >= 500);
  const paced = every * slowdown();
  const interval = silentIn(entry).length > 0 ? Math.min(paced, INCOMPLETE_MS) : paced;
  return Date.now() - at >= (mayPass ? RETRY_MS : Math.max(interval, bytes / BYTES_PER_MS));
}

function askWhatIsDue() {
  if (document.hidden) return;
  for (const [path, entry] of entries) {
    if (!entry.isAsked && (entry.isUrgent || (!paused && isDue(entry)))) ask(path, entry);
  }
}

/** Draws the view soon, once for all that has changed meanwhile. */
export function redraw() {
  if (isDrawPending) return;
  isDrawPending = true;
  setTimeout(() => {
    isDrawPending = false;
    for (const entry of entries.values()) entry.isRead = false;
    draw();
    for (const [path, entry] of entries) if (!entry.isRead) entries.delete(path);
    askWhatIsDue();
  }, 10);
}

/** Asks for all answers again, as after a change. */
export function reread() {
  for (const entry of entries.values()) entry.isUrgent = true;
  redraw();
}

/** The members whose part is missing in any answer that the view has read so far. */
export function missingMembers() {
  const all = [...entries.values()].filter(({ isRead }) => isRead).flatMap(silentIn);
  return [...new Map(all.map((member) => [member.name, member])).values()];
}

export const forgetAll = () => entries.clear();

export const answeredAt = () => lastAnswer;

export const pausedAt = () => paused;

export function togglePause() {
  paused = paused ? "" : stamp(Date.now()).slice(11, 19);
  redraw();
}

/** For how many milliseconds the node has not answered; 0 if it does. */
export const silentFor = () => (hasFailed ? Math.max(1, Date.now() - lastAnswer) : 0);

/** @param {() => void} drawView */
export function drawWith(drawView) {
  draw = drawView;
  setInterval(askWhatIsDue, 100);
  redraw();
}
