// The card of one incident: what fails, since when, why, what it affects, and the next step.

import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { capitalized, duration, few, shoal, whole } from "../format.js";
import { button, choice, clock, command, facts, field, link, notice, toned, withCode } from "../parts.js";
import { may } from "../session.js";
import { isAboutNodes } from "./problems.js";

/** @import { Child, Incident, NumberedIncident } from "../types.js" */

const AFFECTED_SHOWN = 8;

/** In characters. */
const DETAILS_SHOWN = 240;

/** @type {[string, string][]} */
const DURATIONS = [["15m", "15 minutes"], ["1h", "1 hour"], ["4h", "4 hours"], ["1d", "1 day"], ["7d", "7 days"]];

/** @param {NumberedIncident} incident */
export const badge = ({ number }) => make("span", { class: "badge" }, number);

/**
 * A text begins with a capital, unless it begins with one of the incident's names.
 * @param {Incident} incident
 * @param {string} text
 */
function opening({ id, affects, nodes }, text) {
  const names = [id.slice(id.indexOf(":") + 1), ...affects.map(({ name }) => name), ...nodes];
  return names.some((name) => text.startsWith(`${name} `) || text.startsWith(`${name}:`)) ? text : capitalized(text);
}

/** @param {Incident} incident */
export function reasonText(incident) {
  const { text, status, code } = incident.reason;
  const codes = [!text.includes(`status ${status}`) && status, code].filter(Boolean).join(", ");
  return opening(incident, text) + (codes && ` (${codes})`);
}

/**
 * Long details are folded, so that the change and the next step stay near the cause.
 * @param {Incident} incident
 */
function detailLines(incident) {
  const lines = incident.details.map((detail) => make("p", null, withCode(opening(incident, detail).replace(/[^.?]$/, "$&."))));
  return incident.details.join("").length > DETAILS_SHOWN ? make("details", null, make("summary", null, "More about the cause"), lines) : lines;
}

/**
 * The page of the change that could be the cause.
 * @param {Incident} incident
 */
function changePage({ change }) {
  if (!change?.document) return null;
  return change.revision ? ["configuration", change.document, change.revision] : ["configuration", change.document];
}

/** @param {Incident} incident */
function changeLine(incident) {
  const { change } = incident;
  if (!change) return null;

  const page = changePage(incident);
  const what = page ? ["change ", link(page, change.revision?.slice(0, 10) ?? change.document), ` to ${change.document}`] : ["this change: ", withCode(change.text)];
  const removed = change.removed.length > 0 && withCode(` The change removed ${few(change.removed)}.`);
  return make("p", null, `Started ${duration(change.before_s * 1000)} after `, what, ".", removed);
}

/** @param {Incident} incident */
function cause(incident) {
  // Of a long reason, only the first clause is bold.
  const [, lead = "", rest = ""] = /^(.*?(?:;(?= )|$))(.*)$/s.exec(`${reasonText(incident)}.`) ?? [];
  return [make("p", null, make("b", null, withCode(lead)), withCode(rest)), changeLine(incident), detailLines(incident)];
}

/** @param {Incident["affects"][number]} affected */
function affectedChip({ kind, name, page, unserved_percent }) {
  const content = [kind !== "other" && toned("note", kind), name, unserved_percent !== null && toned("bad", `${whole(unserved_percent)}%`)];
  const attributes = { class: "chip", title: unserved_percent !== null && `${whole(unserved_percent)}% of its requests are not served` };
  return page.length > 0 ? link(page, content, {}, attributes) : make("span", attributes, content);
}

/** @param {Incident} incident */
function affected({ affects, affects_count, effects }) {
  if (affects.length + effects.length === 0) return null;

  const shown = affects.slice(0, AFFECTED_SHOWN);
  return make("div", { class: "row" },
    shown.map(affectedChip),
    affects_count > shown.length && make("small", null, `and ${whole(affects_count - shown.length)} more`),
    effects.map((effect) => make("span", { class: "chip" }, make("span", null, withCode(capitalized(effect))))));
}

/** @param {Incident} incident */
function incidentFacts(incident) {
  return facts([["Cause", cause(incident)], ["Affects", affected(incident)], ["Seen by", few(incident.nodes)], ["Next step", withCode(incident.advice)]]);
}

/**
 * @param {Incident} incident
 * @param {string} time
 * @returns {Promise<{ until: string }>}
 */
const sendAcknowledgement = ({ id }, time, note = "") => send("POST", "v1/cluster/acknowledgements", { incident: id, for: time, note });

/** @param {Incident} incident */
function acknowledge(incident) {
  return ask({
    title: "Acknowledge the incident",
    body: [
      make("p", null, withCode(`${incident.title}. While acknowledged, this incident does not make \`shoal status\` fail. Metrics and alerts do not change.`)),
      choice("Duration", "for", DURATIONS, "1h"),
      field("Note (optional)", "note", { maxlength: 200 }),
    ],
    verb: "Acknowledge",
    commandText: shoal`status acknowledge ${incident.id} --for 1h`,
    async run(fields) {
      const { until } = await sendAcknowledgement(incident, fields.for ?? "1h", fields.note?.trim());
      return notice("good", "Acknowledged until ", clock(until, false), " UTC.");
    },
  });
}

/** @param {Incident} incident */
function reopen(incident) {
  return ask({
    title: "Reopen the incident",
    body: make("p", null, withCode(`${incident.title}. This incident will make \`shoal status\` fail again.`)),
    verb: "Reopen",
    commandText: shoal`status acknowledge ${incident.id} --for 0s`,
    run: () => sendAcknowledgement(incident, "0s").then(() => notice("good", "The incident is open again.")),
  });
}

/**
 * The page to look at first, unless it is the open one.
 * @param {Incident} incident
 * @param {string[]} here
 */
function nextPage(incident, here) {
  const [part = "", name] = incident.page;
  /** @type {[string[] | null, string][]} */
  const candidates = [
    [changePage(incident), "Review change"],
    [part ? incident.page : null, name ? `Open ${part.replace(/s$/, "")}` : `Open ${part}`],
    [isAboutNodes(incident) ? ["nodes"] : null, "Show connectivity"],
  ];
  const [page, text] = candidates.find(([segments]) => segments && segments.join("/") !== here.join("/")) ?? [];
  return page && link(page, text, {}, { class: "button main" });
}

/**
 * @param {NumberedIncident} incident
 * @param {NonNullable<Incident["acknowledged"]>} acknowledged
 */
function quietCard(incident, { by, until, note }) {
  return make("article", { class: "card incident acknowledged note", key: incident.id },
    make("header", null,
      badge(incident),
      make("h2", null, withCode(incident.title)),
      make("span", { class: "soft" }, `Acknowledged by ${by} until `, clock(until, false), note && `: ${note}`),
      may("operator") && button("Reopen", () => reopen(incident), { class: "end" })),
    make("details", null, make("summary", null, "Details"), incidentFacts(incident), command(`shoal ${incident.next}`)));
}

/**
 * @param {NumberedIncident} incident
 * @param {string[]} here the address of the page that shows it
 * @returns {Child}
 */
export function incidentCard(incident, here) {
  if (incident.acknowledged) return quietCard(incident, incident.acknowledged);

  return make("article", { class: "card incident bad", key: incident.id },
    make("header", null,
      badge(incident),
      make("h2", null, withCode(incident.title)),
      make("span", null, toned("bad", duration(incident.for_s * 1000)), make("span", { class: "soft" }, " since ", clock(incident.since, false)))),
    incidentFacts(incident),
    make("footer", null, nextPage(incident, here), may("operator") && button("Acknowledge", () => acknowledge(incident)), command(`shoal ${incident.next}`)));
}
