// The endpoints of a service, as all nodes see them.

import { api } from "../address.js";
import { decimal, duration, few, sum, whole } from "../format.js";
import { loaded, notice, table, toned, withCode } from "../parts.js";
import { read } from "../reading.js";
import { isFailing } from "./live.js";

/** @import { Answer, ByMember, Endpoint, Upstream } from "../types.js" */

const ROWS_MAX = 200;

/**
 * Why an endpoint is out of service, as far as its last error does not say it.
 * @type {Record<string, string>}
 */
const REASONS = {
  consecutive_5xx: "errors in a row",
  consecutive_gateway_failure: "errors in a row",
  consecutive_local_origin_failure: "failed connections in a row",
  success_rate: "more errors than others",
  failure_percentage: "too many errors",
  error_ratio: "too many errors",
  probes: "failed probes",
  drain: "drained by the configuration",
  drain_by_hand: "drained by hand",
};

/** @param {Endpoint} endpoint */
function stateWord({ verdict, connect_error, checked }) {
  if (verdict !== "healthy") return verdict.replace("_", " ");
  return connect_error ? "not connected" : checked === false ? "not tried yet" : "healthy";
}

/** @param {Endpoint} endpoint */
export const endpointState = (endpoint) =>
  toned(endpoint.verdict !== "healthy" ? "bad" : endpoint.connect_error ? "warn" : endpoint.checked === false ? "note" : "good", stateWord(endpoint));

/** @param {Endpoint} endpoint */
export function whyFailing({ why = "", connect_error, last_probe_error, last_error }) {
  const error = connect_error ?? (why === "probes" ? last_probe_error : last_error);
  return [REASONS[why], error && `${error.what} ${duration(error.age_ms)} ago`].filter(Boolean).join("; ");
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
    return [
      overload?.text && notice(overload.overloaded ? "bad" : "warn", withCode(`Service ${overload.text}.`)),
      table(`Endpoints of ${service}`, ["endpoint", "~state", "#in flight", "#connections", "seen by"], rows.slice(0, ROWS_MAX).map(([key, same]) => {
        const first = /** @type {Endpoint} */ (same[0]);
        const latency = Math.max(...same.map(({ latency_ms }) => latency_ms));
        const state = [endpointState(first), isFailing(first) ? ` ${whyFailing(first)}` : first.checked !== false && `, ${decimal(latency)}\u00a0ms`];
        return [key, first.endpoint, state, whole(sum(same.map((it) => it.active_requests))), whole(sum(same.map((it) => it.connections))), few(same.map(({ member }) => member))];
      }), toned("bad", "It has no endpoint.")),
      rows.length > ROWS_MAX && toned("note", `The first ${ROWS_MAX} of ${whole(rows.length)}; those that fail come first.`),
    ];
  });
}
