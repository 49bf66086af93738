// Graphs that fit into a line. The figure that each one shows stands beside it as text.

import { make } from "../dom.js";
import { rounded } from "./axes.js";
import { curvePath } from "./chart.js";
import { stackedBars, totalOf } from "./traffic.js";

/** @import { Outcomes, Tone } from "../types.js" */

const STRETCHED = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };

/** Fewer points would suggest a trend. */
const POINTS_MIN = 3;

/** More dots cannot be counted at a glance. */
const PIPS_MAX = 8;

/**
 * @param {(number | null)[]} values `null` is unknown
 * @param {Tone | false} tone
 */
export function sparkline(values, tone = false) {
  if (values.filter((value) => value !== null).length < POINTS_MIN) return null;

  const top = Math.max(...values.map((value) => value ?? 0)) || 1;
  /** @param {number} at */
  const x = (at) => rounded((at * 100) / (values.length - 1));
  /** @param {number} value */
  const y = (value) => rounded(95 - (value * 85) / top);
  const line = curvePath(values, { times: [...values.keys()] }, x, y);
  const area = !values.includes(null) && make("path", { class: "area", d: `${line}V100H0z` });
  return make("svg", { class: `spark ${tone || ""}`, width: 68, height: 28, ...STRETCHED }, area, make("path", { class: "trace", d: line }));
}

/** @param {Outcomes[]} minutes */
export function sparkBars(minutes) {
  const top = Math.max(0, ...minutes.map(totalOf));
  const bars = top > 0 && stackedBars(minutes, minutes.length, top, 8);
  return make("svg", { class: "minutes", width: 120, height: 26, ...STRETCHED }, make("path", { class: "now faint", d: "M0,99H100" }), bars);
}

/**
 * @param {number} share from 0 to 1
 * @param {Tone | false} tone
 */
export function meter(share, tone = false) {
  const width = share > 0 ? Math.min(100, Math.max(8, share * 100)) : 0;
  return make("svg", { class: "meter", width: 40, height: 6, "aria-hidden": "true" },
    make("rect", { class: "track", width: "100%", height: 6, rx: 3 }),
    make("rect", { class: `mark ${tone || ""}`, width: `${rounded(width)}%`, height: 6, rx: 3 }));
}

/**
 * A dot for what works, a cross for what fails, and a ring for what is not known.
 * @param {Tone} tone
 * @param {number} x
 * @param {number} y
 */
export function pip(tone, x, y, radius = 3.5) {
  const arm = radius - 0.5;
  if (tone === "bad") return make("path", { class: "trace bad", d: `M${x - arm},${y - arm}l${2 * arm},${2 * arm}m0,${-2 * arm}l${-2 * arm},${2 * arm}` });
  return make("circle", { class: tone === "good" ? "mark good" : `trace ${tone}`, cx: x, cy: y, r: tone === "good" ? radius : arm });
}

/** @param {Tone[]} tones */
export function pips(tones) {
  if (tones.length > PIPS_MAX) return null;
  return make("svg", { class: "pips", width: tones.length * 10, height: 10, "aria-hidden": "true" }, tones.map((tone, at) => pip(tone, 5 + at * 10, 5)));
}
