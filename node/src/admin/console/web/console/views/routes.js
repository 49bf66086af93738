// The list of routes.

import { api } from "../address.js";
import { decimal, many, setting, sum } from "../format.js";
import { field, filter, link, listed, loaded, note, pager, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { isCounting, lacksRoutes, readOverview, routeRates } from "./live.js";
import { routesOfRequest } from "./path_search.js";
import { placeLink } from "./place.js";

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
function action({ service, split, versions, enqueue, redirect, respond, account }) {
  if (account) return "callers' own keys";
  if (enqueue) return link(["queues", enqueue.queue], `queue ${enqueue.queue}`);
  if (versions) return listed(versions.map((version) => [`${version.name}: `, version.service ? link(["services", version.service]) : "a split"]));
  if (split) return listed(split.map((part) => [link(["services", part.service]), ` (weight\u00a0${part.weight})`]));
  if (service) return link(["services", service]);
  return redirect ? `redirect ${redirect.status}` : respond ? `fixed answer ${respond.status}` : "files";
}

/**
 * @param {string} name
 * @param {Route["roles"]} values
 */
const required = (name, values = []) => (Array.isArray(values) ? values.length > 0 && `${name} ${values.join(", ")}` : `${name} ${values.any.join(" or ")}`);

/** @param {Route} route */
function callers({ auth, auth_rule, scopes, roles, claims, require: conditions, allow, deny }) {
  const parts = [
    auth.length > 0 && `${auth_rule === "optional" ? "optional " : ""}credentials of ${auth.join(auth_rule === "all" ? " and " : ", ")}`,
    required("scopes", scopes),
    required("roles", roles),
    claims && `claims ${setting(claims)}`,
    conditions && many(conditions.length, "condition"),
    allow.length > 0 && `from ${allow.join(", ")}`,
    deny.length > 0 && `not from ${deny.join(", ")}`,
  ];
  return parts.filter(Boolean).join("; ") || "anyone";
}

/** @param {Route} route */
const limitLinks = ({ limits }) => listed(limits.map(({ name }) => link(["limits", name])));

/** @param {Route} route */
export const matches = ({ match, matches: all }) => (all ?? [match]).join(", ");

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
    table("Routes", ["~route", "~matches", "~goes to", "~who may call", "~limits", "#requests/s", "defined in"], routes.map((route) =>
      [route.id, link(["routes", route.id]), matches(route), [action(route), route.cache && ", cached"], callers(route), limitLinks(route), rate(route.id), placeLink(route.place)]),
    "There is no such route."),
  ];
}

/** @type {View} */
export function routesView(_, query) {
  const { search, service, cursor } = query;
  const request = search && !service ? routesOfRequest(search) : null;
  const list = wide(service ? `Routes to ${service}` : "All routes", "shoal config show",
    filter(field("Part of an id or a match, or a request's path", "search", { type: "search", value: search })),
    loaded(readRoutes({ search, service, cursor }), (found) =>
      [request && !found.items.length ? note("No route's id or match contains this string.") : routeTable(found.items), pager(found, query)]));
  const body = [list, request?.shown];
  return { title: "Routes", actions: link(["try"], "Try a request", {}, { class: "button main" }), body };
}
