// The supervision tree as a picture: a box for each supervisor below the top, and a square for each actor.
// It repeats the folding tree, which is the way to the same actors for the keyboard and for screen readers.

import { make } from "../dom.js";
import { many, whole } from "../format.js";
import { boxKey } from "../graphs/axes.js";
import { sign } from "../icons.js";
import { link, toned } from "../parts.js";
import { actorLink, actorState, cellClass, descendants, needsAttention, shortName } from "./actor_state.js";

/** @import { Actor, Child } from "../types.js" */
/** @import { Tree } from "./actor_state.js" */

/** With more supervisors than this, they have no boxes or rows of their own. */
const [FAMILIES_MAX, BROODS_MAX] = [6, 12];

/** A box with more actors is wider. */
const LARGE_FROM = 20;

export const pictureKeys = () => [boxKey("bar", "Running"), boxKey("mark", "Messages waiting"), boxKey("mark warn", "Needs attention")];

/**
 * @param {Tree} tree
 * @param {Actor[]} actors
 */
function squares(tree, actors) {
  return actors.map((actor) => {
    const hasTroubleBelow = Boolean(actor.below?.not_running) && !needsAttention(actor);
    const look = `${hasTroubleBelow ? "cell warn" : cellClass(actor)}${actor.id === tree.chosen ? " picked" : ""}`;
    return actorLink(tree, actor.id, null, { class: look, key: actor.id, tabindex: "-1", title: `${actor.id}: ${actorState(actor).text}` });
  });
}

/**
 * @param {string} name
 * @param {number} count
 * @param {number} troubled
 * @param {Child} content
 */
function box(name, count, troubled, content) {
  return make("div", { class: count >= LARGE_FROM ? "family large" : "family", key: name },
    make("div", { class: "row" }, make("b", null, name), make("small", { class: "end" }, troubled > 0 && toned("warn", `${whole(troubled)} of `), whole(count))),
    content);
}

/**
 * @param {Tree} tree
 * @param {Actor} supervisor
 */
function familyContent(tree, supervisor) {
  const children = tree.childrenOf(supervisor.id);
  if (children.length === 0) return make("div", { class: "cells" }, link(["actors", tree.node], "Open", { under: supervisor.id }, { class: "key", tabindex: "-1" }));

  const hasBroods = children.length <= BROODS_MAX && children.every(({ id }) => tree.childrenOf(id).length > 0);
  if (!hasBroods) return make("div", { class: "cells" }, squares(tree, descendants(tree, supervisor)));

  const broods = children.map((child) => make("div", { class: "cells", key: child.id }, make("small", null, shortName(child.id)), squares(tree, [child, ...descendants(tree, child)])));
  return make("div", { class: "broods" }, broods);
}

/**
 * @param {Tree} tree
 * @param {Actor} supervisor
 */
function family(tree, supervisor) {
  const { actors = 0, not_running = 0 } = supervisor.below ?? {};
  const troubled = Math.max(not_running, descendants(tree, supervisor).filter(needsAttention).length);
  return box(shortName(supervisor.id), actors, troubled, familyContent(tree, supervisor));
}

/** @param {Tree} tree */
export function actorPicture(tree) {
  const { top } = tree;
  if (!top) return null;

  const children = tree.childrenOf(top.id);
  const supervisors = children.filter(({ below }) => below?.actors);
  const families = supervisors.length <= FAMILIES_MAX ? supervisors.toSorted((a, b) => (b.below?.actors ?? 0) - (a.below?.actors ?? 0)) : [];
  const others = children.filter((child) => !families.includes(child));
  const otherBox = box(families.length > 0 ? "other" : "children", others.length, others.filter(needsAttention).length, make("div", { class: "cells" }, squares(tree, others)));
  return make("div", { class: "map supervision", "aria-hidden": "true" },
    make("div", { class: "trunk" }, sign(actorState(top).tone), make("b", null, shortName(top.id)), make("small", null, many(top.below?.actors ?? 0, "actor"))),
    make("div", { class: "stem" }),
    make("div", { class: "families" }, families.map((supervisor) => family(tree, supervisor)), others.length > 0 && otherBox));
}
