// What is wrong, at the top of a page: the cards of incidents, and below them the notes.

import { make } from "../dom.js";
import { capitalized, duration, few, many, whole } from "../format.js";
import { sign } from "../icons.js";
import { chip, link, listed, loaded, note, withCode } from "../parts.js";
import { missingMembers, silentFor } from "../reading.js";
import { incidentCard } from "./incident.js";
import { incidents, incidentsOf, notes, notesOf, readProblems } from "./problems.js";

/** @import { Child, NumberedIncident, ProblemItem } from "../types.js" */

/** Further ones are folded, so that the graphs stay near the top. */
const [CARDS_SHOWN, NOTES_SHOWN] = [4, 3];
const SUBJECTS_SHOWN = 6;

/** @param {ProblemItem[]} items of one kind */
function briefNote(items) {
  const first = /** @type {ProblemItem} */ (items[0]);
  const subjects = items.slice(0, SUBJECTS_SHOWN).map(({ page, subject }) => (page.length > 0 ? link(page, subject) : subject));
  const more = items.length > SUBJECTS_SHOWN && ` and ${whole(items.length - SUBJECTS_SHOWN)} more`;
  // Without a page of its own, this is the only place for the cause.
  const hasPage = first.page.length > 0;
  return make("li", { key: first.kind }, sign("warn"),
    make("span", { class: hasPage ? "brief" : "soft" },
      make("span", { class: "subject" }, `${capitalized(first.title)}: `, listed(subjects), more),
      " · ", items.length > 1 && `${first.subject}: `, withCode(first.cause),
      !hasPage && withCode(`. See \`shoal ${first.next}\`.`)));
}

/** @param {ProblemItem} item */
function fullNote({ kind, title, subject, nodes, for_s, cause, next }) {
  return make("li", { key: `${kind} ${subject}` }, sign("warn"),
    make("span", null, `${capitalized(title)}: ${subject}`,
      make("span", { class: "soft second" }, `On ${few(nodes)}, for ${duration(for_s * 1000)}: `, withCode(`${cause}. See \`shoal ${next}\`.`))));
}

/** @param {Element[]} lines */
function noteList(lines) {
  const rest = lines.slice(NOTES_SHOWN);
  return lines.length > 0 && make("div", { class: "card notes", key: "notes" },
    make("ul", { "aria-label": "Notes" }, lines.slice(0, NOTES_SHOWN)),
    rest.length > 0 && make("details", null, make("summary", null, many(rest.length, "more note")), make("ul", null, rest)));
}

/**
 * @param {NumberedIncident[]} shown
 * @param {string[]} here
 * @returns {Child}
 */
function cardList(shown, here) {
  const cards = shown.map((incident) => incidentCard(incident, here));
  const rest = cards.slice(CARDS_SHOWN);
  return [
    cards.slice(0, CARDS_SHOWN),
    rest.length > 0 && make("details", { key: "more" }, make("summary", null, many(rest.length, "more incident")), make("div", { class: "findings" }, rest)),
  ];
}

/**
 * The incidents and notes of the page with this address.
 * @param {string[]} segments
 */
export function pageFindings(segments) {
  return make("div", { class: "wide findings", key: "findings" }, cardList(incidentsOf(segments), segments), noteList(notesOf(segments).map(fullNote)));
}

/** All incidents and notes. */
export function allFindings() {
  const answer = readProblems(3000);
  const all = incidents();
  const leftOut = (answer.value?.incident_count ?? 0) - all.length;
  const kinds = [...Map.groupBy(notes(), ({ kind }) => kind).values()];
  return make("div", { id: "summary", class: "wide findings", key: "findings" },
    answer.error && loaded(answer, () => null),
    cardList(all, []),
    leftOut > 0 && note(`${many(leftOut, "further incident")} cannot be shown.`),
    noteList(kinds.map(briefNote)));
}

/** The state of the cluster in a few words. Nothing is said to be well before it is known. */
export function verdict() {
  const problems = readProblems().value;
  const acknowledged = incidents().filter((incident) => incident.acknowledged).length;
  const open = (problems?.incident_count ?? 0) - acknowledged;
  const isWell = problems?.is_well && acknowledged === 0 && missingMembers().length === 0 && !silentFor();
  return make("div", { id: "verdict", class: "row", role: "status", key: "verdict" },
    !problems && !readProblems().error && make("small", { class: "loading" }, "Loading…"),
    open > 0 && chip("bad", many(open, "incident")),
    acknowledged > 0 && chip("note", `${whole(acknowledged)} acknowledged`),
    isWell && chip("good", "No incidents"));
}
