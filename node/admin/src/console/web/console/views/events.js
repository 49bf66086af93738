// What has happened in the cluster: the card of the overview, and the marks of graphs.

import { make } from "../dom.js";
import { few, many, whole } from "../format.js";
import { icon, sign } from "../icons.js";
import { card, clock, loaded, table, withCode } from "../parts.js";
import { read } from "../reading.js";
import { incidents } from "./problems.js";

/** @import { Mark } from "../graphs/marks.js" */
/** @import { Row } from "../parts.js" */
/** @import { Answer, ClusterEvent, List, Tone } from "../types.js" */

const [ROWS_SHOWN, ROWS_MAX] = [6, 20];

/**
 * By the event's `what`. Other events are neither good nor bad.
 * @type {Record<string, Tone>}
 */
const TONES = {
  gone: "bad", began: "bad", ended_uncleanly: "bad", messages_lost: "bad", not_renewed: "bad",
  ejected: "warn", unhealthy: "warn", refuses: "warn", restarted: "warn", overloaded: "warn", banned: "warn",
  back: "good", ended: "good", renewed: "good", refuses_no_more: "good", overload_over: "good", started: "good",
};

/** @returns {Answer<List<ClusterEvent>>} */
const readEvents = () => read("v1/cluster/events?limit=60", 5000);

/**
 * Changes of the configuration, and the beginnings of incidents.
 * @returns {Mark[]}
 */
export function graphMarks(shown = incidents()) {
  const changes = (readEvents().value?.items ?? []).filter(({ kind }) => kind === "config");
  return [
    ...changes.map(({ ts_ms, nodes, text }) => ({ at: ts_ms, text: `${few(nodes)}: ${text}` })),
    ...shown.map(({ since, title, number }) => ({ at: Date.parse(since), text: title.replaceAll("`", ""), number })),
  ];
}

/**
 * @param {ClusterEvent} event
 * @returns {Row}
 */
function eventRow({ ids, ts, text, refused, kind, what, nodes }) {
  const tone = TONES[what];
  const said = text + (refused === null ? "" : `: ${whole(refused)} rejected`);
  const line = make("span", { class: "event" }, tone ? sign(tone) : icon(kind === "config" ? "change" : "event"), make("span", { class: "clamped", title: said }, withCode(said)));
  return [ids[0] ?? "", clock(ts), line, nodes.length > 1 ? make("span", { title: few(nodes, 12) }, many(nodes.length, "node")) : nodes[0]];
}

/** @param {List<ClusterEvent>} events */
function eventTable({ items }) {
  const heads = ["time", "~event", "#seen by"];
  const rows = items.slice(0, ROWS_MAX).map(eventRow);
  return [
    table("Events", heads, rows.slice(0, ROWS_SHOWN), "No recent events."),
    rows.length > ROWS_SHOWN && make("details", null, make("summary", null, "Earlier events"), table("Earlier events", heads, rows.slice(ROWS_SHOWN))),
  ];
}

export const eventCard = () => card({ title: "Events", footer: "Times are in UTC.", command: "shoal events" }, loaded(readEvents(), eventTable));
