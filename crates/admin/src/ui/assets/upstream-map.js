// The map from this agent's listeners to their instances.

import { json, live, status } from "./api.js";
import { recentRate } from "./charts.js";
import { h, svg } from "./dom.js";
import { number } from "./format.js";
import { href } from "./route.js";
import { badge, mono, muted } from "./widgets.js";

const CATALOG_POLL_MS = 2000;
const MAX_CATALOG_ROWS = 500;

const collator = new Intl.Collator("en", { numeric: true });

/** The level of each state of an instance, worst first. */
export const STATE_LEVELS = {
  critical: "critical",
  ejected: "warning",
  suspect: "warning",
  errors: "warning",
  warning: "warning",
  maintenance: "maintenance",
  passing: "passing",
};

/** @type {(state: string) => number} */
export const stateRank = (state) => Object.keys(STATE_LEVELS).indexOf(state);

/** @type {(upstream: {service: string, listen: string}, params?: Object) => string} */
export const upstreamUrl = ({ service, listen }, params) => href("upstreams", service, { listen, ...params });

/**
 * Reads the catalog's instances for `service` or `tag.service`. A service's name may have dots too.
 * The worst come first, so the limit cuts off passing ones, which the balancer reports anyway.
 */
async function readCatalog(label) {
  const read = (params) => {
    const query = new URLSearchParams({ ...params, sort: "status", limit: MAX_CATALOG_ROWS });
    return json("GET", `/status/catalog/instances?${query}`);
  };
  const page = await read({ service: label });
  const [, tag, service] = /^(.+)\.(.+)$/s.exec(label) ?? [];
  return (page.total === 0 && tag ? await read({ service, tag }) : page).rows;
}

function fromCatalog({ node, id, address, port, socket, status: state, checks }) {
  const check = checks.find((candidate) => candidate.status === state);
  const reason = check?.output || check?.notes;
  return { node, id, address: socket || `${address}:${port}`, state, reason };
}

/**
 * Returns the instances of an upstream: those of the balancer, which have `isBalanced`, and those that
 * it leaves out because of their checks. The state `errors` is for failed requests in the last minute.
 * @type {(upstream: {service: string, instances: Object[]}) => Object[]}
 */
export function instancesOf({ service, instances }) {
  const options = { every: CATALOG_POLL_MS, load: () => readCatalog(service) };
  const entries = live(`instances of ${service}`, status.index, options).data ?? [];
  const keyOf = ({ node, id }) => JSON.stringify([node, id]);
  const catalog = new Map(entries.map(fromCatalog).map((instance) => [keyOf(instance), instance]));
  const balanced = instances.map((instance) => {
    const checked = catalog.get(keyOf(instance));
    catalog.delete(keyOf(instance));
    if (["ejected", "suspect"].includes(instance.state)) return { ...instance, isBalanced: true };
    const checkState = checked?.state === "warning" ? "warning" : "passing";
    const state = instance.recent_errors > 0 ? "errors" : checkState;
    const isIdleFallback = instance.state === "fallback" && !instance.rate;
    return { ...instance, isBalanced: true, isIdleFallback, state, reason: checked?.reason };
  });
  const excluded = [...catalog.values()].filter(({ state }) => ["critical", "maintenance"].includes(state));
  return [...balanced, ...excluded];
}

/** Returns the boxes for instances: the worst `max` by name, and one for the rest of each state. */
function targetsOf(upstream, max) {
  const instances = instancesOf(upstream).sort((a, b) =>
    stateRank(a.state) - stateRank(b.state) || collator.compare(a.id, b.id));
  const named = instances.length > max + 1 ? max : instances.length;
  const rest = instances.slice(named);
  const groups = [...new Set(rest.map(({ state }) => state))].map((state) => {
    const members = rest.filter((instance) => instance.state === state);
    const rate = members.reduce((sum, member) => sum + (member.rate ?? 0), 0);
    return { state, rate, id: `${number(members.length)} more`, isBalanced: members[0].isBalanced };
  });
  return [...instances.slice(0, named), ...groups];
}

function edge({ state, rate = 0, isBalanced, isIdleFallback }, index, count, totalRate) {
  const y = index + 0.5;
  const isUsed = isBalanced && !isIdleFallback && state !== "ejected" && state !== "suspect";
  return svg("path", {
    class: `${STATE_LEVELS[state]}${isUsed ? "" : " unused"}`,
    d: `M0,${count / 2}C5,${count / 2} 5,${y} 10,${y}`,
    "stroke-width": (1.5 + 2.5 * Math.min(1, rate / (totalRate || 1))).toFixed(1),
  });
}

function targetBox(upstream, target) {
  const { state, id, node, address, isBalanced } = target;
  const level = STATE_LEVELS[state];
  const filter = node ? { "instances.q": `${id} ${node}` } : { "instances.state": state };
  return h("li", null,
    h("a", { class: `box ${level}`, href: upstreamUrl(upstream, filter), title: address },
      h("span", { class: "name" }, h("b", null, id), " ", muted(node)),
      isBalanced && h("span", { class: "rate" }, recentRate(target)),
      badge(level, state)));
}

function branch(upstream, max) {
  const { service, listen, rate, level } = upstream;
  const targets = targetsOf(upstream, max);
  const edges = targets.length > 0 ? targets : [{ state: "critical" }];
  const viewBox = `0 0 10 ${edges.length}`;
  return h("div", { class: "branch", key: `${service} ${listen}` },
    h("a", { class: `box listener ${level}`, href: upstreamUrl(upstream) },
      h("b", null, service), mono(listen)),
    h("div", { class: "edges" },
      svg("svg", { viewBox, preserveAspectRatio: "none", "aria-hidden": "true" },
        edges.map((target, index) => edge(target, index, edges.length, rate)))),
    h("ul", { "aria-label": `Instances of ${service}` },
      targets.map((target) => targetBox(upstream, target)),
      targets.length === 0 && h("li", null, h("span", { class: "box critical" }, "No healthy instance"))));
}

/** @type {(upstreams: Object[], max: number) => Node} `max` instances of each are shown by name. */
export const upstreamMap = (upstreams, max) =>
  h("div", { class: "map" }, upstreams.map((upstream) => branch(upstream, max)));
