// The addresses of the console's pages, such as `#/routes/stock`, and those of the admin API.

/** @import { Fields, Query } from "./types.js" */

/**
 * Empty values are left out. A space is `%20`, because the admin API reads `+` as itself.
 * @param {Query} query
 */
function queryText(query) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== null && value !== false && value !== "");
  return given.map(([name, value], at) => `${at ? "&" : "?"}${name}=${encodeURIComponent(String(value))}`).join("");
}

/**
 * @param {string[]} segments
 * @param {Query} query
 */
export const address = (segments, query = {}) => `#/${segments.map(encodeURIComponent).join("/")}${queryText(query)}`;

/**
 * It is relative, so that the console also works behind a proxy that gives it a path.
 * @param {string[]} segments
 * @param {Query} query
 */
export const api = (segments, query = {}) => `v1/${segments.map(encodeURIComponent).join("/")}${queryText(query)}`;

/** @param {string} segment */
function decoded(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** @returns {{ segments: string[], query: Fields }} */
export function currentAddress() {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  return { segments: path.split("/").filter(Boolean).map(decoded), query: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

/** @param {string} to */
export function go(to) {
  // The same address again asks for new answers.
  if (location.hash === to) dispatchEvent(new HashChangeEvent("hashchange"));
  else location.hash = to;
}

/**
 * The current page with other parameters.
 * @param {Query} changes
 */
export function withQuery(changes) {
  const { segments, query } = currentAddress();
  return address(segments, { ...query, ...changes });
}
