// The list of routes, and one route.

import { api } from "../address.js";
import { decimal, setting, shoal, sum } from "../format.js";
import { clock, facts, field, filter, link, listed, loaded, pager, section, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { endpointTable } from "./endpoints.js";
import { historySection } from "./history.js";
import { allowance } from "./limit.js";
import { isCounting, lacksRoutes, readOverview, routeRates } from "./live.js";
import { mirrorSection } from "./mirrors.js";
import { placeCommand, placeLink } from "./place.js";

/** @import { Answer, Child, List, Query, Route, View } from "../types.js" */

/**
 * @param {Query} query
 * @returns {Answer<List<Route>>}
 */
export const readRoutes = (query) => read(api(["routes"], query), 15_000);

/**
 * @param {Route} route
 * @returns {Child}
 */
function action({ service, split, versions, enqueue, redirect, respond }) {
  if (enqueue) return link(["queues", enqueue.queue], `queue ${enqueue.queue}`);
  if (versions) return listed(versions.map((version) => [`${version.name}: `, version.service ? link(["services", version.service]) : "a split"]));
  if (split) return listed(split.map((part) => [link(["services", part.service]), ` (weight\u00a0${part.weight})`]));
  if (service) return link(["services", service]);
  return redirect ? `redirect ${redirect.status}` : respond ? `fixed answer ${respond.status}` : "files";
}

/** @param {Route} route */
function callers({ auth, scopes, roles = [], claims, allow, deny }) {
  const parts = [
    auth.length > 0 && `credentials of ${auth.join(", ")}`,
    scopes.length > 0 && `scopes ${scopes.join(", ")}`,
    roles.length > 0 && `roles ${roles.join(", ")}`,
    claims && `claims ${setting(claims)}`,
    allow.length > 0 && `from ${allow.join(", ")}`,
    deny.length > 0 && `not from ${deny.join(", ")}`,
  ];
  return parts.filter(Boolean).join("; ") || "anyone";
}

/** @param {Route} route */
const limitLinks = ({ limits }) => listed(limits.map(({ name }) => link(["limits", name])));

/** @param {Route} route */
const matches = ({ match, matches: all }) => (all ?? [match]).join(", ");

/** @param {Route[]} routes */
export function routeTable(routes) {
  const overviews = readOverview().value;
  const rates = overviews && !isCounting(overviews) ? routeRates(overviews) : null;
  /** @param {string} id */
  function rate(id) {
    if (!rates || !overviews) return "…";
    // Versions are counted as ROUTE@VERSION, and operations as ROUTE:OPERATION.
    const own = rates.filter(({ route }) => route === id || route?.startsWith(`${id}@`) || route?.startsWith(`${id}:`));
    if (own.length) return decimal(sum(own.map(({ all }) => all)));
    return lacksRoutes(overviews) ? toned("note", "not among the busiest") : overviews.silent.length ? toned("note", "none seen") : "0";
  }
  return [
    table("Routes", ["~route", "~matches", "~goes to", "~who may call", "~limits", "#a second", "written in"], routes.map((route) =>
      [route.id, link(["routes", route.id]), matches(route), [action(route), route.cache && ", cached"], callers(route), limitLinks(route), rate(route.id), placeLink(route.place)]),
    "There is no such route."),
  ];
}

/** @type {View} */
export function routesView(_, query) {
  const { search, service, cursor } = query;
  const body = wide(service ? `Routes to ${service}` : "All routes", "shoal config show",
    filter(field("Part of an id or a path", "search", { type: "search", value: search })),
    loaded(readRoutes({ search, service, cursor }), (list) => [routeTable(list.items), pager(list, query)]));
  return { title: "Routes", actions: link(["try"], "Try a request", {}, { class: "button main" }), body };
}

/** @param {Record<string, unknown>} conditions */
const conditionText = (conditions) => Object.entries(conditions).map(([name, wanted]) => `${name}: ${setting(wanted)}`).join(", ");

/** @param {Route} route */
const routeFacts = (route) => facts([
  ["matches", matches(route)],
  ["with headers", conditionText(route.headers)],
  ["with parameters", conditionText(route.query)],
  ["path pattern", route.path_regex],
  ["priority", route.priority],
  ["listeners", route.listen.join(", ")],
  ["who may call", callers(route)],
  ["credentials needed", route.auth_rule ? setting(route.auth_rule) : null],
  ["limits", route.limits.length ? listed(route.limits.map((limit) => [link(["limits", limit.name]), ` (${allowance(limit)})`])) : "none"],
  ["cache", route.cache ? [link(["cache"], route.cache.ttl ?? "as the response says"), `, per ${setting(route.cache.per)}`, route.cache.tags.length > 0 && `, tags ${route.cache.tags.join(", ")}`] : "none"],
  ["goes to", action(route)],
  ...(route.versions ?? []).flatMap(({ name, deprecated, sunset }) =>
    /** @type {[string, Child][]} */ ([[`${name} deprecated`, deprecated && clock(deprecated)], [`${name} sunset`, sunset && clock(sunset)]])),
  ["written in", placeLink(route.place)],
]);

/**
 * A request that the route may match.
 * @param {Route} route
 */
function example({ methods, host, path, versions }) {
  const filled = path.replace("{version}", versions?.at(-1)?.name ?? "1").replace(/\{[^}]*\}|\*+/g, "1");
  return { method: methods[0] ?? "GET", url: `http://${host.replace("*", "a") || "localhost"}${filled}` };
}

/** @type {View} */
export function routeView([id = ""], { span }) {
  /** @type {Answer<Route>} */
  const named = read(api(["routes", id]));
  const parent = /^(.+?)[@:]/.exec(id)?.[1];
  /** @type {Answer<Route>} */
  const answer = named.error?.status === 404 && parent ? read(api(["routes", parent])) : named;
  const route = answer.value;
  const services = route && new Set([route, ...(route.split ?? []), ...(route.versions ?? [])].flatMap(({ service }) => service ?? []));
  return {
    title: `Route ${id}`,
    actions: route && [link(["try"], "Try a request", example(route), { class: "button main" }), link(["requests"], "Its requests", { route: id }, { class: "button" })],
    body: [
      section("What it does", placeCommand(route?.place), loaded(answer, routeFacts)),
      route?.mirror && mirrorSection(route.id),
      [...(services ?? [])].slice(0, 8).map((name) => section(`Endpoints of ${name}`, shoal`upstreams ${name}`, endpointTable(name))),
      route && historySection(id, span),
    ],
  };
}
