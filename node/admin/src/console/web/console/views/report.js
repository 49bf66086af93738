// What a change of a document would do or has done, and the dialogs that roll one back or remove it.

import { api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { lines, make } from "../dom.js";
import { few, many, sentence, shoal, sum } from "../format.js";
import { checkbox, facts, field, note, notice, preformatted, without } from "../parts.js";

/** @import { ChangeReport, Child, Fields } from "../types.js" */

/** Lines of a difference that are shown. */
const LINES_MAX = 3000;

/** @param {string} diff a unified one */
export function diffLines(diff) {
  const all = diff.replace(/\n$/, "").split("\n");
  /** @param {string} line */
  const name = (line) => (/^(@@|--- |\+\+\+ )/.test(line) ? "b" : line.startsWith("+") ? "ins" : line.startsWith("-") ? "del" : "span");
  return [
    preformatted("Diff", make("code", { class: "diff" }, all.slice(0, LINES_MAX).map((line) => make(name(line), null, lines(`${line.replace(/\r$/, "")}\n`))))),
    all.length > LINES_MAX && note(`Showing the first ${LINES_MAX} of ${all.length} lines.`),
  ];
}

/**
 * How many of the sampled requests a change would newly refuse or leave without a route.
 * @param {ChangeReport | undefined} report
 */
export const harmed = (report) =>
  sum((report?.impact?.report.findings ?? []).filter(({ kind }) => ["refused", "loses_route"].includes(kind)).map(({ requests }) => requests.sampled));

/**
 * The difference and its impact.
 * @param {ChangeReport} report
 * @returns {Child}
 */
export function preview(report) {
  const { diff, text_diff, impact, same } = report;
  if (same) return note("No changes: this configuration is already being served.");
  const kinds = /** @type {const} */ (["routes", "services", "limits", "auth"]);
  /** @type {[string, Child][]} */
  const changes = kinds.flatMap((kind) => Object.entries(diff[kind]).map(([how, names]) => /** @type {[string, Child]} */ ([`${kind} ${how}`, few(names, 12)])));
  return [
    diff.opened.length > 0 && notice("bad", `Requests to ${few(diff.opened)} are currently protected and would become open to every caller.`),
    diff.weakened && notice("warn", `Protection would be weakened for: ${few(diff.weakened)}.`),
    harmed(report) > 0 && notice("warn", `${many(harmed(report), "sampled request")} would now be rejected or no longer match a route. See the impact below.`),
    facts(changes),
    text_diff && diffLines(text_diff),
    impact && [make("h3", null, "Impact on recent requests"), make("div", { class: "impact" }, lines(impact.text)), without(impact.missing)],
  ];
}

/**
 * The fields that every change has.
 * @param {ChangeReport} report
 */
export const changeFields = ({ diff }) => [
  field("Reason for the change", "message", { maxlength: 200 }),
  diff.opened.length > 0 && checkbox("Open these routes to every caller", "allow_open", { required: true }),
];

/** @param {Fields} fields */
export const changeQuery = (fields) => ({
  message: fields.message,
  allow_open: "allow_open" in fields,
  accept_refusals: "accept_refusals" in fields,
  now: "now" in fields,
});

/**
 * Makes the node refuse a change if somebody else has made one since this revision.
 * @param {string | null} revision
 * @returns {Record<string, string>}
 */
export const expecting = (revision) => (revision ? { "if-match": `"${revision}"` } : { "if-none-match": "*" });

/**
 * @param {ChangeReport} report
 * @returns {Child}
 */
export function outcome({ stored, revision, served_by = [], serving_files = [], missing = [], trial = [], conflict }) {
  if (!stored) return notice("good", "No changes: this configuration is already being served.");
  const isWhole = !missing.length && !serving_files.length && !conflict;
  return [
    notice(isWhole ? "good" : "warn", `Stored as ${revision} and served by ${few(served_by, 12) || "no node"}.`),
    trial.map(({ stage, members, requests, judged }) => note(`Trial ${stage} on ${few(members)}: ${many(requests, "request")}, ${judged ? "passed" : "inconclusive (too few requests)"}.`)),
    missing.map(({ name, why }) => make("p", { class: "warn" }, sentence(`not served by ${name}: ${why}`))),
    serving_files.length > 0 && make("p", { class: "warn" }, `Not served by ${few(serving_files)} (configured from local files).`),
    conflict && notice("bad", sentence(`this revision is not served because ${conflict.why}`)),
  ];
}

/**
 * Shows what a change would do, and then makes it, unless the document has changed in between.
 * @param {{ title: string, verb: string, commandText: string, method: string, segments: string[], body?: unknown }} change
 */
function confirm({ method, segments, body, ...question }) {
  /** @type {Promise<ChangeReport>} */
  const dryRun = send(method, api(segments, { dry_run: true, impact: true }), body);
  ask({
    ...question,
    destroys: true,
    body: dryRun.then((report) => [preview(report), changeFields(report)]),
    async run(fields) {
      const { exists, revision } = await dryRun;
      return outcome(await send(method, api(segments, changeQuery(fields)), body, { headers: expecting(exists ? revision : null) }));
    },
  });
}

/**
 * @param {string} name of the document
 * @param {string} revision
 */
export const rollBack = (name, revision) => confirm({
  title: `Roll ${name} back to ${revision}`,
  verb: "Roll back",
  commandText: shoal`rollback ${name} ${revision}`,
  method: "POST",
  segments: ["documents", name, "rollback"],
  body: { revision },
});

/** @param {string} name */
export const remove = (name) =>
  confirm({ title: `Remove the document ${name}`, verb: "Remove", commandText: shoal`config remove ${name}`, method: "DELETE", segments: ["documents", name] });
