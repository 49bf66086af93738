// One search for requests, routes by name or by a path that they take, services, queues, clients and keys.

import { address, api } from "../address.js";
import { whole } from "../format.js";
import { link, listed, loaded, note, wide } from "../parts.js";
import { read } from "../reading.js";
import { may } from "../session.js";
import { keyTable } from "./client_keys.js";
import { clientTable, readClients } from "./clients.js";
import { routesOfRequest } from "./path_search.js";
import { readQueues } from "./queues.js";
import { readRequest, requestTable } from "./requests.js";
import { readRoutes, routeTable } from "./routes.js";
import { readServices, serviceTable } from "./services.js";

/** @import { Answer, Child, Key, List, View } from "../types.js" */

const ROWS_MAX = 10;

/**
 * Of a whole API key only its id is searched for, so that its secret is in no address.
 * @param {string} typed
 */
export function searchText(typed) {
  const text = typed.trim().replace(/^["']|["']$/g, "");
  return /shl_[^_\s]+_([A-Za-z0-9]{12})_/.exec(text)?.[1] ?? (text.slice(0, 200) || typed.trim());
}

/**
 * What one kind has: `targets` are the pages of all that was found, or `undefined` while that is not known.
 * @template T
 * @param {string} title
 * @param {string} commandText
 * @param {Answer<List<T>>} answer
 * @param {(item: T) => string[]} target
 * @param {(items: T[]) => Child} draw
 * @param {string} [search] the parameter for the list of all
 */
function found(title, commandText, answer, target, draw, search) {
  const { items = [], next, count = 0 } = answer.value ?? {};
  const all = next && note(link([title.toLowerCase()], `All ${whole(count)}`, { search }));
  const isShown = items.length > 0 || answer.error;
  return { targets: answer.value && items.map(target), shown: isShown && wide(title, commandText, loaded(answer, () => [draw(items), all])) };
}

/**
 * @param {string} id
 * @returns {Answer<List<Key>>}
 */
function readKey(id) {
  /** @type {Answer<Key>} */
  const { value, error } = /^[A-Za-z0-9]{12}$/.test(id) ? read(api(["apikeys", id])) : { recent: [] };
  const isMissing = error?.status === 404 || !/^[A-Za-z0-9]{12}$/.test(id);
  return isMissing ? { value: { items: [] }, recent: [] } : { value: value && { items: [value] }, error, recent: [] };
}

/**
 * @param {string} search
 * @returns {Answer<List<string>>}
 */
function findQueues(search) {
  const { value, error } = readQueues(Infinity);
  const names = [...new Set(value?.items.map(({ queue }) => queue))].filter((name) => name.toLowerCase().includes(search.toLowerCase()));
  return { value: value && { items: names.slice(0, ROWS_MAX) }, error, recent: [] };
}

/** @type {View} */
export function searchView([search = ""]) {
  const query = { search, limit: ROWS_MAX };
  const kinds = [
    ...(may("viewer") ? [
      found("Requests", "shoal requests ID", readRequest(search), () => ["requests", search], requestTable),
      found("Routes", "shoal config show", readRoutes(query), ({ id }) => ["routes", id], routeTable, search),
      found("Services", "shoal upstreams", readServices(query), ({ name }) => ["services", name], serviceTable, search),
      found("Queues", "shoal queues", findQueues(search), (name) => ["queues", name], (names) => note(listed(names.map((name) => link(["queues", name]))))),
    ] : []),
    found("Clients", "shoal clients list", readClients(query), ({ name }) => ["clients", name], clientTable, search),
    found("Keys", "shoal keys show ID", readKey(search), ({ id }) => ["keys", id], keyTable),
  ];
  const request = may("viewer") ? routesOfRequest(search) : null;
  const isDone = kinds.every(({ targets }) => targets) && (!request || request.ids);
  const byText = kinds.flatMap((kind) => kind.targets ?? []).map((target) => address(target));
  /** @param {string[]} ids */
  const pages = (ids = []) => ids.map((id) => address(["routes", id]));
  // A route that only nearly matches is not opened, because its page would not say why.
  const [target] = [...byText, ...pages(request?.takers)];
  if (isDone && target && new Set([...byText, ...pages(request?.ids)]).size === 1) location.replace(target);
  const nothing = "No matching recent request, route, service, queue, client or key. Request and key IDs must be entered in full.";
  const body = [request?.shown, kinds.map(({ shown }) => shown), !request && !target && wide("Results", "", isDone ? note(nothing) : loaded({ recent: [] }, () => null))];
  const actions = request && link(["try"], "Try it as a request", { method: request.method, url: request.url }, { class: "button main" });
  return { title: `Search for ${search}`, actions, body };
}
