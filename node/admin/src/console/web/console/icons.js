// The console's icons. They are decoration: a word always stands beside one.

import { make } from "./dom.js";

/** @import { Tone } from "./types.js" */

const RING = "M2.2 8a5.8 5.8 0 1 0 11.6 0a5.8 5.8 0 1 0-11.6 0";

/** Outlines in a square of 16. */
const OUTLINES = {
  overview: "M2.5 2.5h4.5v6.5H2.5zM9.5 7H14v6.5H9.5zM2.5 13h4M10 3h3.5",
  requests: "M2.5 5h11l-2.5-2.5M13.5 11h-11l2.5 2.5",
  routes: "M1.5 8H5c3 0 2-4 5-4h4M5 8c3 0 2 4 5 4h4M12.2 2l2 2-2 2M12.2 10l2 2-2 2",
  services: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.7 4.75h.1M4.7 11.25h.1",
  limits: "M3.2 13a6.2 6.2 0 1 1 9.6 0M8 9.3l2.6-3",
  cache: "M9 1.8 3.2 9h4.3L7 14.2 12.8 7H8.5z",
  queues: "M2.5 4v8M5.7 4v8M9 8h5l-2-2.2M14 8l-2 2.2",
  clients: "M5.3 5.3a2.7 2.7 0 1 0 5.4 0a2.7 2.7 0 1 0-5.4 0M2.8 13.8c.6-4.6 9.8-4.6 10.4 0",
  certificates: "M8 1.8 2.8 3.6v4.2c0 3 2 5.2 5.2 6.4 3.2-1.2 5.2-3.4 5.2-6.4V3.6zM5.9 7.9l1.5 1.5 2.7-3",
  bans: `${RING}M4 4l8 8`,
  nodes: `${RING}M2.2 8h11.6M8 2.2c-3.2 3-3.2 8.6 0 11.6c3.2-3 3.2-8.6 0-11.6`,
  actors: "M6.2 3.5a1.8 1.8 0 1 0 3.6 0a1.8 1.8 0 1 0-3.6 0M1.7 12.5a1.8 1.8 0 1 0 3.6 0a1.8 1.8 0 1 0-3.6 0M10.7 12.5a1.8 1.8 0 1 0 3.6 0a1.8 1.8 0 1 0-3.6 0M8 5.3V8M3.5 10.7V8h9v2.7",
  configuration: "M2 4.5h6M12 4.5h2M2 11.5h2M8 11.5h6M8.1 4.5a1.9 1.9 0 1 0 3.8 0a1.9 1.9 0 1 0-3.8 0M4.1 11.5a1.9 1.9 0 1 0 3.8 0a1.9 1.9 0 1 0-3.8 0",
  audit: "M3 2h10v12H3zM5.7 5.5h4.6M5.7 8h4.6M5.7 10.5h2.5",
  search: "M2.7 7a4.3 4.3 0 1 0 8.6 0a4.3 4.3 0 1 0-8.6 0M10.3 10.3l3.2 3.2",
  filter: "M2.5 4.5h11M4.5 8h7M6.5 11.5h3",
  pause: "M6 4v8M10 4v8",
  change: "M8 3.5 12.5 8 8 12.5 3.5 8z",
  event: "M6.5 8a1.5 1.5 0 1 0 3 0a1.5 1.5 0 1 0-3 0",
  empty: "M2 9l2-5.5h8L14 9v3.5H2zM2 9h3.5l1 1.5h3l1-1.5H14",
  close: "m4.5 4.5 7 7m0-7-7 7",
  down: "m5 6.5 3 3 3-3",
  right: "m6.5 5 3 3-3 3",
};

/** @typedef {keyof typeof OUTLINES} IconName */

/**
 * Each tone has a shape of its own, so that it does not rest on colour.
 * @type {Record<Tone, { class?: string, d: string }[]>}
 */
const SIGNS = {
  good: [{ d: `${RING}M5.6 8.2l1.7 1.7 3.1-3.6` }],
  warn: [{ class: "solid", d: "M8 2.3 14.3 13.3H1.7z" }, { class: "knock", d: "M8 6.4v2.7M8 11.5v.01" }],
  bad: [{ class: "solid", d: "M5.5 2h5L14 5.5v5L10.5 14h-5L2 10.5v-5z" }, { class: "knock", d: "m6 6 4 4m0-4-4 4" }],
  note: [{ class: "dotted", d: RING }],
};

const SQUARE = { viewBox: "0 0 16 16", width: 16, height: 16, "aria-hidden": "true" };

/** @param {IconName} name */
export const icon = (name) => make("svg", { class: "icon", ...SQUARE }, make("path", { d: OUTLINES[name] }));

/**
 * @param {Tone} tone
 * @param {{ x?: number, y?: number }} position inside another picture
 */
export function sign(tone, position = {}) {
  return make("svg", { class: `icon sign ${tone}`, ...SQUARE, ...position }, SIGNS[tone].map((path) => make("path", path)));
}

export function logo() {
  const fish = "l3.6 2.5c2.8-3.6 8-3.6 11.4 1-3.4 4.6-8.6 4.6-11.4 1l-3.6 2.5 1-3.5z";
  return make("svg", { width: 29, height: 24, "aria-hidden": "true" },
    make("path", { d: `M14 8.5${fish}` }),
    make("path", { d: `M2.5 1${fish}`, opacity: 0.6 }),
    make("path", { d: `M0 16${fish}`, opacity: 0.35 }));
}
