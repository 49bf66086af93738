// One route: all that it does, its endpoints and its curves.

import { api } from "../address.js";
import { make } from "../dom.js";
import { shoal } from "../format.js";
import { facts, link, listed, loaded, wide } from "../parts.js";
import { read } from "../reading.js";
import { endpointTable } from "./endpoints.js";
import { historyCards } from "./history.js";
import { limitTerms } from "./limit.js";
import { mirrorSection } from "./mirrors.js";
import { PROVIDER_TYPES, outcomeSection, readProviders } from "./outcomes.js";
import { placeCommand, placeLink } from "./place.js";
import { matches } from "./routes.js";
import { otherFacts, settingLines } from "./settings.js";

/** @import { Answer, Child, Route, View } from "../types.js" */

/**
 * The keys of a route's description with their labels. A key that is not here is shown under "Other settings".
 * @type {Record<string, Record<string, string>>}
 */
const GROUPS = {
  "Match": { match: "matches", headers: "with headers", query: "with parameters", path_regex: "path pattern", path_case: "case sensitivity", priority: "priority", listen: "listeners" },
  "Who may call": {
    auth: "authentication", auth_rule: "credentials required", scopes: "scopes", roles: "roles", claims: "claims", require: "conditions", allow: "only from", deny: "not from", cors: "CORS",
  },
  "Limits and checks": { limits: "limits", cost: "cost", importance: "importance", max_body: "max body size", buffer_uploads: "buffers uploads", validate: "body schema", openapi: "OpenAPI", process: "processors" },
  "Where requests go": {
    closed: "closed", service: "service", split: "split", sticky: "sticky by", api: "API", version_from: "version from", version_default: "default version", versions: "versions",
    account: "callers' own keys",
    enqueue: "queue", files: "files", redirect: "redirect", respond: "fixed response", mirror: "mirrors", deadlines: "timeouts", retry: "retries",
  },
  "Rewrites and cache": { request: "request", response: "response", errors: "error pages", compress: "compression", cache: "cache", purge: "purges" },
};

const LINKED = ["split", "versions", "enqueue", "mirror"];

/** These repeat `match` and `place`. */
const IMPLIED = ["id", "matches", "methods", "host", "path", "object"];

/** @param {string} name */
function provider(name) {
  return make("div", null, loaded(readProviders(), (all) => {
    const { type = "", mode, issuer } = all.find((it) => it.provider === name) ?? {};
    return [link(["providers", name]), ": ", listed([PROVIDER_TYPES[type] ?? type, issuer && `issuer ${issuer.name}`, mode === "shadow" && "in shadow mode"].filter(Boolean))];
  }));
}

/**
 * The keys that need more than their value, or that say something also if they are not set.
 * @param {Route} route
 * @returns {Record<string, Child>}
 */
function ownTexts(route) {
  const { auth, limits, service, split, versions, cache } = route;
  const inherited = (service || split) && "inherited from the service";
  return {
    match: matches(route),
    auth: auth.length ? auth.map(provider) : "none",
    limits: limits.length ? limits.map((limit) => make("div", null, link(["limits", limit.name]), `: ${limitTerms(limit)}`)) : "none",
    service: service && link(["services", service]),
    // With versions, these two only repeat those of the first version.
    ...(versions && { service: null, split: null }),
    ...(!route.deadlines && { deadlines: inherited }),
    ...(!route.retry && { retry: inherited }),
    cache: cache ? [settingLines(cache), link(["cache"], "Hits and purges")] : "none",
  };
}

/** @param {Route & Record<string, unknown>} route */
function routeFacts(route) {
  const own = ownTexts(route);
  const groups = Object.entries(GROUPS).map(([title, labels]) =>
    make("div", null, make("h3", null, title), facts(Object.entries(labels).map(([key, label]) => [label, key in own ? own[key] : settingLines(route[key], LINKED.includes(key))]))));
  const others = otherFacts(route, [...IMPLIED, ...Object.values(GROUPS).flatMap(Object.keys)]);
  return [facts([["defined in", placeLink(route.place)]]), make("div", { class: "groups" }, groups, make("div", null, make("h3", null, "Other settings"), others))];
}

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
  if (id === "(own pages)") return { title: "Built-in paths", body: outcomeSection("route", id) };
  /** @type {Answer<Route>} */
  const named = read(api(["routes", id]));
  const parent = /^(.+?)[@:]/.exec(id)?.[1];
  /** @type {Answer<Route>} */
  const answer = named.error?.status === 404 && parent ? read(api(["routes", parent])) : named;
  const route = answer.value;
  const services = route && new Set([route, ...(route.split ?? []), ...(route.versions ?? [])].flatMap(({ service }) => service ?? []));
  const history = route && historyCards(id, span);
  return {
    title: `Route ${id}`,
    actions: route && [link(["try"], "Try a request", example(route), { class: "button main" }), link(["requests"], "View requests", { route: id }, { class: "button" })],
    body: [
      route && outcomeSection("route", id),
      wide("Settings", placeCommand(route?.place), loaded(answer, routeFacts)),
      history && [history.traffic, history.latency],
      route?.mirror && mirrorSection(route.id),
      [...(services ?? [])].slice(0, 8).map((name) => wide(`Endpoints of ${name}`, shoal`upstreams ${name}`, endpointTable(name))),
    ],
  };
}
