// The audit log: who has changed what.

import { api } from "../address.js";
import { few, setting } from "../format.js";
import { clock, empty, loaded, notice, pager, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";

/** @import { Answer, AuditEntry, List, View } from "../types.js" */

/** @param {unknown} changed */
function changes(changed) {
  if (!changed || typeof changed !== "object") return changed ? String(changed) : "";
  const one = (/** @type {[string, { from?: unknown, to?: unknown }]} */ [name, value]) => {
    if (!value || typeof value !== "object" || !("to" in value)) return `${name}: ${setting(value)}`;
    return `${name}: ${value.from === null ? "" : `${setting(value.from)} → `}${setting(value.to)}`;
  };
  return Object.entries(changed).map(one).join("; ");
}

/** @type {View} */
export function auditView(_, query) {
  /** @type {Answer<List<AuditEntry> & { not_whole: string[] }>} */
  const answer = read(api(["audit"], { cursor: query.cursor }));
  const body = wide("Changes on all nodes", "shoal admin audit", loaded(answer, (list) => [
    list.not_whole.length > 0 && notice("bad", `Entries of ${few(list.not_whole)} are missing or were altered.`),
    table("Audit log", ["when (UTC)", "~who", "~what", "~changed", "status", "node"], list.items.map(({ when, who, what, made, changed, status, node, number }) =>
      [`${node} ${number} ${when}`, clock(when), who, made ? `${what}: ${made}` : what, changes(changed), toned(status >= 400 && "bad", status), node]), empty("No changes yet", "Changes through the console, the command line or the admin API are recorded here. Try `shoal keys create CLIENT`.")),
    pager(list, query),
  ]));
  return { title: "Audit log", body };
}
