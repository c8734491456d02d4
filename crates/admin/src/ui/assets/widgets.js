// The parts that pages are made of.

import { h } from "./dom.js";
import { duration, number } from "./format.js";

/** @typedef {import("./dom.js").Content} Content */
/** @typedef {string} Level `passing`, `warning`, `critical`, `maintenance` or `neutral`. */

/** @type {(level: Level, label?: Content) => Node} A word and a shape, so colour is never needed. */
export const badge = (level, label = level) =>
  h("span", { class: `badge ${level}` }, h("i", { "aria-hidden": "true" }), label);

/** @type {(url: string, ...label: Content[]) => Node} */
export const link = (url, ...label) => h("a", { href: url }, label);

/** @type {(...text: Content[]) => Node} Secondary text. */
export const muted = (...text) => h("span", { class: "muted" }, text);

/** @type {(...text: Content[]) => Node} An address, an id or a key. */
export const mono = (...text) => h("span", { class: "mono" }, text);

/** @type {(names: string[], max?: number) => Node} */
export const tags = (names, max = Infinity) =>
  h("span", { class: "tags" },
    names.slice(0, max).map((name) => h("span", { class: "tag" }, name)),
    names.length > max && muted(`+${names.length - max}`));

/** @type {(date: string | number) => Node} `3 min ago` or `in 2 h`, with the full time as a tooltip. */
export function relativeTime(date) {
  const time = new Date(date);
  const seconds = (Date.now() - time.getTime()) / 1000;
  // A few seconds in the future are clock skew.
  const text = seconds < -5 ? `in ${duration(-seconds)}` : `${duration(seconds)} ago`;
  return h("time", { datetime: time.toISOString(), title: time.toLocaleString() }, text);
}

/**
 * The head of a page.
 * @param {{title: Content, crumbs?: string[][], status?: Content, lead?: Content,
 *   actions?: Content}} parts `crumbs` are the URLs and labels of the pages above this one.
 * @returns {Node}
 */
export const pageHeader = ({ title, crumbs, status, lead, actions }) =>
  h("div", { class: "page-header", key: "page-header" },
    crumbs && h("p", { class: "crumbs" }, crumbs.map(([url, label]) => link(url, label))),
    h("div", { class: "title" }, h("h1", null, title), status),
    h("div", { class: "actions" }, actions),
    lead && h("p", { class: "lead" }, lead));

/**
 * A section with a border. Wrap content other than a table or `facts` in `padded`.
 * @type {(head: {title?: string, note?: Content, actions?: Content, key?: string},
 *   ...content: Content[]) => Node}
 */
export const card = ({ title, note, actions, key = title }, ...content) =>
  h("section", { class: "card", key },
    title && h("div", { class: "card-head" },
      h("h2", null, title), note && muted(note), h("div", { class: "actions" }, actions)),
    content);

/** @type {(...content: Content[]) => Node} */
export const padded = (...content) => h("div", { class: "padded" }, content);

/** @type {(...cards: Content[]) => Node} Cards side by side where there is room. */
export const columns = (...cards) => h("div", { class: "columns" }, cards);

/** @type {(items: {label: string, value: Content, detail?: Content, url?: string}[]) => Node} */
export const tiles = (items) =>
  h("div", { class: "tiles", key: "tiles" }, items.filter(Boolean).map(({ label, value, detail, url }) =>
    h(url ? "a" : "div", { class: "tile", href: url },
      h("span", { class: "label" }, label),
      h("span", { class: "value" }, value),
      h("span", { class: "detail" }, detail))));

/** @type {(pairs: [string, Content][]) => Node} Labelled values. Empty ones are left out. */
export function facts(pairs) {
  const present = pairs.filter((pair) => pair && (pair[1] || pair[1] === 0));
  return h("dl", { class: "facts" },
    present.map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value))));
}

/** @type {(counts: Object<Level, number>) => Node} The shares of instances or checks by health. */
export function healthBar(counts) {
  const levels = ["passing", "warning", "critical", "maintenance"].filter((level) => counts[level] > 0);
  const label = levels.map((level) => `${number(counts[level])} ${level}`).join(", ");
  const total = levels.reduce((sum, level) => sum + counts[level], 0);
  // The CSP allows no style attribute, so a share is a number of cells.
  const cells = (level) => Math.ceil((counts[level] / total) * Math.min(total, 20));
  return h("span", { class: "health-bar", role: "img", "aria-label": label || "none", title: label },
    levels.map((level) => Array.from({ length: cells(level) }, () => h("i", { class: level }))));
}

/** @type {(level: Level, ...text: Content[]) => Content} Nothing if there is no text. */
export const banner = (level, ...text) =>
  text[0] && h("div", { class: `banner ${level}`, role: level === "critical" ? "alert" : "note" }, text);

/** @type {(...text: Content[]) => Node} Stands where a list has no items. */
export const empty = (...text) => h("p", { class: "empty" }, text);

/** @type {(text: string, label: string) => Node} Preformatted text that scrolls. */
export const output = (text, label) =>
  h("pre", { class: "output", tabindex: 0, role: "group", "aria-label": label }, text);

/**
 * Shows an entry of `live`: its data, or else why there is none.
 * @type {(entry: import("./api.js").Entry, render?: (data: any) => Content) => Content}
 */
export function loaded({ data, error }, render) {
  if (data !== undefined) return render(data);
  if (!error) return h("p", { class: "empty", "aria-busy": "true" }, "Reading…");
  const isDenied = error.status === 401 || error.status === 403;
  return isDenied ? banner("warning", `Not permitted. ${error.message}`) : banner("critical", error.message);
}

let hideTimer;

/** @type {(text: string, isFailure?: boolean) => void} Reports an outcome, also to screen readers. */
export function notify(text, isFailure) {
  const notice = document.getElementById("notice");
  notice.textContent = text;
  notice.className = isFailure ? "visible failure" : "visible";
  clearTimeout(hideTimer);
  hideTimer = setTimeout(() => (notice.className = ""), isFailure ? 12000 : 4000);
}

/** @type {(text: string) => Promise<void>} */
export async function copy(text) {
  // Browsers offer the clipboard API on secure pages only.
  const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
  if (isCopied || copyByEvent(text)) notify("Copied");
  else notify("The browser refused to copy. Select the text instead.", true);
}

function copyByEvent(text) {
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill);
  const isCopied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  return isCopied;
}

/** @type {(label: string, onclick: Function, props?: Object) => HTMLButtonElement} */
export const button = (label, onclick, props) => h("button", { type: "button", onclick, ...props }, label);

/** @type {(line: string) => Node} A command line from `shell.js`, with a button that copies it. */
export const command = (line) =>
  h("div", { class: "command" }, h("code", { tabindex: 0 }, line), button("Copy", () => copy(line)));

/**
 * A menu that follows `value`.
 * @type {(label: string, value: string, options: (string | string[])[],
 *   change: (value: string) => void) => Node}
 */
export const select = (label, value, options, change) =>
  h("select", { "aria-label": label, "data-bound": true, onchange: (event) => change(event.target.value) },
    options.map((option) => {
      const [id, text = id] = [option].flat();
      return h("option", { value: id, selected: id === value }, text);
    }));

/** @type {(label: string, value: string, change: (value: string) => void) => Node} */
export const searchBox = (label, value, change) =>
  h("input", {
    type: "search",
    key: "search",
    value,
    placeholder: label,
    "aria-label": label,
    "data-bound": true,
    oninput: (event) => change(event.target.value),
  });
