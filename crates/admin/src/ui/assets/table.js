// Tables with sorting, search, filters and paging. The URL holds their state.

import { h } from "./dom.js";
import { number, plural } from "./format.js";
import { route, setParams } from "./route.js";
import { button, empty, searchBox, select } from "./widgets.js";

export const PAGE_SIZE = 50;

const collator = new Intl.Collator("en", { numeric: true });

/**
 * @typedef {Object} Column
 * @property {string} [title] None for the column of actions.
 * @property {(row: any) => import("./dom.js").Content} cell
 * @property {((row: any) => string | number) | true} [sort] The value to sort by; `true` if the agent sorts.
 * @property {string} [id] Its name in the URL. Default: the title in lower case.
 * @property {string} [kind] `number`, `nowrap` or `wide`.
 */

/**
 * @typedef {Object} Table
 * @property {string} [id] Prefixes its parameters. The main table of a page needs none.
 * @property {string} noun What a row is, in the singular.
 * @property {string} [nouns] The plural, if it is irregular.
 * @property {Column[]} columns
 * @property {any[]} rows
 * @property {number} [total] If set, the agent has searched, sorted and paged `rows`, by `tableState`.
 * @property {boolean} [stale] True while `rows` and `total` still answer the previous search.
 * @property {(row: any) => string} key
 * @property {string} [sort] The default order: a column's id, after `-` if descending.
 * @property {((row: any) => string[]) | true} [search] The texts that the search looks at.
 * @property {{id: string, label: string, options: string[], test?: (row: any, value: string) => boolean}[]}
 *   [filters] `label` is the option that filters nothing, such as "Any status".
 * @property {import("./dom.js").Content} [empty] What to say if there are no rows at all.
 * @property {string} [hidden] Why rows may be missing, from `hiddenBy`. It then replaces `empty`.
 */

const paramName = (id, name) => (id ? `${id}.${name}` : name);
const columnId = ({ id, title }) => id ?? title?.toLowerCase();

/**
 * Reads a table's state from the URL.
 * @type {(id?: string, defaultSort?: string) => {query: string, sort: string, descending: boolean,
 *   offset: number, get: (name: string) => string}}
 */
export function tableState(id, defaultSort = "") {
  const { params } = route();
  const get = (name) => params.get(paramName(id, name)) ?? "";
  const order = get("sort") || defaultSort;
  const page = Math.min(Math.max(1, Number.parseInt(get("page"), 10) || 1), 1e9);
  const descending = order.startsWith("-");
  return { query: get("q"), sort: order.replace(/^-/, ""), descending, offset: (page - 1) * PAGE_SIZE, get };
}

function matching(spec, state) {
  const { rows, search, filters = [] } = spec;
  const words = state.query.toLowerCase().split(/\s+/).filter(Boolean);
  const active = filters.map(({ id, test }) => [test, state.get(id)]).filter(([, value]) => value);
  const hasWords = (row) => {
    const text = search(row).join("\n").toLowerCase();
    return words.every((word) => text.includes(word));
  };
  return rows.filter((row) =>
    active.every(([test, value]) => test(row, value)) && (!search || words.length === 0 || hasWords(row)));
}

function sorted(rows, columns, { sort, descending }) {
  const valueOf = columns.find((column) => columnId(column) === sort)?.sort;
  if (!valueOf) return rows;
  const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : Number(a > b) - Number(a < b));
  const direction = descending ? -1 : 1;
  return rows.map((row) => [valueOf(row), row])
    .sort(([a], [b]) => direction * compare(a, b))
    .map(([, row]) => row);
}

function header(column, state, change) {
  const id = columnId(column);
  const isActive = column.sort && id === state.sort;
  const order = isActive && (state.descending ? "descending" : "ascending");
  const toggle = () => change({ sort: order === "ascending" ? `-${id}` : id });
  const title = column.title ?? h("span", { class: "visually-hidden" }, "Actions");
  return h("th", { scope: "col", class: column.kind, "aria-sort": order },
    column.sort ? button(title, toggle) : title);
}

const cell = (column, row) =>
  h("td", { class: column.title ? column.kind : "row-actions", "data-label": column.title },
    h("div", null, column.cell(row)));

function pager(offset, total, change) {
  const page = offset / PAGE_SIZE + 1;
  const last = Math.ceil(total / PAGE_SIZE);
  const step = (label, target) => button(label, () => change({ page: target > 1 ? target : "" }),
    { disabled: target === page || target < 1 || target > last });
  return h("div", { class: "pager", key: "pager" },
    h("span", null, `${number(offset + 1)}–${number(Math.min(total, offset + PAGE_SIZE))} of ${number(total)}`),
    step("First", 1), step("Previous", page - 1), step("Next", page + 1), step("Last", last));
}

/** @type {(spec: Table) => Node} Put it into a `card`. */
export function table(spec) {
  const { id, noun, nouns = `${noun}s`, filters = [], key } = spec;
  const columns = spec.columns.filter(Boolean);
  const state = tableState(id, spec.sort);
  const change = (values) => {
    const entries = Object.entries({ page: "", ...values });
    setParams(Object.fromEntries(entries.map(([name, value]) => [paramName(id, name), value])));
  };
  const isRemote = spec.total != null;
  const found = isRemote ? spec.rows : sorted(matching(spec, state), columns, state);
  const total = spec.total ?? found.length;
  const lastOffset = Math.max(0, Math.ceil(total / PAGE_SIZE) - 1) * PAGE_SIZE;
  const offset = Math.min(state.offset, lastOffset);
  // Rows have gone, or the link is old. The agent must be asked for the last page.
  const isPastEnd = isRemote && !spec.stale && offset < state.offset && found.length === 0;
  if (isPastEnd) change({ page: offset / PAGE_SIZE + 1 });
  const rows = isRemote ? found : found.slice(offset, offset + PAGE_SIZE);
  const isFiltered = spec.stale || state.query !== "" || filters.some((filter) => state.get(filter.id));
  const all = isRemote ? total : spec.rows.length;
  const clear = () => change({ q: "", ...Object.fromEntries(filters.map((filter) => [filter.id, ""])) });

  const menu = (filter) => {
    const value = state.get(filter.id);
    const options = new Set([...filter.options, value].filter(Boolean));
    return select(filter.label, value, [["", filter.label], ...options], (next) => change({ [filter.id]: next }));
  };
  const toolbar = h("div", { class: "toolbar", key: "toolbar" },
    spec.search && searchBox(`Search ${nouns}`, state.query, (q) => change({ q })),
    filters.map(menu),
    h("span", { class: "count" }, total < all && `${number(total)} of `, plural(all, noun, nouns)));
  const grid = h("div", { class: "scroll", key: "rows", tabindex: 0, role: "group", "aria-label": nouns },
    h("table", null,
      h("thead", null, h("tr", null, columns.map((column) => header(column, state, change)))),
      h("tbody", null, rows.map((row) =>
        h("tr", { key: key(row) }, columns.map((column) => cell(column, row)))))));
  const placeholder = isFiltered
    ? empty(`No ${spec.hidden ? "visible " : ""}${noun} matches. `, button("Clear filters", clear))
    : empty(spec.hidden ? `No ${noun} is visible to you.` : spec.empty);

  return h("div", { class: "table", key: `table ${id ?? ""}` },
    spec.hidden && h("div", { class: "banner warning", role: "note", key: "hidden" }, spec.hidden),
    (spec.search || filters.length > 0) && (all > 0 || isFiltered) && toolbar,
    rows.length > 0 ? grid : placeholder,
    total > PAGE_SIZE && pager(offset, total, change));
}
