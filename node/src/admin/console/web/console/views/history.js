// The curves of all requests or of one route, by minute, from an hour before the page was opened.

import { api } from "../address.js";
import { chart } from "../chart.js";
import { make } from "../dom.js";
import { few, sentence, stamp, whole } from "../format.js";
import { loaded, note } from "../parts.js";
import { read, redraw } from "../reading.js";
import { nodeTime } from "../session.js";

/** @import { Answer, Child, ClusterEvent, List, Silent, Usage, UsageRow } from "../types.js" */

/**
 * After the first answer only the last minutes are asked for, from `since` on. `incomplete` lacks some member's part.
 * @typedef {{ route: string, opened: number, since: number, rows: Map<number, UsageRow>, last?: Usage, lastAt: number, incomplete?: Usage,
 *   missing: Usage["missing"], drawnAt: number }} History
 */

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const SPAN_MAX = 6 * HOUR;

/** Responses that take longer are not told apart. */
const LATENCY_MAX_MS = 10_000;

/** @type {History | undefined} */
let kept;

/** @returns {Answer<List<ClusterEvent>>} */
export const readEvents = () => read("v1/cluster/events?limit=60", 3000);

/** @param {number} time */
const minuteOf = (time) => time - (time % MINUTE);

/**
 * @param {History} history
 * @param {Usage} usage
 */
function add(history, usage) {
  const since = Date.parse(usage.since);
  [history.last, history.lastAt] = [usage, nodeTime()];
  for (const row of usage.items) history.rows.set(Date.parse(row.time ?? ""), row);
  for (const minute of history.rows.keys()) if (minute < history.lastAt - SPAN_MAX) history.rows.delete(minute);
  const earlier = history.missing.filter(({ time, text }) => Date.parse(time) < since && !usage.missing.some((now) => now.text === text));
  history.missing = [...earlier, ...usage.missing];
  // The minutes that lacked a member are read again once all answer.
  const again = usage.silent?.length ? undefined : history.incomplete;
  history.incomplete = usage.silent?.length ? (history.incomplete ?? usage) : undefined;
  history.since = again ? Date.parse(again.since) : minuteOf(history.lastAt) - MINUTE;
  if (history.since !== since) redraw();
}

/** @param {string} route empty for all */
function follow(route) {
  const now = nodeTime();
  if (kept?.route !== route || now - kept.drawnAt > HOUR) {
    kept = { route, opened: now, since: minuteOf(now - HOUR), rows: new Map(), lastAt: now, missing: [], drawnAt: now };
  }
  kept.drawnAt = now;
  /** @type {Answer<Usage>} */
  const answer = read(api(["usage"], { by: "minute", route, since: stamp(kept.since) }), 10_000);
  if (answer.value && answer.value !== kept.last) add(kept, answer.value);
  return { history: kept, answer: { ...answer, value: answer.error?.status ? undefined : kept.last } };
}

/**
 * Why counts are missing, apart from a member that does not answer: the top of the page names that.
 * @param {Usage["missing"]} missing
 * @param {Silent[]} silent
 */
export const missingNotes = (missing, silent = []) =>
  missing.filter(({ kind, node }) => kind !== "unfinished" || !silent.some(({ name }) => name === node)).slice(-3).map(({ text }) => note(sentence(text)));

/**
 * @param {string} route empty for all
 * @returns {Child}
 */
export function historyCharts(route) {
  const { history, answer } = follow(route);
  const marks = readEvents().value?.items.map(({ ts_ms, nodes, text }) => ({ at: ts_ms, text: `${few(nodes)}: ${text}` }));
  return loaded(answer, ({ silent }) => {
    const { rows, lastAt, missing } = history;
    const from = minuteOf(Math.max(history.opened - HOUR, lastAt - SPAN_MAX));
    // The first seconds of a minute are too few for a rate.
    const times = Array.from({ length: Math.ceil((lastAt - 5000 - from) / MINUTE) }, (_, at) => from + at * MINUTE);
    /** @param {"requests" | "refused" | "errors"} column */
    const rates = (column) => times.map((time) => ((rows.get(time)?.[column] ?? 0) * 1000) / Math.min(MINUTE, lastAt - time));
    /** @param {"p50" | "p99"} share */
    const latencies = (share) => times.map((time) => rows.get(time)?.latency_ms).map((latency) => (latency ? (latency[share] ?? LATENCY_MAX_MS) : null));
    const cutOff = missing.filter(({ node }) => silent?.some(({ name }) => name === node)).map(({ time }) => Date.parse(time));
    const incompleteFrom = silent?.length ? Math.min(...(cutOff.length ? cutOff : [from])) : undefined;
    const common = { from, to: minuteOf(Math.max(lastAt, nodeTime())) + MINUTE, times, step: MINUTE, incompleteFrom };
    return [
      make("div", { class: "charts" },
        chart({ ...common, marks, title: "Requests a second", series: [
          { name: "all", tone: "accent", values: rates("requests") },
          { name: "refused", tone: "warn", values: rates("refused") },
          { name: "errors", tone: "bad", values: rates("errors") },
        ] }),
        chart({ ...common, title: "Latency in ms, at most", format: whole, series: [
          { name: "p50", tone: "accent", values: latencies("p50") },
          { name: "p99", tone: "warn", values: latencies("p99") },
        ] })),
      missingNotes(missing, silent),
    ];
  });
}
