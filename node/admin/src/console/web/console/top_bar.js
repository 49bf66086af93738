// The top of each page: its title, state and actions, the search, the pause, and what is wrong with the figures below.

import { address, go } from "./address.js";
import { byId, make } from "./dom.js";
import { duration, few, stamp } from "./format.js";
import { icon, sign } from "./icons.js";
import { CLIENTS } from "./pages.js";
import { button, link, notice } from "./parts.js";
import { answeredAt, missingMembers, pausedAt, silentFor, togglePause } from "./reading.js";
import { may, nodeTime, session } from "./session.js";
import { searchText } from "./views/search.js";

/** @import { Fields, Page } from "./types.js" */

/** @param {Fields} fields */
function search({ text = "" }) {
  // The text may be a key, which should not stay on the screen.
  byId("search").closest("form")?.reset();
  if (text.trim()) go(address(["search", searchText(text)]));
}

function searchForm() {
  const input = make("input", { id: "search", name: "text", type: "search", "aria-label": "Search", placeholder: "Path, request, client or key", autocomplete: "off", spellcheck: "false" });
  return make("form", { role: "search", class: "search", onsubmit: search }, icon("search"), input, make("kbd", { "aria-hidden": "true" }, "/"));
}

/** It shows the time of the figures. */
function pauseButton() {
  const time = pausedAt() || stamp(nodeTime(answeredAt())).slice(11, 19);
  const content = [icon("pause"), make("span", { class: "hidden" }, "Pause at "), make("time", null, time), make("small", null, "UTC")];
  return button(content, togglePause, { title: "Pause updates", "aria-pressed": String(Boolean(pausedAt())) });
}

/** It is not among the warnings, because its reasons change every second and a screen reader would repeat them. */
function missingChip() {
  const missing = missingMembers();
  if (missing.length === 0) return null;

  const reasons = missing.slice(0, 5).map(({ name, why }) => `${name}: ${why ?? "no response"}`);
  const content = [sign("note"), `Figures exclude ${few(missing.map(({ name }) => name))}`];
  const attributes = { id: "missing", class: "chip note", key: "missing", title: reasons.join("; ") };
  return may("viewer") ? link(["nodes"], content, {}, attributes) : make("span", attributes, content);
}

/**
 * Has to be called after the page's view, because it names the members that are missing in what the view has read.
 * @param {Page} page
 */
export function topBar({ title, state, actions }) {
  const heading = make("h1", { tabindex: "-1" }, title);
  if (!session().operator) return make("div", { class: "top row", key: "top" }, heading);

  return make("div", { class: "top row", key: "top" },
    heading,
    state,
    missingChip(),
    make("div", { class: "buttons actions", key: "actions" }, actions),
    make("div", { class: "tools", key: "tools" }, CLIENTS.some(may) && searchForm(), pauseButton()));
}

export function warnings() {
  const silent = silentFor();
  return [
    pausedAt() && notice("warn", `Paused at ${pausedAt()} UTC: this page is not updating.`),
    silent > 0 && notice("bad", `This node is not responding. The data shown is older than ${duration(silent - (silent % 5000) || 1000)}.`),
  ];
}
