// The five headline figures of the overview. They are those of the last seconds, and their curves those of the traffic graph.

import { make } from "../dom.js";
import { decimal, few, latency, many, percent } from "../format.js";
import { pip, sparkline } from "../graphs/small.js";
import { totalOf } from "../graphs/traffic.js";
import { sign } from "../icons.js";
import { link } from "../parts.js";
import { boundsOf, isCounting, quantile, totalRates } from "./live.js";
import { incidents, isAboutNodes } from "./problems.js";
import { clusterOf, readMembers } from "./regions.js";

/** @import { Child, Query } from "../types.js" */
/** @import { Steps } from "./history.js" */
/** @import { Overviews } from "./live.js" */
/** @import { Region } from "./regions.js" */

/** @typedef {{ name: string, page: string, query?: Query, value: Child, detail: string, graph?: Child, isBad?: boolean }} Figure */

/** The dots of a larger cluster do not fit beside the figure. */
const [PIP_COLUMNS_MAX, PIP_ROWS_MAX] = [4, 3];

/** @param {Figure} figure */
function figure({ name, page, query, value, detail, graph, isBad }) {
  const content = [
    make("div", { class: "row soft" }, name, isBad && sign("bad")),
    make("div", { class: "row" }, make("span", { class: isBad ? "big ink bad" : "big" }, value), graph),
    make("small", null, detail),
  ];
  return link([page], content, query, { class: "figure", key: name });
}

/**
 * The number of a text such as "≤ 25 ms" is large, and the rest small.
 * @param {string} text
 */
function withUnit(text) {
  const [, before, number = text, after] = /^([≤>] )?([\d.,]+)( .*)$/.exec(text) ?? [];
  return [before && make("small", null, before), number, after && make("small", null, after)];
}

/**
 * @param {Overviews | undefined} overviews
 * @param {Steps | undefined} steps
 * @returns {Figure[]}
 */
function trafficFigures(overviews, steps) {
  const requests = { name: "Requests", page: "routes" };
  const errors = { name: "Error rate", page: "requests", query: { kind: "failed" } };
  const slowest = { name: "Latency p99", page: "requests", query: { kind: "slow" } };
  const refusals = { name: "Refused", page: "requests", query: { kind: "refused" } };
  if (!overviews || isCounting(overviews)) {
    return [requests, errors, slowest, refusals].map((it) => ({ ...it, value: "–", detail: overviews ? "Counting…" : "No data yet" }));
  }

  const rates = totalRates(overviews);
  const { all, failed, refused } = rates;
  const bars = steps?.bars ?? [];
  /** @param {"failed" | "refused"} outcome */
  const shares = (outcome) => bars.map((bar) => (totalOf(bar) > 0 ? bar[outcome] / totalOf(bar) : null));
  /** @param {string} text */
  const ifAny = (text) => (all > 0 ? text : "No requests");
  const silent = overviews.silent.map(({ name }) => name);
  const isFailing = failed > 0 && incidents().some((incident) => !isAboutNodes(incident));
  const bounds = boundsOf(overviews);
  return [
    { ...requests, value: withUnit(`${decimal(all)} /s`), detail: silent.length > 0 ? `Excludes ${few(silent, 1)}` : "Last few seconds", graph: sparkline(bars.map(totalOf)) },
    { ...errors, value: percent(failed, all), detail: ifAny(`${decimal(failed)} failed/s`), graph: sparkline(shares("failed"), isFailing && "bad"), isBad: isFailing },
    { ...slowest, value: withUnit(latency(quantile(rates, bounds, 0.99))), detail: ifAny(`p50 ${latency(quantile(rates, bounds, 0.5))}`), graph: sparkline(steps?.p99 ?? []) },
    { ...refusals, value: percent(refused, all), detail: ifAny(`${decimal(refused)} refused/s`), graph: sparkline(shares("refused")) },
  ];
}

/** @param {Region[]} regions */
function nodePips(regions) {
  if (regions.length > PIP_COLUMNS_MAX || regions.some(({ nodes }) => nodes.length > PIP_ROWS_MAX)) return null;
  const dots = regions.map(({ nodes }, column) => nodes.map(({ tone }, row) => pip(tone, 6 + column * 15, 20 + row * 10 - nodes.length * 5)));
  return make("svg", { class: "spark", width: regions.length * 15, height: 30, "aria-hidden": "true" }, dots);
}

/** @returns {Figure} */
function nodeFigure() {
  const common = { name: "Nodes reachable", page: "nodes" };
  const members = readMembers().value?.items;
  if (!members) return { ...common, value: "–", detail: "No data yet" };

  const { regions } = clusterOf(members, undefined, undefined);
  const nodes = regions.flatMap((region) => region.nodes);
  const reachable = nodes.filter(({ tone }) => tone !== "bad").length;
  const detail = `${regions.filter(({ isLost }) => !isLost).length} of ${many(regions.length, "region")}`;
  return { ...common, value: withUnit(`${reachable} of ${nodes.length}`), detail, graph: nodePips(regions), isBad: reachable < nodes.length };
}

/**
 * @param {Overviews | undefined} overviews
 * @param {Steps | undefined} steps
 */
export function headlineFigures(overviews, steps) {
  const figures = [...trafficFigures(overviews, steps), nodeFigure()];
  return make("section", { class: "card figures wide", key: "figures", "aria-label": "Key figures" }, figures.map(figure));
}
