// Draws the map of regions, nodes and links.

import { make } from "../dom.js";
import { decimal, few, many, shortened } from "../format.js";
import { sign } from "../icons.js";
import { BOX_WIDTH, HEAD_HEIGHT, MAP_WIDTH, RING_MAX, layOut, linkPath, nodePoint } from "./map_layout.js";
import { pip } from "./small.js";

/** @import { Cluster, NodeState, Region } from "../views/regions.js" */
/** @import { Box, Layout, Point } from "./map_layout.js" */

/** With more regions, the links between all of them would hide each other. */
export const ALL_LINKS_MAX = 6;

/** Explains the ring around the node that serves the console. */
export function selfKey() {
  const rings = [make("circle", { class: "wire", cx: 7, cy: 7, r: 6 }), make("circle", { class: "wire", cx: 7, cy: 7, r: 3.5 })];
  return make("span", { class: "key" }, make("svg", { width: 14, height: 14, "aria-hidden": "true" }, rings), "This node");
}

/**
 * Large regions and large clusters are drawn without that ring.
 * @param {Cluster} cluster
 */
export const marksSelf = ({ regions }) => layOut(regions).showsNodes && regions.some(({ nodes }) => nodes.length <= RING_MAX && nodes.some(({ isSelf }) => isSelf));

/** @param {number | null} rate */
const perSecond = (rate) => (rate === null ? "no data" : `${decimal(rate)}/s`);

/**
 * @param {NodeState} node
 * @param {Point} point
 * @param {number} count of the nodes in its region
 */
function ringNode({ name, tone, text, rate, isSelf }, { x, y }, count) {
  const isLeft = count > 1 && x < BOX_WIDTH / 2 - 1;
  const label = { x: isLeft ? x - 19 : x + 19, "text-anchor": isLeft ? "end" : "start" };
  const hasRate = count <= 4;
  const glyph = { good: "m-4 0 3 3 5-6", warn: "m0-5v5m0 4v.01", bad: "m-3-3 6 6m0-6-6 6", note: "m-3 0h6" }[tone];
  return make("g", { key: name, class: "member" },
    make("title", null, `${name}: ${text}`),
    isSelf && make("circle", { class: "wire", cx: x, cy: y, r: 14.5 }),
    make("circle", { class: `node ${tone}`, cx: x, cy: y, r: 11.5 }),
    make("path", { class: `trace ${tone}`, d: `M${x},${y}${glyph}` }),
    make("text", { class: "name", ...label, y: hasRate ? y - 2 : y + 4 }, shortened(name, count === 1 ? 13 : 8)),
    hasRate && make("text", { ...label, y: y + 12 }, perSecond(rate)));
}

/**
 * @param {NodeState[]} nodes
 * @param {Cluster["nodeLink"]} nodeLink
 */
function ringLinks(nodes, nodeLink) {
  return nodes.flatMap((a, first) => nodes.map((b, second) => {
    const isUp = second > first ? nodeLink(a, b) : null;
    if (isUp === null) return null;
    const [from, to] = [nodePoint(first, nodes.length), nodePoint(second, nodes.length)];
    return make("path", { class: isUp ? "wire" : "wire dash bad", d: `M${from.x},${from.y}L${to.x},${to.y}` });
  }));
}

/**
 * @param {Region} region
 * @param {Cluster["nodeLink"]} nodeLink
 */
function regionNodes({ nodes }, nodeLink) {
  if (nodes.length <= RING_MAX) return [ringLinks(nodes, nodeLink), nodes.map((node, at) => ringNode(node, nodePoint(at, nodes.length), nodes.length))];

  return nodes.map(({ name, tone, text }, at) => {
    const { x, y } = nodePoint(at, nodes.length);
    return make("g", { key: name, class: "member" }, make("title", null, `${name}: ${text}`), pip(tone, x, y, 5));
  });
}

/**
 * @param {Box} box
 * @param {Layout} layout
 * @param {Cluster} cluster
 */
function regionBox({ region, x, y }, { boxHeight, showsNodes }, { nodeLink }) {
  const { name, nodes, reachable, isLost, rate } = region;
  const isWhole = reachable === nodes.length;
  const line = showsNodes ? 21 : 17;
  const count = `${reachable} of ${many(nodes.length, "node")}`;
  // A long name leaves no room for the count in the same line.
  const isInline = showsNodes && name.length <= 4 && nodes.length < 10;
  const state = isLost ? "Unreachable" : perSecond(rate);
  return make("g", { key: name, class: isLost ? "region lost" : "region", transform: `translate(${x} ${y})` },
    make("title", null, `${name}: ${count} reachable`),
    make("rect", { class: isWhole ? "box" : "box bad", x: 0.5, y: 0.5, width: BOX_WIDTH, height: boxHeight, rx: 10 }),
    make("text", { class: "name", x: 12, y: isInline ? line : line - (showsNodes ? 6 : 0) }, shortened(name, 15), isInline && make("tspan", { dx: 6 }, count)),
    !isInline && make("text", { class: !isWhole && "ink bad", x: 12, y: showsNodes ? 28 : 32 }, count),
    make("text", { class: isLost ? "ink bad" : "name", x: BOX_WIDTH - 10, y: showsNodes ? line : 25, "text-anchor": "end" }, state),
    showsNodes && [make("path", { class: "rule", d: `M1,${HEAD_HEIGHT + 0.5}H${BOX_WIDTH}` }), regionNodes(region, nodeLink)]);
}

/**
 * @param {Box} a
 * @param {Box} b
 * @param {Layout} layout
 * @param {Cluster} cluster
 */
function regionLink(a, b, { boxes, boxHeight, showsNodes }, cluster) {
  const link = cluster.regionLink(a.region, b.region);
  if (!link) return null;

  const isOwn = a.region.isOwn || b.region.isOwn;
  const isOwnFault = !link.isUp && !a.region.isLost && !b.region.isLost;
  if (boxes.length > ALL_LINKS_MAX && !isOwn && !isOwnFault) return null;

  const { d, middle, isUpright } = linkPath(a, b, boxHeight);
  const hasTime = showsNodes && link.roundTripMs !== null && (isUpright || boxes.length <= 3);
  const place = isUpright ? { x: middle.x + 10, y: middle.y + 4 } : { x: middle.x, y: middle.y - 8, "text-anchor": "middle" };
  return make("g", { class: link.isUp ? "link up" : "link down" },
    make("title", null, `${a.region.name} to ${b.region.name}: ${link.isUp ? "up" : "down"}`),
    make("path", { class: link.isUp ? `wire ${showsNodes ? "" : "faint"}` : "wire dash bad", d }),
    !link.isUp && sign("bad", { x: middle.x - 8, y: middle.y - 8 }),
    link.isUp && hasTime && make("text", place, `${Math.max(1, Math.round(link.roundTripMs ?? 0))} ms${isUpright ? " round trip" : ""}`));
}

/**
 * @param {Box[]} lost
 * @param {number} boxHeight
 * @param {{ number: number, since: string } | undefined} incident
 */
function lostCaptions(lost, boxHeight, incident) {
  const [first, last] = [lost[0], lost.at(-1)];
  if (!first || !last) return null;

  const { x, y } = first;
  return [
    incident && [
      make("rect", { class: "mark bad", x, y: y - 26, width: 16, height: 16, rx: 5 }),
      make("text", { class: "on", x: x + 8, y: y - 14, "text-anchor": "middle" }, incident.number),
      make("text", { class: "name ink bad", x: x + 22, y: y - 14 }, `Cut off since ${incident.since.slice(11, 19)}`),
    ],
    make("text", { x, y: last.y + boxHeight + 22 }, `${lost.length > 1 ? "Their" : "Its"} nodes may still serve traffic.`),
  ];
}

/**
 * @param {Cluster} cluster
 * @param {{ number: number, since: string } | undefined} incident that of the unreachable regions
 */
export function clusterMap(cluster, incident) {
  const layout = layOut(cluster.regions);
  const { boxes, height, boxHeight, isSplit } = layout;
  const lost = boxes.filter(({ region }) => region.isLost);
  const label = `${many(boxes.length, "region")}. ${isSplit ? `Unreachable: ${few(lost.map(({ region }) => region.name))}.` : "All are reachable."}`;

  return make("div", { class: isSplit ? "scroll map split" : "scroll map", tabindex: "0", role: "group", "aria-label": "Map", key: "map" },
    make("svg", { viewBox: `0 0 ${MAP_WIDTH} ${height}`, role: "img", "aria-label": label },
      boxes.map((a, at) => boxes.slice(at + 1).map((b) => regionLink(a, b, layout, cluster))),
      boxes.map((box) => regionBox(box, layout, cluster)),
      lostCaptions(lost, boxHeight, incident)));
}
