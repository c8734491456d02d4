// What the pages of services and nodes share: tables that the agent pages, statuses and checks.

import { live, status } from "./api.js";
import { h } from "./dom.js";
import { duration, number, plural } from "./format.js";
import { PAGE_SIZE, tableState } from "./table.js";
import { badge, card, empty, healthBar, muted, output, relativeTime, tags } from "./widgets.js";

const MIN_REFRESH_MS = 2000;
/** An agent becomes unreachable without a write, so the index alone does not tell. */
const MAX_REFRESH_MS = 5000;
const LEVELS = { unreachable: "critical", left: "neutral" };

/** @type {(milliseconds?: number) => number} A version for `live` that changes with time alone. */
export const tick = (milliseconds = MAX_REFRESH_MS) => Math.floor(Date.now() / milliseconds);

/**
 * Reads rows of `/status/catalog/`. The agent sends one page, however large the catalog is.
 * @param {"services" | "instances" | "nodes"} rows
 * @param {Object} scope Parameters that select whose rows these are.
 * @param {Object} [selection] Search, filters, order and offset.
 * @returns {import("./api.js").Entry}
 */
export function catalog(rows, scope, selection = {}) {
  const slot = `/status/catalog/${rows}?${new URLSearchParams(scope)}`;
  const query = new URLSearchParams(Object.entries(selection).filter(([, value]) => value));
  return live(`${slot}&${query}`, `${status.index} ${tick()}`, { slot, every: MIN_REFRESH_MS });
}

/**
 * Returns the selection for `catalog` that the URL holds for the page's main table.
 * @param {"service" | "instance" | "node"} noun The first column, which the agent calls `name`.
 * @returns {Object}
 */
export function urlSelection(noun) {
  const { query, sort, descending, offset, get } = tableState("", "status");
  const filters = { status: get("status"), tag: get("tag"), role: get("role") };
  const column = sort === noun ? "name" : sort;
  return { search: query, sort: column, descending, offset, limit: PAGE_SIZE, ...filters };
}

/**
 * Returns the parts of a table that a loaded entry of `catalog` decides.
 * @type {(entry: import("./api.js").Entry, ...filters: Object[]) => Object}
 */
export const pagedTable = ({ data: page, stale }, ...filters) => ({
  rows: page.rows,
  total: page.matched,
  stale,
  sort: "status",
  search: true,
  filters: [
    { id: "status", label: "Any status", options: Object.keys(page.statuses) },
    page.tags.length > 0 && { id: "tag", label: "Any tag", options: page.tags },
    ...filters,
  ].filter(Boolean),
});

/** @type {(name: string, label?: string) => Node} */
export const statusBadge = (name, label = name) => badge(LEVELS[name] ?? name, label);

/**
 * Returns `2 services critical`. Without its noun, it would read as a count of problems.
 * @type {(noun: string, status: string, count: number) => string}
 */
export const describeStatus = (noun, name, count) =>
  `${plural(count, noun)} ${name === "maintenance" ? "in " : ""}${name}`;

/** @type {(noun: string, page?: Object) => Node[]} The number of rows in each status. */
export const statusTotals = (noun, page) =>
  Object.entries(page?.statuses ?? {}).map(([name, count]) => statusBadge(name, describeStatus(noun, name, count)));

/** @type {(counts: Object) => Node} How many instances receive traffic, as a bar and in words. */
export function instanceHealth(counts) {
  const healthy = counts.passing + counts.warning;
  const total = healthy + counts.critical + counts.maintenance;
  if (total === 0) return muted("none");
  return h("span", { class: "share" }, healthBar(counts), `${number(healthy)} of ${number(total)} healthy`);
}

/** @type {(meta: Object, max?: number) => Node | false} */
export function metaTags(meta, max) {
  const pairs = Object.entries(meta).map(([key, value]) => `${key}=${value}`);
  return pairs.length > 0 && h("span", { class: "meta" }, tags(pairs, max));
}

const checkName = (check) => (check.kind === "heartbeat" ? "Agent heartbeat" : check.name || check.id);

/** @type {(checks: Object[]) => Node | undefined} Why a node or an instance is not passing. */
export function cause(checks) {
  const [worst] = ["maintenance", "critical", "warning"]
    .flatMap((level) => checks.filter((check) => check.status === level));
  if (!worst) return undefined;
  const scope = worst.scope === "node" ? "Node" : "Instance";
  const text = worst.status === "maintenance"
    ? `${scope} maintenance: ${worst.notes || worst.output || "no reason given"}`
    : worst.output || `${checkName(worst)}: no output`;
  return h("small", { class: "cause", title: text }, text);
}

function schedule(check, node) {
  if (check.source === "catalog") return "set through the catalog API; no agent runs it";
  if (!check.period_ms) return null;
  const period = check.period_ms < 1000 ? `${check.period_ms} ms` : duration(check.period_ms / 1000);
  if (check.kind === "ttl") return `TTL ${period}`;
  const runs = node === status.node ? live("/status/checks", tick()).data : undefined;
  const last = runs?.find((run) => run.check === check.id)?.last;
  return [`every ${period}`, last && [", last run ", relativeTime(last)]];
}

function checkItem(check, node) {
  const notes = check.status === "maintenance" ? `Reason: ${check.notes || "none given"}` : check.notes;
  return h("li", { key: `${check.scope} ${check.id}` },
    h("div", { class: "check-head" },
      statusBadge(check.status),
      h("h3", null, checkName(check)),
      tags([`${check.scope} check`, check.kind].filter(Boolean)),
      muted(schedule(check, node)),
      h("code", { class: "muted" }, check.id)),
    notes && h("p", null, notes),
    check.output && output(check.output, `Output of ${check.id}`));
}

/** @type {(checks: Object[], node: string) => Node} Failing checks come first. */
export function checksCard(checks, node) {
  const isPassing = (check) => Number(check.status === "passing");
  const ordered = checks.toSorted((a, b) => isPassing(a) - isPassing(b));
  return card({ title: "Health checks" }, checks.length > 0
    ? h("ul", { class: "checks" }, ordered.map((check) => checkItem(check, node)))
    : empty("No check is registered, so it always counts as passing."));
}
