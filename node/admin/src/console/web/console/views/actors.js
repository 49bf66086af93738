// The page of a node's actors: the choice of the node, the picture, the tree, and the chosen actor beside it.

import { address, go, withQuery } from "../address.js";
import { make } from "../dom.js";
import { many, shoal, whole } from "../format.js";
import { sign } from "../icons.js";
import { card, chip, choice, loaded, pager, searchFilter, segments } from "../parts.js";
import { read } from "../reading.js";
import { session } from "../session.js";
import { actorCard } from "./actor.js";
import { actorPicture, pictureKeys } from "./actor_picture.js";
import { atNode, needsAttention, pageOf, treeOf } from "./actor_state.js";
import { actorList, actorTree } from "./actor_tree.js";
import { memberState, present, readMembers } from "./regions.js";

/** @import { Actor, Answer, Fields, List, Member, View } from "../types.js" */

/** A tree with more actors is read level by level. */
const [ACTORS_MAX, LEVEL_MAX] = [300, 100];

/** More nodes are chosen from a list. */
const TABS_MAX = 12;

/** Trees that were too large for one page. */
const large = new Set();

/**
 * @param {string} node
 * @param {string} under
 * @param {string | undefined} cursor
 * @returns {Answer<List<Actor>>}
 */
function readActors(node, under, cursor) {
  const isLarge = large.has(`${node} ${under}`) || Boolean(cursor);
  /** @type {Answer<List<Actor>>} */
  const answer = read(pageOf(node, ["actors"], { under, cursor, ...(isLarge ? { depth: 1, limit: LEVEL_MAX } : { limit: ACTORS_MAX }) }), 2000);
  if (isLarge || !answer.value?.next) return answer;

  large.add(`${node} ${under}`);
  return readActors(node, under, cursor);
}

/** @param {string} node */
function nodeChoice(node) {
  const members = present(readMembers(5000).value?.items ?? []);
  if (members.length < 2) return null;

  /** @param {Member} member */
  function tab(member) {
    const text = [sign(memberState(member).tone), member.name, member.seen !== "alive" && make("span", { class: "hidden" }, " (unreachable)")];
    return { href: address(["actors", member.name]), text, isCurrent: member.name === node };
  }
  const content = members.length > TABS_MAX
    ? choice("Node", "node", members.map(({ name }) => [name, name]), node, { oninput: (name) => go(address(["actors", name])) })
    : [...Map.groupBy(members, ({ region }) => region)].map(([region, inside]) => segments(`Nodes in ${region}`, inside.map(tab)));
  return make("div", { class: "row wide", key: "nodes" }, content);
}

/** @param {Fields} query */
function listTools({ search, order = "" }) {
  const orders = Object.entries({ "": "Tree", mailbox: "Fullest mailboxes" });
  return [
    segments("Order", orders.map(([name, text]) => ({ href: withQuery({ order: name }), text, isCurrent: name === order }))),
    searchFilter("Filter by name or kind", search),
  ];
}

/** @type {View} */
export function actorsView([node = session().node, chosen = ""], query) {
  const { under = "root", cursor } = query;
  const answer = readActors(node, under, cursor);
  const actors = answer.value?.items ?? [];
  // Only a tree that is read whole can be filtered and ranked.
  const isWhole = !cursor && !large.has(`${node} ${under}`);
  const { search, order } = isWhole ? query : {};
  const tree = treeOf(actors, { node, under, chosen, cursor, search, order });
  const sums = tree.top?.below;
  const troubled = Math.max(actors.filter(needsAttention).length, sums?.not_running ?? 0);
  const treeCommand = under === "root" ? "shoal actors tree" : shoal`actors tree --under ${under}`;
  const command = (order ? "shoal actors top" : treeCommand) + atNode(node);
  const wholeTree = under !== "root" && make("a", { href: withQuery({ under: null, cursor: null }), class: "key" }, "The whole tree");
  const tools = [wholeTree, isWhole && listTools(query)];

  const body = [
    nodeChoice(node),
    sums && card({ title: "Supervision tree", look: "wide", subtitle: `${many(sums.restarts, "restart")}, ${many(sums.waiting, "message")} waiting`, tools: pictureKeys() }, actorPicture(tree)),
    card({ title: under === "root" ? "All actors" : `Below ${under}`, look: "tree", tools, footer: "A supervisor shows the totals of its actors.", command },
      loaded(answer, (list) => [search || order ? actorList(tree) : actorTree(tree), pager(list, query)])),
    chosen && actorCard(node, chosen, address(["actors", node], query)),
  ];
  const state = troubled > 0 && chip("warn", `${whole(troubled)} ${troubled === 1 ? "needs" : "need"} attention`);
  return { title: chosen ? `Actor ${chosen}` : `Actors of ${node}`, state, place: `actors ${node} ${under}`, body };
}
