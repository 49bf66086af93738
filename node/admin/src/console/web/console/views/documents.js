// The documents of the cluster, their history and their conflicts.

import { address, api, go } from "../address.js";
import { make } from "../dom.js";
import { capitalized, whole } from "../format.js";
import { button, clock, empty, field, link, listed, loaded, note, notice, pager, status, table, toned, wide, withCode } from "../parts.js";
import { read } from "../reading.js";
import { may, mayChange, session } from "../session.js";
import { editedNames } from "./draft.js";
import { rollBack } from "./report.js";

/** @import { Answer, Conflicts, Fields, List, Revision, View } from "../types.js" */

/** @returns {Answer<Conflicts>} */
export const readConflicts = (every = 5000) => read("v1/config/conflicts", every);

/** @param {Revision} revision */
const rollBackButton = ({ document: name, revision, state, removed }) =>
  mayChange(name) && state !== "served" && !removed && button("Roll back to this", () => rollBack(name, revision), { "aria-label": `Roll back to this: ${name} ${revision}` });

/** @param {Revision[]} revisions */
export const revisionTable = (revisions) =>
  table("Revisions", ["revision", "~document", "when (UTC)", "~by", "~reason", "state", ...(may("config-admin") ? ["change"] : [])], revisions.map((it) => [
    it.revision, link(["configuration", it.document, it.revision]), link(["configuration", it.document]), clock(it.when), it.by, [it.removed && toned("bad", "removed "), it.message],
    status(it.state === "served" ? "good" : it.state === "replaced" ? "note" : "bad", capitalized(it.state?.replace("_", " ") ?? "")), rollBackButton(it),
  ]), "Nothing has been applied.");

/** @param {Revision[]} conflicts */
export const conflictTable = (conflicts) =>
  table("Conflicts", ["revision", "~document", "~by", "~why it is not served"], conflicts.map(({ document: name, revision, by, why = "" }) =>
    [revision, link(["configuration", name, revision]), link(["configuration", name]), by, withCode(why)]), "Every acknowledged change is being served or was superseded by a later one.");

/** @param {Conflicts} conflicts */
const followers = ({ members }) =>
  table("What each node serves", ["node", "source", "configuration", "~state"], members.map(({ name, source, revision, hold, trials }) =>
    [name, name, source, revision, hold ? toned("bad", withCode(`on hold: ${hold}`)) : trials.length ? toned("warn", `running a trial of ${trials.join(", ")}`) : status("good", "Serving")]));

function newDocument() {
  /** @param {Fields} fields */
  const onsubmit = ({ name = "" }) => go(address(["configuration", name.trim()]));
  return make("form", { class: "row", onsubmit }, field("Name of a new document", "name", { required: true }), make("button", { type: "submit" }, "Create"));
}

/** @type {View} */
export function documentsView(_, query) {
  /** @type {Answer<List<Revision>>} */
  const documents = read(api(["documents"], { cursor: query.cursor }), 5000);
  /** @type {Answer<List<Revision>>} */
  const history = read("v1/revisions?limit=20", 5000);
  const [conflicts, edited, isSource] = [readConflicts(), editedNames(), session().source === "cluster"];
  /** @param {number | null | undefined} count */
  const counted = (count) => (typeof count === "number" ? whole(count) : "–");
  const body = [
    Boolean(conflicts.value?.items.length) && wide("Conflicts", "shoal config conflicts", loaded(conflicts, ({ items }) => conflictTable(items))),
    wide("Documents", "shoal config list",
      !isSource && notice("warn", withCode('This node serves its own files, which the console cannot change. To serve these documents instead, set `source = "cluster"` in [config].')),
      edited.length > 0 && notice("warn", "Unapplied edits in this tab: ", listed(edited.map((name) => link(["configuration", name])))),
      loaded(documents, (list) => [
        table("Documents", ["~document", "#routes", "#services", "revision", "when (UTC)", "~by", "~reason"], list.items.map((it) => [
          it.document, link(["configuration", it.document]), counted(it.routes), counted(it.services), link(["configuration", it.document, it.revision]), clock(it.when), it.by, it.message,
        ]), empty("No documents yet", "Store a configuration file in the cluster with `shoal apply FILE`.")),
        pager(list, query),
      ]),
      isSource && may("config-admin") && newDocument()),
    wide("History", "shoal history", loaded(history, ({ items, next }) => [revisionTable(items), next && note("Showing the latest revisions. Open a document for its full history.")])),
    wide("Nodes", "shoal config conflicts", loaded(conflicts, (value) => [followers(value), !value.items.length && note("No conflicts.")])),
  ];
  return { title: "Configuration", body };
}
