// The side navigation, with the state of each page. The states rest on the list of problems alone, so they cost one request.

import { make } from "./dom.js";
import { icon, logo } from "./icons.js";
import { currentMark, menuEntries } from "./pages.js";
import { button, link, status } from "./parts.js";
import { redraw } from "./reading.js";
import { may, session } from "./session.js";
import { pageState } from "./views/problems.js";

/** @import { IconName } from "./icons.js" */
/** @import { Part } from "./pages.js" */

/** Only a narrow screen hides the menu. */
let isMenuOpen = false;

export function closeMenu() {
  isMenuOpen = false;
}

function toggleMenu() {
  isMenuOpen = !isMenuOpen;
  redraw();
}

export const brand = () => make("p", { class: "brand" }, logo(), "shoal");

export const focusHeading = () => document.querySelector("h1")?.focus();

/** @param {Part} part */
function entry({ name, label }) {
  const state = may("viewer") ? pageState(name) : null;
  const mark = state && status(state.tone, state.count);
  // The link keeps its name, and its title describes the state.
  mark?.setAttribute("aria-hidden", "true");
  const content = [icon(/** @type {IconName} */ (name || "overview")), make("span", null, label), mark];
  return link([name], content, {}, { key: name, "aria-current": currentMark(name), title: state?.text });
}

/** @param {() => unknown} signOut */
export function navigation(signOut) {
  const { node, region, version, operator } = session();
  const groups = [...Map.groupBy(menuEntries(), ({ group }) => group)];
  return [
    button("Skip to content", focusHeading, { class: "skip" }),
    brand(),
    button("Menu", toggleMenu, { id: "menu", key: "menu", "aria-expanded": String(isMenuOpen) }),
    make("nav", { "aria-label": "Pages" }, groups.map(([group, parts]) => [group && make("p", null, group), parts.map(entry)])),
    make("div", { id: "view" },
      make("span", null, make("b", null, node), " ", make("small", null, region)),
      make("span", null, `v${version}`),
      make("small", null, operator),
      button("Sign out", signOut, { class: "line" })),
  ];
}
