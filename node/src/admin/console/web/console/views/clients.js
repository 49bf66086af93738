// The list of clients, and those that use most.

import { api } from "../address.js";
import { clock, field, filter, link, loaded, pager, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { createKeyButton } from "./client_keys.js";
import { busiestClients } from "./client_usage.js";

/** @import { Answer, Client, List, Query, View } from "../types.js" */

/**
 * With `search`, even an empty one, they come in the order of their names.
 * @param {Query} query
 * @returns {Answer<List<Client>>}
 */
export const readClients = (query) => read(api(["clients"], { limit: 50, ...query }) + (query.search ? "" : "&search="), 30_000);

/** @param {Client[]} clients */
export const clientTable = (clients) =>
  table("Clients", ["~client", "state", "plan", "~note", "changed (UTC)"], clients.map(({ name, type, state, plan, note, changed }) =>
    [name, [link(["clients", name]), type === "user" && toned("note", " user")], toned(state === "active" ? "good" : "bad", state), plan ?? "–", note, clock(changed?.when)]),
  "There is no such client.");

/** @type {View} */
export function clientsView(_, query) {
  const { search, cursor } = query;
  const body = [
    wide("All clients", "shoal clients list",
      filter(field("Part of a name", "search", { type: "search", value: search })),
      loaded(readClients({ search, cursor }), (list) => [clientTable(list.items), pager(list, query)])),
    busiestClients(),
  ];
  return { title: "Clients", actions: createKeyButton(""), body };
}
