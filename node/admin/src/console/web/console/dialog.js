// Asks before a change, makes it, and shows what came of it.

import { asApiError } from "./api.js";
import { focusSection, make, show } from "./dom.js";
import { button, command, notice, withCode } from "./parts.js";
import { reread } from "./reading.js";

/** @import { Child, Fields } from "./types.js" */

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Child | Promise<Child>} body what the change will hit, and its fields; it cannot be made before this is known
 * @property {string} verb the text of the button that makes it
 * @property {boolean} [destroys] the focus then begins on "Cancel"
 * @property {string} [commandText]
 * @property {(fields: Fields) => Promise<Child>} run returns what is shown afterwards
 */

/** @type {HTMLDialogElement | null} */
let open = null;
/** A dialog whose change is under way stays open, because its answer may have a key that is shown only once. */
let isBusy = false;

export const closeDialog = () => isBusy || open?.close();

/** @param {Question} question */
export async function ask({ title, body, verb, destroys, commandText, run }) {
  if (open) return;
  const opener = document.activeElement;
  const around = opener?.closest("section");
  const dialog = (open = document.createElement("dialog"));
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.addEventListener("cancel", (event) => isBusy && event.preventDefault());
  dialog.addEventListener("close", () => {
    // A second Escape closes it whatever the handler above says.
    if (isBusy) return dialog.showModal();
    dialog.remove();
    open = null;
    // The change may have removed the button that has opened the dialog.
    if (!opener?.isConnected) focusSection(around);
  });
  const heading = () => make("h2", { id: "dialog-title" }, title);
  const shown = make("div", { key: "body" });
  let [isKnown, error] = [false, ""];

  function draw() {
    const waits = (isBusy || !isKnown) && "true";
    const buttons = make("div", { class: "buttons", key: "buttons" },
      make("button", { type: "submit", class: destroys ? "danger" : "main", "aria-disabled": waits }, isBusy ? "Working…" : verb),
      button("Cancel", closeDialog, { class: "cancel", "aria-disabled": isBusy && "true" }));
    show(rest, make("div", { role: "alert", key: "error" }, error && notice("bad", withCode(error))), buttons, commandText && command(commandText));
  }

  /** @param {Fields} fields */
  async function onsubmit(fields) {
    if (isBusy || !isKnown) return;
    [isBusy, error] = [true, ""];
    draw();
    try {
      const result = await run(fields);
      isBusy = false;
      show(dialog, heading(), make("div", { role: "status" }, result), make("div", { class: "buttons" }, button("Close", closeDialog, { class: "main" })));
      focus("input, button");
    } catch (thrown) {
      [isBusy, error] = [false, asApiError(thrown).message];
      draw();
    }
    reread();
  }

  /** @param {string} selector */
  function focus(selector) {
    const found = dialog.querySelector(selector);
    if (found instanceof HTMLElement) found.focus();
  }

  const rest = make("div", null);
  dialog.append(heading(), make("form", { onsubmit }, shown, rest));
  show(shown, make("p", { class: "note loading" }, "Loading…"));
  draw();
  document.body.append(dialog);
  dialog.showModal();
  focus(".cancel");
  try {
    show(shown, await body);
    isKnown = true;
  } catch (thrown) {
    show(shown);
    error = asApiError(thrown).message;
  }
  draw();
  if (!destroys) focus("input, button");
}
