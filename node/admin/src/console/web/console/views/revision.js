// One revision of a document: who made it and why, and what it changed.

import { api } from "../address.js";
import { shoal } from "../format.js";
import { button, clock, facts, link, loaded, note, preformatted, wide } from "../parts.js";
import { read } from "../reading.js";
import { mayChange } from "../session.js";
import { diffLines, rollBack } from "./report.js";

/** @import { Answer, Content, View } from "../types.js" */

/** A longer file is not shown, because the browser would take seconds for it. */
const TEXT_MAX = 200_000;

/** @type {View} */
export function revisionView([name = "", revision = ""]) {
  /** @type {Answer<Content & { parent: string | null }>} */
  const answer = read(api(["documents", name, "revisions", revision]));
  /** @type {Answer<{ text_diff: string | null }>} */
  const diff = read(api(["documents", name, "revisions", revision, "diff"]));
  const text = answer.value?.files?.[answer.value.main ?? ""];
  return {
    title: `Revision ${revision} of ${name}`,
    actions: answer.value && !answer.value.removed && mayChange(name) && button("Roll back to this", () => rollBack(name, revision)),
    body: [
      wide("Changes", shoal`history ${name}`,
        loaded(answer, ({ when, by, message, parent }) =>
          facts([["document", link(["configuration", name])], ["when", [clock(when), " UTC"]], ["by", by], ["reason", message], ["previous revision", parent && link(["configuration", name, parent])]])),
        answer.value && loaded(diff, ({ text_diff }) => (text_diff ? diffLines(text_diff) : note(text_diff === null ? "The previous revision is no longer stored." : "No lines changed.")))),
      typeof text === "string" &&
        wide(`Text of ${answer.value?.main}`, shoal`config get ${name} ${revision}`, text.length > TEXT_MAX ? note("This file is too large to display.") : preformatted("File contents", text)),
    ],
  };
}
