// The list of clients, and those that use most.

import { api } from "../address.js";
import { capitalized } from "../format.js";
import { card, clock, empty, link, loaded, pager, searchFilter, status, table, toned } from "../parts.js";
import { read } from "../reading.js";
import { createKeyButton } from "./client_keys.js";
import { busiestClients } from "./client_usage.js";

/** @import { Answer, Child, Client, List, Query, View } from "../types.js" */

/**
 * With `search`, even an empty one, they come in the order of their names.
 * @param {Query} query
 * @returns {Answer<List<Client>>}
 */
export const readClients = (query) => read(api(["clients"], { limit: 50, ...query }) + (query.search ? "" : "&search="), 30_000);

/**
 * @param {Client[]} clients
 * @param {Child} otherwise
 */
export const clientTable = (clients, otherwise = "No matching clients.") =>
  table("Clients", ["~client", "state", "plan", "~note", "changed (UTC)"], clients.map(({ name, type, state, plan, note, changed }) =>
    [name, [link(["clients", name]), type === "user" && toned("note", " user")], status(state === "active" ? "good" : "bad", capitalized(state)), plan ?? "–", note, clock(changed?.when)]),
  otherwise);

/** @type {View} */
export function clientsView(_, query) {
  const { search, cursor } = query;
  const noClients = empty("No clients yet", "Create a key with `shoal keys create CLIENT`, which also creates its client.");
  const body = [
    card({ title: "All clients", look: "wide", tools: searchFilter("Filter by name", search), command: "shoal clients list" },
      loaded(readClients({ search, cursor }), (list) => [clientTable(list.items, search ? undefined : noClients), pager(list, query)])),
    busiestClients(),
  ];
  return { title: "Clients", actions: createKeyButton(""), body };
}
