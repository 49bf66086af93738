// What the lists of routes and services share: the failing ones come first, under their incident, and each row has a state and a graph.

import { api, withQuery } from "../address.js";
import { make } from "../dom.js";
import { capitalized, decimal, percent, whole } from "../format.js";
import { meter, sparkBars } from "../graphs/small.js";
import { totalOf } from "../graphs/traffic.js";
import { icon, sign } from "../icons.js";
import { link, segments, status, toned, withCode } from "../parts.js";
import { read } from "../reading.js";
import { badge, reasonText } from "./incident.js";
import { incidents, namesInIncident, namesInNotes, notes } from "./problems.js";

/** @import { Band, Row } from "../parts.js" */
/** @import { Answer, Child, Fields, List, NumberedIncident, OutcomesByName, Query, RecentOutcomes } from "../types.js" */

/**
 * Names with one incident, or with one kind of note.
 * @typedef {{ tone: "bad" | "warn", names: string[], band: Band }} Group
 */

/** The API takes 100 names at once, so this many fit together with a page. */
export const PAGE_SIZE = 50;

/**
 * @param {NumberedIncident} incident
 * @returns {Band}
 */
function incidentBand(incident) {
  const { id, title, acknowledged } = incident;
  const reason = acknowledged ? "Acknowledged" : reasonText(incident);
  const open = link([], ["Open incident", icon("right")], {}, { class: "end ink" });
  const content = [badge(incident), make("b", null, withCode(title)), make("span", { class: "reason", title: reason }, withCode(reason)), open];
  return { key: `incident ${id}`, tone: acknowledged ? "note" : "bad", content };
}

/**
 * Each name is in the first group that has it.
 * @param {string} part such as "routes"
 * @returns {Group[]}
 */
export function troubledGroups(part) {
  /** @type {Group[]} */
  const groups = incidents().map((incident) => ({ tone: "bad", names: namesInIncident(part, incident), band: incidentBand(incident) }));
  for (const [title, items] of Map.groupBy(notes(), (item) => item.title)) {
    groups.push({ tone: "warn", names: namesInNotes(part, items), band: { key: title, tone: "warn", content: [sign("warn"), make("b", null, capitalized(title))] } });
  }

  const seen = new Set([""]);
  for (const group of groups) {
    group.names = group.names.filter((name) => !seen.has(name));
    for (const name of group.names) seen.add(name);
  }
  return groups.filter(({ names }) => names.length > 0);
}

/**
 * Names as the value of the API's filter, which cannot take one with a comma.
 * @param {string[]} names
 */
const namesFilter = (names) => names.filter((name) => !name.includes(",")).toSorted().join(",");

/**
 * A page of a list, and on its first page the troubled items before it, wherever they stand in the server's order.
 * @template T
 * @param {{ part: string, nameOf: (item: T) => string, readList: (query: Query) => Answer<List<T>> }} source
 * @param {Query} filters of the server; with any, only the matching items are shown
 * @param {{ cursor?: string, state?: string, limit?: number }} view `state` keeps the groups of one tone
 * @returns {Answer<List<T>>}
 */
export function readRanked({ part, nameOf, readList }, filters, { cursor, state, limit = PAGE_SIZE }) {
  const groups = troubledGroups(part).filter(({ tone }) => !state || tone === (state === "failing" ? "bad" : "warn"));
  const troubled = groups.flatMap(({ names }) => names).slice(0, state ? 2 * PAGE_SIZE : PAGE_SIZE);
  const readTroubled = () => readList({ ...filters, names: namesFilter(troubled), limit: 2 * PAGE_SIZE });
  const isAny = namesFilter(troubled) !== "";
  if (state) return isAny ? readTroubled() : { value: { items: [] }, recent: [] };

  const page = readList({ ...filters, cursor, limit });
  if (!page.value || !isAny || (!cursor && !page.value.next)) return page;

  const first = readTroubled().value?.items ?? [];
  const firstNames = new Set(first.map(nameOf));
  const others = page.value.items.filter((item) => !firstNames.has(nameOf(item)));
  return { value: { ...page.value, items: cursor ? others : [...first, ...others] }, recent: [] };
}

/**
 * The rows of a list under the bands of their groups.
 * @param {Group[]} groups
 * @param {Row[]} rows whose keys are their names
 * @returns {(Row | Band)[]}
 */
export function underBands(groups, rows) {
  const grouped = groups.flatMap(({ names, band }) => {
    const inside = rows.filter(([name]) => names.includes(name));
    return inside.length > 0 ? [band, ...inside] : [];
  });
  const others = rows.filter((row) => !grouped.includes(row));
  if (grouped.length === 0 || others.length === 0) return [...grouped, ...others];
  return [...grouped, { key: "all others", tone: "good", content: [sign("good"), make("b", null, "No problems reported")] }, ...others];
}

/**
 * @param {Group[]} groups
 * @param {Fields} query
 */
export function stateFilter(groups, { state = "" }) {
  if (groups.length === 0 && !state) return null;

  /** @type {(tone: Group["tone"], label: string) => Child} */
  const counted = (tone, label) => {
    const count = groups.filter((group) => group.tone === tone).flatMap(({ names }) => names).length;
    return [count > 0 && sign(tone), label, make("b", null, whole(count))];
  };
  /** @type {[string, Child][]} */
  const states = [["", "All"], ["failing", counted("bad", "Failing")], ["noted", counted("warn", "Notes")]];
  return segments("State", states.map(([name, text]) => ({ href: withQuery({ state: name, cursor: null }), text, isCurrent: name === state })));
}

/**
 * Returns the recent outcomes of a name: `null` if it had no request in the last hour, and `undefined` while that is not known.
 * @param {"route" | "service"} subject
 * @param {string[]} names
 * @returns {(name: string) => RecentOutcomes | null | undefined}
 */
export function readOutcomes(subject, names) {
  const filter = namesFilter(names);
  /** @type {Answer<OutcomesByName>} */
  const { value } = filter ? read(api(["cluster", "outcomes", subject], { names: filter, minutes: 30 }), 5000) : { recent: [] };
  return (name) => {
    if (!value || name.includes(",")) return undefined;
    return Object.hasOwn(value.items, name) ? value.items[name] : null;
  };
}

/**
 * The state of a row that is in no group.
 * @param {RecentOutcomes | null | undefined} outcomes
 */
export function trafficState(outcomes) {
  if (outcomes === undefined) return status("note", "No data");
  if (outcomes === null || totalOf(outcomes.per_second) === 0) return status("note", "Idle");
  if (outcomes.per_second.served > 0) return status("good", "Healthy");
  return status("warn", outcomes.per_second.failed > 0 ? "Errors" : "Refusing");
}

export const OUTCOME_HEADS = ["last 30 min", "#requests/s", "#error rate", "#refused"];

/**
 * The cells below `OUTCOME_HEADS`.
 * @param {RecentOutcomes | null | undefined} outcomes
 * @param {boolean} hasMeter
 * @returns {Child[]}
 */
export function outcomeCells(outcomes, hasMeter = true) {
  if (outcomes === undefined) return [toned("note", "no data"), "–", "–", "–"];
  if (outcomes === null) return [toned("note", "no requests"), toned("note", "0"), "–", "–"];

  const { failed, refused } = outcomes.per_second;
  const all = totalOf(outcomes.per_second);
  return [
    sparkBars(outcomes.minutes),
    decimal(all),
    [hasMeter && failed > 0 && meter(failed / all, "bad"), toned(failed > 0 ? "bad" : "note", percent(failed, all))],
    toned(refused * 5 > all ? "warn" : "note", percent(refused, all)),
  ];
}
