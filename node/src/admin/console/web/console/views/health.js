// Says in a sentence each what is wrong at the moment.

import { few, percent } from "../format.js";
import { downServices, failingEndpoints, limitRates, overloadedServices, routeRates } from "./live.js";

/** @import { ClusterEvent, Member, Queue, Tone } from "../types.js" */
/** @import { Overviews } from "./live.js" */

/** @typedef {[Tone, string]} Line */

/**
 * @param {Member[]} members
 * @param {Member[]} silent
 * @param {string[]} missing
 * @returns {Line[]}
 */
function memberLines(members, silent, missing) {
  const own = members.find(({ self }) => self)?.region;
  return [...Map.groupBy(members, ({ region }) => region)].flatMap(([region, inside]) => {
    const lost = inside.filter((member) => silent.includes(member));
    const isRegion = lost.length === inside.length && region !== own;
    const is = lost.every(({ seen }) => seen === "alive") ? `${lost.length === 1 || isRegion ? "is" : "are"} silent` : "cannot be heard: cut off, or down";
    const names = lost.map(({ name }) => name);
    const lacking = names.filter((name) => missing.includes(name));
    const lack = lacking.length ? ` The figures below lack ${few(lacking)}.` : "";
    return lost.length ? [["bad", `${isRegion ? `Region ${region}` : few(names, 12)} ${is}.${lack}`]] : [];
  });
}

/**
 * A line for each of the first services, and one for the others.
 * @param {Tone} tone
 * @param {{ service: string, text: string }[]} services
 * @param {string} verb
 * @returns {Line[]}
 */
function overloadLines(tone, services, verb) {
  const texts = services.slice(0, 2).map(({ text }) => `Service ${text}.`);
  if (services.length > 2) texts.push(`${verb}, too: ${few(services.slice(2).map(({ service }) => service))}.`);
  return texts.map((text) => [tone, text]);
}

/**
 * @param {Overviews} overviews
 * @returns {Line[]}
 */
function serviceLines(overviews) {
  const down = downServices(overviews);
  const out = failingEndpoints(overviews).filter(({ service, endpoint }) => !down.includes(service) && !["healthy", "draining"].includes(endpoint.verdict));
  const erring = routeRates(overviews).filter(({ all, answered, responses: [, , , , errors = 0] }) => errors / all >= 0.05 && (answered * errors) / all > 4.5);
  const texts = [
    down.length && `No endpoint of ${few(down)} works.`,
    out.length && `Out of service: ${few(out.map(({ service, endpoint }) => `${endpoint.endpoint} of ${service}`))}.`,
    erring.length && `Errors: ${few(erring.map(({ route, all, responses }) => `${percent(responses[4] ?? 0, all)} of the responses of ${route ?? "(no route)"}`))}.`,
  ];
  return texts.flatMap((text) => (text ? [["bad", text]] : []));
}

/**
 * Nothing is said to be well before all of it is known.
 * @param {{ members?: Member[], silent: Member[], missing: string[], overviews?: Overviews, events?: ClusterEvent[], queues?: Queue[] }} known
 */
export function healthLines({ members, silent, missing, overviews, events, queues = [] }) {
  const overloads = overviews ? overloadedServices(overviews) : [];
  const lines = [...memberLines(members ?? [], silent, missing), ...(overviews ? serviceLines(overviews) : [])];
  lines.push(...overloadLines("bad", overloads.filter(({ overloaded }) => overloaded), "Overloaded"));
  const unasked = missing.filter((name) => !silent.some((member) => member.name === name));
  if (unasked.length) lines.push(["warn", `No answer from ${few(unasked)}, so the figures below are incomplete.`]);
  const reload = events?.find(({ kind, what }) => kind === "config" && ["reloaded", "not_reloaded"].includes(what));
  if (reload?.what === "not_reloaded") lines.push(["warn", `${reload.nodes.join(", ")} has refused the last configuration and serves the one before.`]);
  const different = (members ?? []).filter((member) => member.configuration_differs && member.seen === "alive").map(({ name }) => name);
  if (different.length) lines.push(["warn", `${few(different)} ${different.length === 1 ? "serves" : "serve"} another configuration.`]);
  // The limits of a queue set its pace, and refuse nobody.
  const refusing = overviews ? limitRates(overviews).filter(({ name, refused }) => refused > 0 && !name.startsWith("queue:")).map(({ name }) => name) : [];
  if (refusing.length) lines.push(["warn", refusing.length === 1 ? `Limit ${few(refusing)} refuses requests.` : `Limits ${few(refusing)} refuse requests.`]);
  const total = members?.filter(({ seen }) => seen !== "left").length ?? 0;
  if (!lines.length && members && overviews) {
    lines.push(["good", total > 1 ? `All ${total} nodes hear each other, and no endpoint fails.` : "The node works, and no endpoint fails."]);
  }
  /** @type {[Tone, string, (report: Queue) => unknown][]} */
  const findings = [
    ["bad", "Confirmed messages were lost from", ({ has_lost }) => has_lost],
    ["bad", "Nothing delivers the messages of", ({ state, waiting }) => waiting && ["stranded", "unconfigured"].includes(state)],
    ["warn", "Messages wait during the pause of", ({ state, waiting }) => waiting && state === "paused"],
    ["warn", "There are dead letters in", ({ dead }) => dead],
  ];
  for (const [tone, start, holds] of findings) {
    const names = [...new Set(queues.filter(holds).map(({ queue }) => queue))];
    if (names.length) lines.push([tone, `${start} ${names.length === 1 ? "the queue" : "the queues"} ${few(names)}.`]);
  }
  return [...lines, ...overloadLines("warn", overloads.filter(({ overloaded }) => !overloaded), "Overloaded earlier")];
}
