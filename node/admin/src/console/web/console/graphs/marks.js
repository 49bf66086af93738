// The moments that a graph over time points out: changes, and the beginnings of incidents.

import { make } from "../dom.js";

/** @import { Scale } from "./axes.js" */

/**
 * A mark with a number is the start of that incident, and one without is a change.
 * @typedef {{ at: number, text: string, number?: number }} Mark
 */

/** Marks that are closer than this percentage of the width would hide each other's sign. */
const MARK_DISTANCE = 4;

/** The percentage of the width that a label needs to the left of its sign. The first may reach above the axis. */
const LABEL_ROOM = 20;

/**
 * @param {Mark[]} marks
 * @param {Scale} x
 */
export function markSigns(marks, x) {
  let next = Infinity;
  return marks.toSorted((a, b) => b.at - a.at).map(({ at, text, number }, index, sorted) => {
    const isCrowded = next - x(at) < MARK_DISTANCE;
    if (isCrowded && !number) return null;
    next = Math.min(x(at), next - MARK_DISTANCE);
    const shape = number
      ? [make("rect", { class: "mark bad", x: -8, y: -22, width: 16, height: 16, rx: 5 }), make("text", { class: "on", y: -10, "text-anchor": "middle" }, number)]
      : make("path", { class: "wire", d: "M0-18.5 4.5-14 0-9.5-4.5-14z" });
    const earlier = sorted.slice(index + 1).find((mark) => mark.number || next - x(mark.at) >= MARK_DISTANCE);
    const hasRoom = earlier ? next - x(earlier.at) > LABEL_ROOM : next > LABEL_ROOM / 2;
    const label = !number && hasRoom && make("text", { x: -9, y: -10, "text-anchor": "end" }, "Change");
    return make("svg", { x: `${next}%` }, make("title", null, text), shape, label);
  });
}

/**
 * @param {Mark[]} marks
 * @param {Scale} x
 */
export function markLines(marks, x) {
  return marks.map(({ at, number }) => make("line", { class: number ? "wire dash bad" : "wire dash faint", x1: `${x(at)}%`, x2: `${x(at)}%`, y1: -4, y2: "100%" }));
}
