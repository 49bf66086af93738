// Curves over time.

import { make } from "../dom.js";
import { decimal } from "../format.js";
import { asTable, axisTop, boxKey, incompleteShade, lineKey, stretched, timeAxis, timeScale, valueAxis, valueScale } from "./axes.js";
import { markLines, markSigns } from "./marks.js";

/** @import { Scale } from "./axes.js" */
/** @import { Mark } from "./marks.js" */

/**
 * A value of `null` is unknown, and leaves a gap. `look` has the classes of its line.
 * @typedef {{ name: string, look: string, values: (number | null)[] }} Series
 *
 * @typedef {object} Chart
 * @property {string} title with the unit
 * @property {number} from
 * @property {number} to
 * @property {number[]} times of the values
 * @property {Series[]} series
 * @property {number} [step] for how long each value holds; without it, the values are joined by lines
 * @property {number} [bound] a limit, which is drawn as a line
 * @property {Mark[]} [marks]
 * @property {number} [incompleteFrom] from when on some node's part is missing
 * @property {(value: number) => string} [format]
 */

/**
 * @param {(number | null)[]} values
 * @param {{ times: number[], step?: number }} when
 * @param {Scale} x
 * @param {Scale} y
 */
export function curvePath(values, { times, step }, x, y) {
  const pieces = times.map((time, at) => {
    const value = values[at] ?? null;
    if (value === null) return "";
    const isJoined = (values[at - 1] ?? null) !== null;
    return `${isJoined ? "L" : "M"}${x(time)},${y(value)}${step ? `H${x(time + step)}` : ""}`;
  });
  return pieces.join("");
}

/** @param {Chart} chart */
export function chart({ title, from, to, times, series, step, bound = 0, marks, incompleteFrom, format = decimal }) {
  const top = axisTop(Math.max(bound, ...series.flatMap(({ values }) => values.map((value) => value ?? 0))));
  const [x, y] = [timeScale(from, to), valueScale(top)];
  const shownMarks = marks?.filter(({ at }) => at >= from && at <= to) ?? [];
  const curves = series.toReversed().map(({ look, values }) => make("path", { class: `trace ${look}`, d: curvePath(values, { times, step }, x, y) }));

  return make("figure", { key: title },
    make("figcaption", { class: "row" },
      make("b", null, title),
      series.map(({ name, look }) => lineKey(look, name)),
      bound > 0 && lineKey("dash", "Limit"),
      incompleteFrom !== undefined && boxKey("wash", "Incomplete")),
    make("svg", { class: marks ? "plot marked" : "plot", "aria-hidden": "true" },
      incompleteShade(x, incompleteFrom),
      valueAxis(top),
      timeAxis(from, to),
      stretched(bound > 0 && make("path", { class: "trace dash", d: `M0,${y(bound)}H100` }), curves),
      markLines(shownMarks, x),
      markSigns(shownMarks, x)),
    asTable(title, times, series, format));
}
