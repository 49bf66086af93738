// The parts of which views are made: cards, tables, links, fields, notes.

import { address, go, withQuery } from "./address.js";
import { lines, make } from "./dom.js";
import { stamp, whole } from "./format.js";
import { icon, sign } from "./icons.js";
import { nodeTime } from "./session.js";

/** @import { Attributes } from "./dom.js" */
/** @import { Answer, Child, Fields, List, Query, Silent, Tone } from "./types.js" */

/** @param {string} text */
export const command = (text) => make("p", { class: "command", key: "command" }, make("code", null, text));

/**
 * @typedef {object} Card
 * @property {string} title
 * @property {string} [look] further classes, such as `wide`
 * @property {Child} [subtitle]
 * @property {Child} [tools] at the end of the header
 * @property {Child} [footer]
 * @property {string} [command] the command that shows or does the same
 */

/**
 * @param {Card} parts
 * @param {Child[]} children
 */
export function card({ title, look = "", subtitle, tools, footer, command: commandText }, ...children) {
  return make("section", { class: `card ${look}`, key: title },
    make("header", null, make("h2", null, title), subtitle && make("small", null, subtitle), tools && make("div", { class: "row end" }, tools)),
    make("div", { class: "content" }, children),
    (footer || commandText) && make("footer", null, footer, commandText && command(commandText)));
}

/**
 * A card that shares its row.
 * @param {string} title
 * @param {string} commandText
 * @param {Child[]} children
 */
export const section = (title, commandText, ...children) => card({ title, command: commandText }, children);

/** @type {typeof section} */
export const wide = (title, commandText, ...children) => card({ title, command: commandText, look: "wide" }, children);

/** @param {Child[]} children */
export const note = (...children) => make("p", { class: "note" }, children);

/**
 * @param {Tone} tone
 * @param {Child[]} children
 */
export const notice = (tone, ...children) => make("p", { class: `state ${tone}` }, sign(tone), make("span", null, children));

/**
 * @param {Tone | false} tone
 * @param {Child} text
 */
export const toned = (tone, text) => make("span", { class: tone && `ink ${tone}` }, text);

/** @type {(tone: Tone, text: Child) => Element} */
export const status = (tone, text) => make("span", { class: `status ${tone}` }, sign(tone), make("span", { class: "ink" }, text));

/** @type {(tone: Tone, text: Child) => Element} */
export const chip = (tone, text) => make("span", { class: `chip ink ${tone}` }, sign(tone), text);

/**
 * What stands in place of a list or graph that has nothing to show yet.
 * @param {string} title
 * @param {string} advice what to do next
 */
export const empty = (title, advice) => make("div", { class: "empty" }, icon("empty"), make("b", null, title), note(withCode(advice)));

/**
 * Links of which one is the current choice.
 * @param {string} label
 * @param {{ href: string, text: Child, isCurrent: boolean }[]} choices
 */
export function segments(label, choices) {
  const links = choices.map(({ href, text, isCurrent }) => make("a", { href, "aria-current": isCurrent && "true" }, text));
  return make("nav", { class: "segments", "aria-label": label, key: label }, links);
}

/**
 * A sentence whose parts between backticks are code.
 * @param {string} text
 */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", null, part) : part));

/**
 * A path or a name that wraps between its segments, and not within one.
 * @param {string} text
 */
export const breakable = (text) => text.split(/(?<=\S)(?=[/#])/).map((part, at) => [at > 0 && make("wbr", null), part]);

/**
 * @param {string[]} page
 * @param {Child} text
 * @param {Query} query
 * @param {Attributes} attributes
 */
export const link = (page, text = page.at(-1), query = {}, attributes = {}) => make("a", { href: address(page, query), ...attributes }, text);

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
 * A band is a line across a table that heads the rows below it.
 * @typedef {[key: string, ...cells: Child[]]} Row
 * @typedef {{ key: string, tone: Tone, content: Child }} Band
 * @typedef {{ label: string, look: string, isVerbatim: boolean }} Column
 */

/**
 * A head that begins with `#` is above numbers, one with `~` above text that may wrap, and one with `=` keeps its letter case.
 * A narrow window leaves out the column of one that ends with `?`.
 * @param {string} head
 * @returns {Column}
 */
function columnOf(head) {
  const [, kind, verbatim, label = "", minor] = /^([#~]?)(=?)(.*?)(\??)$/s.exec(head) ?? [];
  const look = [kind === "#" && "number", kind === "~" && "text", minor && "minor"].filter(Boolean).join(" ");
  return { label, look, isVerbatim: Boolean(verbatim) };
}

/**
 * @param {Row | Band} row
 * @param {Column[]} columns
 */
function tableRow(row, columns) {
  if (!Array.isArray(row)) {
    return make("tr", { class: `band ${row.tone}`, key: row.key }, make("td", { colspan: columns.length }, make("div", { class: "row" }, row.content)));
  }
  const [key, ...cells] = row;
  return make("tr", { key }, columns.map(({ label, look }, at) => make(at ? "td" : "th", { scope: !at && "row", class: look || false, "data-label": label }, cells[at])));
}

/**
 * The first cell of a row is its heading.
 * @param {string} label
 * @param {string[]} heads
 * @param {(Row | Band)[]} rows
 * @param {Child} otherwise what stands there without rows
 */
export function table(label, heads, rows, otherwise = "None.") {
  if (!rows.length) return otherwise instanceof HTMLDivElement ? otherwise : note(otherwise);

  const columns = heads.map(columnOf);
  const top = columns.map((column) => make("th", { scope: "col", class: [column.look, column.isVerbatim && "verbatim"].filter(Boolean).join(" ") }, column.label));
  return scrolling(label, make("table", null,
    make("caption", { class: "hidden" }, label),
    make("thead", null, make("tr", null, top)),
    make("tbody", null, rows.map((row) => tableRow(row, columns)))));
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
 * A filter with one text field, for the header of a list.
 * @param {string} label
 * @param {string | undefined} value
 */
export function searchFilter(label, value) {
  /** @param {Fields} given */
  const onsubmit = ({ search = "" }) => go(withQuery({ search: search.trim(), cursor: null }));
  const input = make("input", { name: "search", type: "search", value, "aria-label": label, placeholder: label, autocomplete: "off", spellcheck: "false" });
  return make("form", { class: "search", key: "filter", onsubmit }, icon("filter"), input);
}

/**
 * @param {List<unknown>} list
 * @param {Fields} query
 */
export function pager({ items, next, count }, { cursor }) {
  const first = cursor && make("a", { href: withQuery({ cursor: null }), key: "first", class: "button" }, "First page");
  const further = next && make("a", { href: withQuery({ cursor: next }), key: "next", class: "button" }, "Next page");
  return (first || further) && make("p", { class: "row", key: "pager" }, count !== undefined && toned("note", `${whole(items.length)} of ${whole(count)}`), first, further);
}

/**
 * Names the members whose part is missing.
 * @param {Silent[] | undefined} silent
 */
export function without(silent) {
  const byName = [...new Map(silent?.map(({ name, why }) => [name, why ?? "no response"]))];
  const named = byName.slice(0, 5).map(([name, why]) => `${name} (${why})`).join(", ");
  return byName.length > 0 && notice("warn", `No response from ${named}${byName.length > 5 ? ` and ${byName.length - 5} more` : ""}, so this data is incomplete.`);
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
