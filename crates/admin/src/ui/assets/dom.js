// Builds elements, and updates the page without losing focus, input or scroll position.
// Names and values from the cluster become text nodes, never markup.

/** @typedef {Node | string | number | false | null | undefined | any[]} Content */

const SVG = "http://www.w3.org/2000/svg";

function build(element, props, children) {
  element.handlers = {};
  for (const [name, value] of Object.entries(props ?? {})) {
    if (name === "key") element.key = value;
    else if (name.startsWith("on")) element[name] = element.handlers[name] = value || null;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  for (const child of children.flat(Infinity)) {
    if (child != null && child !== false && child !== "") element.append(child);
  }
  return element;
}

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {?Object} props Attributes, `on…` handlers, and `key`, which identifies it among its siblings.
 * @param {...Content} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export const h = (tag, props, ...children) => build(document.createElement(tag), props, children);

/**
 * Creates an SVG element, as `h` does an HTML element.
 * @type {(tag: string, props: ?Object, ...children: Content[]) => SVGElement}
 */
export const svg = (tag, props, ...children) => build(document.createElementNS(SVG, tag), props, children);

const isSameKind = (a, b) => a.nodeName === b.nodeName && a.key === b.key;

function patchAttributes(old, next) {
  // The reader opens and closes `details`.
  for (const { name } of [...old.attributes]) {
    if (!next.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
  }
  for (const name of Object.keys({ ...old.handlers, ...next.handlers })) old[name] = next[name];
  old.handlers = next.handlers;
}

function patchChildren(old, next) {
  const keyed = new Map();
  for (const child of old.childNodes) {
    if (child.key != null) keyed.set(child.key, child);
  }
  let cursor = old.firstChild;
  for (const child of [...next.childNodes]) {
    const existing = child.key == null ? cursor : keyed.get(child.key);
    keyed.delete(child.key);
    if (!existing || !isSameKind(existing, child)) {
      old.insertBefore(child, cursor);
      continue;
    }
    // Moving an element would take the focus from it, so what stands before it is dropped instead.
    while (cursor !== existing && existing.contains(document.activeElement)) cursor = remove(cursor);
    if (existing === cursor) cursor = cursor.nextSibling;
    else old.insertBefore(existing, cursor);
    patch(existing, child);
  }
  while (cursor) cursor = remove(cursor);
}

/** Removes a node, and returns its next sibling. */
function remove(node) {
  const following = node.nextSibling;
  node.remove();
  return following;
}

/**
 * Makes `old` look like `next`, and keeps every element that is in both. What the user has typed
 * stays, except that a field with `data-bound` follows `next` while it lacks the focus.
 * @type {(old: any, next: any) => void}
 */
export function patch(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  const { value } = next;
  patchAttributes(old, next);
  if (old.nodeName !== "TEXTAREA") patchChildren(old, next);
  if (old.hasAttribute("data-bound") && old !== document.activeElement) old.value = value;
}

let render = () => {};
let isScheduled = false;

/** @param {() => void} callback Draws the whole page. */
export function onDraw(callback) {
  render = callback;
}

/** Draws the page again, once for all changes of the moment. */
export function draw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    render();
  });
}
