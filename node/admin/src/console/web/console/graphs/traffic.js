// Requests over time as bars with the failures at their base, and below them the error rate on a scale of its own.

import { make } from "../dom.js";
import { decimal, percent } from "../format.js";
import { asTable, axisTop, boxKey, incompleteShade, rounded, stretched, timeAxis, timeScale, valueAxis, valueScale } from "./axes.js";
import { curvePath } from "./chart.js";
import { markLines, markSigns } from "./marks.js";

/** @import { Outcomes } from "../types.js" */
/** @import { Scale } from "./axes.js" */
/** @import { Mark } from "./marks.js" */

/**
 * @typedef {object} Traffic
 * @property {string} title with the unit
 * @property {number} from the start of the first bar
 * @property {number} step the time that a bar stands for
 * @property {Outcomes[]} bars
 * @property {boolean} isRunning whether the time of the last bar is not over
 * @property {Mark[]} [marks]
 * @property {number} [incompleteFrom] from when on some node's part is missing
 * @property {string} [served] the word for requests that were neither refused nor failed
 * @property {(value: number) => string} [format]
 */

/** Fewer bars leave room on the left, so that one minute does not fill the graph. */
const SLOTS_MIN = 10;

/** From the base to the top. */
const LAYERS = /** @type {const} */ ([["failed", "mark bad"], ["served", "bar"], ["refused", "mark warn quiet"]]);

/** @param {Outcomes} outcomes */
export const totalOf = ({ served, refused, failed }) => served + refused + failed;

/**
 * One path for each outcome. The bars fill the last of `slots` places in a square of 100.
 * @param {Outcomes[]} bars
 * @param {number} slots
 * @param {number} top the value of a full bar
 * @param {number} failureMin the height below which failures could not be seen
 */
export function stackedBars(bars, slots, top, failureMin) {
  const width = 100 / slots;
  const bases = bars.map(() => 100);
  return LAYERS.map(([outcome, look]) => {
    const boxes = bars.map((bar, at) => {
      if (bar[outcome] <= 0) return "";
      const base = bases[at] ?? 100;
      const height = Math.max(outcome === "failed" ? failureMin : 0, (bar[outcome] * 100) / top);
      bases[at] = base - height;
      const left = (slots - bars.length + at + 0.1) * width;
      return `M${rounded(left)},${rounded(base)}v${rounded(-height)}h${rounded(width * 0.8)}v${rounded(height)}z`;
    });
    return make("path", { class: look, d: boxes.join("") });
  });
}

export const outcomeKeys = (served = "Served") => [boxKey("mark bad", "Failed"), boxKey("bar", served), boxKey("mark warn quiet", "Refused")];

/**
 * A time without requests has no error rate, and leaves a gap.
 * @param {Outcomes[]} bars
 * @param {{ times: number[], step: number }} when
 * @param {Scale} x
 */
function errorRate(bars, when, x) {
  const rates = bars.map((bar) => (totalOf(bar) > 0 ? (bar.failed * 100) / totalOf(bar) : null));
  const top = Math.min(100, axisTop(Math.max(1, ...rates.map((rate) => rate ?? 0))));
  const y = valueScale(top);
  const failing = rates.map((rate) => rate || null);
  const areas = when.times.map((time, at) => (failing[at] ? `M${x(time)},100V${y(failing[at])}H${x(time + when.step)}V100z` : ""));
  return [
    valueAxis(top, "%"),
    stretched(
      make("path", { class: "area bad", d: areas.join("") }),
      make("path", { class: "trace", d: curvePath(rates.map((rate) => (rate === 0 ? 0 : null)), when, x, y) }),
      make("path", { class: "trace bad", d: curvePath(failing, when, x, y) })),
  ];
}

/** @param {Traffic} traffic */
export function trafficGraph({ title, from, step, bars, isRunning, marks = [], incompleteFrom, served = "Served", format = decimal }) {
  const slots = Math.max(SLOTS_MIN, bars.length);
  const to = from + bars.length * step;
  const start = to - slots * step;
  const x = timeScale(start, to);
  const top = axisTop(Math.max(...bars.map(totalOf)));
  const times = bars.map((_, at) => from + at * step);
  const shownMarks = marks.filter(({ at }) => at >= start && at <= to);
  const last = bars.at(-1) ?? { served: 0, refused: 0, failed: 0 };
  const outline = `M${100 - 90 / slots},100V${valueScale(top)(totalOf(last))}H${100 - 10 / slots}V100`;
  const series = LAYERS.map(([outcome]) => ({ name: outcome === "served" ? served : outcome, values: bars.map((bar) => bar[outcome]) }));

  return make("figure", { key: title },
    make("figcaption", { class: "row" }, make("b", null, title), outcomeKeys(served), incompleteFrom !== undefined && boxKey("wash", "Incomplete")),
    make("svg", { class: "plot bars", "aria-hidden": "true" },
      incompleteShade(x, incompleteFrom),
      valueAxis(top),
      stretched(stackedBars(bars, slots, top, 1.5), isRunning && make("path", { class: "now", d: outline })),
      markLines(shownMarks, x),
      x(from) > 25 && make("text", { class: "above", x: `${x(from) / 2}%`, y: "78%", "text-anchor": "middle" }, "No requests counted"),
      markSigns(shownMarks, x)),
    make("div", { class: "row" }, make("h3", null, "Error rate"), make("small", { class: last.failed > 0 ? "end ink bad" : "end" }, percent(last.failed, totalOf(last)))),
    make("svg", { class: "plot errors", "aria-hidden": "true" },
      incompleteShade(x, incompleteFrom), errorRate(bars, { times, step }, x), markLines(shownMarks, x), timeAxis(start, to)),
    asTable(title, times, series, format));
}
