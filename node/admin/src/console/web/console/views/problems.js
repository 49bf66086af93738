// The cluster's incidents and notes, and the pages that each of them is about. It draws nothing.

import { many } from "../format.js";
import { read } from "../reading.js";

/** @import { Answer, Incident, NumberedIncident, ProblemItem, Problems, Tone } from "../types.js" */

/** The problems of these kinds have no page in the API, and are about nodes. */
const NODE_KINDS = ["member_gone", "member_silent", "views_disagree", "link_broken"];

/** @returns {Answer<Problems>} */
export const readProblems = (every = 5000) => read("v1/cluster/problems", every);

/** @returns {NumberedIncident[]} */
export const incidents = () => (readProblems().value?.incidents ?? []).map((incident, at) => ({ ...incident, number: at + 1 }));

export const notes = () => (readProblems().value?.items ?? []).filter(({ severity }) => severity === "note");

/** @param {Incident} incident */
export const isAboutNodes = ({ kinds }) => kinds.some((kind) => NODE_KINDS.includes(kind));

/**
 * Versions are counted as ROUTE@VERSION, and operations as ROUTE:OPERATION.
 * @param {string} id
 */
export const parentRoute = (id) => /^(.+?)[@:]/.exec(id)?.[1] ?? id;

/**
 * The pages of an incident's cause, of what it affects, and of its problems.
 * @param {Incident} incident
 */
function pagesOf(incident) {
  const items = (readProblems().value?.items ?? []).filter((item) => item.incident === incident.id && item.severity !== "note");
  const pages = [incident.page, ...incident.affects.map(({ page }) => page), ...items.map(({ page }) => page)];
  return isAboutNodes(incident) ? [...pages, ["nodes"]] : pages;
}

/**
 * @param {string[]} page
 * @param {string[]} segments of an address
 */
function isPage([part, name = ""], [wantedPart, wantedName = ""]) {
  return part === wantedPart && (name === wantedName || (part === "routes" && parentRoute(name) === wantedName));
}

/** @param {string[]} segments */
export const incidentsOf = (segments) => incidents().filter((incident) => pagesOf(incident).some((page) => isPage(page, segments)));

/** @param {string[]} segments */
export const notesOf = (segments) => notes().filter(({ page }) => isPage(page, segments));

/**
 * The names in a list that these pages are about.
 * @param {string} part
 * @param {string[][]} pages
 */
function namesIn(part, pages) {
  const names = pages.filter((page) => page[0] === part).map(([, name = ""]) => (part === "routes" ? parentRoute(name) : name));
  return [...new Set(names)];
}

/** @type {(part: string, incident: Incident) => string[]} */
export const namesInIncident = (part, incident) => namesIn(part, pagesOf(incident));

/** @type {(part: string, items: ProblemItem[]) => string[]} */
export const namesInNotes = (part, items) => namesIn(part, items.map(({ page }) => page));

/** @param {string} service */
export function hasFailingRequests(service) {
  const items = (readProblems().value?.items ?? []).filter(({ page }) => isPage(page, ["services", service]));
  return items.some(({ kind }) => ["service_failing", "service_overloaded", "credentials_refused"].includes(kind));
}

/**
 * The mark of a page in the navigation. Acknowledged incidents do not call for attention.
 * @param {string} part
 * @returns {{ tone: Tone, count: number, text: string } | null}
 */
export function pageState(part) {
  const open = incidents().filter(({ acknowledged }) => !acknowledged);
  if (part === "") return open.length > 0 ? { tone: "bad", count: open.length, text: many(open.length, "incident") } : null;

  const unreachable = open.filter(isAboutNodes).reduce((count, incident) => count + Math.max(1, incident.affects_count), 0);
  const failing = part === "nodes" ? unreachable : namesIn(part, open.flatMap(pagesOf)).length;
  if (failing > 0) return { tone: "bad", count: failing, text: `${failing} in an incident` };

  const noted = namesInNotes(part, notes()).length;
  return noted > 0 ? { tone: "warn", count: noted, text: `${noted} with a note` } : null;
}
