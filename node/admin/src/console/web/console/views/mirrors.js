// The mirrors of a route: what has become of their copies, and where their answers differ.

import { api } from "../address.js";
import { duration, shoal, whole } from "../format.js";
import { facts, link, loaded, note, notice, table, wide } from "../parts.js";
import { read } from "../reading.js";

/** @import { Answer, List } from "../types.js" */

/** @typedef {{ operation: string, path: string, difference: string, requests: number, last_s: number, clients: Record<string, number>, checked: number, is_noise: boolean }} Difference */
/** @typedef {{ service: string, share: string, compare: boolean, since_s: number, copies: Record<string, number>, differences: Difference[], left_out: number }} Mirror */

/** @param {Record<string, number>} counts */
const counted = (counts) => Object.entries(counts).filter(([, count]) => count > 0).toSorted((a, b) => b[1] - a[1]).map(([name, count]) => `${name} ${whole(count)}`).join(", ");

/**
 * @param {string} label
 * @param {Difference[]} differences
 */
const differenceTable = (label, differences) => table(label, ["~operation", "~field", "difference", "#requests", "last", "~clients"], differences.map((it) => [
  `${it.operation} ${it.path} ${it.difference}`, it.operation, it.path || "(whole response)", it.checked === 0 && !it.is_noise ? `${it.difference} (may be noise)` : it.difference,
  whole(it.requests), `${duration(1000 * it.last_s)} ago`, counted(it.clients) || "–",
]));

/** @param {Mirror} mirror */
function mirrorParts({ service, share, compare, since_s, copies, differences, left_out }) {
  const [real, noise] = [differences.filter((it) => !it.is_noise), differences.filter((it) => it.is_noise)];
  return [
    facts([["mirror", [link(["services", service]), ` receives ${share}`]], [`copies in ${duration(1000 * since_s)}`, counted(copies).replaceAll("_", " ") || "none"]]),
    !compare && note("This mirror's responses are not compared."),
    real.length > 0 && [notice("warn", `${service} responds differently.`), differenceTable(`Differences of ${service}`, real)],
    real.length === 0 && (copies.compared ?? 0) > 0 && notice("good", `${service} shows no differences${noise.length > 0 ? ", apart from noise" : ""}.`),
    noise.length > 0 && [note("Noise (fields that also differ between two responses of the current service):"), differenceTable(`Noise of ${service}`, noise)],
    left_out > 0 && note(`${whole(left_out)} less frequent differences are not shown.`),
  ];
}

/** @param {string} route */
export function mirrorSection(route) {
  /** @type {Answer<List<Mirror>>} */
  const answer = read(api(["cluster", "mirrors"], { route }), 5_000);
  return wide("Mirrors", shoal`mirror ${route}`, loaded(answer, ({ items }) => items.map(mirrorParts)));
}
