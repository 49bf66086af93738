// The callers that are banned, and adding and lifting bans.

import { api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { shoal } from "../format.js";
import { button, card, choice, clock, empty, field, loaded, notice, pager, searchFilter, section, table } from "../parts.js";
import { read } from "../reading.js";
import { may } from "../session.js";

/** @import { Answer, Fields, List, View } from "../types.js" */

/** @typedef {{ subject: string, kind: string, by: string, mode: string, reason: string | null, until: string }} Ban */

/** @param {Fields} fields */
function add({ kind = "address", name = "", duration = "", reason = "" }) {
  const [subject, time] = [name.trim(), duration.trim()];
  return ask({
    title: "Ban a caller",
    body: [make("p", null, `All nodes will reject requests from ${subject} for ${time}.`)],
    verb: "Ban",
    destroys: true,
    commandText: kind === "client" ? shoal`bans add --client ${subject} --for ${time}` : shoal`bans add ${subject} --for ${time}`,
    async run() {
      /** @type {Ban} */
      const ban = await send("POST", "v1/bans", { [kind]: subject, for: time, reason: reason.trim() || null });
      return notice("good", `${ban.subject} is banned until ${ban.until}.`);
    },
  });
}

/** @param {Ban} ban */
const lift = ({ subject, kind }) => ask({
  title: "Lift the ban",
  body: [make("p", null, `All nodes will accept requests from ${subject} again and clear its strikes.`)],
  verb: "Lift",
  commandText: kind === "client" ? shoal`bans lift --client ${subject}` : shoal`bans lift ${subject}`,
  async run() {
    /** @type {{ still_banned_by: string[] }} */
    const { still_banned_by: [network] } = await send("POST", "v1/bans/lift", { [kind]: subject });
    return network ? notice("warn", `${subject} is still blocked because ${network} is banned.`) : notice("good", `Lifted the ban on ${subject}.`);
  },
});

/** @type {View} */
export function bansView(_, query) {
  /** @type {Answer<List<Ban>>} */
  const answer = read(api(["bans"], { search: query.search, cursor: query.cursor }), 5_000);
  const heads = ["~caller", "by", "until (UTC)", "~reason", ...(may("operator") ? ["change"] : [])];
  const body = [
    card({ title: "Banned on all nodes", look: "wide", tools: searchFilter("Filter by address, client or rule", query.search), command: "shoal bans" }, loaded(answer, (list) => [
      table("Bans", heads, list.items.map((ban) => [
        `${ban.kind} ${ban.subject} ${ban.by}`, ban.kind === "client" ? `client ${ban.subject}` : ban.subject, ban.mode === "shadow" ? `${ban.by} (shadow)` : ban.by,
        clock(ban.until), ban.reason ?? "–", button("Lift", () => lift(ban), { "aria-label": `Lift the ban on ${ban.subject}` }),
      ]), query.search ? "No ban matches this filter." : empty("Nobody is banned", "Ban a caller with `shoal bans add`, or add a `[ban.NAME]` rule to the configuration.")),
      pager(list, query),
    ])),
    may("operator") && section("Ban a caller", "shoal bans add ADDRESS --for 1h",
      make("form", { class: "row", onsubmit: add },
        choice("Ban by", "kind", [["address", "address or network"], ["client", "client"]], "address"), field("Address, network or client", "name", { required: true }),
        field("Duration", "duration", { value: "1h", required: true, size: 5 }), field("Reason", "reason", { size: 16 }), make("button", { type: "submit" }, "Ban…"))),
  ];
  return { title: "Bans", body };
}
