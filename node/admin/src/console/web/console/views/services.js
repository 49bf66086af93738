// The list of services, and one service.

import { api } from "../address.js";
import { many, shoal, whole } from "../format.js";
import { pips } from "../graphs/small.js";
import { outcomeKeys } from "../graphs/traffic.js";
import { card, empty, facts, link, loaded, note, pager, searchFilter, status, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { session } from "../session.js";
import { endpointTable } from "./endpoints.js";
import { outcomeSection } from "./outcomes.js";
import { placeCommand, placeLink } from "./place.js";
import { hasFailingRequests } from "./problems.js";
import { OUTCOME_HEADS, outcomeCells, readOutcomes, readRanked, stateFilter, troubledGroups, underBands } from "./ranking.js";
import { ROUTES, routeTable } from "./routes.js";
import { settingLines } from "./settings.js";

/** @import { Row } from "../parts.js" */
/** @import { Answer, Child, List, Query, Service, ServiceRow, Tone, View } from "../types.js" */
/** @import { Group } from "./ranking.js" */

const OVERVIEW_ROWS = 8;

/**
 * @param {Query} query
 * @returns {Answer<List<ServiceRow>>}
 */
export const readServices = (query) => read(api(["services"], query), 5000);

const SERVICES = { part: "services", nameOf: (/** @type {ServiceRow} */ { name }) => name, readList: readServices };

const noServices = () => empty("No services yet", "Add a `[service.NAME]` with its `endpoints` to the configuration, and reference it in a route.");

/**
 * @param {ServiceRow} service
 * @param {Group[]} groups
 */
function serviceState({ name, endpoints, failing, untried }, groups) {
  const tone = groups.find(({ names }) => names.includes(name))?.tone;
  if (endpoints === 0) return status("bad", "No endpoints");
  if (failing >= endpoints) return status("bad", "Down");
  if (hasFailingRequests(name)) return status("bad", "Failing");
  if (failing > 0 || tone === "bad") return status(tone ?? "warn", "Degraded");
  if (tone) return status(tone, "Note");
  return untried === endpoints ? status("note", "Not checked") : status("good", "Healthy");
}

/** @param {ServiceRow} service */
function endpointCell({ endpoints, failing, untried }) {
  /** @type {(count: number, tone: Tone) => Tone[]} */
  const repeated = (count, tone) => Array.from({ length: count }, () => tone);
  const dots = pips([...repeated(endpoints - failing - untried, "good"), ...repeated(untried, "note"), ...repeated(failing, "bad")]);
  return [toned(failing > 0 ? "bad" : "note", `${whole(endpoints - failing)} of ${whole(endpoints)}`), dots];
}

/**
 * @param {ServiceRow[]} services
 * @param {Child} otherwise
 */
export function serviceTable(services, otherwise = "No matching services.") {
  const groups = troubledGroups("services");
  const outcomesOf = readOutcomes("service", services.map(({ name }) => name));
  /** @type {Row[]} */
  const rows = services.map((service) => {
    const { name, place } = service;
    return [name, link(["services", name]), serviceState(service, groups), endpointCell(service), ...outcomeCells(outcomesOf(name)), toned("note", placeLink(place))];
  });
  return table("Services", ["~service", "state", "in rotation", ...OUTCOME_HEADS, "~defined in?"], underBands(groups, rows), otherwise);
}

/** @param {List<ServiceRow>} list */
function shortTable({ items }) {
  const groups = troubledGroups("services");
  const troubled = groups.flatMap(({ names }) => items.filter(({ name }) => names.includes(name)));
  const shown = [...new Set([...troubled, ...items])].slice(0, OVERVIEW_ROWS);
  const outcomesOf = readOutcomes("service", shown.map(({ name }) => name));
  /** @type {Row[]} */
  const rows = shown.map((service) => {
    const [, rate, errors] = outcomeCells(outcomesOf(service.name), false);
    return [service.name, link(["services", service.name]), serviceState(service, groups), endpointCell(service), rate, errors];
  });
  return table("Services", ["~service", "state", "in rotation", "#requests/s", "#error rate"], rows, noServices());
}

/** The card of the overview. */
export function serviceCard() {
  const tools = link(["services"], "All services", {}, { class: "key" });
  return card({ title: "Services", tools, footer: "Failing services come first.", command: "shoal upstreams" },
    loaded(readRanked(SERVICES, {}, { limit: OVERVIEW_ROWS }), shortTable));
}

/** @type {View} */
export function servicesView(_, query) {
  const { search, cursor, state } = query;
  const answer = readRanked(SERVICES, { search }, { cursor, state });
  const otherwise = search || state ? "No service matches this filter." : noServices();
  const body = card({
    title: "All services",
    look: "wide",
    subtitle: answer.value?.count ? many(answer.value.count, "service") : null,
    tools: [stateFilter(troubledGroups("services"), query), searchFilter("Filter by name", search)],
    footer: [`Endpoints as seen from ${session().node}. Rates cover 30 s.`, outcomeKeys()],
    command: "shoal upstreams",
  }, loaded(answer, (list) => [serviceTable(list.items, otherwise), pager(list, query)]));
  return { title: "Services", body };
}

/** @param {Service} service */
const serviceFacts = ({ balance, protocol, health, deadlines, place }) => facts([
  ["load balancing", settingLines(balance)],
  ["protocol", protocol],
  ["probes", health ? settingLines(health) : "none"],
  ["timeouts", Object.entries(deadlines).map(([name, time]) => `${name.replace("_", " ")} ${time}`).join(", ")],
  ["defined in", placeLink(place)],
]);

/** @type {View} */
export function serviceView([name = ""]) {
  /** @type {Answer<Service>} */
  const answer = read(api(["services", name]));
  const body = [
    answer.value && [
      outcomeSection("service", name),
      wide("Endpoints", shoal`upstreams ${name}`, endpointTable(name)),
      wide("Routes to this service", "shoal config show", loaded(readRanked(ROUTES, { service: name }, { limit: 20 }), ({ items, next, count = 0 }) =>
        [items.length ? routeTable(items) : note("No route uses this service."), next && note(link(["routes"], `All ${whole(count)}`, { service: name }))])),
    ],
    wide("Settings", placeCommand(answer.value?.place), loaded(answer, serviceFacts)),
  ];
  return { title: `Service ${name}`, body };
}
