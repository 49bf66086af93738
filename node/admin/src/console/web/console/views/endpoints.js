// The endpoints of a service, as all nodes see them, and their drains.

import { api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { capitalized, decimal, duration, few, many, shoal, sum, whole } from "../format.js";
import { button, checkbox, loaded, notice, status, table, toned, withCode, without } from "../parts.js";
import { read } from "../reading.js";
import { may, session } from "../session.js";
import { isFailing } from "./live.js";
import { hasFailingRequests } from "./problems.js";

/** @import { Answer, ByMember, Endpoint, Silent, Upstream } from "../types.js" */

/**
 * @typedef {{ draining: boolean, active_requests: number, confirmed: string[], unconfirmed: Silent[],
 *   others: { name: string, draining: boolean }[], silent: Silent[] }} DrainReport
 */

const ROWS_MAX = 200;

/**
 * Why an endpoint is out of service, as far as its last error does not say it.
 * @type {Record<string, string>}
 */
const REASONS = {
  consecutive_5xx: "consecutive errors",
  consecutive_gateway_failure: "consecutive errors",
  consecutive_local_origin_failure: "consecutive connection failures",
  success_rate: "more errors than other endpoints",
  failure_percentage: "too many errors",
  error_ratio: "too many errors",
  probes: "failed probes",
  drain: "drained by the configuration",
  drain_by_hand: "drained manually",
};

/** @param {Endpoint} endpoint */
function stateWord({ verdict, connect_error, checked }) {
  if (verdict !== "healthy") return verdict.replace("_", " ");
  return connect_error ? "not connected" : checked === false ? "not checked" : "healthy";
}

/** @param {Endpoint} endpoint */
export const endpointState = (endpoint) =>
  status(endpoint.verdict !== "healthy" ? "bad" : endpoint.connect_error ? "warn" : endpoint.checked === false ? "note" : "good", capitalized(stateWord(endpoint)));

/** @param {Endpoint} endpoint */
export function whyFailing({ why = "", connect_error, last_probe_error, last_error }) {
  const error = connect_error ?? (why === "probes" ? last_probe_error : last_error);
  return [REASONS[why], error && `${error.what}, ${duration(error.age_ms)} ago`].filter(Boolean).join("; ");
}

/**
 * Says where the order holds, and where it does not.
 * @param {DrainReport} report
 */
function drainResult({ draining, active_requests, confirmed, unconfirmed, others, silent }) {
  const place = few(confirmed, 12);
  const differing = others.filter((other) => other.draining !== draining).map(({ name }) => name);
  const missing = few(unconfirmed.map(({ name, why }) => `${name} (${why})`), 5);
  return [
    notice("good", draining ? `The endpoint is draining on ${place}: ${many(active_requests, "request")} in flight there.` : `The endpoint is no longer draining on ${place}.`),
    differing.length > 0 && notice("warn", `The endpoint is still ${draining ? "receiving requests from" : "draining on"} ${few(differing, 12)}.`),
    missing && notice("warn", withCode(`Not confirmed by ${missing}. The command will not be retried there.`)),
    without(silent),
  ];
}

/**
 * @param {string} service
 * @param {string} endpoint
 * @param {"drain" | "undrain"} order
 */
function askToDrain(service, endpoint, order) {
  const { in_cluster, node } = session();
  const drains = order === "drain";
  const verb = drains ? "Drain" : "Undrain";
  return ask({
    title: `${verb} ${endpoint}`,
    body: [
      make("p", null, drains ? `The endpoint will receive no new requests for ${service}. In-flight requests will finish normally.` : `The endpoint will receive requests for ${service} again, ramping up gradually.`),
      in_cluster && checkbox(`On all nodes, not only on ${node}`, "all_nodes", { checked: true }),
      drains && checkbox("Even if no other endpoint is healthy", "force"),
    ],
    verb,
    destroys: drains,
    commandText: shoal`upstreams ${order} ${service} ${endpoint}` + (in_cluster ? " --all-nodes" : ""),
    async run(fields) {
      const body = { all_nodes: "all_nodes" in fields, ...(drains && { force: "force" in fields }) };
      return drainResult(await send("POST", api(["upstreams", service, "endpoints", endpoint, order]), body));
    },
  });
}

/**
 * An endpoint that the configuration drains has none, because an operator cannot end that.
 * @param {string} service
 * @param {Endpoint} endpoint
 */
function drainButton(service, { endpoint, verdict, why }) {
  if (verdict !== "draining") return button("Drain", () => askToDrain(service, endpoint, "drain"), { "aria-label": `Drain ${endpoint}` });
  return why === "drain_by_hand" && button("Undrain", () => askToDrain(service, endpoint, "undrain"), { "aria-label": `Undrain ${endpoint}` });
}

/**
 * Nodes that see an endpoint alike share a row.
 * @param {string} service
 */
export function endpointTable(service) {
  /** @type {Answer<ByMember<{ service: Upstream | null }>>} */
  const answer = read(api(["cluster", "upstreams", service]), 2000);
  return loaded(answer, ({ members }) => {
    const upstreams = Object.entries(members).flatMap(([member, page]) => (page.service ? [{ member, ...page.service }] : []));
    const reports = upstreams.flatMap(({ member, endpoints }) => endpoints.map((endpoint) => ({ member, ...endpoint })));
    reports.sort((a, b) => Number(isFailing(b)) - Number(isFailing(a)) || a.endpoint.localeCompare(b.endpoint));
    const rows = [...Map.groupBy(reports, (report) => `${report.endpoint} ${stateWord(report)}`)];
    const overload = upstreams.map((upstream) => upstream.overload).find(({ text }) => text);
    const heads = ["~endpoint", "~state", "#in flight", "#connections", "~seen by", ...(may("operator") ? ["change"] : [])];
    return [
      overload?.text && notice(overload.overloaded ? "bad" : "warn", withCode(`Service ${overload.text}.`)),
      table(`Endpoints of ${service}`, heads, rows.slice(0, ROWS_MAX).map(([key, same]) => {
        const first = /** @type {Endpoint} */ (same[0]);
        const latency = Math.max(...same.map(({ latency_ms }) => latency_ms));
        const word = stateWord(first) === "healthy" && hasFailingRequests(service) ? status("warn", "In rotation") : endpointState(first);
        const state = [word, " ", toned("note", isFailing(first) ? whyFailing(first) : first.checked !== false && `·\u00a0${decimal(latency)}\u00a0ms`)];
        return [
          key, first.endpoint, state, whole(sum(same.map((it) => it.active_requests))), whole(sum(same.map((it) => it.connections))),
          few(same.map(({ member }) => member)), drainButton(service, first),
        ];
      }), toned("bad", "This service has no endpoints.")),
      rows.length > ROWS_MAX && toned("note", `Showing the first ${ROWS_MAX} of ${whole(rows.length)}, failing endpoints first.`),
    ];
  });
}
