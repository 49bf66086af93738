// The card of one actor: its state, its mailbox, its runs, and drills.

import { send } from "../api.js";
import { ask } from "../dialog.js";
import { focusSection, make } from "../dom.js";
import { duration, many, shoal, whole } from "../format.js";
import { rounded } from "../graphs/axes.js";
import { meter } from "../graphs/small.js";
import { icon } from "../icons.js";
import { button, chip, command, facts, field, loaded, note, notice, preformatted, status, withCode } from "../parts.js";
import { read } from "../reading.js";
import { may, session } from "../session.js";
import { actorState, atNode, pageOf, shortName } from "./actor_state.js";
import { settingLines } from "./settings.js";

/** @import { Actor, Answer, Child, Life, List } from "../types.js" */

/** @type {Record<string, string>} */
const DESCRIPTIONS = {
  supervisor: "Starts the actors below it, and restarts those that fail.",
  shard: "Frees unused rate limit keys and exchanges counts with other nodes. Requests do not wait for it.",
  pool: "Opens, closes and drains the connections to one endpoint.",
  service: "Resolves names, probes endpoints and balances the load of one service.",
  queue: "Stores and delivers the messages of one queue.",
  duty: "Runs a background task of the node.",
};

/** Characters of an actor's state that are shown. */
const INSIDE_MAX = 20_000;
const PLAIN_MAX = 500;

/**
 * @param {string} actor
 * @param {number} below how many actors are below it
 */
function drills(actor, below) {
  const where = `${actor} on ${session().node}`;
  /** @type {(order: object, done: string) => Promise<Element>} */
  const drill = (order, done) => send("POST", "v1/drills", { actor, ...order }).then(() => notice("good", done));
  const kill = () => ask({
    title: `Kill ${actor}`,
    body: make("p", null, `${where} will panic, and its supervisor will restart it${below ? ` with the ${many(below, "actor")} below it` : ""}. This counts as a failure, and repeated failures within ten seconds also restart the supervisor.`),
    verb: "Kill",
    destroys: true,
    commandText: shoal`drill kill ${actor}`,
    run: () => drill({ do: "kill" }, "The actor was told to panic. Its page shows when it has restarted."),
  });
  const stall = () => ask({
    title: `Stall ${actor}`,
    body: [make("p", null, `${where} will stop handling messages, so its mailbox will fill up.`), field("Duration (at most 10m)", "time", { value: "30s", required: true })],
    verb: "Stall",
    destroys: true,
    commandText: shoal`drill stall ${actor}`,
    run: ({ time }) => drill({ do: "stall", for: time }, "The actor is stalled."),
  });
  const release = () => ask({
    title: `Release ${actor}`,
    body: make("p", null, `If ${where} is stalled, it will resume handling messages.`),
    verb: "Release",
    commandText: shoal`drill release ${actor}`,
    run: () => drill({ do: "release" }, "The actor is handling messages again."),
  });
  return [button("Kill", kill), button("Stall", stall), button("Release", release)];
}

/**
 * @param {string} title
 * @param {Child} aside at the end of the title's line
 * @param {Child[]} children
 */
function part(title, aside, ...children) {
  return make("div", { class: "part", key: title }, make("div", { class: "row" }, make("h3", null, title), make("div", { class: "row end" }, aside)), children);
}

/** @param {Actor} actor */
function mailboxPart({ mailbox: { depth, bound, handled, refused, dropped }, busy }) {
  return part("Mailbox", make("span", { class: "soft" }, bound ? `${whole(depth)} of ${many(bound, "message")}` : "none"),
    bound > 0 && meter(depth / bound, bound > 1 && depth * 2 > bound && "warn"),
    facts([["Busy with", busy?.with], ["Handled", whole(handled)], ["Refused", whole(refused)], ["Dropped", whole(dropped)]]));
}

/**
 * The runs on a line of time, with a mark where one has ended.
 * @param {Life[]} lives
 */
function timeline(lives) {
  const span = Math.max(1, ...lives.map(({ started_ms_ago }) => started_ms_ago));
  /** @param {number} milliseconds */
  const share = (milliseconds) => `${rounded(Math.min(100, (milliseconds * 100) / span))}%`;
  const bars = lives.map(({ started_ms_ago, lasted_ms, exit }) =>
    make("rect", { class: exit ? "bar" : "mark", x: share(span - started_ms_ago), y: 5, width: share(lasted_ms), height: 8, rx: 2 }));
  const ends = lives.map(({ started_ms_ago, lasted_ms, exit }) =>
    exit && make("rect", { class: "mark bad", x: share(span - started_ms_ago + lasted_ms), width: 2, height: 18 }));
  return make("svg", { width: "100%", height: 34, "aria-hidden": "true" },
    bars, ends, make("text", { y: 30 }, `${duration(span)} ago`), make("text", { x: "100%", y: 30, "text-anchor": "end" }, "now"));
}

/** @param {Life} life */
function runLine({ incarnation, started_ms_ago, lasted_ms, exit }) {
  return make("li", { key: incarnation },
    make("div", { class: "row" },
      status(exit ? "bad" : "good", `Run ${incarnation}`),
      make("span", { class: "soft" }, `started ${duration(started_ms_ago)} ago`),
      make("span", { class: "end" }, exit ? `ran ${duration(lasted_ms)}` : "running")),
    exit && make("code", null, exit.text));
}

/** @param {Actor} actor */
function insidePart({ inside }) {
  const title = "Last known state";
  if (!inside) return part(title, null, note("The actor reports no state."));

  const text = JSON.stringify(inside, null, 2);
  // Lists and long states are easier to read as they are.
  const isPlain = text.length < PLAIN_MAX && !/\[|null/.test(text);
  return part(title, null, isPlain ? make("div", null, settingLines(inside)) : preformatted("State reported by the actor", text.slice(0, INSIDE_MAX)));
}

/**
 * @param {string} node
 * @param {string} id
 */
function drillPart(node, id) {
  if (!may("operator")) return null;
  if (node !== session().node) return part("Drills", null, note(`To run a drill, open the console on ${node}.`));
  if (!session().drills) return part("Drills", null, note(withCode("Drills require `allow = true` under [drills] in the node's configuration file.")));

  /** @type {Answer<List<Actor>>} */
  const inTree = read(pageOf(node, ["actors"], { under: id, depth: 0 }));
  return part("Drills", loaded(inTree, ({ items }) => drills(id, items[0]?.below?.actors ?? 0)));
}

/**
 * The card may be out of sight: below the tree on a narrow screen, or above a row far down.
 * @param {Element} shown
 */
function reveal(shown) {
  if (shown instanceof HTMLElement) focusSection(shown);
  shown.querySelector("header")?.scrollIntoView({ block: "nearest" });
}

/**
 * @param {string} node
 * @param {string} id
 * @param {string} closed the address without the card
 */
export function actorCard(node, id, closed) {
  /** @type {Answer<Actor>} */
  const answer = read(pageOf(node, ["actors", id]), 1000);
  /** @type {Answer<{ lives: Life[] }>} */
  const history = read(pageOf(node, ["actors", id, "history"]), 1000);
  const state = answer.value && actorState(answer.value);

  /** @param {Actor} actor */
  const content = (actor) => [
    make("p", { class: "part soft" }, DESCRIPTIONS[actor.kind] ?? `An actor of kind ${actor.kind}.`),
    mailboxPart(actor),
    part("Runs", make("span", { class: "soft" }, many(actor.restarts, "restart")),
      loaded(history, ({ lives }) => [timeline(lives), make("ul", null, lives.toReversed().map(runLine))])),
    insidePart(actor),
    drillPart(node, id),
  ];
  return make("section", { id: "actor", class: "card beside", key: id, onmount: reveal },
    make("header", null,
      make("div", null, make("small", null, `${node} · ${id.split("/").slice(0, -1).join(" / ")}`), make("h2", null, shortName(id))),
      make("div", { class: "row end" }, state && chip(state.tone, state.text), make("a", { href: closed, class: "button", "aria-label": "Close the actor" }, icon("close")))),
    make("div", { class: "content" }, answer.value ? content(answer.value) : make("div", { class: "part" }, loaded(answer, content))),
    make("footer", null, command(shoal`actors why ${id}` + atNode(node))));
}
