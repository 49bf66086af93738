// Begins and ends sessions.

import { asApiError, fetchOk, send } from "./api.js";
import { make } from "./dom.js";
import { field, withCode } from "./parts.js";
import { forgetAll, redraw, reread } from "./reading.js";
import { setSession, whySignedOut } from "./session.js";

/** @import { Fields, Page } from "./types.js" */

/**
 * Takes up the session that the browser has, after a step that may begin one.
 * @param {Promise<unknown> | null} beginning
 */
async function resume(beginning) {
  const refused = await beginning?.then(() => "", (thrown) => asApiError(thrown).message);
  forgetAll();
  try {
    setSession(await (await fetchOk("v1/session")).json());
  } catch (thrown) {
    const error = asApiError(thrown);
    setSession(null, refused || (error.status === 401 ? "" : error.message));
  }
  redraw();
}

/** Signs in by the one-time code of a link, if there is one, or else by an earlier session. */
export function enter() {
  const code = /^#([^/].*)/.exec(location.hash)?.[1];
  // The code leaves the address before anything else happens, so that it is in no history.
  if (code) history.replaceState(null, "", location.pathname);
  return resume(code ? send("POST", "v1/session/redeem", { code }) : null);
}

export async function signOut() {
  const error = await send("DELETE", "v1/session").then(() => null, asApiError);
  const hasEnded = !error || error.status === 401;
  // Whoever is still signed in comes through a route with a login, which adds the token to every request.
  if (hasEnded && (await fetchOk("v1/session").then(() => true, () => false))) location.assign("/login/logout");
  setSession(null, hasEnded ? "You have signed out." : "The node did not confirm the sign-out, so the session may still be valid in this browser.");
  forgetAll();
  reread();
}

/** @param {string} authorization */
function begin(authorization) {
  for (const input of document.querySelectorAll("input")) if (input.type === "password") input.value = "";
  return resume(send("POST", "v1/session", {}, { headers: { authorization } }));
}

/** @returns {Page} */
export function signInView() {
  /** @param {Fields} fields */
  const byToken = ({ token = "" }) => begin(`Bearer ${token.replace(/[^\x21-\x7e]/g, "")}`);
  /** @param {Fields} fields */
  const byPassword = ({ name, password }) => begin(`Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)))}`);
  const body = make("div", { class: "sign-in" },
    make("p", { class: "bad", role: "alert" }, whySignedOut()),
    make("p", null, withCode("Open the link that `shoal console` prints, or sign in here.")),
    make("form", { onsubmit: byToken },
      field("Token", "token", { type: "password", required: true }),
      make("button", { type: "submit", class: "main" }, "Sign in with the token")),
    make("form", { onsubmit: byPassword },
      field("User", "name", { autocomplete: "username", required: true }),
      field("Password", "password", { type: "password", autocomplete: "current-password", required: true }),
      make("button", { type: "submit", class: "main" }, "Sign in as a user")));
  return { title: "Sign in", body };
}
