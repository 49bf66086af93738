// API keys: their table, and the dialogs that create, change, rotate and revoke one.

import { address, api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { capitalized, few, shoal, words } from "../format.js";
import { button, checkbox, clock, field, link, note, notice, status, table, toned, withCode } from "../parts.js";
import { may } from "../session.js";

/** @import { Row } from "../parts.js" */
/** @import { HeldBy, Key } from "../types.js" */

/** A change is answered when all members have it, or after this time with the names of the others. */
export const WAIT = { wait: "cluster", timeout: "3s" };

/**
 * @param {string} done
 * @param {HeldBy | undefined} held
 */
export function heldBy(done, held) {
  if (!held?.missing.length) return notice("good", `${done}${held && held.of > 1 ? ` on all ${held.of} nodes` : ""}.`);
  return notice("warn", `${done} on ${held.nodes} of ${held.of} nodes. ${few(held.missing)} will apply the change when reachable again, and will use the old state until then.`);
}

/**
 * Sends only what differs, because somebody else may have changed the rest meanwhile.
 * @param {string[]} segments
 * @param {Record<string, unknown>} before
 * @param {Record<string, unknown>} after
 */
export async function save(segments, before, after) {
  const changed = Object.entries(after).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(before[name]));
  /** @type {{ held_by?: HeldBy, warning?: string }} */
  const { held_by, warning } = await send("PATCH", api(segments, WAIT), Object.fromEntries(changed));
  return [heldBy("Saved", held_by), warning && notice("warn", withCode(warning))];
}

/** @param {Key} made */
function shownOnce({ key = "", client, warning, held_by }) {
  const input = make("input", { readonly: true, value: key, class: "secret" });
  const copied = make("span", { role: "status" });
  async function copy() {
    if (input instanceof HTMLInputElement) input.select();
    // Browsers have a clipboard only for pages with TLS or on loopback.
    const isCopied = await Promise.resolve().then(() => navigator.clipboard.writeText(key)).then(() => true, () => false);
    copied.textContent = isCopied ? "Copied." : "Cannot access the clipboard. The key is selected; copy it manually.";
  }
  const page = address(["clients", client]);
  return [
    heldBy("Created", held_by),
    warning && notice("warn", withCode(warning)),
    make("label", { class: "field" }, make("span", null, "New key (shown only once)"), input),
    make("p", { class: "row" }, button("Copy", copy), copied, !location.hash.startsWith(page) && link(["clients", client], `Go to ${client}`)),
  ];
}

/** @param {string} client empty if it is to be asked for */
export function createKeyButton(client) {
  const create = () => ask({
    title: client ? `Create a key for ${client}` : "Create a key",
    body: [
      !client && field("Client (created if it does not exist)", "client", { required: true }),
      field("Key name or purpose", "name"),
      field("Scopes, separated by spaces", "scopes"),
      field("Plan (default: the client's plan)", "plan"),
      field("Valid for, such as 90d or 12h (default: no expiry)", "expires_in", { placeholder: "90d" }),
    ],
    verb: "Create",
    commandText: shoal`keys create ${client || "CLIENT"}`,
    async run({ client: typed = client, name, scopes, plan, expires_in }) {
      const terms = { name: name?.trim() || undefined, scopes: words(scopes), plan: plan?.trim() || undefined, expires_in: expires_in?.trim() || undefined };
      return shownOnce(await send("POST", api(["apikeys"], WAIT), { client: typed.trim(), ...terms }));
    },
  });
  return may("client-admin") && button("Create a key", create, { class: "main", key: "create" });
}

/** @param {Key} key */
const lastUse = ({ last_used }) => (last_used ? ["Last used at ", clock(last_used, false), " UTC."] : "No node has recorded any use of this key.");

/** @param {Key} key */
function change(key) {
  const before = { name: key.name, scopes: key.scopes, plan: key.plan, disabled: key.state === "disabled" };
  ask({
    title: `Change the key ${key.id}`,
    body: [
      field("Key name or purpose", "name", { value: before.name }),
      field("Scopes, separated by spaces", "scopes", { value: before.scopes.join(" ") }),
      field("Plan (default: the client's plan)", "plan", { value: before.plan }),
      field("Expires in (from now; leave empty to keep the current expiry)", "expires_in", { placeholder: "90d, or never" }),
      checkbox("Disabled: reject this key until it is re-enabled", "disabled", { checked: before.disabled }),
    ],
    verb: "Save",
    commandText: shoal`keys change ${key.id} --expires 90d`,
    run({ name = "", scopes, plan = "", expires_in = "", disabled }) {
      const after = { name: name.trim(), scopes: words(scopes), plan: plan.trim() || null, disabled: Boolean(disabled) };
      const end = expires_in.trim() ? { expires_in: expires_in.trim() === "never" ? null : expires_in.trim() } : {};
      return save(["apikeys", key.id], before, { ...after, ...end });
    },
  });
}

/** @param {Key} key */
const rotate = (key) => ask({
  title: `Rotate the key ${key.id}`,
  body: [
    make("p", null, `${key.client} will get a new key with the same settings, and this key will expire after the overlap. `, lastUse(key)),
    field("Overlap (0s expires the old key now)", "overlap", { value: "24h", required: true }),
  ],
  verb: "Rotate",
  commandText: shoal`keys rotate ${key.id}`,
  run: async ({ overlap = "" }) => shownOnce(await send("POST", api(["apikeys", key.id, "rotate"], WAIT), { overlap: overlap.trim() })),
});

/** @param {Key} key */
const revoke = (key) => ask({
  title: `Revoke the key ${key.id}`,
  body: [make("p", null, `All nodes will reject this ${key.type} of ${key.client}${key.name && ` (${key.name})`}. `, lastUse(key)), note("This cannot be undone.")],
  verb: "Revoke",
  destroys: true,
  commandText: shoal`keys revoke ${key.id}`,
  run: async () => heldBy("Revoked", /** @type {Key} */ (await send("DELETE", api(["apikeys", key.id], WAIT))).held_by),
});

/** @param {Key} key */
const actions = (key) => make("div", { class: "buttons" },
  key.state !== "revoked" && button("Change", () => change(key), { "aria-label": `Change ${key.id}`, key: "change" }),
  key.state === "active" && key.type === "key" && button("Rotate", () => rotate(key), { "aria-label": `Rotate ${key.id}`, key: "rotate" }),
  key.state !== "revoked" && button("Revoke", () => revoke(key), { "aria-label": `Revoke ${key.id}`, key: "revoke" }));

/**
 * @param {Key} key
 * @returns {Row}
 */
function keyRow(key) {
  const { id, type, name, state, scopes, plan, made, expires, last_used } = key;
  const title = [link(["keys", id]), type === "secret" && toned("note", " secret"), name && make("small", { class: "second" }, name)];
  const access = [scopes.join(" ") || toned("note", "no scopes"), plan && make("small", { class: "second" }, `plan ${plan}`)];
  const life = [clock(made, false), make("small", { class: "second" }, expires ? ["expires ", clock(expires, false)] : "never expires")];
  return [id, title, status(state === "active" ? "good" : "bad", capitalized(state)), access, life, last_used ? clock(last_used, false) : "not seen", actions(key)];
}

/** @param {Key[]} keys */
export const keyTable = (keys) =>
  table("Keys", ["~key", "state", "~access", "created (UTC)", "last used", ...(may("client-admin") ? ["change"] : [])], keys.map(keyRow), "This client has no keys.");
