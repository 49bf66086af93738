// The certificates that this node shows to callers, operators and other nodes, and renewing one by ACME.

import { api } from "../address.js";
import { send } from "../api.js";
import { ask } from "../dialog.js";
import { make } from "../dom.js";
import { duration, few, many, shoal } from "../format.js";
import { button, card, clock, empty, loaded, notice, status, table, withCode } from "../parts.js";
import { read } from "../reading.js";
import { may, session } from "../session.js";

/** @import { Answer, List, View } from "../types.js" */

/**
 * @typedef {{ source: string, names: string[], used_by: string[], not_after: string | null, left_s: number | null, file?: string,
 *   acme?: { ordering: string | null, next_attempt: string, failures: number, last_error: string | null } }} Certificate
 */

/** The node's events warn from the same time on. */
const SOON_S = 14 * 86_400;

/** @param {Certificate} certificate */
function left({ left_s }) {
  if (!left_s) return status("bad", left_s === null ? "none yet" : "expired");
  return status(left_s < SOON_S ? "warn" : "good", duration(left_s * 1000));
}

/** @param {Certificate} certificate */
function renewal({ acme }) {
  if (!acme) return "–";
  const failed = acme.failures > 0 && make("div", { class: "ink bad" }, `${many(acme.failures, "failure")} in a row: `, withCode(acme.last_error ?? ""));
  return [acme.ordering ? "being ordered" : ["next attempt at ", clock(acme.next_attempt, false)], failed];
}

/** @param {string} name */
const renew = (name) => ask({
  title: `Renew ${name}`,
  body: make("p", null, "A new certificate will be ordered now, unless the CA has asked this node to retry later. CAs rate-limit certificates per name."),
  verb: "Renew",
  commandText: shoal`certificates --renew ${name}`,
  run: () => send("POST", api(["certificates", name, "renew"])).then(() => notice("good", "The certificate will be ordered. The table shows the progress.")),
});

/** @param {List<Certificate>} list */
function certificateTable({ items }) {
  const mayRenew = may("operator") && items.some(({ acme }) => acme);
  const heads = ["~names", "time left", "expires (UTC)", "~used by", "~source", "~renewal", ...(mayRenew ? ["change"] : [])];
  return table("Certificates", heads, items.toSorted((a, b) => (a.left_s ?? 0) - (b.left_s ?? 0)).map((it) => {
    const [name = ""] = it.names;
    return [
      `${it.file ?? it.source} ${name}`, few(it.names, 12) || "(no name)", left(it), clock(it.not_after, false), it.used_by.join(", "), it.file ?? it.source, renewal(it),
      it.acme && button("Renew", () => renew(name), { "aria-label": `Renew ${name}` }),
    ];
  }), empty("No certificates yet", "Set `tls` on a listener, with a certificate from files or from ACME."));
}

/** @type {View} */
export function certificatesView() {
  /** @type {Answer<List<Certificate>>} */
  const answer = read("v1/certificates", 5000);
  const { node, in_cluster } = session();
  const footer = in_cluster && "For another node's certificates, open that node's console.";
  return { title: "Certificates", body: card({ title: `Certificates of ${node}`, look: "wide", footer, command: "shoal certificates" }, loaded(answer, certificateTable)) };
}
