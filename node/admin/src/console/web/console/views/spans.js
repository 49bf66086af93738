// The choice of time for curves, and since when the cluster has counts to fill it.

import { api, go, withQuery } from "../address.js";
import { stamp } from "../format.js";
import { choice } from "../parts.js";
import { read } from "../reading.js";
import { nodeTime } from "../session.js";

/** @import { Answer, Usage } from "../types.js" */

/**
 * A span is offered if the counts began before `needs`. One that reaches up to now has its length in `ms`.
 * @typedef {{ name: string, text: string, by: keyof typeof STEPS, needs: number, ms?: number }} Span
 */

export const STEPS = { day: 86_400_000, hour: 3_600_000, minute: 60_000 };

/** It is looked up once for each tab, because that reads the counts of 90 days. */
let first = 0;

/**
 * When the first request of the last 90 days was counted: its day, then its hour and its minute as far as the nodes still keep those.
 * It is `Infinity` if there was none.
 * @returns {Answer<number>}
 */
export function readFirstCount() {
  if (first) return { value: first, recent: [] };
  let [time, isWhole] = [Infinity, true];
  /** @type {Record<string, string>} */
  let within = { since: "90d" };
  for (const [by, step] of Object.entries(STEPS)) {
    const path = api(["usage"], { by, ...within, limit: 1 });
    /** @type {Answer<Usage>} */
    const { value, error } = read(path);
    if (!value) return { error, recent: [] };
    isWhole &&= !value.silent?.length;
    // The first request is still to come.
    if (!value.items[0] && time === Infinity) read(path, 3000);
    if (!value.items[0] || Date.parse(value.since) > time) break;
    time = Date.parse(value.items[0].time ?? "");
    within = { since: stamp(time), until: stamp(time + step) };
  }
  if (isWhole && time !== Infinity) first = time;
  return { value: time, recent: [] };
}

/**
 * The span that the address names, or else the last one that is offered, and the field that changes it.
 * @template {Span} S
 * @param {S[]} spans the shortest first
 * @param {string | undefined} wanted
 * @param {string} usual the name of the span for an address without one
 * @param {number} start of the counts
 */
export function chooseSpan(spans, wanted, usual, start) {
  const offered = spans.filter(({ needs }, at) => at === 0 || start < needs);
  const name = spans.some((span) => span.name === wanted) ? wanted : usual;
  const span = /** @type {S} */ (offered.find((it) => it.name === name) ?? offered.at(-1));
  const since = () => `since ${stamp(start).slice(nodeTime() - start < STEPS.day ? 11 : 0, 16).replace("T00:00", "").replace("T", " ")}`;
  /** @type {[string, string][]} */
  const options = offered.map((it) => [it.name, it.ms && start !== Infinity && start > nodeTime() - it.ms ? since() : it.text]);
  return { span, field: choice("Time range (UTC)", "span", options, span.name, { oninput: (chosen) => go(withQuery({ span: chosen })) }) };
}
