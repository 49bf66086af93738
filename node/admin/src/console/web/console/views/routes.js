// The list of routes.

import { api } from "../address.js";
import { make } from "../dom.js";
import { latency, many, setting } from "../format.js";
import { outcomeKeys } from "../graphs/traffic.js";
import { breakable, card, empty, link, listed, loaded, pager, searchFilter, status, table, toned } from "../parts.js";
import { read, slowdown } from "../reading.js";
import { boundsOf, isCounting, quantile, ratesOfRoute, readOverview } from "./live.js";
import { routesOfRequest } from "./path_search.js";
import { OUTCOME_HEADS, outcomeCells, readOutcomes, readRanked, stateFilter, trafficState, troubledGroups, underBands } from "./ranking.js";

/** @import { Row } from "../parts.js" */
/** @import { Answer, Child, List, Query, RecentOutcomes, Route, View } from "../types.js" */
/** @import { Overviews } from "./live.js" */
/** @import { Group } from "./ranking.js" */

/**
 * @param {Query} query
 * @returns {Answer<List<Route>>}
 */
export const readRoutes = (query) => read(api(["routes"], query), 15_000);

/**
 * @param {Route} route
 * @returns {Child}
 */
function action({ service, split, versions, enqueue, redirect, respond, account }) {
  if (account) return "callers' own keys";
  if (enqueue) return link(["queues", enqueue.queue], `queue ${enqueue.queue}`);
  if (versions) return listed(versions.map((version) => [`${version.name}: `, version.service ? link(["services", version.service]) : "a split"]));
  if (split) return listed(split.map((part) => [link(["services", part.service]), ` (weight\u00a0${part.weight})`]));
  if (service) return link(["services", service]);
  return redirect ? `redirect ${redirect.status}` : respond ? `fixed response ${respond.status}` : "files";
}

/**
 * @param {string} name
 * @param {Route["roles"]} values
 * @returns {string | false}
 */
function required(name, values = []) {
  if (Array.isArray(values)) return values.length > 0 && `${name} ${values.join(", ")}`;
  return "all" in values ? values.all.map((each) => required(name, each)).join("; ") : `${name} ${values.any.join(" or ")}`;
}

/** @param {Route} route */
function callers({ auth, auth_rule, scopes, roles, claims, require: conditions, allow, deny }) {
  const parts = [
    auth.length > 0 && `${auth_rule === "optional" ? "optional " : ""}credentials from ${auth.join(auth_rule === "all" ? " and " : ", ")}`,
    required("scopes", scopes),
    required("roles", roles),
    claims && `claims ${setting(claims)}`,
    conditions && many(conditions.length, "condition"),
    allow.length > 0 && `from ${allow.join(", ")}`,
    deny.length > 0 && `not from ${deny.join(", ")}`,
  ];
  return parts.filter(Boolean).join("; ") || "public";
}

/** @param {Route} route */
const limitLinks = ({ limits }) => limits.length > 0 && ["; limit ", listed(limits.map(({ name }) => link(["limits", name])))];

/** @param {Route} route */
export const matches = ({ match, matches: all }) => (all ?? [match]).join(", ");

/**
 * @param {Group | undefined} group
 * @param {RecentOutcomes | null | undefined} outcomes
 */
function routeState(group, outcomes) {
  if (!group) return trafficState(outcomes);
  if (group.tone === "bad") return status("bad", "Failing");
  const { refused = 0, served = 0 } = outcomes?.per_second ?? {};
  return status("warn", refused * 4 > served ? "Refusing" : "Note");
}

/**
 * @param {Overviews | undefined} overviews
 * @param {string} id
 */
function latencyCells(overviews, id) {
  if (!overviews || isCounting(overviews)) return ["–", "–"];
  const rates = ratesOfRoute(overviews, id);
  return [0.5, 0.99].map((share) => latency(quantile(rates, boundsOf(overviews), share)).replace("≤ ", ""));
}

/**
 * @param {Route[]} routes
 * @param {Child} otherwise
 */
export function routeTable(routes, otherwise = "No matching routes.") {
  const groups = troubledGroups("routes");
  const outcomesOf = readOutcomes("route", routes.map(({ id }) => id));
  // Nodes report the latency of only their busiest routes, which is not worth a walk over thousands.
  const hasLatencies = slowdown() === 1;
  const overviews = hasLatencies ? readOverview().value : undefined;

  /** @type {Row[]} */
  const rows = routes.map((route) => {
    const { id } = route;
    const name = [link(["routes", id]), make("small", { class: "second" }, make("code", null, breakable(matches(route))))];
    const upstream = [action(route), route.cache && toned("note", ", cached"), make("small", { class: "second" }, callers(route), limitLinks(route))];
    const state = routeState(groups.find(({ names }) => names.includes(id)), outcomesOf(id));
    return [id, name, state, upstream, ...outcomeCells(outcomesOf(id)), ...latencyCells(overviews, id)];
  });
  const heads = ["~route", "state", "~upstream and access", ...OUTCOME_HEADS, ...(hasLatencies ? ["#=p50?", "#=p99"] : [])];
  return table("Routes", heads, underBands(groups, rows), otherwise);
}

export const ROUTES = { part: "routes", nameOf: (/** @type {Route} */ { id }) => id, readList: readRoutes };

/** @type {View} */
export function routesView(_, query) {
  const { search, service, cursor, state } = query;
  const request = search && !service ? routesOfRequest(search) : null;
  const answer = readRanked(ROUTES, { search, service }, { cursor, state });
  const otherwise = search || service || state
    ? "No route matches this filter."
    : empty("No routes yet", "Add a `[[route]]` with `match` and `service` to the configuration, and check it with `shoal check`.");

  const list = card({
    title: service ? `Routes to ${service}` : "All routes",
    look: "wide",
    subtitle: answer.value?.count ? many(answer.value.count, "route") : null,
    tools: [stateFilter(troubledGroups("routes"), query), searchFilter("Filter by name, match or path", search)],
    footer: ["Rates cover 30 s. Latencies are upper bounds.", outcomeKeys()],
    command: "shoal traffic",
  }, loaded(answer, (found) => [routeTable(found.items, otherwise), pager(found, query)]));
  return { title: "Routes", actions: link(["try"], "Try a request", {}, { class: "button main" }), body: [list, request?.shown] };
}
