// What clients have used, as curves, tables and CSV.

import { api } from "../address.js";
import { asApiError, fetchOk } from "../api.js";
import { make } from "../dom.js";
import { bytes, shoal, stamp, whole } from "../format.js";
import { trafficGraph } from "../graphs/traffic.js";
import { button, link, loaded, note, notice, table, wide } from "../parts.js";
import { read, redraw } from "../reading.js";
import { may, nodeTime } from "../session.js";
import { incompleteSince, missingNotes } from "./history.js";
import { routeLink } from "./requests.js";
import { STEPS, chooseSpan, readFirstCount } from "./spans.js";

/** @import { Answer, Child, Query, Usage, UsageRow } from "../types.js" */
/** @import { Span } from "./spans.js" */

const TOP = 20;

/** Pages of 10,000 rows in one file. */
const PAGES_MAX = 100;

/** @returns {(Span & { time: Record<string, string> })[]} */
function spans() {
  const month = Date.parse(stamp(nodeTime()).slice(0, 7));
  return [
    { name: "day", text: "the last 24 hours", by: "hour", time: { since: "1d" }, needs: Infinity, ms: STEPS.day },
    { name: "this", text: "this month", by: "day", time: { month: "this" }, needs: nodeTime() - STEPS.day },
    { name: "last", text: "last month", by: "day", time: { month: "last" }, needs: month },
    { name: "quarter", text: "the last 90 days", by: "day", time: { since: "90d" }, needs: Math.min(month, nodeTime() - STEPS.day), ms: 90 * STEPS.day },
  ];
}

/** What has become of the last download, and at which page. */
let download = { address: "", isBusy: false, error: "" };

/**
 * @param {Query} query
 * @param {string} name of the file
 */
async function save(query, name) {
  download = { address: location.hash, isBusy: true, error: "" };
  const mine = download;
  redraw();
  try {
    const parts = [];
    /** @type {string | undefined} */
    let path = api(["usage"], { ...query, format: "csv", limit: 10_000 });
    while (path && parts.length < PAGES_MAX) {
      const response = await fetchOk(path);
      parts.push(await response.blob());
      path = /<\/([^>]+)>/.exec(response.headers.get("link") ?? "")?.[1];
    }
    if (path) mine.error = "Cannot save more than a million rows. Use the command below to export them all.";
    else {
      const href = URL.createObjectURL(new Blob(parts, { type: "text/csv" }));
      Object.assign(document.createElement("a"), { href, download: `${name.replace(/[^\w.-]+/g, "_")}.csv` }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    }
  } catch (thrown) {
    mine.error = asApiError(thrown).message;
  }
  mine.isBusy = false;
  redraw();
}

/** @type {(query: Query, name: string) => Child} */
const csvButton = (query, name) => [
  button(download.isBusy ? "Saving…" : "Save as CSV", () => save(query, name), { "aria-disabled": download.isBusy && "true" }),
  download.address === location.hash && download.error && notice("bad", download.error),
];

/** @param {Query} query */
const csvCommand = (query) => `shoal usage${Object.entries(query).map(([name, value]) => shoal`--${name} ${String(value)}`.slice("shoal".length)).join("")} -o csv`;

/**
 * @param {Usage} usage
 * @param {string} head
 * @param {(row: UsageRow) => Child} name
 */
const usageTable = ({ items, silent, missing }, head, name) => [
  table(`Usage by ${head}`, [`~${head}`, "#requests", "#refused", "#errors", "#sent", "#cost"], items.map((row) =>
    [JSON.stringify([row.client, row.route, row.others]), name(row), whole(row.requests), whole(row.refused), whole(row.errors), bytes(row.bytes_out), whole(row.cost)]), "No usage recorded."),
  items.length === TOP && note(`Showing the top ${TOP} by requests. The CSV includes all rows.`),
  missingNotes(missing, silent),
];

export function busiestClients() {
  /** @type {Answer<Usage>} */
  const answer = read(api(["usage"], { by: "client", top: TOP }));
  const all = { by: "client,day", month: "this" };
  return wide("Top clients this month", csvCommand(all),
    loaded(answer, (usage) => usageTable(usage, "client", ({ client, others }) => (client ? link(["clients", client]) : others ? "(others)" : "(anonymous)"))),
    make("div", { class: "row" }, csvButton(all, "usage")));
}

/**
 * @param {Usage} usage
 * @param {Span["by"]} by
 * @param {number} start of the counts
 */
function usageChart({ since, until, items, missing, silent }, by, start) {
  const [from, to, step] = [Math.max(start, Date.parse(since)), Math.min(nodeTime(), Date.parse(until)), STEPS[by]];
  if (from >= to) return null;
  const rows = new Map(items.map((row) => [Date.parse(row.time ?? ""), row]));
  const firstStep = from - (from % step);
  const times = Array.from({ length: Math.ceil((to - firstStep) / step) }, (_, at) => firstStep + at * step);
  const bars = times.map((time) => {
    const { requests = 0, refused = 0, errors = 0 } = rows.get(time) ?? {};
    return { served: Math.max(0, requests - refused - errors), refused, failed: errors };
  });
  const isRunning = firstStep + bars.length * step > nodeTime();
  return trafficGraph({ title: `Requests per ${by}`, from: firstStep, step, bars, isRunning, incompleteFrom: incompleteSince(missing, silent), format: whole });
}

/**
 * @param {string} client
 * @param {string | undefined} wanted the name of a span
 */
export function clientUsage(client, wanted) {
  const first = readFirstCount();
  const start = first.value;
  if (start === undefined) return wide("Usage", "", loaded(first, () => null));
  const { span: { by, time }, field } = chooseSpan(spans(), wanted, "day", start);
  /** @type {Answer<Usage>[]} */
  const [overTime = { recent: [] }, byRoute = { recent: [] }] = [{ by }, { by: "route", top: TOP }].map((part) => read(api(["usage"], { client, ...time, ...part }), by === "hour" ? 10_000 : 60_000));
  const all = { client, by: `route,${by}`, ...time };
  return wide("Usage", csvCommand(all),
    make("div", { class: "row" }, field, csvButton(all, `usage-${client}`)),
    loaded(overTime, (usage) => usageChart(usage, by, start)),
    loaded(byRoute, (usage) => usageTable(usage, "route", ({ route }) => (may("viewer") ? routeLink(route) : (route ?? "(no route)")))));
}
