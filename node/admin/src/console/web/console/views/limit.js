// The list of limits, and one limit: what it admits and refuses, and whom.

import { api } from "../address.js";
import { decimal, setting, shoal, whole } from "../format.js";
import { chart } from "../graphs/chart.js";
import { meter } from "../graphs/small.js";
import { empty, facts, link, loaded, note, pager, section, status, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { nodeTime, session } from "../session.js";
import { graphMarks } from "./events.js";
import { isCounting, limitRates, readOverview } from "./live.js";
import { placeCommand, placeLink } from "./place.js";
import { otherFacts } from "./settings.js";

/** @import { Row } from "../parts.js" */
/** @import { Answer, Limit, LimitCounts, List, View } from "../types.js" */

const SHOWN_MS = 300_000;

/** @param {Limit} limit */
const allowance = ({ concurrent, quota, rate }) => (concurrent ? `${concurrent} concurrent` : (quota ?? rate));

/** @param {Limit} limit */
export function limitTerms(limit) {
  const { key, plan, when, mode } = limit;
  const each = key.length ? `per ${key.map(setting).join(" and ")}` : "shared by all callers";
  return [`${allowance(limit)} ${each}`, plan && `on plan ${plan}`, when && `if ${when}`, mode === "shadow" && "in shadow mode"].filter(Boolean).join(", ");
}

/** @param {LimitCounts} rates */
export function limitState({ granted, refused, shadow_refused }) {
  if (refused > 0) return status("warn", "Refusing");
  if (shadow_refused > 0) return status("note", "Would refuse");
  return granted > 0 ? status("good", "Admitting") : status("note", "Idle");
}

/**
 * @param {Limit} limit
 * @param {LimitCounts[] | null} rates of the busiest limits, if they are known
 * @returns {Row}
 */
function limitRow(limit, rates) {
  const { name, place } = limit;
  const now = rates?.find((it) => it.name === name);
  const where = toned("note", placeLink(place));
  if (!now) return [name, link(["limits", name]), status("note", rates ? "Not among the busiest" : "No data"), limitTerms(limit), "–", "–", where];

  const refused = now.refused + now.shadow_refused;
  const share = now.refused > 0 && meter(now.refused / (now.refused + now.granted), "warn");
  return [name, link(["limits", name]), limitState(now), limitTerms(limit), decimal(now.granted), [share, decimal(refused)], where];
}

/** @type {View} */
export function limitsView(_, query) {
  /** @type {Answer<List<Limit>>} */
  const answer = read(api(["limits"], { cursor: query.cursor }), 15_000);
  const overviews = readOverview().value;
  const rates = overviews && !isCounting(overviews) ? limitRates(overviews) : null;
  /** @param {Limit} limit */
  const isRefusing = ({ name }) => Number(rates?.some((it) => it.name === name && it.refused > 0) ?? false);
  const otherwise = empty("No limits yet", "Add a `[limit.NAME]` with a `rate` to the configuration, and reference it in a route's `limit`.");
  const body = wide("All limits, across all nodes", "shoal limits", loaded(answer, (list) => {
    const rows = list.items.toSorted((a, b) => isRefusing(b) - isRefusing(a)).map((limit) => limitRow(limit, rates));
    return [table("Limits", ["~limit", "state", "~allows", "#admitted/s", "#refused/s", "~defined in?"], rows, otherwise), pager(list, query)];
  }));
  return { title: "Limits", body };
}

/** @param {string} name */
function curve(name) {
  const answer = readOverview(SHOWN_MS);
  return loaded(answer, () => {
    const samples = answer.recent.map(({ value }) => (isCounting(value) ? undefined : limitRates(value).find((limit) => limit.name === name)));
    const times = answer.recent.map(({ at }) => nodeTime(at));
    if (times.length < 2) return note("Counting requests…");

    const to = times.at(-1) ?? nodeTime();
    return [
      chart({ title: "Requests per second, all keys and nodes", from: times[0] ?? to, to, times, marks: graphMarks(), series: [
        { name: "Admitted", look: "", values: samples.map((rates) => rates?.granted ?? null) },
        { name: "Refused", look: "warn", values: samples.map((rates) => (rates ? rates.refused + rates.shadow_refused : null)) },
      ] }),
      note("The graph has gaps where this limit was not among the busiest."),
    ];
  });
}

/** @param {string} name */
function currentState(name) {
  const overviews = readOverview(SHOWN_MS).value;
  const rates = overviews && !isCounting(overviews) && limitRates(overviews).find((limit) => limit.name === name);
  return rates && limitState(rates);
}

/** @type {View} */
export function limitView([name = ""]) {
  /** @type {Answer<Limit>} */
  const named = read(api(["limits", name]));
  /** @type {Answer<List<{ key: unknown, refused: number }>>} */
  const refused = read(api(["limits", name, "keys"], { top: 10 }), 5000);
  /** @param {Limit} limit */
  const limitFacts = (limit) => [
    facts([["allows", limitTerms(limit)], ["counted by", `the ${limit.scope}`], ["defined in", placeLink(limit.place)]]),
    otherFacts(limit, ["name", "rate", "quota", "concurrent", "key", "plan", "when", "mode", "scope"]),
  ];
  const isInline = named.error?.status === 404 && !refused.error;
  const body = [
    section("Settings", placeCommand(named.value?.place), isInline ? note("This limit is defined inline, in the route or queue that its name starts with.") : loaded(named, limitFacts)),
    section(`Top refused keys on ${session().node}`, shoal`limits top ${name}`, loaded(refused, ({ items }) =>
      table("Refused keys", ["~key", "#refused"], items.map(({ key, refused: count }) => [setting(key), [key].flat().join(", "), whole(count)]), "No requests were rejected in the last few minutes."))),
    !refused.error && wide("Since this page was opened", "shoal limits", curve(name)),
  ];
  return { title: `Limit ${name}`, state: currentState(name), body };
}
