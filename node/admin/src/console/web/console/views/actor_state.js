// What the views of actors share: where a node's actors are read, how they form a tree, and what state each is in.

import { api } from "../address.js";
import { make } from "../dom.js";
import { capitalized, duration, shoal } from "../format.js";
import { link } from "../parts.js";
import { session } from "../session.js";

/** @import { Attributes } from "../dom.js" */
/** @import { Actor, Child, Query, Tone } from "../types.js" */

/**
 * @typedef {{ node: string, under: string, chosen: string, cursor?: string, search?: string, order?: string }} Choice
 * @typedef {Choice & { actors: Actor[], top?: Actor, childrenOf: (id: string) => Actor[] }} Tree
 */

const BUSY_AFTER_MS = 1000;

/**
 * The path of a page of any node.
 * @param {string} node
 * @param {string[]} segments
 * @param {Query} query
 */
export const pageOf = (node, segments, query = {}) => api(node === session().node ? segments : ["members", node, ...segments], query);

/**
 * Commands show the node that they ask.
 * @param {string} node
 */
export const atNode = (node) => (node === session().node ? "" : shoal`--node ${node}`.slice("shoal".length));

/**
 * @param {Actor[]} actors each after its supervisor
 * @param {Choice} choice
 * @returns {Tree}
 */
export function treeOf(actors, choice) {
  /** @type {Map<string, Actor[]>} */
  const children = new Map();
  for (const actor of actors.filter(({ id }) => id !== choice.under)) {
    // A name may contain a slash, so the parent is found by depth.
    const parent = actors.find(({ id, depth }) => depth === actor.depth - 1 && actor.id.startsWith(`${id}/`))?.id ?? choice.under;
    children.set(parent, [...(children.get(parent) ?? []), actor]);
  }
  return { ...choice, actors, top: actors.find(({ id }) => id === choice.under), childrenOf: (id) => children.get(id) ?? [] };
}

/**
 * @param {Tree} tree
 * @param {Actor} actor
 * @returns {Actor[]}
 */
export const descendants = (tree, { id }) => tree.childrenOf(id).flatMap((child) => [child, ...descendants(tree, child)]);

/** @param {string} id */
export const shortName = (id) => id.slice(id.lastIndexOf("/") + 1);

/**
 * @param {Actor} actor
 * @returns {{ tone: Tone, text: string }}
 */
export function actorState({ state, again_in_ms, busy, mailbox }) {
  if (state !== "running") {
    const next = again_in_ms === null ? "" : `, starts in ${duration(again_in_ms)}`;
    return { tone: state === "down" ? "bad" : "warn", text: capitalized(state.replace("_", " ")) + next };
  }
  if (busy && busy.for_ms >= BUSY_AFTER_MS) return { tone: "warn", text: `Busy for ${duration(busy.for_ms)}` };
  // One message fills the mailbox of a pool, which is no backlog.
  if (mailbox.bound > 1 && mailbox.depth * 2 > mailbox.bound) return { tone: "warn", text: "Backlog" };
  return { tone: "good", text: "Running" };
}

/** @param {Actor} actor */
export const needsAttention = (actor) => actorState(actor).tone !== "good";

/** @param {Actor} actor */
export function cellClass(actor) {
  if (needsAttention(actor)) return `cell ${actorState(actor).tone}`;
  return actor.mailbox.depth > 0 ? "cell waiting" : "cell";
}

/** @param {Actor} actor */
export const cell = (actor) => make("span", { class: cellClass(actor) });

/**
 * Opens an actor beside the same part of the tree.
 * @type {(tree: Tree, id: string, text: Child, attributes?: Attributes) => Element}
 */
export function actorLink({ node, under, cursor, search, order }, id, text, attributes) {
  return link(["actors", node, id], text, { under: under !== "root" && under, cursor, search, order }, attributes);
}
