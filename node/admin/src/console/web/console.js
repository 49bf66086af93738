// The console's entry: it follows the session and the address, and draws the page. All that it shows is read from the admin API of this node.

import { address, currentAddress } from "./console/address.js";
import { ask, closeDialog } from "./console/dialog.js";
import { byId, make, show } from "./console/dom.js";
import { few } from "./console/format.js";
import { brand, closeMenu, focusHeading, navigation } from "./console/navigation.js";
import { currentPage } from "./console/pages.js";
import { note } from "./console/parts.js";
import { drawWith, forgetAll, read, redraw, reread } from "./console/reading.js";
import { session, setSession } from "./console/session.js";
import { enter, signInView, signOut } from "./console/sign_in.js";
import { topBar, warnings } from "./console/top_bar.js";
import { editedNames, forgetDrafts } from "./console/views/draft.js";
import { forgetExplanation } from "./console/views/explain.js";

/** @import { Page, Session } from "./console/types.js" */

/** The path that was drawn last, and for which operator. */
let drawn = { path: "", operator: "" };

function leave() {
  const edited = editedNames();
  const run = () => signOut().then(forgetPrivate).then(() => note("You have signed out."));
  if (!edited.length) return run();
  return ask({ title: "Sign out", body: make("p", null, `Your unapplied changes to ${few(edited)} will be lost.`), verb: "Sign out", destroys: true, run });
}

/** Forgets what an operator has typed. */
function forgetPrivate() {
  forgetDrafts();
  forgetExplanation();
}

/** Keeps the roles and the node's clock up to date, and notices the end of the session. */
function followSession() {
  /** @type {import("./console/types.js").Answer<Session>} */
  const { value, error } = read("v1/session", session().demo ? 1000 : 3000);
  if (value) setSession(value);
  if (error?.status !== 401) return;
  setSession(null, "Your session has ended.");
  closeDialog();
  forgetAll();
}

function draw() {
  if (session().operator) followSession();
  const { operator, node } = session();
  // Drafts outlast a session that has run out, but not a change of the operator.
  if (operator && drawn.operator && operator !== drawn.operator) forgetPrivate();
  /** @type {Page} */
  const page = operator ? currentPage() : signInView();
  const path = operator ? (page.place ?? address(currentAddress().segments)) : "sign-in";
  show(byId("header"), operator ? navigation(leave) : brand());
  show(byId("main"),
    topBar(page),
    make("div", { id: "warnings", role: "status", key: "warnings" }, operator && warnings()),
    make("div", { class: "page", key: path }, page.body));

  document.title = [document.querySelector("h1")?.textContent, node, "shoal"].filter(Boolean).join(" · ");
  const isNew = path !== drawn.path && drawn.path !== "";
  drawn = { path, operator: operator || drawn.operator };
  if (!isNew || document.activeElement?.matches("textarea")) return;
  scrollTo(0, 0);
  focusHeading();
}

document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select, dialog *");
  const search = document.getElementById("search");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping || !(search instanceof HTMLInputElement)) return;
  event.preventDefault();
  search.focus();
  search.select();
});

addEventListener("hashchange", async () => {
  closeDialog();
  closeMenu();
  // A link of `shoal console` that is opened where the page is shown already changes only the part behind `#`.
  if (/^#[^/]/.test(location.hash)) await enter();
  reread();
  redraw();
});

await enter();
drawWith(draw);
