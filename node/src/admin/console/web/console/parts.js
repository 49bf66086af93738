// The parts of which views are made: sections, tables, links, fields, notes.

import { address, go, withQuery } from "./address.js";
import { lines, make } from "./dom.js";
import { stamp, whole } from "./format.js";
import { nodeTime } from "./session.js";

/** @import { Attributes } from "./dom.js" */
/** @import { Answer, Child, Fields, List, Query, Silent, Tone } from "./types.js" */

/** @param {string} text */
export const command = (text) => make("p", { class: "command", key: "command" }, make("code", null, text));

/**
 * @param {string} title
 * @param {string} commandText the command that shows or does the same
 * @param {Child[]} children
 */
export const section = (title, commandText, ...children) =>
  make("section", { key: title }, make("h2", null, title), children, commandText && command(commandText));

/** @type {typeof section} */
export function wide(title, commandText, ...children) {
  const made = section(title, commandText, ...children);
  made.classList.add("wide");
  return made;
}

/** @param {Child[]} children */
export const note = (...children) => make("p", { class: "note" }, children);

/**
 * @param {Tone} tone
 * @param {Child[]} children
 */
export const notice = (tone, ...children) => make("p", { class: `state ${tone}` }, children);

/**
 * @param {Tone | false} tone
 * @param {Child} text
 */
export const toned = (tone, text) => make("span", { class: tone }, text);

/**
 * A sentence whose parts between backticks are code.
 * @param {string} text
 */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", null, part) : part));

/**
 * @param {string[]} segments
 * @param {Child} text
 * @param {Query} query
 * @param {Attributes} attributes
 */
export const link = (segments, text = segments.at(-1), query = {}, attributes = {}) => make("a", { href: address(segments, query), ...attributes }, text);

/**
 * @param {Child} text
 * @param {() => unknown} onclick
 * @param {Attributes} attributes
 */
export const button = (text, onclick, attributes = {}) => make("button", { type: "button", onclick, ...attributes }, text);

/** @param {Child[]} items */
export const listed = (items) => items.map((item, at) => [at > 0 && ", ", item]);

/**
 * In UTC, and with its day unless that is today.
 * @param {string | null | undefined} time
 */
export function clock(time, withSeconds = true) {
  if (!time) return "–";
  const day = time.slice(0, 10) === stamp(nodeTime()).slice(0, 10) ? "" : `${time.slice(0, 10)} `;
  return make("time", { datetime: time, title: time }, day + time.slice(11, withSeconds ? 19 : 16));
}

/**
 * What is too wide for the page scrolls, also by the keyboard.
 * @param {string} label
 * @param {Child} content
 */
const scrolling = (label, content) => make("div", { class: "scroll", tabindex: "0", role: "group", "aria-label": label, key: `${label} scroll` }, content);

/**
 * @param {string} label
 * @param {Child} content a text keeps its lines
 */
export const preformatted = (label, content) => scrolling(label, make("pre", null, typeof content === "string" ? lines(content) : content));

/**
 * The first cell of a row is its heading. A head that begins with `#` is above numbers, and one with `~` above text that may wrap.
 * @param {string} label
 * @param {string[]} heads
 * @param {[key: string, ...cells: Child[]][]} rows
 * @param {Child} otherwise what stands there without rows
 */
export function table(label, heads, rows, otherwise = "None.") {
  if (!rows.length) return note(otherwise);
  const kinds = heads.map((head) => (head.startsWith("#") && "number") || (head.startsWith("~") && "text"));
  const labels = heads.map((head) => head.replace(/^[#~]/, ""));
  const top = labels.map((text, at) => make("th", { scope: "col", class: kinds[at] }, text));
  const body = rows.map(([key, ...cells]) =>
    make("tr", { key }, cells.slice(0, heads.length).map((cell, at) => make(at ? "td" : "th", { scope: !at && "row", class: kinds[at], "data-label": labels[at] }, cell))));
  return scrolling(label, make("table", null, make("caption", { class: "hidden" }, label), make("thead", null, make("tr", null, top)), make("tbody", null, body)));
}

/**
 * Pairs without a value are left out.
 * @param {[string, Child][]} pairs
 */
export function facts(pairs) {
  const given = pairs.filter(([, value]) => (Array.isArray(value) ? value.length > 0 : value || value === 0));
  return make("dl", null, given.map(([name, value]) => [make("dt", null, name), make("dd", null, value)]));
}

/**
 * @param {string} label
 * @param {string} name
 * @param {Attributes} attributes
 */
export const field = (label, name, attributes = {}, element = "input") =>
  make("label", { class: "field", key: name }, make("span", null, label), make(element, { name, autocomplete: "off", spellcheck: "false", ...attributes }));

/**
 * @param {string} label
 * @param {string} name
 * @param {Attributes} attributes
 */
export const checkbox = (label, name, attributes = {}) => make("label", { class: "check", key: name }, make("input", { type: "checkbox", name, ...attributes }), label);

/**
 * @param {string} label
 * @param {string} name
 * @param {[value: string, text: string][]} options
 * @param {string} chosen
 * @param {Attributes} attributes
 */
export const choice = (label, name, options, chosen, attributes = {}) =>
  make("label", { class: "field", key: name }, make("span", null, label),
    make("select", { name, ...attributes }, options.map(([value, text]) => make("option", { value, selected: value === chosen }, text))));

/**
 * A form whose fields become parameters of the page's address.
 * @param {Child[]} fields
 */
export function filter(...fields) {
  /** @param {Fields} given */
  const onsubmit = (given) => go(withQuery({ ...Object.fromEntries(Object.entries(given).map(([name, value]) => [name, value.trim()])), cursor: null }));
  return make("form", { class: "row", key: "filter", onsubmit }, fields, make("button", { type: "submit" }, "Show"));
}

/**
 * @param {List<unknown>} list
 * @param {Fields} query
 */
export function pager({ items, next, count }, { cursor }) {
  const first = cursor && make("a", { href: withQuery({ cursor: null }), key: "first" }, "First page");
  const further = next && make("a", { href: withQuery({ cursor: next }), key: "next" }, "Next page");
  return (first || further) && make("p", { class: "row", key: "pager" }, count !== undefined && toned("note", `${whole(items.length)} of ${whole(count)}`), first, further);
}

/**
 * Names the members whose part is missing.
 * @param {Silent[] | undefined} silent
 */
export function without(silent) {
  const byName = [...new Map(silent?.map(({ name, why }) => [name, why ?? "it has not answered"]))];
  const named = byName.slice(0, 5).map(([name, why]) => `${name} (${why})`).join(", ");
  return byName.length > 0 && notice("warn", `No answer from ${named}${byName.length > 5 ? ` and ${byName.length - 5} more` : ""}, so what is shown is incomplete.`);
}

/**
 * What `draw` makes of an answer, or why there is none yet.
 * @template T
 * @param {Answer<T>} answer
 * @param {(value: T) => Child} draw
 */
export function loaded({ value, error }, draw) {
  if (value !== undefined) return draw(value);
  return error ? notice(error.status === 404 ? "warn" : "bad", withCode(error.message)) : make("p", { class: "note loading" }, "Loading…");
}
