// Requests to the admin API.

import { sentence } from "./format.js";

/** @import { Problem } from "./types.js" */

const INVALID_BODY = "E9015";

/** A refusal of the node. `status` is 0 if no answer has come. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {{ title?: string, detail?: string, code?: string, problems?: Problem[] }} problem
   */
  constructor(status, { title = `the node responded with status ${status}`, detail, code, problems = [] }) {
    // Operators of the console neither write bodies nor ask for paths.
    const said = detail?.replace(/; \/v1\/.*/, "");
    super((said && code === INVALID_BODY ? `Invalid input: ${said}.` : sentence(said ? `${title}: ${said}` : title)) + (code ? ` (${code})` : ""));
    this.status = status;
    this.problems = problems;
  }
}

/** @param {unknown} thrown */
export const asApiError = (thrown) => (thrown instanceof ApiError ? thrown : new ApiError(0, { title: "the node did not respond" }));

/**
 * @param {string} path
 * @param {RequestInit} options
 */
export async function fetchOk(path, options = {}) {
  const response = await fetch(path, options);
  if (response.ok) return response;
  const problem = await response.json().catch(() => null);
  // Such an answer without a problem document is from a proxy in front of the node.
  if (!problem && response.status >= 502) throw new Error(`status ${response.status}`);
  throw new ApiError(response.status, problem ?? {});
}

/**
 * Sends JSON, and returns that of the answer. There is no timeout, because a trial may take minutes.
 * @template T
 * @param {string} method
 * @param {string} path
 * @param {unknown} body
 * @param {{ headers?: Record<string, string>, signal?: AbortSignal }} options
 * @returns {Promise<T>}
 */
export async function send(method, path, body = {}, { headers, signal } = {}) {
  try {
    const options = { method, signal, headers: { "content-type": "application/json", ...headers }, body: method === "DELETE" ? null : JSON.stringify(body) };
    return await (await fetchOk(path, options)).json();
  } catch (thrown) {
    if (thrown instanceof ApiError) throw thrown;
    throw new ApiError(0, { title: "the node did not respond", detail: "if this was a change, check whether it was applied before you retry" });
  }
}
