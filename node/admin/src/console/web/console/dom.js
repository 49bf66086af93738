// Makes elements, and updates the page with them.
// Callers choose much of what is shown, so text reaches the page only as text nodes and as attributes.

/** @import { Child, Fields } from "./types.js" */

/**
 * `key` tells an element from its siblings. `onmount` is called once the element is in the page.
 * @typedef {{ onclick?: () => unknown, onsubmit?: (fields: Fields) => unknown, oninput?: (value: string) => unknown,
 *   onmount?: (element: Element) => unknown }} Handlers
 * @typedef {Handlers & Record<string, unknown>} Attributes
 */

const SVG_NAMES = new Set(["svg", "g", "circle", "tspan", "path", "line", "rect", "text", "title"]);

/** @type {WeakMap<Node, Handlers>} */
const handlers = new WeakMap();
/** @type {WeakSet<Element>} */
const mounted = new WeakSet();

/**
 * Characters that are invisible, or change the order of those around them, are written as their numbers.
 * @param {unknown} text
 */
const clean = (text) => String(text).replace(/[\p{Cc}\u200b-\u200f\u2028-\u202e\u2066-\u2069\ufeff]/gu, (found) => `\\u{${found.charCodeAt(0).toString(16)}}`);

/**
 * A text that keeps its line ends and tabs.
 * @param {string} text
 */
export const lines = (text) => document.createTextNode(text.replace(/\r\n/g, "\n").replace(/[^\n\t]+/g, clean));

/** @param {unknown} value */
const isPresent = (value) => value !== false && value !== null && value !== undefined;

/**
 * @param {string} name
 * @param {Attributes | null} attributes
 * @param {Child[]} children
 */
export function make(name, attributes, ...children) {
  const made = SVG_NAMES.has(name) ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (key.startsWith("on")) handlers.set(made, attributes ?? {});
    else if (isPresent(value)) made.setAttribute(key === "key" ? "data-key" : key, value === true ? "" : clean(value));
  }
  if (attributes?.onmount) made.setAttribute("data-mount", "");
  for (const child of /** @type {unknown[]} */ (children).flat(9)) {
    if (isPresent(child) && child !== "") made.append(child instanceof Node ? child : clean(child));
  }
  return made;
}

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no #${id}`);
  return found;
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * Pairs each wanted node with one that is there: by its key, or else the next one of its kind.
 * @param {ChildNode[]} present
 * @param {ChildNode[]} wanted
 */
function pair(present, wanted) {
  /** @param {Node} node */
  const kindOf = (node) => `${node.nodeName} ${keyOf(node) ?? ""}`;
  const free = Map.groupBy(present, kindOf);
  return wanted.map((node) => free.get(kindOf(node))?.shift());
}

/**
 * @param {Node} live
 * @param {Node} wanted
 */
function updateNode(live, wanted) {
  if (!(live instanceof Element && wanted instanceof Element)) {
    if (live.nodeValue !== wanted.nodeValue) live.nodeValue = wanted.nodeValue;
    return;
  }
  // A field keeps what was typed, unless the view has another value for it, as after the browser's "Back".
  if (live instanceof HTMLInputElement && live.getAttribute("value") !== wanted.getAttribute("value")) live.value = wanted.getAttribute("value") ?? "";
  if (live instanceof HTMLOptionElement && !live.defaultSelected && wanted.hasAttribute("selected")) live.selected = true;
  // The reader opens and closes details, and `show` makes an element focusable that has lost its focused child.
  for (const name of live.getAttributeNames()) if (!wanted.hasAttribute(name) && name !== "open" && name !== "tabindex") live.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (live.getAttribute(name) !== value) live.setAttribute(name, value);
  handlers.set(live, handlers.get(wanted) ?? {});
  updateChildren(live, [...wanted.childNodes]);
}

/**
 * Keeps the elements that are there already, so that focus, selection and what was typed stay.
 * @param {Element} live
 * @param {ChildNode[]} wanted
 */
function updateChildren(live, wanted) {
  const pairs = pair([...live.childNodes], wanted);
  const kept = new Set(pairs);
  for (const child of [...live.childNodes]) if (!kept.has(child)) child.remove();
  let at = live.firstChild;
  wanted.forEach((node, position) => {
    const same = pairs[position];
    if (same) updateNode(same, node);
    // An element that is moved loses the focus, so the others are moved instead.
    if (same && same !== at && same.contains(document.activeElement)) {
      const between = [];
      for (; at && at !== same; at = at.nextSibling) between.push(at);
      same.after(...between);
    }
    if (same && same === at) at = same.nextSibling;
    else live.insertBefore(same ?? node, at);
  });
}

/**
 * The page's heading stands in for a section that is gone.
 * @param {HTMLElement | null | undefined} section
 */
export function focusSection(section) {
  const target = section?.isConnected ? section : document.querySelector("h1");
  target?.setAttribute("tabindex", "-1");
  target?.focus({ preventScroll: true });
}

/**
 * Gives `live` these children. If that removes the focused element, the section around it gets the focus.
 * @param {Element} live
 * @param {Child[]} children
 */
export function show(live, ...children) {
  const focused = document.activeElement;
  const around = focused?.closest("section");
  updateChildren(live, [...make("div", null, children).childNodes]);
  if (focused && !focused.isConnected && around) focusSection(around);
  for (const element of live.querySelectorAll("[data-mount]")) {
    if (mounted.has(element)) continue;
    mounted.add(element);
    handlers.get(element)?.onmount?.(element);
  }
}

document.addEventListener("click", ({ target }) => {
  const button = target instanceof Element && target.closest("button:not([aria-disabled])");
  if (button) handlers.get(button)?.onclick?.();
});

document.addEventListener("submit", (event) => {
  event.preventDefault();
  if (!(event.target instanceof HTMLFormElement)) return;
  const fields = [...new FormData(event.target)].map(([name, value]) => [name, String(value)]);
  handlers.get(event.target)?.onsubmit?.(Object.fromEntries(fields));
});

document.addEventListener("input", ({ target }) => {
  if (target instanceof HTMLTextAreaElement || target instanceof HTMLSelectElement) handlers.get(target)?.oninput?.(target.value);
});
