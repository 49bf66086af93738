// One document: its text, the steps that apply a change of it, and its history.

import { api, go, withQuery } from "../address.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { duration, few, shoal } from "../format.js";
import { button, checkbox, choice, link, loaded, note, notice, wide, withCode } from "../parts.js";
import { read } from "../reading.js";
import { mayChange } from "../session.js";
import { conflictTable, readConflicts, revisionTable } from "./documents.js";
import { apply, draftOf, isEdited, load, review } from "./draft.js";
import { editor } from "./editor.js";
import { changeFields, outcome, preview, remove, rollBack } from "./report.js";

/** @import { Answer, Child, Content, Fields, List, Revision, View } from "../types.js" */
/** @import { Draft } from "./draft.js" */

/** @typedef {Parameters<typeof load>[0]} Served */

/**
 * The served text. Only the short history is asked for again and again, and the text when that names another revision.
 * @param {string} name
 * @param {Answer<List<Revision>>} history
 * @returns {Answer<Served>}
 */
function readServed(name, history) {
  const served = history.value?.items.find(({ state, removed }) => state === "served" && !removed);
  if (!served) {
    const main = `${name.replace(/[^\w.-]/g, "-")}.toml`;
    const isNew = history.value || history.error?.status === 404;
    return isNew && mayChange(name) ? { value: { name, base: null, main, served: { [main]: "" } }, recent: [] } : { error: history.error, recent: [] };
  }
  /** @type {Answer<Content>} */
  const { value, error } = read(api(["documents", name, "revisions", served.revision]));
  return { value: value && { name, base: value.revision, main: value.main ?? "", served: value.files ?? {} }, error, recent: [] };
}

/** @param {Served} served */
const discard = (served) => ask({
  title: `Discard your changes to ${served.name}`,
  body: make("p", null, "Your edits will be lost. The served configuration will not change."),
  verb: "Discard",
  destroys: true,
  async run() {
    load(served);
    return note("The text was reset to the served version.");
  },
});

/**
 * @param {Draft} draft
 * @param {Served} served
 */
function overtaken(draft, served) {
  function keep() {
    Object.assign(draft, { base: served.base, served: served.served });
    review(draft);
  }
  return [
    notice("warn", "The document has changed since you started editing: ", served.base ? link(["configuration", served.name, served.base], "see what changed") : "it was removed",
      ". Your draft does not include that change, so applying the draft would revert it."),
    button("Review my text against the new one", keep),
  ];
}

/** @param {string} name of the document */
function trial(name) {
  const trying = readConflicts(1000).value?.members.filter(({ trials }) => trials.some((tried) => tried.startsWith(`${name} `))).map((member) => member.name) ?? [];
  return notice("warn", trying.length ? `Trial running on ${few(trying)}. The change will be rolled back if errors increase there.` : "The nodes are validating and loading the change.");
}

/**
 * @param {Draft} draft
 * @returns {Child}
 */
function steps(draft) {
  const { name, review: reviewed, applying, applied } = draft;
  const report = reviewed?.report;
  const before = applied?.stored && applied.previous;
  return [
    report && make("div", { class: "preview", key: "preview", onmount: (shown) => shown.closest("section")?.scrollIntoView({ block: "nearest" }) }, preview(report)),
    report && !report.same && make("form", { class: "stack", onsubmit: (fields) => apply(draft, fields) },
      changeFields(report),
      Boolean(report.stages?.length) && [checkbox("Accept rejections that the impact analysis could not predict", "accept_refusals"), checkbox("Apply without a trial", "now")],
      make("div", { class: "buttons" },
        make("button", { type: "submit", class: "main", "aria-disabled": applying && "true" }, "Apply"),
        applying && button("Stop", applying.stop))),
    make("div", { role: "status", key: "outcome" },
      reviewed && !report && !reviewed.error && note("Comparing…"),
      applying ? trial(name) : reviewed?.error && notice("bad", withCode(reviewed.error.message)),
      applied && outcome(applied)),
    applying && note(`${duration(Date.now() - applying.since)} so far. Stages: ${report?.stages?.join(", ") || "none"}. Closing this tab stops the change.`),
    before && button("Roll back", () => rollBack(name, before), { key: "back" }),
  ];
}

/**
 * @param {Served} served
 * @param {Fields} query
 */
function editing(served, { file = "", line = "" }) {
  const known = draftOf(served.name);
  // Just after a change was applied, the history may still name the revision before it.
  const isCurrent = known && (known.base === served.base || known.applying || (known.applied?.stored && known.applied.previous === served.base));
  const draft = known && (isCurrent || isEdited(known)) ? known : load(served);
  const { name, files, main } = draft;
  const path = Object.hasOwn(files, file) ? file : main;
  const paths = Object.keys(files);
  const isReadOnly = !mayChange(name);
  const isOvertaken = draft === known && !isCurrent;
  return [
    wide(draft.base ? `Text of revision ${draft.base}` : "Text of a new document", draft.base ? shoal`config get ${name}` : "",
      paths.length > 1 && choice("File", "file", paths.map((it) => [it, it]), path, { oninput: (chosen) => go(withQuery({ file: chosen, line: null })) }),
      editor(draft, path, { line: Number(line) || 0, isReadOnly }),
      !isReadOnly && make("div", { class: "buttons", key: "buttons" },
        isOvertaken ? overtaken(draft, served) : button("Review the change", () => review(draft), { class: "main", "aria-disabled": (!isEdited(draft) || draft.applying) && "true" }),
        isEdited(draft) && !draft.applying && button("Discard", () => discard(served), { key: "discard" }))),
    (draft.review || draft.applied) && !isOvertaken && wide("The change", shoal`apply ${main} --name ${name}`, steps(draft)),
  ];
}

/**
 * @param {string} name
 * @param {Revision[]} revisions
 */
function conflicts(name, revisions) {
  const served = revisions.find(({ state, removed }) => state === "served" && !removed);
  const open = readConflicts().value?.items.filter((conflict) => conflict.document === name) ?? [];
  return open.length > 0 && wide("Conflicts", "shoal config conflicts", conflictTable(open),
    note("To restore one of these revisions, roll back to it. Any other change to the document also resolves the conflict."),
    mayChange(name) && button("Keep the served version", () => (served ? rollBack(name, served.revision) : remove(name))));
}

/** @type {View} */
export function documentView([name = ""], query) {
  /** @type {Answer<List<Revision>>} */
  const history = read(api(["documents", name, "revisions"], { limit: 100 }), 3000);
  const served = readServed(name, history);
  const known = draftOf(name);
  // The editor stays while the text of a new revision is on its way.
  const shown = served.value ?? (served.error?.status ? undefined : known && { name, base: known.base, main: known.main, served: known.served });
  const revisions = history.value?.items;
  const isRemoved = revisions && !mayChange(name) && !revisions.some(({ state, removed }) => state === "served" && !removed);
  return {
    title: `Document ${name}`,
    actions: shown?.base && mayChange(name) && button("Remove", () => remove(name)),
    body: [
      revisions && conflicts(name, revisions),
      shown && !isRemoved ? editing(shown, query) : wide("Text", shoal`config get ${name}`, isRemoved ? note("This document was removed.") : loaded(served, () => null)),
      revisions && wide("History", shoal`history ${name}`, revisionTable(revisions)),
    ],
  };
}
