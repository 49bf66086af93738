// The buttons that break and heal `shoal demo`, and what they do.

import { send } from "../api.js";
import { make } from "../dom.js";
import { decimal, sum, whole } from "../format.js";
import { chart } from "../graphs/chart.js";
import { button, card, note, table } from "../parts.js";
import { read, reread } from "../reading.js";
import { may, nodeTime } from "../session.js";
import { graphMarks } from "./events.js";

/** @import { Answer, Demo, Session } from "../types.js" */

/** @typedef {{ at: number, demo: Demo }[]} Samples */

const SHOWN_MS = 60_000;
const RATE_MS = 3000;

/** What the demo's limit admits a second. */
const LIMIT = 10;

/**
 * How fast a count has grown in the seconds up to a sample.
 * @param {Samples} samples
 * @param {(demo: Demo) => number | undefined} count
 */
function rate(samples, count, at = samples.length - 1) {
  const now = samples[at];
  const before = samples.findLast((sample) => now && sample.at <= now.at - RATE_MS) ?? samples[0];
  return now && before ? (((count(now.demo) ?? 0) - (count(before.demo) ?? 0)) * 1000) / Math.max(1, now.at - before.at) : 0;
}

/**
 * @param {Demo} demo
 * @param {Samples} samples
 */
function flood(demo, samples) {
  const values = samples.map((_, at) => (at > 1 ? rate(samples, ({ admitted }) => sum(Object.values(admitted)), at) : null));
  if (samples.length === 0) return null;

  const to = nodeTime(samples.at(-1)?.at);
  const regions = Object.keys(demo.admitted).map((region) =>
    make("span", { class: "chip" }, region, make("b", null, `${decimal(rate(samples, ({ admitted }) => admitted[region]))}/s`)));
  const times = samples.map(({ at }) => nodeTime(at));
  const series = [{ name: "All nodes", look: "good", values }];
  return [
    chart({ title: "Flood requests admitted per second", from: times[0] ?? to, to, times, bound: LIMIT, marks: graphMarks(), series }),
    make("p", { class: "row" }, make("span", { class: "grow" }, make("b", null, `${decimal(rate(samples, ({ admitted }) => sum(Object.values(admitted))))}/s`), " of the flood admitted by all nodes"), regions),
  ];
}

/** @param {Samples} samples */
function spike(samples) {
  /**
   * @param {string} route
   * @param {"served" | "refused"} count
   */
  const of = (route, count) => whole(rate(samples, ({ shop }) => shop[route]?.[count]));
  return [
    note("The service shop can handle 100 requests per second, but receives 300. Less important requests are rejected immediately so that the rest are served in time."),
    table("Requests during the spike", ["route", "importance", "#served/s", "#refused/s"],
      Object.entries({ checkout: "critical", browse: "low" }).map(([route, importance]) => [route, route, importance, of(route, "served"), of(route, "refused")])),
  ];
}

/** @param {Demo} demo */
export function demoCard(demo) {
  /** @type {Answer<Session>} */
  const { recent } = read("v1/session", 1000, SHOWN_MS);
  const samples = recent.flatMap(({ at, value }) => (value.demo ? [{ at, demo: value.demo }] : []));
  /**
   * @param {string} command
   * @param {string} text
   */
  const action = (command, text, isMain = false, isDisabled = false) =>
    button(text, () => send("POST", "v1/demo", { command }).then(reread, reread), { class: isMain && "main", "aria-disabled": isDisabled && "true" });
  const buttons = make("div", { class: "buttons" },
    action("flood", "Flood a limit", false, demo.flooded),
    action("partition", "Partition the regions", demo.connected && !demo.spiked, !demo.connected),
    demo.spiked ? action("calm", "End the spike") : action("spike", "Overload a service"),
    action("heal", "Heal", !demo.connected || demo.flooded || demo.spiked));
  const footer = demo.connected ? "Flood the limit, and see it hold." : "Each region admits its share.";
  return card({ title: "Try it", subtitle: `The whole cluster admits ${LIMIT}/s to /v1/search`, footer, command: "shoal demo --help" },
    may("operator") && buttons,
    flood(demo, samples),
    demo.spiked && spike(samples));
}
