// The URL holds the state of a page: `#/PAGE/SUBJECT?PARAMS`.

import { draw } from "./dom.js";

/**
 * @typedef {Object} Route
 * @property {string} page
 * @property {string} subject What the page is about, such as a service's name.
 * @property {string} rawSubject The same, still percent-encoded, for names that are not UTF-8.
 * @property {URLSearchParams} params
 */

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @returns {Route} */
export function route() {
  const [, page, rawSubject, query] = /^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/s.exec(location.hash);
  return { page, subject: decode(rawSubject), rawSubject, params: new URLSearchParams(query) };
}

function toQuery(params) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => (value ?? "") !== ""));
  return query.size > 0 ? `?${query}` : "";
}

/** @type {(page: string, subject?: string, params?: Object) => string} */
export function href(page, subject = "", params = {}) {
  return `#/${page}${subject && `/${encodeURIComponent(subject)}`}${toQuery(params)}`;
}

/** @param {Object} changes Parameters of the current URL. An empty value removes one. */
export function setParams(changes) {
  const query = toQuery({ ...Object.fromEntries(route().params), ...changes });
  // Replaced, so that Back leaves the page instead of undoing each keystroke.
  history.replaceState(null, "", `${location.hash.split("?")[0] || "#/"}${query}`);
  draw();
}
