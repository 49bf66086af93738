// The first page: the headline figures, what is wrong, the traffic, the cluster, and the busiest parts.

import { decimal, few, latency, many, percent, whole } from "../format.js";
import { breakable, card, clock, link, loaded, note, status, table, toned, withCode } from "../parts.js";
import { read } from "../reading.js";
import { session } from "../session.js";
import { demoCard } from "./demo.js";
import { endpointState, whyFailing } from "./endpoints.js";
import { eventCard } from "./events.js";
import { headlineFigures } from "./figures.js";
import { allFindings, verdict } from "./findings.js";
import { historyCards } from "./history.js";
import { limitState } from "./limit.js";
import { boundsOf, failingEndpoints, isCounting, lacksRoutes, limitRates, overloadedServices, quantile, readOverview, routeRates } from "./live.js";
import { clusterCard } from "./nodes.js";
import { answerOf, requestLink, routeLink } from "./requests.js";
import { serviceCard } from "./services.js";

/** @import { Row } from "../parts.js" */
/** @import { Answer, Failures, List, View } from "../types.js" */
/** @import { Overviews } from "./live.js" */

const [ROWS_MAX, FAILURES_MAX] = [8, 20];

/** @param {Overviews} overviews */
function busiestRoutes(overviews) {
  if (isCounting(overviews)) return note("Counting requests…");

  const bounds = boundsOf(overviews);
  const routes = routeRates(overviews);
  /** @type {Row[]} */
  const rows = routes.slice(0, ROWS_MAX).map((rates) => {
    const { route, all, refused, failed } = rates;
    const shares = [toned(failed > 0 ? "bad" : "note", percent(failed, all)), toned(refused * 5 > all ? "warn" : "note", percent(refused, all))];
    return [route ?? "", routeLink(route), decimal(all), ...shares, latency(quantile(rates, bounds, 0.99))];
  });
  return table("Requests by route", ["~route", "#requests/s", "#error rate", "#refused", "#=p99"], rows, "No requests in the last few seconds.");
}

/** @param {Overviews} overviews */
function busiestLimits(overviews) {
  if (isCounting(overviews)) return note("Counting requests…");

  const shown = limitRates(overviews).toSorted((a, b) => b.refused - a.refused || b.granted - a.granted).slice(0, ROWS_MAX);
  /** @type {Row[]} */
  const rows = shown.map((it) => [it.name, link(["limits", it.name], breakable(it.name)), limitState(it), it.allows, decimal(it.granted), decimal(it.refused + it.shadow_refused)]);
  return table("Limits, across all nodes", ["~limit", "state", "allows", "#admitted", "#refused"], rows, "No route has a limit.");
}

/**
 * The card is there only while something is wrong.
 * @param {Overviews} overviews
 */
function endpointCard(overviews) {
  /** @type {Row[]} */
  const overloads = overloadedServices(overviews).map(({ service, overloaded, text, members }) =>
    [service, link(["services", service]), overloaded ? status("bad", "Overloaded") : status("warn", "Recovered"), withCode(text), few(members)]);
  /** @type {Row[]} */
  const endpoints = failingEndpoints(overviews).slice(0, 100).map(({ key, service, endpoint, members }) =>
    [key, link(["services", service]), endpointState(endpoint), `${endpoint.endpoint}: ${whyFailing(endpoint)}`, few(members)]);
  if (overloads.length + endpoints.length === 0) return null;

  const isCut = Object.values(overviews.members).some(({ services }) => services.troubled_count > services.troubled.length);
  return card({ title: "Endpoints", look: "wide", footer: isCut && "Some services with problems are not shown.", command: "shoal upstreams" },
    table("Failing endpoints and overloaded services", ["service", "state", "~reason", "seen by"], [...overloads, ...endpoints]));
}

/**
 * @param {Failures} failures
 * @returns {Row}
 */
function failureRow({ count, since, nodes, newest }) {
  const { kind, status: code, error_code: reason, route } = newest;
  const all = link(["requests"], whole(count), { kind, status: code, reason, route }, { "aria-label": many(count, "request") });
  return [JSON.stringify([kind, code, reason, route]), all, answerOf(newest), routeLink(route), requestLink(newest), clock(newest.ts), clock(since), few(nodes)];
}

function failureCard() {
  /** @type {Answer<List<Failures> & { has_forgotten: boolean }>} */
  const answer = read("v1/cluster/failures", 10_000);
  const { items = [], more, has_forgotten } = answer.value ?? {};
  const footer = [(more || items.length > FAILURES_MAX) && `Showing the latest ${FAILURES_MAX} groups. `, has_forgotten && "Older requests were discarded and are not counted."];
  const heads = ["#count", "~response", "~route", "~latest request", "latest (UTC)", "earliest", "nodes"];
  return card({ title: "Requests with problems", look: "wide", footer, command: "shoal requests" },
    loaded(answer, () => table("Requests with problems", heads, items.slice(0, FAILURES_MAX).map(failureRow), "No recent failed, refused, slow or retried requests.")));
}

/**
 * @param {string} part
 * @param {string} text
 */
const allLink = (part, text) => link([part], text, {}, { class: "key" });

/** @type {View} */
export function overviewView(_, { span }) {
  const { demo } = session();
  const overview = readOverview();
  const history = historyCards("", span);
  const routeFooter = overview.value && lacksRoutes(overview.value) ? "Based on each node's 50 busiest routes." : "Last few seconds.";
  // In the demo, the limit stands beside the map, so that a partition and its effect are seen together.
  const graphs = demo ? [demoCard(demo), clusterCard(), history.traffic, eventCard(), serviceCard()] : [history.traffic, clusterCard(), serviceCard(), eventCard()];
  const body = [
    headlineFigures(overview.value, history.steps),
    allFindings(),
    graphs,
    card({ title: "Busiest routes", tools: allLink("routes", "All routes"), footer: routeFooter, command: "shoal traffic" }, loaded(overview, busiestRoutes)),
    card({ title: "Limits", tools: allLink("limits", "All limits"), footer: "Per second, across all nodes.", command: "shoal limits" }, loaded(overview, busiestLimits)),
    history.latency,
    overview.value && endpointCard(overview.value),
    failureCard(),
  ];
  return { title: "Overview", state: verdict(), body };
}
