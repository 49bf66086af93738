// The graphs of all requests or of one route, over the time that the address names.

import { api, withQuery } from "../address.js";
import { sentence, shoal, stamp, whole } from "../format.js";
import { chart } from "../graphs/chart.js";
import { trafficGraph } from "../graphs/traffic.js";
import { card, empty, loaded, note, segments } from "../parts.js";
import { read, redraw } from "../reading.js";
import { nodeTime, session } from "../session.js";
import { graphMarks } from "./events.js";
import { incidents, incidentsOf } from "./problems.js";
import { STEPS } from "./spans.js";

/** @import { Answer, Outcomes, Silent, Usage, UsageRow } from "../types.js" */

/**
 * @typedef {{ name: string, ms: number, by: keyof typeof STEPS }} Span
 * @typedef {{ from: number, step: number, times: number[], bars: Outcomes[], p50: (number | null)[], p99: (number | null)[], isRunning: boolean }} Steps
 */

/**
 * After the first answer only the last steps are asked for, from `since` on. `incomplete` lacks some member's part.
 * @typedef {{ route: string, span: Span, since: number, rows: Map<number, UsageRow>, last?: Usage, lastAt: number, incomplete?: Usage,
 *   missing: Usage["missing"], drawnAt: number }} History
 */

const { minute: MINUTE, hour: HOUR, day: DAY } = STEPS;

/**
 * The names are also values for `shoal usage --since`.
 * @type {Span[]}
 */
const SPANS = [
  { name: "5m", ms: 5 * MINUTE, by: "minute" },
  { name: "15m", ms: 15 * MINUTE, by: "minute" },
  { name: "30m", ms: 30 * MINUTE, by: "minute" },
  { name: "1h", ms: HOUR, by: "minute" },
  { name: "6h", ms: 6 * HOUR, by: "minute" },
  { name: "1d", ms: DAY, by: "hour" },
  { name: "7d", ms: 7 * DAY, by: "hour" },
  { name: "30d", ms: 30 * DAY, by: "day" },
];

const USUAL_SPAN = "30m";

/** The first seconds of a step are too few for a rate. */
const COUNTED_MIN_MS = 5000;

/** Responses that take longer are not told apart. */
const LATENCY_MAX_MS = 10_000;

/** @type {History | undefined} */
let kept;

/**
 * The beginning of the step that has this time.
 * @param {Span} span
 * @param {number} time
 */
const stepOf = ({ by }, time) => time - (time % STEPS[by]);

/**
 * @param {History} history
 * @param {Usage} usage
 */
function add(history, usage) {
  const since = Date.parse(usage.since);
  [history.last, history.lastAt] = [usage, nodeTime()];
  for (const row of usage.items) history.rows.set(Date.parse(row.time ?? ""), row);
  for (const time of history.rows.keys()) if (time < history.lastAt - history.span.ms) history.rows.delete(time);
  const earlier = history.missing.filter(({ time, text }) => Date.parse(time) < since && !usage.missing.some((now) => now.text === text));
  // The steps that lacked a member are read again once all answer.
  const again = usage.silent?.length ? undefined : history.incomplete;
  history.missing = [...earlier.filter((entry) => !isOfSilent(entry, again?.silent)), ...usage.missing];
  history.incomplete = usage.silent?.length ? (history.incomplete ?? usage) : undefined;
  history.since = again ? Date.parse(again.since) : stepOf(history.span, history.lastAt - MINUTE);
  if (history.since !== since) redraw();
}

/**
 * @param {string} route empty for all
 * @param {Span} span
 */
function follow(route, span) {
  const now = nodeTime();
  if (kept?.route !== route || kept.span.name !== span.name || now - kept.drawnAt > HOUR) {
    kept = { route, span, since: stepOf(span, now - span.ms) + STEPS[span.by], rows: new Map(), lastAt: now, missing: [], drawnAt: now };
  }
  kept.drawnAt = now;
  /** @type {Answer<Usage>} */
  const answer = read(api(["usage"], { by: span.by, route, since: stamp(kept.since) }), span.by === "minute" ? 10_000 : 60_000);
  if (answer.value && answer.value !== kept.last) add(kept, answer.value);
  return { history: kept, answer: { ...answer, value: answer.error?.status ? undefined : kept.last } };
}

/**
 * Whether counts are missing only because a member does not answer.
 * @param {Usage["missing"][number]} entry
 * @param {Silent[]} silent
 */
const isOfSilent = ({ kind, node }, silent = []) => ["unfinished", "unreadable"].includes(kind) && silent.some(({ name }) => name === node);

/**
 * The other reasons for missing counts. The top of the page names the members that do not answer.
 * @param {Usage["missing"]} missing
 * @param {Silent[] | undefined} silent
 */
export const missingNotes = (missing, silent) => missing.filter((entry) => !isOfSilent(entry, silent)).slice(-3).map(({ text }) => note(sentence(text)));

/**
 * From when on the part of a member that does not answer is missing.
 * @param {Usage["missing"]} missing
 * @param {Silent[]} silent
 */
export function incompleteSince(missing, silent = []) {
  const cutOff = missing.filter(({ node }) => silent.some(({ name }) => name === node)).map(({ time }) => Date.parse(time));
  return silent.length ? Math.min(...(cutOff.length ? cutOff : [0])) : undefined;
}

/**
 * Requests a second in each step, from the first one with a request on. Earlier ones are left out, because no node may have run then.
 * @param {History} history
 * @returns {Steps | undefined}
 */
function stepsOf({ rows, lastAt, span }) {
  if (rows.size === 0) return undefined;

  const [from, step] = [Math.min(...rows.keys()), STEPS[span.by]];
  const count = Math.max(1, Math.ceil((lastAt - COUNTED_MIN_MS - from) / step));
  const times = Array.from({ length: count }, (_, at) => from + at * step);
  const bars = times.map((time) => {
    const { requests = 0, refused = 0, errors = 0 } = rows.get(time) ?? {};
    const seconds = Math.max(1000, Math.min(step, lastAt - time)) / 1000;
    return { served: Math.max(0, requests - refused - errors) / seconds, refused: refused / seconds, failed: errors / seconds };
  });
  /** @param {"p50" | "p99"} share */
  const latencies = (share) => times.map((time) => rows.get(time)?.latency_ms).map((latency) => (latency ? (latency[share] ?? LATENCY_MAX_MS) : null));
  return { from, step, times, bars, p50: latencies("p50"), p99: latencies("p99"), isRunning: from + count * step > lastAt };
}

/**
 * @param {Steps} steps
 * @param {number | undefined} incompleteFrom
 */
function latencyChart({ from, step, times, p50, p99 }, incompleteFrom) {
  const series = [{ name: "p50", look: "dash", values: p50 }, { name: "p99", look: "", values: p99 }];
  return chart({ title: "Milliseconds (upper bound)", from, to: from + times.length * step, times, step, incompleteFrom, format: whole, series });
}

/** @param {Span} span */
function noRequests({ name }) {
  const advice = session().routes === 0 ? "Add a `[[route]]` to the configuration, and send it a request." : "Send a request to a listener, or choose a longer time range.";
  return empty(`No requests in the last ${name}`, advice);
}

/**
 * @param {string} route empty for all
 * @param {string | undefined} wanted the name of a span
 */
export function historyCards(route, wanted) {
  const span = /** @type {Span} */ (SPANS.find(({ name }) => name === wanted) ?? SPANS.find(({ name }) => name === USUAL_SPAN));
  const { history, answer } = follow(route, span);
  const steps = stepsOf(history);
  const silent = answer.value?.silent;
  const incompleteFrom = incompleteSince(history.missing, silent);
  const marks = graphMarks(route ? incidentsOf(["routes", route]) : incidents());
  const command = route ? shoal`usage --by ${span.by} --since ${span.name} --route ${route}` : shoal`usage --by ${span.by} --since ${span.name}`;
  const tools = segments("Time range", SPANS.map(({ name }) => ({ href: withQuery({ span: name }), text: name, isCurrent: name === span.name })));

  const graph = () => (steps ? trafficGraph({ title: "Requests per second", ...steps, marks, incompleteFrom }) : noRequests(span));
  const traffic = card({ title: "Traffic", tools, footer: steps?.isRunning && `Outlined: current ${span.by}.`, command }, loaded(answer, graph), missingNotes(history.missing, silent));
  const latency = steps && card({ title: "Latency", command }, latencyChart(steps, incompleteFrom));
  return { steps, traffic, latency };
}
