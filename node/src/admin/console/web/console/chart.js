// Curves over time, with axes, marks for events, and the same numbers as a table.

import { make } from "./dom.js";
import { decimal, stamp } from "./format.js";
import { clock, table, toned } from "./parts.js";

/**
 * A value of `null` is unknown, and leaves a gap.
 * @typedef {{ name: string, tone: "accent" | "warn" | "bad", values: (number | null)[] }} Series
 * @typedef {{ at: number, text: string }} Mark
 *
 * @typedef {object} Chart
 * @property {string} title with the unit
 * @property {number} from
 * @property {number} to
 * @property {number[]} times of the values
 * @property {Series[]} series
 * @property {number} [step] for how long each value holds; without it, the values are joined by lines
 * @property {number | null} [bound] a value that is drawn as a line
 * @property {Mark[]} [marks]
 * @property {number} [incompleteFrom] from when on some node's part is missing
 * @property {(value: number) => string} [format]
 */

const [SECOND, MINUTE, HOUR, DAY] = [1000, 60_000, 3_600_000, 86_400_000];
const TICK_STEPS = [5 * SECOND, 15 * SECOND, 30 * SECOND, MINUTE, 2 * MINUTE, 5 * MINUTE, 15 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 6 * HOUR, DAY, 2 * DAY, 4 * DAY, 7 * DAY, 28 * DAY, 91 * DAY];
const TICKS_MAX = 5;

/** The labels of a phone's axis would touch each other if five of them had seconds. */
const TICKS_WITH_SECONDS_MAX = 4;

/** Events that are closer than this share of the width have one letter, which stands at the latest of them. */
const MARK_DISTANCE = 1 / 16;

/**
 * The round number at the top of the axis.
 * @param {number} highest
 */
function axisTop(highest) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(1, highest)));
  return ([1, 2, 4, 6, 8].find((factor) => factor * unit > highest) ?? 10) * unit;
}

/**
 * @param {number} from
 * @param {number} to
 * @returns {[number, string][]}
 */
function timeTicks(from, to) {
  const step = TICK_STEPS.find((candidate) => (to - from) / candidate <= (candidate < MINUTE ? TICKS_WITH_SECONDS_MAX : TICKS_MAX)) ?? 365 * DAY;
  const [start, end] = step >= DAY ? [5, 10] : [11, step >= MINUTE ? 16 : 19];
  const times = Array.from({ length: TICKS_MAX + 1 }, (_, at) => (Math.ceil(from / step) + at) * step);
  return times.filter((time) => time <= to).map((time) => [time, stamp(time).slice(start, end)]);
}

/**
 * @param {Mark[]} marks
 * @param {number} from
 * @param {number} to
 */
function markGroups(marks, from, to) {
  /** @type {{ at: number, marks: Mark[] }[]} */
  const groups = [];
  for (const mark of marks.filter(({ at }) => at >= from && at <= to).sort((a, b) => b.at - a.at)) {
    const later = groups[0];
    if (later && later.at - mark.at < (to - from) * MARK_DISTANCE) later.marks.unshift(mark);
    else groups.unshift({ at: mark.at, marks: [mark] });
  }
  return groups.map((group, at) => ({ ...group, letter: String.fromCharCode(65 + at) }));
}

/** @param {Chart} chart */
export function chart({ title, from, to, times, series, step, bound, marks = [], incompleteFrom, format = decimal }) {
  const top = axisTop(Math.max(bound ?? 0, ...series.flatMap(({ values }) => values.map((value) => value ?? 0))));
  /** @param {number} time */
  const x = (time) => Number(Math.min(100, Math.max(0, ((time - from) * 100) / Math.max(1, to - from))).toFixed(2));
  /** @param {number} value */
  const y = (value) => Number((100 - (value * 100) / top).toFixed(2));
  /** @param {Series} one */
  function curve({ tone, values }) {
    const steps = times.map((time, at) => {
      const value = values[at] ?? null;
      return value === null ? "" : `${(values[at - 1] ?? null) === null ? "M" : "L"}${x(time)},${y(value)}${step ? `H${x(time + step)}` : ""}`;
    });
    return make("path", { class: `curve ${tone}`, d: steps.join("") });
  }
  const levels = [0, top / 2, top];
  const groups = markGroups(marks, from, to);
  const compact = new Intl.NumberFormat("en-US", { notation: "compact" });
  const plot = make("svg", { class: "plot", "aria-hidden": "true" },
    incompleteFrom !== undefined && make("rect", { class: "incomplete", x: `${x(incompleteFrom)}%`, width: `${100 - x(incompleteFrom)}%`, height: "100%" }),
    levels.map((level) => [make("line", { class: "grid", x2: "100%", y1: `${y(level)}%`, y2: `${y(level)}%` }), make("text", { class: "level", x: -6, y: `${y(level)}%` }, compact.format(level))]),
    timeTicks(from, to).map(([time, text]) => [make("line", { class: "grid", x1: `${x(time)}%`, x2: `${x(time)}%`, y2: "104%" }), make("text", { x: `${x(time)}%`, y: "100%", dy: 18 }, text)]),
    groups.map(({ at, letter, marks: inside }) => [
      inside.map((mark) => make("line", { class: "mark", x1: `${x(mark.at)}%`, x2: `${x(mark.at)}%`, y2: "100%" }, make("title", null, mark.text))),
      make("text", { class: "letter", x: `${x(at)}%`, y: -5 }, letter),
    ]),
    make("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
      bound ? make("line", { class: "bound", x2: 100, y1: y(bound), y2: y(bound) }) : null, series.toReversed().map(curve)));
  /** @type {[string, ...import("./types.js").Child[]][]} */
  const rows = times.map((time, at) => [String(time), clock(stamp(time)), ...series.map(({ values }) => (typeof values[at] === "number" ? format(values[at]) : "–"))]);
  return make("figure", { key: title },
    make("figcaption", { class: "row" }, make("b", null, title), series.map(({ name, tone }) => make("span", { class: `sample ${tone}` }, name)),
      bound ? make("span", { class: "sample limit" }, "limit") : null, incompleteFrom !== undefined && make("span", { class: "sample shaded" }, "incomplete")),
    plot,
    groups.length > 0 && make("ul", { class: "marks" }, groups.map(({ letter, marks: inside }) => {
      const { at, text } = /** @type {Mark} */ (inside.at(-1));
      return make("li", null, make("b", null, letter), " ", clock(stamp(at)), ` ${text}`, inside.length > 1 && toned("note", ` (and ${inside.length - 1} before it)`));
    })),
    make("details", null, make("summary", null, "As a table"), table(title, ["time (UTC)", ...series.map(({ name }) => `#${name}`)], rows.reverse())));
}
