// Finds the routes that would take a request, from its path or URL. The node's router decides that, through `explain`.

import { api } from "../address.js";
import { shoal } from "../format.js";
import { link, loaded, note, table, toned, wide, withCode } from "../parts.js";
import { read, readPosted } from "../reading.js";

/** @import { Answer, List, Route } from "../types.js" */

/** @typedef {{ id: string, match: string }} Matched */
/** @typedef {{ route: Matched | null, others: (Matched & { how: string, reason: string })[], others_left_out: number }} Routing */

const HOSTS_MAX = 8;

/**
 * Reads `/orders/42`, `shop.example.com/orders/42` or a whole URL, each with or without a method before it.
 * The usual scheme is https, because a plain listener often has nothing but a redirect.
 * @param {string} text
 */
function parse(text) {
  const [, method = "GET", target = ""] = /^(?:([a-z]+) +)?(\S*\/\S*)$/i.exec(text) ?? [];
  const hasHost = !target.startsWith("/");
  const url = /^https?:\/\//i.test(target) ? target : `https://${hasHost ? "" : "localhost"}${target}`;
  const isTarget = /^(\/|https?:\/\/|localhost|[^/]+[.:][^/]+\/)/i.test(target) && URL.canParse(url);
  return isTarget ? { method: method.toUpperCase(), url: new URL(url), hasHost } : null;
}

/**
 * The hosts of routes that may have this path. A route for all hosts would hide these routes from `explain`.
 * @param {string} path
 */
function readHosts(path) {
  /** @type {Answer<List<Route>>[]} */
  const answers = [`/${path.split("/")[1]}`, "**"].map((search) => read(api(["routes"], { search })));
  const hosts = answers.flatMap(({ value }) => value?.items.flatMap(({ host }) => host.replace("*", "a") || []) ?? []);
  return answers.every(({ value, error }) => value || error) ? [...new Set(hosts)] : undefined;
}

/**
 * `null` if the text is no request. `ids` are all routes that are shown, or `undefined` while that is not known, and `takers` those that would take it.
 * @param {string} text
 */
export function routesOfRequest(text) {
  const request = parse(text);
  if (!request) return null;
  const { method, url, hasHost } = request;
  const hosts = hasHost ? [] : readHosts(url.pathname);
  const results = [url.host, ...(hosts ?? []).slice(0, HOSTS_MAX)].map((host) => {
    const tried = `${url.protocol}//${host}${url.pathname}${url.search}`;
    /** @type {Answer<Routing>} */
    const { value, error } = readPosted("v1/explain", { method, url: tried });
    return { value, error, tried, takes: !hosts?.length ? "selected" : `selected for ${host === url.host ? "other hosts" : "its host"}` };
  });
  const all = [
    ...results.flatMap(({ value, tried, takes }) => (value?.route ? [{ ...value.route, tried, isTaker: true, result: takes }] : [])),
    ...results.flatMap(({ value, tried }) => (value?.others ?? []).map((other) =>
      ({ ...other, tried, isTaker: false, result: other.how === "over" ? `matches, but is outranked: ${other.reason}` : other.reason }))),
  ];
  const rows = all.filter(({ id }, at) => all.findIndex((row) => row.id === id) === at);
  const isDone = hosts && results.every(({ value }) => value);
  const isCut = (hosts?.length ?? 0) > HOSTS_MAX || results.some(({ value }) => value?.others_left_out);
  const shown = wide(`Routes for ${method} ${hasHost ? url.host : ""}${url.pathname}`, shoal`explain ${method} ${url.href}`,
    loaded({ value: isDone || undefined, error: results.find(({ error }) => error)?.error, recent: [] }, () => [
      table("Routes for the request", ["~route", "~matches", "~result", "details"], rows.map(({ id, match, isTaker, result, tried }) =>
        [id, link(["routes", id]), match, toned(isTaker ? "good" : "note", withCode(result)), link(["try"], "Try it", { method, url: tried }, { "aria-label": `Try it: ${id}` })]), "No route matches this request."),
      isCut && note("More routes may match. Enter a full URL, including the host, to find the exact route."),
    ]));
  return { shown, url: url.href, method, ids: isDone ? rows.map(({ id }) => id) : undefined, takers: rows.filter(({ isTaker }) => isTaker).map(({ id }) => id) };
}
