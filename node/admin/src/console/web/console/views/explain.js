// "Try a request": what the node would do with one, and why. Nothing is sent to an endpoint.

import { asApiError, send } from "../api.js";
import { lines, make } from "../dom.js";
import { shoal } from "../format.js";
import { field, link, note, notice, preformatted, wide, withCode } from "../parts.js";
import { redraw } from "../reading.js";

/** @import { Fields, View } from "../types.js" */

/** @typedef {{ text: string, verdict: { kind: string }, route: { id: string } | null, service: { name: string } | null }} Explanation */

/**
 * Headers may have credentials, so they are neither in the address nor in the command.
 * @type {{ address: string, command: string, explanation?: Explanation, error?: string } | null}
 */
let tried = null;

export const forgetExplanation = () => (tried = null);

/** @param {Fields} fields */
async function explain({ method = "", url = "", headers = "", client_ip = "", body = "" }) {
  const written = headers.split("\n").filter((line) => line.trim());
  const pairs = written.map((line) => /^\s*([^\s:]+)\s*:(.*)$/.exec(line)).flatMap((found) => (found ? [{ name: (found[1] ?? "").toLowerCase(), value: (found[2] ?? "").trim() }] : []));
  const byName = Object.fromEntries([...Map.groupBy(pairs, ({ name }) => name)].map(([name, same]) => [name, same.map(({ value }) => value)]));
  const question = { method: method.trim().toUpperCase(), url: url.trim(), headers: byName, client_ip: client_ip.trim() || undefined, body: body || undefined };
  const options = [...pairs.map(({ name }) => shoal`-H ${`${name}: …`}`), question.client_ip && shoal`--client-ip ${question.client_ip}`, body && "shoal --body FILE"];
  const command = shoal`explain ${question.method} ${question.url}` + options.map((option) => option?.slice("shoal".length) ?? "").join("");
  /** @type {NonNullable<typeof tried>} */
  const mine = (tried = { address: location.hash, command });
  if (pairs.length < written.length) mine.error = "Invalid headers: enter one per line, as `Name: value`.";
  else await send("POST", "v1/explain?text", question).then((explanation) => (mine.explanation = explanation), (thrown) => (mine.error = asApiError(thrown).message));
  redraw();
}

/** @param {Explanation} explanation */
function explained({ text, verdict, route, service }) {
  return [
    notice(verdict.kind === "reject" ? "warn" : "good", `shoal ${/^verdict +(.*)$/m.exec(text)?.[1] ?? verdict.kind}`),
    preformatted("The explanation", text.split(/(?<=\n)/).map((line) => make("span", { class: "hanging" }, lines(line)))),
    make("p", { class: "row" }, route && link(["routes", route.id], `route ${route.id}`), service && link(["services", service.name], `service ${service.name}`)),
  ];
}

/** @type {View} */
export function explainView(_, { method = "GET", url }) {
  const result = tried?.address === location.hash ? tried : null;
  const body = wide("What would happen, and why", result?.command ?? "shoal explain GET URL",
    note("The node evaluates this like a real request, but does not contact an endpoint or count it against any limit."),
    make("form", { onsubmit: explain, class: "stack" },
      make("div", { class: "row" },
        field("Method", "method", { value: method, required: true, size: 8 }),
        make("div", { class: "grow" }, field("URL", "url", { value: url, required: true, placeholder: "https://shop.example.com/v1/stock/42" })),
        field("Caller's address", "client_ip", { placeholder: "127.0.0.1", size: 14 })),
      field("Headers, one per line", "headers", { rows: 3, placeholder: "X-Api-Key: shl_live_…" }, "textarea"),
      field("Body", "body", { rows: 2 }, "textarea"),
      make("div", null, make("button", { type: "submit", class: "main" }, "Explain"))),
    make("div", { role: "status" }, result?.error && notice("bad", withCode(result.error)), result?.explanation && explained(result.explanation)));
  return { title: "Try a request", body };
}
