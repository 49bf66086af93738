// What all graphs over time share: scales, axes, legends, and the same numbers as a table.
// Positions are percentages, so that a graph fills its card while its text keeps its size.

import { make } from "../dom.js";
import { stamp } from "../format.js";
import { clock, table } from "../parts.js";

/** @import { Row } from "../parts.js" */

/** @typedef {(value: number) => number} Scale */

const [SECOND, MINUTE, HOUR, DAY] = [1000, 60_000, 3_600_000, 86_400_000];
const TICK_STEPS = [5 * SECOND, 15 * SECOND, 30 * SECOND, MINUTE, 2 * MINUTE, 5 * MINUTE, 15 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 6 * HOUR, DAY, 2 * DAY, 4 * DAY, 7 * DAY, 28 * DAY, 91 * DAY];
const TICKS_MAX = 5;

/** The labels of a phone's axis would touch each other if five of them had seconds. */
const TICKS_WITH_SECONDS_MAX = 4;

const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact" });

/** @param {number} value */
export const rounded = (value) => Number(value.toFixed(2));

/**
 * The round number at the top of the axis.
 * @param {number} highest
 */
export function axisTop(highest) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(1, highest)));
  return ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit > highest) ?? 10) * unit;
}

/** @type {(from: number, to: number) => Scale} */
export const timeScale = (from, to) => (time) => rounded(Math.min(100, Math.max(0, ((time - from) * 100) / Math.max(1, to - from))));

/** @type {(top: number) => Scale} */
export const valueScale = (top) => (value) => rounded(100 - (value * 100) / top);

/** @param {number} top */
export function valueAxis(top, unit = "") {
  const y = valueScale(top);
  return [0, top / 2, top].map((level) => [
    make("line", { class: "rule", x2: "100%", y1: `${y(level)}%`, y2: `${y(level)}%` }),
    make("text", { x: -6, y: `${y(level)}%`, dy: 4, "text-anchor": "end" }, COMPACT.format(level) + unit),
  ]);
}

/**
 * @param {number} from
 * @param {number} to
 */
export function timeAxis(from, to) {
  const x = timeScale(from, to);
  const step = TICK_STEPS.find((candidate) => (to - from) / candidate <= (candidate < MINUTE ? TICKS_WITH_SECONDS_MAX : TICKS_MAX)) ?? 365 * DAY;
  const [start, end] = step >= DAY ? [5, 10] : [11, step >= MINUTE ? 16 : 19];
  const times = Array.from({ length: TICKS_MAX + 1 }, (_, at) => (Math.ceil(from / step) + at) * step);
  // A label at either end would touch the other axis, or reach over the edge of the card.
  const shown = times.filter((time) => x(time) > 2 && x(time) < 97);
  return shown.map((time) => make("text", { x: `${x(time)}%`, y: "100%", dy: 18, "text-anchor": "middle" }, stamp(time).slice(start, end)));
}

/**
 * Shades the time in which some node's counts are missing.
 * @param {Scale} x
 * @param {number | undefined} since
 */
export function incompleteShade(x, since) {
  return since !== undefined && make("rect", { class: "wash faint", x: `${x(since)}%`, width: `${100 - x(since)}%`, height: "100%" });
}

/**
 * Paths whose coordinates are percentages.
 * @param {import("../types.js").Child[]} paths
 */
export const stretched = (...paths) => make("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, paths);

/** @type {(classes: string, name: string) => Element} */
export function boxKey(classes, name) {
  const box = make("rect", { class: classes, width: 10, height: 10, rx: 2 });
  return make("span", { class: "key" }, make("svg", { width: 10, height: 10, "aria-hidden": "true" }, box), name);
}

/** @type {(classes: string, name: string) => Element} */
export function lineKey(classes, name) {
  const line = make("path", { class: `trace ${classes}`, d: "M1 5H18" });
  return make("span", { class: "key" }, make("svg", { width: 18, height: 10, "aria-hidden": "true" }, line), name);
}

/**
 * A graph for those who cannot see it, or want its exact numbers. A value of `null` is unknown.
 * @param {string} title
 * @param {number[]} times
 * @param {{ name: string, values: (number | null)[] }[]} series
 * @param {(value: number) => string} format
 */
export function asTable(title, times, series, format) {
  /** @param {number | null | undefined} value */
  const cell = (value) => (typeof value === "number" ? format(value) : "–");
  /** @type {Row[]} */
  const rows = times.map((time, at) => [String(time), clock(stamp(time)), ...series.map(({ values }) => cell(values[at]))]);
  return make("details", null, make("summary", null, "As a table"), table(title, ["time (UTC)", ...series.map(({ name }) => `#${name}`)], rows.reverse()));
}
