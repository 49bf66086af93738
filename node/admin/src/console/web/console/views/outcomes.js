// The last hour of a listener, provider, route or service, and its requests that were not served. Also the pages of listeners and providers.

import { api } from "../address.js";
import { duration, percent, shoal, sum, whole } from "../format.js";
import { totalOf, trafficGraph } from "../graphs/traffic.js";
import { card, empty, facts, link, loaded, note, toned, wide, withCode } from "../parts.js";
import { read } from "../reading.js";
import { graphMarks } from "./events.js";
import { placeLink } from "./place.js";
import { incidentsOf } from "./problems.js";
import { requestTable } from "./requests.js";

/** @import { Answer, List, Outcomes, Place, RequestRecord, View } from "../types.js" */

/** @typedef {{ minutes: Outcomes[], current_minute: number }} History */
/** @typedef {{ name: string, keys_from: string, fetched_s_ago: number | null, last_error: string | null }} Issuer */
/** @typedef {{ provider: string, type: string, mode: string, place: Place, issuer?: Issuer }} Provider */

const MINUTE = 60_000;
const ROWS_MAX = 5;

/** @type {Record<string, string>} */
export const PROVIDER_TYPES = {
  api_key: "API key", jwt: "JWT", entra: "Entra ID token", basic: "username and password", external: "external service", webhook: "signed webhook",
  mtls: "client certificate", oidc: "OpenID Connect login",
};

/**
 * @param {History} history
 * @param {string} subject
 * @param {string} name
 */
function lastHour({ minutes, current_minute }, subject, name) {
  const first = minutes.findIndex((minute) => totalOf(minute) > 0);
  const target = subject === "provider" ? "a route that uses this provider" : `this ${subject}`;
  if (first < 0) return empty("No requests in the last hour", `Send a request to ${target}. Counts reset when a node restarts.`);

  const bars = minutes.slice(first);
  const from = (current_minute + 1 - bars.length) * MINUTE;
  const marks = graphMarks(incidentsOf([`${subject}s`, name]));
  // A listener has done its part once a request has a route.
  const served = subject === "listener" ? "Routed" : "Served";
  return trafficGraph({ title: "Requests per minute, all nodes", from, step: MINUTE, bars, isRunning: true, marks, served, format: whole });
}

/** @param {History} history */
function shares({ minutes }) {
  const all = sum(minutes.map(totalOf));
  const [failed, refused] = [sum(minutes.map((it) => it.failed)), sum(minutes.map((it) => it.refused))];
  return all > 0 && `${whole(all)} requests, ${percent(failed, all)} failed, ${percent(refused, all)} refused`;
}

/**
 * @param {"listener" | "provider" | "route" | "service"} subject
 * @param {string} name
 */
export function outcomeSection(subject, name) {
  /** @param {string} kind */
  function newest(kind) {
    /** @type {Answer<List<RequestRecord>>} */
    const answer = read(api(["cluster", "requests"], { kind, [subject]: name, limit: ROWS_MAX }), 10_000);
    return answer.value?.items ?? [];
  }
  // They are asked for apart, so that a flood of refusals hides no failure.
  const records = [...newest(subject === "service" ? "failed,retried" : "failed"), ...newest("refused")].sort((a, b) => b.ts.localeCompare(a.ts));
  /** @type {Answer<History>} */
  const history = read(api(["cluster", "outcomes", subject, name]), 5000);
  const footer = records.length > 0 && ["Latest requests with problems.", link(["requests"], "View all recent requests", { [subject]: name })];
  return card({ title: "The last hour", look: "wide", subtitle: history.value && shares(history.value), footer, command: shoal`requests --${subject} ${name}` },
    loaded(history, (value) => lastHour(value, subject, name)),
    subject === "listener" && note("A request that reaches a route counts as routed here, even if it then fails or is refused."),
    records.length > 0 && requestTable(records));
}

/** @type {View} */
export const listenerView = ([name = ""]) => ({ title: `Listener ${name}`, body: outcomeSection("listener", name) });

/**
 * @param {number} [every] milliseconds between two answers
 * @returns {Answer<Provider[]>}
 */
export const readProviders = (every) => read("v1/auth", every);

/** @param {Provider} provider */
const providerFacts = ({ type, mode, issuer, place }) => facts([
  ["type", PROVIDER_TYPES[type] ?? type],
  ["mode", mode],
  ["issuer", issuer?.name],
  ["keys from", issuer?.keys_from],
  ["keys fetched", typeof issuer?.fetched_s_ago === "number" && `${duration(issuer.fetched_s_ago * 1000)} ago`],
  ["last error", issuer?.last_error && toned("bad", withCode(issuer.last_error))],
  ["defined in", placeLink(place)],
]);

/** @type {View} */
export function providerView([name = ""]) {
  const settings = loaded(readProviders(10_000), (all) => {
    const found = all.find(({ provider }) => provider === name);
    return found ? providerFacts(found) : note("This node has no provider with this name.");
  });
  return { title: `Provider ${name}`, body: [outcomeSection("provider", name), wide("Settings", "shoal auth status", settings)] };
}
