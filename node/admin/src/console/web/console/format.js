// Numbers, times and names as text.

/** @param {number} value */
export const whole = (value) => Math.round(value).toLocaleString("en-US");

/** @param {number} value */
export const decimal = (value) => (value >= 100 || value === 0 ? whole(value) : value > 0 && value < 0.05 ? "< 0.1" : value.toFixed(1));

/**
 * @param {number} part
 * @param {number} all
 */
export const percent = (part, all) => (all > 0 ? `${decimal((part * 100) / all)}%` : "–");

/** @param {number[]} values */
export const sum = (values) => values.reduce((all, value) => all + value, 0);

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, count)) / 10));
  return power === 0 ? `${count} B` : `${decimal(count / 1024 ** power)} ${["KiB", "MiB", "GiB", "TiB"][power - 1]}`;
}

/** @param {number} milliseconds */
export function duration(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/**
 * @param {number} count
 * @param {string} one
 */
export const many = (count, one, more = `${one}s`) => `${whole(count)} ${count === 1 ? one : more}`;

/** @param {string[]} names */
export const few = (names, shown = 3) => names.slice(0, shown).join(", ") + (names.length > shown ? ` and ${whole(names.length - shown)} more` : "");

/**
 * Names often differ only at their end, so the middle is left out.
 * @param {string} name
 * @param {number} length
 */
export function shortened(name, length) {
  const head = Math.floor((length - 1) / 2);
  return name.length <= length ? name : `${name.slice(0, head)}…${name.slice(head + 1 - length)}`;
}

/** @param {{ ms: number, isAbove: boolean } | null} bound of a histogram's bucket */
export function latency(bound) {
  if (!bound) return "–";
  return `${bound.isAbove ? ">" : "≤"} ${bound.ms < 1000 ? `${bound.ms} ms` : `${bound.ms / 1000} s`}`;
}

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {string} text */
export const sentence = (text) => capitalized(text) + (/[.?]$/.test(text) ? "" : ".");

/** @param {number} milliseconds since 1970 */
export const stamp = (milliseconds) => new Date(milliseconds).toISOString();

/**
 * A value of the configuration, which is a word or a table.
 * @param {unknown} value
 */
export const setting = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/**
 * Words that an operator has separated by commas or spaces.
 * @param {string} text
 */
export const words = (text = "") => text.split(/[\s,]+/).filter(Boolean);

/**
 * A command of `shoal`, in which each value is one word for a shell.
 * @param {TemplateStringsArray} parts
 * @param {string[]} values
 */
export function shoal(parts, ...values) {
  const quoted = values.map((value) => (/^[\w@%+=:,./-]+$/.test(value) ? value : `'${value.replaceAll("'", "'\\''")}'`));
  return `shoal ${String.raw({ raw: parts }, ...quoted)}`;
}
