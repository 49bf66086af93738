// One client with its keys, limits and usage, and one key.

import { api } from "../address.js";
import { fetchOk, send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { capitalized, duration, few, many, shoal, whole } from "../format.js";
import { button, checkbox, clock, facts, field, link, loaded, note, pager, section, status, table, toned, wide } from "../parts.js";
import { read } from "../reading.js";
import { may } from "../session.js";
import { WAIT, createKeyButton, heldBy, keyTable, save } from "./client_keys.js";
import { clientUsage } from "./client_usage.js";

/** @import { Answer, Client, ClientLimit, HeldBy, Key, LimitStatus, List, View } from "../types.js" */

/** @param {Client} client */
const change = ({ name, plan, note: text, state }) => ask({
  title: `Change ${name}`,
  body: [
    field("Plan", "plan", { value: plan }),
    field("Note", "note", { value: text }),
    checkbox("Disabled: reject all of this client's keys until it is re-enabled", "disabled", { checked: state === "disabled" }),
  ],
  verb: "Save",
  commandText: shoal`clients change ${name} --plan PLAN`,
  run: (fields) =>
    save(["clients", name], { plan, note: text, disabled: state === "disabled" }, { plan: fields.plan?.trim() || null, note: fields.note, disabled: "disabled" in fields }),
});

/** @param {string} client */
async function whatRevokingHits(client) {
  /** @type {List<Key>} */
  const { items, next } = await (await fetchOk(api(["apikeys"], { client, limit: 500 }))).json();
  const ids = items.filter(({ state }) => state !== "revoked").map(({ id }) => id);
  const keys = ids.length || next ? `${next ? "more than " : ""}${many(ids.length, "key")} (${few(ids)})` : "no keys";
  return [make("p", null, `${client} has ${keys}. All nodes will reject its keys and tokens.`), note("This cannot be undone. To block the client temporarily, disable it instead.")];
}

/** @param {string} name */
const revoke = (name) => ask({
  title: `Revoke ${name}`,
  body: whatRevokingHits(name),
  verb: "Revoke",
  destroys: true,
  commandText: shoal`clients revoke ${name}`,
  run: async () => heldBy("Revoked", /** @type {{ held_by?: HeldBy }} */ (await send("DELETE", api(["clients", name], WAIT))).held_by),
});

/** @param {ClientLimit} limit */
function left({ limit, key, counts_by }) {
  if (!key) return toned("note", `counted per ${counts_by.join(" and ")}`);
  /** @type {Answer<LimitStatus>} */
  const { value, error } = read(api(["limits", "status"], { limit }) + key.map((part) => `&key=${encodeURIComponent(part)}`).join(""), 5000);
  if (!value) return error?.message ?? "…";
  const { remaining, burst, reset_s, cluster } = value;
  if (cluster?.unknown) return toned("warn", `at most ${whole(remaining)} of ${whole(burst)}: owner ${cluster.owner} is not responding`);
  return [toned(remaining === 0 && "bad", `${whole(remaining)} of ${whole(burst)}`), remaining < burst && reset_s ? `, fully resets in ${duration(reset_s * 1000)}` : ""];
}

/** @param {string} name */
function limits(name) {
  /** @type {Answer<List<ClientLimit>>} */
  const answer = read(api(["clients", name, "limits"]), 30_000);
  return section("Remaining quota", shoal`limits status LIMIT ${name}`, loaded(answer, ({ items, more }) => [
    table("Limits of the client", ["~limit", "allows", "~remaining"], items.map((item) => {
      const { limit, key, counts_by, allows, mode } = item;
      const ofKey = key?.[counts_by.indexOf("api_key")];
      return [JSON.stringify([limit, key]), [link(["limits", limit]), ofKey && ` for ${ofKey}`], allows + (mode === "shadow" ? ", in shadow mode" : ""), left(item)];
    }), "No per-client, per-key or per-plan limit applies to this client."),
    more && note(`Showing the first ${items.length}.`),
  ]));
}

/** @param {Client} client */
const clientFacts = ({ state, plan, note: text, ref, attributes, changed }) => facts([
  ["state", status(state === "active" ? "good" : "bad", capitalized(state))],
  ["plan", plan ?? "not set"],
  ["note", text],
  ["external ID", ref],
  ...Object.entries(attributes ?? {}),
  ["changed", changed && [clock(changed.when), ` UTC by ${changed.by}`]],
]);

/** @type {View} */
export function clientView([name = ""], query) {
  /** @type {Answer<Client>} */
  const answer = read(api(["clients", name]), 10_000);
  /** @type {Answer<List<Key>>} */
  const keys = read(api(["apikeys"], { client: name, cursor: query.cursor }), 10_000);
  const client = answer.value;
  const unknown = note("The cluster has no record of this client. Clients that authenticate with a token or certificate do not need one; their usage is still counted.");
  return {
    title: `Client ${name}`,
    actions: [
      client && client.state !== "revoked" && may("client-admin") && [
        createKeyButton(name), button("Change", () => change(client), { key: "change" }), button("Revoke the client", () => revoke(name), { key: "revoke" }),
      ],
      may("viewer") && link(["requests"], "View requests", { client: name }, { class: "button" }),
    ],
    body: [
      section("Details", "shoal clients list", answer.error?.status === 404 ? unknown : loaded(answer, clientFacts)),
      client && may("viewer") && limits(name),
      client && wide("Keys", shoal`keys list ${name}`, loaded(keys, (list) => [keyTable(list.items.toSorted((a, b) => b.made.localeCompare(a.made))), pager(list, query)])),
      clientUsage(name, query.span),
    ],
  };
}

/** @type {View} */
export function keyView([id = ""]) {
  /** @type {Answer<Key>} */
  const answer = read(api(["apikeys", id]), 5000);
  const body = wide("Details", shoal`keys show ${id}`, loaded(answer, (key) => [
    make("p", null, "This key belongs to ", link(["clients", key.client]), ". See the client's page for usage and limits."),
    keyTable([key]),
  ]));
  return { title: `Key ${id}`, body };
}
