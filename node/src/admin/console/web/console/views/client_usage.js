// What clients have used, as curves, tables and CSV.

import { api, go, withQuery } from "../address.js";
import { asApiError, fetchOk } from "../api.js";
import { chart } from "../chart.js";
import { make } from "../dom.js";
import { bytes, shoal, whole } from "../format.js";
import { button, choice, link, loaded, note, notice, table, wide } from "../parts.js";
import { read, redraw } from "../reading.js";
import { may, nodeTime } from "../session.js";
import { missingNotes } from "./history.js";
import { routeLink } from "./requests.js";

/** @import { Answer, Child, Query, Usage, UsageRow } from "../types.js" */

const HOUR = 3_600_000;
const TOP = 20;

/** Pages of 10,000 rows in one file. */
const PAGES_MAX = 100;

/** @type {Record<string, { text: string, by: string, time: Record<string, string> }>} */
const SPANS = {
  day: { text: "the last 24 hours", by: "hour", time: { since: "1d" } },
  this: { text: "this month", by: "day", time: { month: "this" } },
  last: { text: "last month", by: "day", time: { month: "last" } },
  quarter: { text: "the last 90 days", by: "day", time: { since: "90d" } },
};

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
    if (path) mine.error = "There are more than a million rows, so nothing was saved. The command below writes all of them.";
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
    [JSON.stringify([row.client, row.route, row.others]), name(row), whole(row.requests), whole(row.refused), whole(row.errors), bytes(row.bytes_out), whole(row.cost)]), "Nothing was counted."),
  items.length === TOP && note(`The ${TOP} with the most requests. The CSV has all.`),
  missingNotes(missing, silent),
];

export function busiestClients() {
  /** @type {Answer<Usage>} */
  const answer = read(api(["usage"], { by: "client", top: TOP }));
  const all = { by: "client,day", month: "this" };
  return wide("Most requests this month", csvCommand(all),
    loaded(answer, (usage) => usageTable(usage, "client", ({ client, others }) => (client ? link(["clients", client]) : others ? "(others)" : "(anonymous)"))),
    make("div", { class: "row" }, csvButton(all, "usage")));
}

/**
 * @param {Usage} usage
 * @param {string} by
 */
function usageChart({ since, until, items }, by) {
  const [from, to, step] = [Date.parse(since), Date.parse(until), by === "hour" ? HOUR : 24 * HOUR];
  const rows = new Map(items.map((row) => [Date.parse(row.time ?? ""), row]));
  const times = Array.from({ length: Math.ceil((Math.min(to, nodeTime()) - from) / step) }, (_, at) => from + at * step);
  /** @param {"requests" | "refused" | "errors"} column */
  const values = (column) => times.map((time) => rows.get(time)?.[column] ?? 0);
  return chart({ title: `Requests by ${by}`, from, to, times, step, format: whole, series: [
    { name: "all", tone: "accent", values: values("requests") },
    { name: "refused", tone: "warn", values: values("refused") },
    { name: "errors", tone: "bad", values: values("errors") },
  ] });
}

/**
 * @param {string} client
 * @param {string} span a key of `SPANS`
 */
export function clientUsage(client, span = "day") {
  const { by, time } = (Object.hasOwn(SPANS, span) && SPANS[span]) || { by: "hour", time: { since: "1d" } };
  /** @type {Answer<Usage>[]} */
  const [overTime = { recent: [] }, byRoute = { recent: [] }] = [{ by }, { by: "route", top: TOP }].map((part) => read(api(["usage"], { client, ...time, ...part }), by === "hour" ? 10_000 : 60_000));
  const all = { client, by: `route,${by}`, ...time };
  return wide("Usage", csvCommand(all),
    make("div", { class: "row" },
      choice("Time, in UTC", "span", Object.entries(SPANS).map(([name, { text }]) => [name, text]), span, { oninput: (chosen) => go(withQuery({ span: chosen })) }),
      csvButton(all, `usage-${client}`)),
    loaded(overTime, (usage) => usageChart(usage, by)),
    loaded(byRoute, (usage) => usageTable(usage, "route", ({ route }) => (may("viewer") ? routeLink(route) : (route ?? "(no route)")))));
}
