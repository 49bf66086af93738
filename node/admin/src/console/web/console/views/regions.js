// What this node knows of the cluster: the state of each node, its regions, and which one reaches which. It draws nothing.

import { decimal, duration, sum } from "../format.js";
import { read } from "../reading.js";
import { session } from "../session.js";
import { nodeRate } from "./live.js";

/** @import { Answer, List, Member, Tone, Views } from "../types.js" */
/** @import { Overviews } from "./live.js" */

/**
 * A rate of `null` is not known, and so is a link of `null`.
 * @typedef {{ name: string, tone: Tone, text: string, rate: number | null, isSelf: boolean, roundTripMs: number | null }} NodeState
 * @typedef {{ name: string, nodes: NodeState[], reachable: number, isLost: boolean, isOwn: boolean, rate: number | null }} Region
 * @typedef {object} Cluster
 * @property {Region[]} regions this node's first
 * @property {(a: NodeState, b: NodeState) => boolean | null} nodeLink
 * @property {(a: Region, b: Region) => { isUp: boolean, roundTripMs: number | null } | null} regionLink
 */

const SILENT_AFTER_MS = 1500;

/** The size of the members' views grows with the square of their number. */
const FREQUENT_VIEWS_MAX = 50;

/**
 * A node without a cluster is its only member.
 * @returns {Answer<List<Member>>}
 */
export function readMembers(every = 1500) {
  const { in_cluster, node, region } = session();
  if (in_cluster) return read("v1/members?limit=500", every);
  const alone = { name: node, region, self: true, seen: "alive", state: "serving", gone_for_ms: null, configuration_differs: false, link: null };
  return { value: { items: [alone] }, recent: [] };
}

/**
 * Those that have left were stopped on purpose.
 * @param {Member[]} members
 */
export const present = (members) => members.filter(({ seen, state }) => seen !== "left" && state !== "left");

/** @param {Member[]} members */
export function readViews(members) {
  if (members.length < 2) return undefined;
  /** @type {Answer<Views>} */
  const answer = read("v1/views", members.length > FREQUENT_VIEWS_MAX ? 30_000 : 3000);
  return answer.value;
}

/**
 * @param {Member} member
 * @param {Views} [views]
 * @returns {{ tone: Tone, text: string }}
 */
export function memberState({ name, self, seen, state, link, gone_for_ms }, views) {
  if (self) return { tone: "good", text: "this node" };
  if (seen === "left" || state === "left") return { tone: "note", text: "left" };
  if (seen !== "alive") return { tone: "bad", text: gone_for_ms === null ? "unreachable" : `unreachable for ${duration(gone_for_ms)}` };
  if (link && link.silent_for_ms > SILENT_AFTER_MS) return { tone: "warn", text: `silent for ${duration(link.silent_for_ms)}` };
  if (views?.views.some(({ by, sees, why }) => by === name && !sees && why)) return { tone: "warn", text: "silent" };
  return { tone: "good", text: link ? "reachable" : "reachable indirectly" };
}

/** @param {Member} member */
export const roundTrip = ({ link }) => (typeof link?.round_trip_ms === "number" ? `${decimal(link.round_trip_ms)} ms` : "–");

/**
 * @param {string} name
 * @param {NodeState[]} nodes
 * @returns {Region}
 */
function regionOf(name, nodes) {
  const rates = nodes.flatMap(({ rate }) => rate ?? []);
  const reachable = nodes.filter(({ tone }) => tone !== "bad").length;
  return { name, nodes, reachable, isLost: reachable === 0, isOwn: nodes.some(({ isSelf }) => isSelf), rate: rates.length > 0 ? sum(rates) : null };
}

/**
 * @param {NodeState} a
 * @param {NodeState} b
 * @param {Views | undefined} views
 */
function nodeLink(a, b, views) {
  if (a.tone === "bad" && b.tone === "bad") return null;
  if (a.tone === "bad" || b.tone === "bad") return false;

  /** @type {(by: NodeState, other: NodeState) => string | undefined} */
  const seen = (by, other) => views?.views.find((view) => view.by === by.name)?.sees?.[other.name];
  const reports = [seen(a, b), seen(b, a)];
  if (reports.includes("gone")) return false;
  return reports.includes("alive") || a.isSelf || b.isSelf ? true : null;
}

/**
 * @param {Region} a
 * @param {Region} b
 * @param {Views | undefined} views
 */
function regionLink(a, b, views) {
  if (a.isLost && b.isLost) return null;
  // A region counts as reachable as long as any other one relays it.
  if (a.isLost || b.isLost) return { isUp: false, roundTripMs: null };

  const far = (a.isOwn && b) || (b.isOwn && a);
  const times = far ? far.nodes.flatMap(({ roundTripMs }) => roundTripMs ?? []) : [];
  const roundTripMs = times.length > 0 ? Math.min(...times) : null;
  const [ofA, ofB] = [views?.regions[a.name], views?.regions[b.name]];
  if (ofA?.reachable && ofB?.reachable) return { isUp: ofA.sees.includes(b.name) && ofB.sees.includes(a.name), roundTripMs };
  return roundTripMs === null ? null : { isUp: true, roundTripMs };
}

/**
 * @param {Member[]} members
 * @param {Views | undefined} views
 * @param {Overviews | undefined} overviews
 * @returns {Cluster}
 */
export function clusterOf(members, views, overviews) {
  /** @param {Member} member */
  function stateOf(member) {
    const { name, self, link } = member;
    return { name, ...memberState(member, views), rate: nodeRate(overviews, name), isSelf: self, roundTripMs: link?.round_trip_ms ?? null };
  }

  const regions = [...Map.groupBy(present(members), ({ region }) => region)].map(([name, inside]) => regionOf(name, inside.map(stateOf)));
  regions.sort((a, b) => Number(b.isOwn) - Number(a.isOwn) || a.name.localeCompare(b.name));
  return { regions, nodeLink: (a, b) => nodeLink(a, b, views), regionLink: (a, b) => regionLink(a, b, views) };
}
