// The cluster's nodes: the card with their map, their list, and which one reaches which.

import { api } from "../address.js";
import { make } from "../dom.js";
import { capitalized, many } from "../format.js";
import { lineKey } from "../graphs/axes.js";
import { ALL_LINKS_MAX, clusterMap, marksSelf, selfKey } from "../graphs/map.js";
import { sign } from "../icons.js";
import { card, empty, link, loaded, pager, status, table, toned } from "../parts.js";
import { read } from "../reading.js";
import { session } from "../session.js";
import { readOverview } from "./live.js";
import { incidents } from "./problems.js";
import { clusterOf, memberState, present, readMembers, readViews, roundTrip } from "./regions.js";

/** @import { Row } from "../parts.js" */
/** @import { Answer, Fields, List, Member, View, Views } from "../types.js" */

/** Larger clusters have their reachability by region. */
const MATRIX_MAX = 12;
const PAGE_SIZE = 50;

/**
 * @param {List<Member>} list
 * @param {number} regions
 */
function mapFooter({ items, next }, regions) {
  if (next) return `The map shows the first ${many(items.length, "node")}.`;
  if (regions > ALL_LINKS_MAX) return "Showing this region's links, and broken links between other regions.";
  if (items.length === 1) return session().in_cluster ? "No other node has joined." : "This node is not in a cluster.";

  const differing = items.filter(({ seen, configuration_differs }) => seen === "alive" && configuration_differs).length;
  return differing > 0 ? toned("warn", `Configuration differs on ${many(differing, "node")}.`) : "Reachable nodes serve the same configuration.";
}

export function clusterCard() {
  const answer = readMembers();
  const members = answer.value?.items ?? [];
  const cluster = clusterOf(members, readViews(members), readOverview().value);
  const incident = incidents().find(({ regions }) => regions.length > 0);
  return card({
    title: "Cluster",
    subtitle: `as seen from ${session().node}`,
    tools: [marksSelf(cluster) && selfKey(), members.length > 1 && [lineKey("", "Link up"), lineKey("bad dash", "Link down")]],
    footer: answer.value && mapFooter(answer.value, cluster.regions.length),
    command: "shoal members",
  }, loaded(answer, () => clusterMap(cluster, incident)));
}

/**
 * @param {string[]} names
 * @param {(by: string, other: string) => boolean | undefined} reaches
 */
function matrix(names, reaches) {
  /** @param {boolean | undefined} isReached */
  function cell(isReached) {
    if (isReached === undefined) return [sign("note"), make("span", { class: "hidden" }, "unknown")];
    return [sign(isReached ? "good" : "bad"), make("span", { class: "hidden" }, isReached ? "reachable" : "unreachable")];
  }
  /** @type {Row[]} */
  const rows = names.map((by) => [by, by, ...names.map((other) => (other === by ? "·" : cell(reaches(by, other))))]);
  return table("Reachability", ["from", ...names.map((name) => `=${name}`)], rows);
}

/**
 * @param {Views} views
 * @param {Member[]} members
 */
function reachability({ members: names, views, regions }, members) {
  if (names.length > MATRIX_MAX) {
    return matrix(Object.keys(regions), (by, other) => (regions[by]?.reachable ? regions[by].sees.includes(other) && regions[other]?.reachable : undefined));
  }
  const gone = new Set(members.filter(({ seen }) => seen !== "alive").map(({ name }) => name));
  const seen = new Map(views.map(({ by, sees }) => [by, gone.has(by) ? null : sees]));
  return matrix(names, (by, other) => (seen.get(by) ? seen.get(by)?.[other] === "alive" : undefined));
}

/**
 * @param {Member} member
 * @param {Views | undefined} views
 * @returns {Row}
 */
function memberRow(member, views) {
  const { name, region, state, seen, configuration_differs } = member;
  const { tone, text } = memberState(member, views);
  const configuration = configuration_differs ? toned("warn", "differs") : "same";
  const isAlive = seen === "alive";
  return [name, link(["actors", name]), status(tone, capitalized(text)), region, isAlive ? state : "–", isAlive ? configuration : "–", roundTrip(member)];
}

/**
 * @param {Member[]} members
 * @param {Views | undefined} views
 * @param {Fields} query
 */
function memberList(members, views, query) {
  /** @type {Answer<List<Member>>} */
  const page = members.length > PAGE_SIZE ? read(api(["members"], { limit: PAGE_SIZE, cursor: query.cursor }), 5000) : readMembers();
  const troubled = present(members).filter((member) => memberState(member, views).tone !== "good").slice(0, PAGE_SIZE);
  return loaded(page, (list) => {
    const others = list.items.filter(({ name }) => !troubled.some((member) => member.name === name));
    const rows = [...(query.cursor ? [] : troubled), ...others].map((member) => memberRow(member, views));
    return [table("Nodes", ["node", "state", "region", "phase", "configuration", "#round trip"], rows), pager(list, query)];
  });
}

/** @type {View} */
export function nodesView(_, query) {
  if (!session().in_cluster) {
    const advice = empty("This node is not in a cluster", "Add `[cluster]` to its configuration to share limits, keys and configuration with other nodes. `shoal demo` starts a cluster to try.");
    return { title: "Nodes", body: [clusterCard(), card({ title: "All nodes", command: "shoal members" }, advice)] };
  }

  const members = readMembers().value?.items ?? [];
  const views = readViews(members);
  const body = [
    clusterCard(),
    views && card({ title: "Reachability", tools: make("span", { class: "key" }, sign("note"), "Unknown"), footer: "Each row shows what that node or region can reach.", command: "shoal members --views" }, reachability(views, members)),
    card({ title: "All nodes", look: "wide", footer: "Unreachable nodes come first.", command: "shoal members" }, memberList(members, views, query)),
  ];
  return { title: "Nodes", body };
}
