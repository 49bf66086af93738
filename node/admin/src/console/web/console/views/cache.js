// What the caches of all nodes hold and do, and purges.

import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { bytes, few, many, percent, shoal, sum, whole } from "../format.js";
import { meter } from "../graphs/small.js";
import { button, checkbox, choice, empty, field, link, loaded, note, notice, section, table, wide } from "../parts.js";
import { read } from "../reading.js";
import { may } from "../session.js";

/** @import { Answer, Cache, Fields, RouteCache, Silent, View } from "../types.js" */

const ROWS_MAX = 100;

/** The results for which no endpoint was asked while the caller waited. */
const HITS = ["hit", "stale", "region", "collapsed"];

/**
 * @param {object} order
 * @param {string} hits what it will remove
 * @param {string} commandText
 */
const purge = (order, hits, commandText) => ask({
  title: "Purge the cache",
  body: [
    make("p", null, `All nodes will purge ${hits}. The next requests for them will go to the endpoints.`),
    checkbox("Only mark them as expired, so that they can be revalidated or served stale", "soft"),
  ],
  verb: "Purge",
  destroys: true,
  commandText,
  async run(fields) {
    /** @type {{ confirmed: string[], unconfirmed: Silent[] }} */
    const { confirmed, unconfirmed } = await send("POST", "v1/cache/purge", { ...order, soft: "soft" in fields });
    const late = unconfirmed.length > 0 ? ` ${few(unconfirmed.map(({ name }) => name))} will purge when reachable again.` : "";
    return notice(late ? "warn" : "good", `Purged on ${few(confirmed, 12)}.${late}`);
  },
});

/** @param {Fields} fields */
function purgeNamed({ by, name = "" }) {
  const value = name.trim();
  if (by === "tag") return purge({ tags: [value] }, `the responses tagged ${value}`, shoal`cache purge --tag ${value}`);
  const scope = [value.startsWith("/") && "on any host", !value.includes("?") && "with any query"].filter(Boolean).join(" and ");
  return purge({ urls: [value] }, `the responses for ${value}${scope && `, ${scope}`}`, shoal`cache purge --url ${value}`);
}

/** @param {RouteCache} route */
const asked = ({ requests }) => sum(Object.values(requests));

/** @param {RouteCache} route */
function hitRate(route) {
  const hits = sum(HITS.map((result) => route.requests[result] ?? 0));
  return [asked(route) > 0 && meter(hits / asked(route)), percent(hits, asked(route))];
}

/** @param {Cache} cache */
function routeTable({ routes }) {
  const busiest = routes.toSorted((a, b) => asked(b) - asked(a)).slice(0, ROWS_MAX);
  const heads = ["~route", "#requests", "#hit rate", "#misses", "#responses", "#size", "~not stored", ...(may("operator") ? ["change"] : [])];
  return [
    table("Cache by route", heads, busiest.map((it) => [
      it.route, link(["routes", it.route]), whole(asked(it)), hitRate(it), whole(it.requests.miss ?? 0),
      whole(it.responses), bytes(it.bytes), Object.entries(it.not_stored).map(([why, count]) => `${why.replaceAll("_", " ")}: ${whole(count)}`).join(", ") || "–",
      button("Purge", () => purge({ routes: [it.route] }, `the ${many(it.responses, "response")} cached for route ${it.route}`, shoal`cache purge --route ${it.route}`), { "aria-label": `Purge ${it.route}` }),
    ]), empty("No route has a cache", 'Set `cache = { ttl = "30s" }` on a route to serve its responses from memory.')),
    routes.length > ROWS_MAX && note(`Showing the busiest ${ROWS_MAX} of ${whole(routes.length)} routes.`),
  ];
}

/** @param {Cache} cache */
const nodeTable = ({ nodes }) => table("Cache by node", ["node", "#used", "#capacity"], nodes.map(({ name, used, memory }) => [name, name, [meter(used / Math.max(1, memory)), bytes(used)], bytes(memory)]));

/** @type {View} */
export function cacheView() {
  /** @type {Answer<Cache>} */
  const answer = read("v1/cluster/cache", 10_000);
  const routes = answer.value?.routes ?? [];
  const purgeAll = () => purge({ all: true }, `everything: ${many(sum(routes.map(({ responses }) => responses)), "response")} across ${many(routes.length, "route")}`, "shoal cache purge --all");
  const mayPurge = may("operator") && routes.length > 0;
  const body = [
    wide("Since the nodes started", "shoal cache", loaded(answer, routeTable)),
    section("Memory", "shoal cache", loaded(answer, nodeTable)),
    mayPurge && section("Purge by URL or tag", "shoal cache purge --tag TAG",
      make("form", { class: "row", onsubmit: purgeNamed },
        choice("Purge by", "by", [["url", "URL or path"], ["tag", "tag"]], "url"), make("div", { class: "grow" }, field("URL, path or tag", "name", { required: true })), make("button", { type: "submit" }, "Purge…"))),
  ];
  return { title: "Cache", actions: mayPurge && button("Purge everything", purgeAll), body };
}
