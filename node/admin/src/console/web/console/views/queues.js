// What waits in the queues, their dead letters, and orders to all nodes.

import { api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { capitalized, duration, many, shoal, stamp, sum, whole } from "../format.js";
import { button, clock, empty, link, loaded, note, notice, status, table, toned, wide, without } from "../parts.js";
import { read } from "../reading.js";
import { may } from "../session.js";

/** @import { Answer, Child, DeadLetter, List, Queue, QueueReply, View } from "../types.js" */

/** @returns {Answer<List<Queue>>} */
export const readQueues = (every = 2000) => read("v1/cluster/queues", every);

/** @param {string} state */
const stateText = (state) => status(["delivering", "storing"].includes(state) ? "good" : state === "paused" ? "warn" : "bad", capitalized(state));

/**
 * A broker's count is that of all nodes. A node that does not know its own, or does not answer, makes the sum a lower bound.
 * @param {Queue[]} reports
 * @param {"waiting" | "dead"} column
 * @param {boolean} lacksNodes
 */
function total(reports, column, lacksNodes = false) {
  const known = reports.flatMap((report) => report[column] ?? []);
  if (!known.length) return "unknown";
  const inBroker = reports.filter(({ is_in_broker }) => is_in_broker).map((report) => report[column] ?? 0);
  if (inBroker.length) return whole(sum(known) - sum(inBroker) + Math.max(...inBroker));
  return `${lacksNodes || known.length < reports.length ? "at least " : ""}${whole(sum(known))}`;
}

/** @param {Queue[]} reports */
function oldest(reports) {
  const ages = reports.flatMap(({ oldest_ms }) => oldest_ms ?? []);
  return ages.length ? duration(Math.max(...ages)) : "–";
}

/** @type {View} */
export function queuesView() {
  const body = wide("All queues", "shoal queues", loaded(readQueues(), ({ items, silent = [] }) => [
    table("Queues", ["~queue", "state", "#waiting", "#in flight", "#oldest", "#dead letters"], [...Map.groupBy(items, ({ queue }) => queue)].map(([name, reports]) => [
      name, link(["queues", name]), [...new Set(reports.map(({ state }) => state))].map((state) => [stateText(state), " "]), total(reports, "waiting", silent.length > 0),
      whole(sum(reports.map(({ in_flight }) => in_flight))), oldest(reports), toned(reports.some(({ dead }) => dead) && "bad", total(reports, "dead", silent.length > 0)),
    ]), empty("No queues yet", "Add a `[queue.NAME]` to the configuration, and reference it in a route's `enqueue`.")),
  ]));
  return { title: "Queues", body };
}

/**
 * @param {QueueReply} reply
 * @returns {Child}
 */
const troubles = ({ nodes }) => nodes.map(({ name, error }) => error && notice("bad", `${name}: ${error}`));

/**
 * @param {string} queue
 * @param {"pause" | "resume" | "replay" | "discard"} action
 * @param {string} hits what it will do
 * @param {{ id?: string, all?: boolean }} letters
 */
function order(queue, action, hits, letters = {}) {
  const verb = capitalized(action);
  ask({
    title: `${verb} ${letters.id || letters.all ? "dead letters of " : ""}${queue}`,
    body: make("p", null, hits),
    verb,
    destroys: action !== "resume",
    commandText: shoal`queues ${action} ${queue}` + (letters.id ? ` --id ${letters.id}` : letters.all ? " --all" : ""),
    async run() {
      /** @type {QueueReply} */
      const reply = await send("POST", api(["queues", queue, action]), letters);
      const done = reply.nodes.filter(({ error }) => !error);
      const what = letters.id || letters.all ? `: ${many(sum(done.map(({ count = 0 }) => count)), "message")}` : "";
      return [done.length > 0 && notice(done.length === reply.nodes.length && !reply.silent.length ? "good" : "warn", `Done on ${many(done.length, "node")}${what}.`), troubles(reply), without(reply.silent)];
    },
  });
}

/**
 * @param {string} queue
 * @param {string} what
 * @param {{ id?: string, all?: boolean }} letters
 */
function letterButtons(queue, what, letters) {
  const all = letters.all ? " all" : "";
  return make("div", { class: "buttons" },
    button(`Replay${all}`, () => order(queue, "replay", `${what} will be moved to the end of the queue and redelivered.`, letters), { "aria-label": letters.id && `Replay ${letters.id}` }),
    button(`Discard${all}`, () => order(queue, "discard", `${what} will be permanently deleted and never delivered.`, letters), { "aria-label": letters.id && `Discard ${letters.id}` }));
}

/**
 * @param {string} queue
 * @param {QueueReply} reply
 */
function deadLetters(queue, reply) {
  const letters = reply.nodes.flatMap(({ name, dead = [] }) => dead.map((letter) => ({ ...letter, node: name }))).slice(0, 300);
  const count = sum(reply.nodes.map((node) => node.count ?? 0));
  /** @param {DeadLetter} letter */
  const request = ({ method, path }) => `${method} ${path}`;
  return [
    may("operator") && count > 0 && letterButtons(queue, `All dead letters (${whole(count)} now, plus any that arrive before you confirm)`, { all: true }),
    table("Dead letters", ["stored (UTC)", "~request", "~why it failed", "node", ...(may("operator") ? ["change"] : [])], letters.map((letter) =>
      [`${letter.node} ${letter.id}`, clock(stamp(letter.stored_ms)), request(letter), letter.failure, letter.node, letterButtons(queue, request(letter), { id: letter.id })]),
    "No dead letters on the nodes that responded."),
    count > letters.length && note(`Showing the first ${letters.length} of ${whole(count)}.`),
    troubles(reply),
  ];
}

/** @type {View} */
export function queueView([name = ""]) {
  const answer = readQueues();
  const reports = answer.value?.items.filter(({ queue }) => queue === name) ?? [];
  /** @type {Answer<QueueReply>} */
  const dead = read(api(["queues", name, "dead"]), reports.some(({ is_in_broker }) => is_in_broker) ? 60_000 : 10_000);
  const waiting = `Waiting: ${total(reports, "waiting")}.`;
  return {
    title: `Queue ${name}`,
    actions: may("operator") && [
      reports.some(({ state }) => state !== "paused") && button("Pause delivery", () => order(name, "pause", `All nodes will stop delivering. Requests will still be stored. ${waiting}`), { key: "pause" }),
      reports.some(({ state }) => state === "paused") && button("Resume delivery", () => order(name, "resume", `All nodes will resume delivery. ${waiting}`), { key: "resume" }),
    ],
    body: [
      wide("On each node", "shoal queues", loaded(answer, () => [
        table("The queue by node", ["node", "state", "#waiting", "#in flight", "#oldest", "#dead letters", "#lost", "~last error"], reports.map((it) =>
          [`${it.node} ${it.is_in_broker}`, it.node, stateText(it.state), total([it], "waiting"), whole(it.in_flight), oldest([it]), toned(Boolean(it.dead) && "bad", total([it], "dead")), it.books ? whole(it.books.lost) : "–", it.last_error ?? "–"]), "Queue not found on the nodes that responded."),
        reports.some(({ is_in_broker }) => is_in_broker) && note("This queue is stored in a broker, so each node shows the totals for all nodes."),
      ])),
      wide("Dead letters", shoal`queues dead ${name}`, loaded(dead, (reply) => deadLetters(name, reply))),
    ],
  };
}
