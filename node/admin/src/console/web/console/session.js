// Who is signed in, what that operator may do, and the node's clock.

/** @import { Session } from "./types.js" */

/** @type {Session} */
const SIGNED_OUT = { operator: "", may: [], documents: null, drills: false, source: "", in_cluster: false, now_ms: 0, node: "", region: "", version: "", demo: null };

let current = SIGNED_OUT;
let refusal = "";
/** How far the node's clock is ahead of the browser's. */
let ahead = 0;

export const session = () => current;

/** Why the last session has ended, or none could begin. */
export const whySignedOut = () => refusal;

/**
 * @param {Session | null} next
 * @param {string} why
 */
export function setSession(next, why = "") {
  if (next && next !== current) ahead = next.now_ms - Date.now();
  [current, refusal] = [next ?? SIGNED_OUT, why];
}

/**
 * A time of the browser by the node's clock.
 * @param {number} at
 */
export const nodeTime = (at = Date.now()) => at + ahead;

/** @param {string} role */
export const may = (role) => current.may.includes(role);

/** @param {string} name of a document */
export function mayChange(name) {
  /** @param {string} pattern */
  const matches = (pattern) => new RegExp(`^${pattern.replace(/[^\w*]/g, "\\$&").replaceAll("*", ".*")}$`).test(name);
  return may("config-admin") && (current.documents?.some(matches) ?? true);
}
