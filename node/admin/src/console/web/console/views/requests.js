// The requests that the nodes remember, and what became of one.

import { api } from "../address.js";
import { decimal, shoal } from "../format.js";
import { choice, clock, empty, facts, field, filter, link, loaded, note, status, table, wide } from "../parts.js";
import { read } from "../reading.js";

/** @import { Answer, Child, List, RequestRecord, View } from "../types.js" */

const ROWS_MAX = 100;

/** @type {[string, string][]} */
const KINDS = [["", "all kinds"], ["failed", "failed"], ["refused", "refused"], ["slow", "slow"], ["retried", "retried"], ["sampled", "sampled"]];

/** @param {string | null | undefined} route */
export const routeLink = (route) => (!route ? "(no route)" : link(["routes", route]));

/** @param {RequestRecord} record */
export const requestLink = ({ request_id, method, path, client_ip }) =>
  !request_id ? `connection from ${client_ip}` : link(["requests", request_id], `${method} ${path.length > 120 ? `${path.slice(0, 120)}…` : path}`);

/**
 * @param {string} kind
 * @param {number} code
 */
function stateOf(kind, code) {
  if (kind === "failed") return status("bad", code);
  return status(kind === "sampled" ? "good" : "warn", code);
}

/** @param {RequestRecord} record */
export const answerOf = ({ status: code, error_code, kind, cause }) =>
  [code > 0 && stateOf(kind, code), ` ${error_code ?? (kind === "sampled" ? "" : kind)}`, cause && `: ${cause}`];

/**
 * @param {RequestRecord[]} records
 * @param {Child} otherwise
 */
export const requestTable = (records, otherwise = "No matching recent requests.") =>
  table("Requests", ["time (UTC)", "~request", "~response", "~route", "client", "node", "#duration"], records.map((record) =>
    [`${record.node} ${record.ts} ${record.request_id}`, clock(record.ts), requestLink(record), answerOf(record), routeLink(record.route), record.client ?? "–", record.node, `${decimal(record.dur_ms ?? 0)} ms`]),
  otherwise);

/**
 * @param {string} id of a request or a trace
 * @returns {Answer<List<RequestRecord>>}
 */
export const readRequest = (id) => read(api(["cluster", "requests"], { id, limit: 20 }));

/** @type {View} */
export function requestsView(_, { kind = "", route, service, listener, provider, client, status: code, reason }) {
  const wanted = { kind, route, service, listener, provider, client, status: code, reason };
  /** @type {Answer<List<RequestRecord>>} */
  const answer = read(api(["cluster", "requests"], { ...wanted, limit: ROWS_MAX }));
  const options = Object.entries(wanted).flatMap(([name, value]) => (value ? [shoal`--${name} ${value}`.slice("shoal".length)] : []));
  const nothingYet = empty("No requests yet", "Send a request to a listener. Nodes keep failed, refused, slow and retried requests, and a sample of the rest.");
  const body = wide("Recent requests on all nodes", `shoal requests${options.join("")}`,
    filter(choice("Kind", "kind", KINDS, kind), field("Route", "route", { value: route, size: 8 }), field("Service", "service", { value: service, size: 8 }),
      listener && field("Listener", "listener", { value: listener }), provider && field("Provider", "provider", { value: provider }), field("Client", "client", { value: client, size: 8 }),
      field("Status", "status", { value: code, placeholder: "502 or 5xx", size: 8 }), field("Code", "reason", { value: reason, placeholder: "E4290", size: 5 })),
    loaded(answer, ({ items, more }) => [requestTable(items, options.length > 0 ? undefined : nothingYet), more && note(`Showing the latest ${ROWS_MAX}.`)]));
  return { title: "Requests", body };
}

/** @type {View} */
export function requestView([id = ""]) {
  /** @param {RequestRecord} record */
  const story = ({ method, path, route, client, story: lines = [] }) => facts([
    ["request", `${method} ${path}`],
    ...lines,
    ["see also", [route && link(["routes", route], `route ${route}`), " ", client && link(["clients", client], `client ${client}`)].filter((part) => part && (route || client))],
  ]);
  const answer = readRequest(id);
  const [only, other] = answer.value?.items ?? [];
  const state = only && !other && only.status > 0 && stateOf(only.kind, only.status);
  const body = wide("What happened to the request", shoal`requests ${id}`, loaded(answer, ({ items }) => [
    items.map(story),
    !items.length && note("Request not found on the nodes that responded. Nodes keep requests with problems and a small sample of the rest, until newer ones replace them."),
  ]));
  return { title: `Request ${id}`, state, body };
}
