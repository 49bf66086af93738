// Shows values of the configuration whatever their keys are, so that a key that is added to the node needs no change here.

import { lines, make } from "../dom.js";
import { facts, link, listed, toned } from "../parts.js";
import { placeLink } from "./place.js";

/** @import { Child, Place } from "../types.js" */

/** These keys say what a table is about, so they stand before the others, the last one first. */
const LEADING = ["queue", "service", "name"];

const MOMENT = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$/;

/** @param {unknown} value */
const isTable = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/**
 * The dotted keys of a value, without those that are not set. An empty `keep` is set: it keeps nothing.
 * @param {unknown} value
 * @param {string} key
 * @returns {[string, unknown][]}
 */
function leaves(value, key) {
  if (value === null || value === undefined) return [];
  if (Array.isArray(value)) return value.length || /\bkeep$/.test(key) ? [[key, value]] : [];
  if (typeof value !== "object" || (key.endsWith("place") && "column" in value)) return [[key, value]];
  const entries = Object.entries(value).sort(([a], [b]) => LEADING.indexOf(b) - LEADING.indexOf(a));
  return entries.flatMap(([name, inner]) => leaves(inner, key ? `${key}.${name}` : name));
}

/**
 * @param {unknown} value
 * @param {string} key
 * @param {boolean} isLinked
 * @returns {Child}
 */
function leaf(value, key, isLinked) {
  if (Array.isArray(value)) {
    if (value.some(isTable)) return value.map((item) => make("div", { class: "item" }, settingLines(item, isLinked)));
    return value.length ? listed(value.map((item) => (Array.isArray(item) ? make("span", { class: "inline" }, "(", listed(item.map((part) => settingLines(part))), ")") : String(item)))) : "nothing";
  }
  if (isTable(value)) return placeLink(/** @type {Place} */ (value));
  if (typeof value === "string" && MOMENT.test(value)) return make("time", null, value);
  return isLinked && ["service", "queue"].includes(key) ? link([`${key}s`, String(value)]) : lines(String(value) || '""');
}

/**
 * A line for each key of a value; none if nothing is set.
 * @param {unknown} value
 * @param {boolean} isLinked whether its keys `service` and `queue` name these, and are not the names of headers, for example
 * @returns {Child[]}
 */
export const settingLines = (value, isLinked = false) =>
  leaves(value, "").map(([key, inner]) => (key ? make("div", { class: "setting" }, toned("note", `${key} `), leaf(inner, key, isLinked)) : leaf(inner, key, isLinked)));

/**
 * All keys but those that are shown elsewhere, under their own names.
 * @param {object} all
 * @param {string[]} shown
 */
export function otherFacts(all, shown) {
  const others = Object.entries(all).filter(([key]) => ![...shown, "place", "document", "spec"].includes(key));
  return facts(others.map(([key, value]) => [key, settingLines(value)]));
}
