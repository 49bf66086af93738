// Shows values of the configuration whatever their keys are, so that a key that is added to the node needs no change here.

import { make } from "../dom.js";
import { facts, link, listed, toned } from "../parts.js";
import { placeLink } from "./place.js";

/** @import { Child, Place } from "../types.js" */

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
  return Object.entries(value).flatMap(([name, inner]) => leaves(inner, key ? `${key}.${name}` : name));
}

/**
 * @param {unknown} value
 * @param {string} key
 * @returns {Child}
 */
function leaf(value, key) {
  if (Array.isArray(value)) {
    if (value.some(isTable)) return value.map((item) => make("div", { class: "item" }, settingLines(item)));
    return value.length ? listed(value.map((item) => (Array.isArray(item) ? ["(", listed(item.map(settingLines)), ")"] : String(item)))) : "nothing";
  }
  if (isTable(value)) return placeLink(/** @type {Place} */ (value));
  return key === "service" || key === "queue" ? link([`${key}s`, String(value)]) : value === "" ? '""' : String(value);
}

/**
 * A line for each key of a value; none if nothing is set.
 * @param {unknown} value
 * @returns {Child[]}
 */
export const settingLines = (value) => leaves(value, "").map(([key, inner]) => (key ? make("div", { class: "setting" }, toned("note", `${key} `), leaf(inner, key)) : leaf(inner, key)));

/**
 * All keys but those that are shown elsewhere, under their own names.
 * @param {object} all
 * @param {string[]} shown
 */
export function otherFacts(all, shown) {
  const others = Object.entries(all).filter(([key]) => ![...shown, "place", "document", "spec"].includes(key));
  return facts(others.map(([key, value]) => [key, settingLines(value)]));
}
