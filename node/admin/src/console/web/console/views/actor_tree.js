// The supervision tree as a table that folds, or as a flat list.
// Branches with trouble, or with the chosen actor, are open until the operator closes them.

import { make } from "../dom.js";
import { many, whole } from "../format.js";
import { meter } from "../graphs/small.js";
import { icon } from "../icons.js";
import { button, link, status, table, toned } from "../parts.js";
import { redraw } from "../reading.js";
import { actorLink, actorState, cell, descendants, needsAttention, shortName } from "./actor_state.js";

/** @import { Row } from "../parts.js" */
/** @import { Actor, Child } from "../types.js" */
/** @import { Tree } from "./actor_state.js" */

/** A supervisor with more children first shows only those that stand out. */
const CHILDREN_SHOWN = 20;

const FULLEST_SHOWN = 20;

/**
 * What the operator has opened or closed.
 * @type {Map<string, boolean>}
 */
const toggled = new Map();

/**
 * @param {string} key
 * @param {string} label
 * @param {boolean} isOpen
 */
function foldButton(key, label, isOpen) {
  function toggle() {
    toggled.set(key, !isOpen);
    redraw();
  }
  return button(icon(isOpen ? "down" : "right"), toggle, { class: "fold", "aria-label": label, "aria-expanded": String(isOpen) });
}

/**
 * @param {number} depth
 * @param {Child[]} children
 */
function branch(depth, ...children) {
  return make("div", { class: "branch" }, Array.from({ length: depth }, () => make("span", { class: "guide" })), children);
}

/**
 * @param {Tree} tree
 * @param {Actor} actor
 */
function standsOut(tree, actor) {
  return [actor, ...descendants(tree, actor)].some((it) => it.id === tree.chosen || needsAttention(it));
}

/** @param {Actor} actor */
function mailboxCell({ mailbox: { depth, bound }, below }) {
  if (below?.waiting) return toned("note", `${whole(below.waiting)} waiting`);
  if (!bound) return null;
  const isFull = bound > 1 && depth * 2 > bound;
  return [toned(isFull ? "warn" : "note", `${whole(depth)} of ${whole(bound)}`), meter(depth / bound, isFull && "warn")];
}

/**
 * @param {Actor} actor
 * @param {Child} name
 * @returns {Row}
 */
function row(actor, name) {
  const { tone, text } = actorState(actor);
  const notRunning = actor.below?.not_running ?? 0;
  const state = tone === "good" && notRunning > 0 ? status("warn", `${whole(notRunning)} not running`) : status(tone, text);
  const restarts = actor.restarts + (actor.below?.restarts ?? 0);
  return [actor.id, name, state, mailboxCell(actor), restarts > 0 ? make("b", null, whole(restarts)) : toned("note", "0")];
}

/**
 * @param {Tree} tree
 * @param {string} parent
 * @param {number} depth of the children
 * @returns {Row[]}
 */
function childRows(tree, parent, depth) {
  const children = tree.childrenOf(parent).toSorted((a, b) => (b.below?.actors ?? 0) - (a.below?.actors ?? 0));
  if (children.length <= CHILDREN_SHOWN || parent === tree.under) return children.flatMap((child) => rows(tree, child, depth));

  const notable = children.filter((child) => standsOut(tree, child) || child.restarts > 0);
  const others = children.filter((child) => !notable.includes(child));
  const [key, text] = [`${parent} others`, `${whole(others.length)} running normally`];
  const isOpen = toggled.get(key) ?? false;
  /** @type {Row[]} */
  const fold = others.length > 0 ? [[key, branch(depth, foldButton(key, `${text} below ${parent}`, isOpen), toned("note", text)), null, null, null]] : [];
  return [...notable.flatMap((child) => rows(tree, child, depth)), ...fold, ...(isOpen ? others.flatMap((child) => rows(tree, child, depth + 1)) : [])];
}

/**
 * @param {Tree} tree
 * @param {Actor} actor
 * @param {number} depth
 * @returns {Row[]}
 */
function rows(tree, actor, depth) {
  const { id, below } = actor;
  const children = tree.childrenOf(id);
  const name = actorLink(tree, id, below?.actors ? make("b", null, shortName(id)) : shortName(id), { "aria-label": id });
  if (!below?.actors) return [row(actor, branch(depth, cell(actor), name))];

  const count = many(below.actors, children[0]?.kind === "shard" ? "shard" : "actor");
  // The children of a large tree have not been read, and have a page of their own.
  if (children.length === 0) {
    const all = link(["actors", tree.node], [count, icon("right")], { under: id }, { class: "key", "aria-label": `${count} below ${id}` });
    return [row(actor, branch(depth, cell(actor), name, all))];
  }

  const isOpen = toggled.get(id) ?? (id === tree.under || id === "root/services" || children.some((child) => standsOut(tree, child)));
  const own = row(actor, branch(depth, foldButton(id, `Actors below ${id}`, isOpen), name, make("small", null, count)));
  return isOpen ? [own, ...childRows(tree, id, depth + 1)] : [own];
}

/**
 * @param {Tree} tree
 * @param {Row[]} shown
 */
function actorTable({ node, chosen }, shown) {
  const made = table(`Actors of ${node}`, ["actor", "state", "#mailbox", "#restarts"], shown, "No actor matches this filter.");
  made.querySelector(`tr[data-key="${CSS.escape(chosen)}"]`)?.setAttribute("aria-current", "true");
  return made;
}

/**
 * A later page of a level lacks its supervisor.
 * @param {Tree} tree
 */
export const actorTree = (tree) => actorTable(tree, tree.top ? rows(tree, tree.top, 0) : childRows(tree, tree.under, 0));

/** @type {(a: Actor, b: Actor) => number} */
const byBacklog = (a, b) => b.mailbox.depth - a.mailbox.depth || (b.busy?.for_ms ?? 0) - (a.busy?.for_ms ?? 0) || b.mailbox.handled - a.mailbox.handled;

/**
 * The actors that match the filter, or those with the fullest mailboxes, without their supervisors.
 * @param {Tree} tree
 */
export function actorList(tree) {
  const { actors, search = "", order } = tree;
  const matching = actors.filter(({ id, kind }) => `${id} ${kind}`.toLowerCase().includes(search.toLowerCase()));
  const shown = order ? matching.filter(({ mailbox }) => mailbox.bound > 0).sort(byBacklog).slice(0, FULLEST_SHOWN) : matching;
  return actorTable(tree, shown.map((actor) => row(actor, branch(0, cell(actor), actorLink(tree, actor.id, actor.id)))));
}
