// Adds up what the members say of the last seconds: routes, limits and services.

import { sum } from "../format.js";
import { read, slowdown } from "../reading.js";

/** @import { Answer, ByMember, Endpoint, LimitCounts, Overview, RouteCounts, Upstream } from "../types.js" */

/** @typedef {ByMember<Overview>} Overviews */

/** A shorter count says little about a rate. */
const COUNTED_MIN_MS = 300;

/** A node that is not asked for 15 s begins to count anew. */
const INTERVAL_MAX_MS = 12_000;

/** Nodes begin to count when they are first asked, so the second question follows soon. */
export function readOverview(keep = 0) {
  /** @type {Answer<Overviews>} */
  const answer = read("v1/cluster/overview", Math.min(2500, INTERVAL_MAX_MS / slowdown()), keep);
  if (answer.value && isCounting(answer.value)) read("v1/cluster/overview", COUNTED_MIN_MS / slowdown());
  return answer;
}

/**
 * Whether some member has only just begun to count, so that a sum would be too low.
 * @param {Overviews} overviews
 */
export const isCounting = ({ members }) => Object.values(members).some(({ traffic }) => traffic.for_ms < COUNTED_MIN_MS);

/**
 * Whether the members have left out routes with requests.
 * @param {Overviews} overviews
 */
export const lacksRoutes = ({ members }) => Object.values(members).some(({ traffic }) => traffic.count > traffic.items.length);

/**
 * Rates a second. `durations` are those of the responses up to each bound.
 * @typedef {{ all: number, refused: number, failed: number, durations: number[] }} Rates
 * @typedef {Omit<RouteCounts, "route"> & { seconds: number }} Counted
 */

/** @param {Overview["traffic"]} traffic */
const secondsOf = ({ for_ms }) => Math.max(COUNTED_MIN_MS, for_ms) / 1000;

/**
 * @param {Counted[]} parts
 * @returns {Rates}
 */
function addUp(parts) {
  /** @param {(part: Counted) => number | undefined} count */
  const rate = (count) => sum(parts.map((part) => (count(part) ?? 0) / part.seconds));
  return {
    all: rate(({ responses }) => sum(responses)),
    refused: rate(({ refused }) => refused),
    failed: rate(({ failed }) => failed),
    durations: (parts[0]?.durations ?? []).map((_, at) => rate(({ durations }) => durations[at])),
  };
}

/** @param {Overviews} overviews */
const routeCounts = ({ members }) => Object.values(members).flatMap(({ traffic }) => traffic.items.map((item) => ({ ...item, seconds: secondsOf(traffic) })));

/**
 * The busiest route first.
 * @param {Overviews} overviews
 */
export function routeRates(overviews) {
  const routes = [...Map.groupBy(routeCounts(overviews), ({ route }) => route)].map(([route, parts]) => ({ route, ...addUp(parts) }));
  return routes.sort((a, b) => b.all - a.all);
}

/**
 * With its versions, which are counted as ROUTE@VERSION, and its operations, which are counted as ROUTE:OPERATION.
 * @param {Overviews} overviews
 * @param {string} id
 */
export function ratesOfRoute(overviews, id) {
  return addUp(routeCounts(overviews).filter(({ route }) => route === id || route?.startsWith(`${id}@`) || route?.startsWith(`${id}:`)));
}

/** @param {Overviews} overviews */
export function totalRates({ members }) {
  return addUp(Object.values(members).map(({ traffic }) => ({ ...traffic.total, seconds: secondsOf(traffic) })));
}

/**
 * The requests a second of one node, or `null` if they are not known.
 * @param {Overviews | undefined} overviews
 * @param {string} name
 */
export function nodeRate(overviews, name) {
  const overview = overviews?.members[name];
  if (!overview?.traffic || overview.traffic.for_ms < COUNTED_MIN_MS) return null;
  return totalRates({ members: { [name]: overview }, silent: [] }).all;
}

/** @param {Overviews} overviews */
export const boundsOf = ({ members }) => Object.values(members)[0]?.traffic.bounds_ms ?? [];

/**
 * The bound within which this share of the responses has ended, or `null` without any.
 * @param {Rates} rates
 * @param {number[]} bounds
 * @param {number} share
 */
export function quantile({ durations }, bounds, share) {
  const all = durations.at(-1);
  if (!all) return null;
  const bound = bounds[durations.findIndex((upTo) => upTo >= share * all * (1 - 1e-9))];
  return { ms: bound ?? bounds.at(-1) ?? 0, isAbove: bound === undefined };
}

/**
 * Rates a second, those that refuse first.
 * @param {Overviews} overviews
 * @returns {LimitCounts[]}
 */
export function limitRates({ members }) {
  const rows = Object.values(members).flatMap(({ limits }) => limits.items.map((item) => ({ ...item, seconds: Math.max(COUNTED_MIN_MS, limits.for_ms) / 1000 })));
  const limits = [...Map.groupBy(rows, ({ name }) => name).values()].map((parts) => {
    /** @param {"granted" | "refused" | "shadow_refused"} count */
    const rate = (count) => sum(parts.map((part) => part[count] / part.seconds));
    return { .../** @type {LimitCounts} */ (parts[0]), granted: rate("granted"), refused: rate("refused"), shadow_refused: rate("shadow_refused") };
  });
  return limits.sort((a, b) => Number(b.refused > 0) - Number(a.refused > 0) || (a.name < b.name ? -1 : 1));
}

/** @param {Overviews} overviews */
const troubled = ({ members }) => Object.entries(members).flatMap(([member, { services }]) => services.troubled.map((upstream) => ({ member, ...upstream })));

/** @param {Endpoint} endpoint */
export const isFailing = ({ verdict, connect_error }) => verdict !== "healthy" || Boolean(connect_error);

/**
 * Endpoints that some member does not find healthy, each with the worst report.
 * @param {Overviews} overviews
 */
export function failingEndpoints(overviews) {
  const reports = troubled(overviews).flatMap(({ member, service, endpoints }) => endpoints.filter(isFailing).map((endpoint) => ({ member, service, endpoint })));
  return [...Map.groupBy(reports, ({ service, endpoint }) => `${service} ${endpoint.endpoint}`)].flatMap(([key, same]) => {
    const worst = same.find(({ endpoint }) => endpoint.verdict !== "healthy") ?? same[0];
    return worst ? [{ ...worst, key, members: same.map(({ member }) => member) }] : [];
  });
}

/**
 * Services that are overloaded, then those that lately were. Each has the latest report, and the members that agree with it.
 * @param {Overviews} overviews
 */
export function overloadedServices(overviews) {
  const reports = troubled(overviews).flatMap(({ member, service, overload: { overloaded, text, last } }) => (text ? [{ member, service, overloaded, text, ago: last?.ago_ms ?? 0 }] : []));
  reports.sort((a, b) => Number(b.overloaded) - Number(a.overloaded) || a.ago - b.ago);
  return [...Map.groupBy(reports, ({ service }) => service).values()].flatMap((same) =>
    same.slice(0, 1).map((latest) => ({ ...latest, members: same.filter(({ overloaded }) => overloaded === latest.overloaded).map(({ member }) => member).sort() })));
}
