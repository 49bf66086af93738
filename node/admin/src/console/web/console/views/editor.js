// The text of one file of a document, with the numbers of its lines and its mistakes.

import { lines, make } from "../dom.js";
import { many } from "../format.js";
import { button, link, note, toned, withCode } from "../parts.js";
import { edit, isEdited } from "./draft.js";
import { harmed } from "./report.js";

/** @import { Child, Problem } from "../types.js" */
/** @import { Draft } from "./draft.js" */

/**
 * Puts the cursor into a line, and that into view.
 * @param {number} line
 */
function goToLine(line, column = 1) {
  const area = document.querySelector(".editor textarea");
  if (!(area instanceof HTMLTextAreaElement) || !area.parentElement) return;
  const before = area.value.split("\n", line - 1).reduce((length, text) => length + text.length + 1, 0);
  area.focus({ preventScroll: true });
  area.setSelectionRange(before + column - 1, before + column - 1);
  area.parentElement.scrollTop = (line - 4) * parseFloat(getComputedStyle(area).lineHeight);
  area.parentElement.scrollIntoView({ block: "nearest" });
}

/**
 * The numbers are a few long texts, because a file may have 100,000 lines.
 * @param {number} count
 * @param {Map<number, string>} marked the class of some lines
 */
function gutter(count, marked) {
  /** @type {(from: number, to: number) => Text} */
  const numbers = (from, to) => document.createTextNode(Array.from({ length: to - from }, (_, at) => `${from + at}\n`).join(""));
  let next = 1;
  const parts = [...marked].filter(([line]) => line >= 1 && line <= count).sort(([a], [b]) => a - b).map(([line, kind]) => {
    const before = numbers(next, line);
    next = line + 1;
    return [before, make("mark", { class: kind }, lines(`${kind === "error" ? "✕" : kind === "warning" ? "!" : "▸"} ${line}\n`))];
  });
  return make("pre", { class: "gutter", "aria-hidden": "true" }, parts, numbers(next, count + 1));
}

/**
 * @param {Draft} draft
 * @param {string} path
 * @param {Problem} problem
 */
function problemItem(draft, path, { severity, code, message, help, document: name, file, line, column }) {
  const isHere = name === draft.name && file === path;
  const place = isHere
    ? button(`Line ${line}`, () => goToLine(line, column), { class: "line" })
    : name ? link(["configuration", name], `${name}: ${file}:${line}`, { file, line }) : "In this node's own file";
  return make("li", null, place, " ", toned(severity === "error" ? "bad" : "warn", code), " ", withCode(message), help && make("div", { class: "note" }, withCode(help)));
}

/**
 * @param {Draft} draft
 * @param {Problem[]} problems
 */
function verdict(draft, problems) {
  const { checked, isChecking } = draft;
  if (isChecking || !checked) return note(isChecking ? "Checking…" : isEdited(draft) ? "" : draft.base ? "This revision is being served." : "");
  const errors = problems.filter(({ severity }) => severity === "error").length;
  if (checked.error) return make("p", { class: "bad" }, errors ? `${many(errors, "error")}.` : withCode(checked.error.message));
  if (harmed(checked.report) > 0) return make("p", { class: "warn" }, "No errors, but this change would break recent requests.");
  return make("p", { class: "good" }, `No errors${problems.length ? `, ${many(problems.length, "warning")}` : ""}.`);
}

/**
 * @param {Draft} draft
 * @param {string} path
 * @param {{ line: number, isReadOnly: boolean }} options `line` is 0 unless the address names one
 * @returns {Child}
 */
export function editor(draft, path, { line, isReadOnly }) {
  const text = draft.files[path];
  if (typeof text !== "string") return note("This is not a text file. It will be kept unchanged.");
  const problems = draft.checked?.error?.problems ?? draft.checked?.report?.problems ?? [];
  const here = problems.filter((problem) => problem.document === draft.name && problem.file === path);
  const marked = new Map([[isEdited(draft) ? 0 : line, "named"], ...here.map((problem) => /** @type {[number, string]} */ ([problem.line, problem.severity])).reverse()]);
  const count = text.split("\n").length;
  /** @param {Element} area */
  function onmount(area) {
    if (area instanceof HTMLTextAreaElement) area.value = text?.toString() ?? "";
    if (line) goToLine(line);
  }
  return [
    make("div", { class: "editor", key: `${draft.loads} ${path} ${line}` },
      gutter(count, marked),
      make("textarea", {
        "aria-label": `Text of ${path}`, rows: Math.max(12, count + 1), wrap: "off", spellcheck: "false", autocapitalize: "off", readonly: isReadOnly || Boolean(draft.applying),
        onmount, oninput: (typed) => edit(draft, path, typed),
      })),
    make("div", { role: "status", key: "verdict" }, verdict(draft, problems)),
    problems.length > 0 && make("ul", { class: "problems" }, problems.map((problem) => problemItem(draft, path, problem))),
  ];
}
