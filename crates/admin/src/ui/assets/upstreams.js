// This agent's upstreams: their traffic, their instances, and the ejection of instances.

import { json, status } from "./api.js";
import {
  chart, chartRow, milliseconds, perSecond, rates, recentRate, sparkline, traffic,
} from "./charts.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { number, plural } from "./format.js";
import { denied, hiddenBy } from "./permissions.js";
import { href } from "./route.js";
import { remora } from "./shell.js";
import { table } from "./table.js";
import { STATE_LEVELS, instancesOf, stateRank, upstreamMap, upstreamUrl } from "./upstream-map.js";
import {
  badge, banner, card, empty, link, loaded, mono, muted, pageHeader, relativeTime,
} from "./widgets.js";

const LEVELS = ["critical", "warning", "passing"];
/** Each upstream on the map costs a request for its instances. */
const MAX_MAPPED_UPSTREAMS = 8;
/** Instances that the map shows by name: for each of many upstreams, and for a single one. */
const NAMED_IN_LIST = 3;
const NAMED_IN_DETAIL = 8;
const MAP_NOTE = "Line width shows the share of requests. Dashed: not in rotation.";

const keyOf = ({ service, listen }) => JSON.stringify([service, listen]);
const sum = (values) => values.reduce((total, value) => total + value, 0);

/** Returns the series of an upstream, or nothing if the agent has no room for its history. */
function seriesOf(history, upstream) {
  const { service, listen } = upstream;
  const found = history.upstreams.find((other) => other.service === service && other.listen === listen);
  if (!found && !history.complete) return undefined;
  const filled = (value) => history.api.requests.map(() => value);
  const counts = found ?? { requests: filled(0), errors: filled(0), latency_ms: filled(null) };
  const [requests, errors] = rates(history, counts);
  return { requests, errors, latency: { label: "Mean", kind: "latency", values: counts.latency_ms } };
}

/** Returns the level of an upstream, and the reason for it. */
function healthOf({ recent_errors, unreadable }, instances, series) {
  if (instances.length === 0) return ["critical", unreadable ? "unknown" : "no instance"];
  const latest = ({ values }) => sum(values.slice(-3));
  const errors = series ? latest(series.errors) : 0;
  if (errors > 0 && errors >= latest(series.requests)) return ["critical", "all failing"];
  const ejected = instances.filter(({ state }) => state === "ejected").length;
  if (ejected > 0) return ["warning", `${number(ejected)} ejected`];
  const suspect = instances.filter(({ state }) => state === "suspect").length;
  if (suspect > 0) return ["warning", `${number(suspect)} suspect`];
  return recent_errors > 0 ? ["warning", "errors"] : ["passing", "passing"];
}

/** Joins the totals, the instances and the history of each upstream. The worst come first. */
function listUpstreams(history) {
  const instances = new Map(status.upstream_totals.map((total) => [keyOf(total), []]));
  const reasons = new Map();
  for (const row of status.upstreams) {
    if (row.state === "none") reasons.set(keyOf(row), row.unreadable);
    else instances.get(keyOf(row))?.push(row);
  }
  const all = status.upstream_totals.map((total) => {
    const own = instances.get(keyOf(total));
    const series = history && seriesOf(history, total);
    const unreadable = reasons.get(keyOf(total));
    const [level, health] = healthOf({ ...total, unreadable }, own, series);
    return { ...total, unreadable, instances: own, series, level, health };
  });
  return all.sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
}

const ejectDialog = ({ service, id, node }) => ({
  title: `Eject ${id}`,
  text: `The upstreams of ${status.node} for ${service} send no new requests to ${id} on ${node}. `
    + "Open requests finish. Other agents and DNS keep using the instance.",
  fields: [{ name: "for", label: "Duration", hint: "From 1s to 24h", value: "10m", required: true }],
  verb: "Eject",
  danger: true,
  line: (values) => remora("upstreams", [service], { eject: id, for: values.for }),
  async run(values) {
    await json("POST", "/admin/agent/eject", { service, id, node, for: values.for });
    return `Ejected ${id} for ${values.for}`;
  },
});

const readmitDialog = ({ service, id, node }) => ({
  title: `Readmit ${id}`,
  text: `${status.node} sends requests to ${id} on ${node} again. If they fail, it is ejected again.`,
  verb: "Readmit",
  line: () => remora("upstreams", [service], { readmit: id }),
  async run() {
    await json("POST", "/admin/agent/readmit", { service, id, node });
    return `Readmitted ${id}`;
  },
});

function instanceAction(instance, upstream) {
  if (!instance.isBalanced) return null;
  const disabled = denied("agent", status.node);
  if (instance.state === "ejected") return action("Readmit", () => readmitDialog(instance), { disabled });
  const isLast = upstream.instances.filter(({ ejected_until }) => !ejected_until).length === 1;
  const lastReason = isLast ? "The last instance would get requests even if ejected" : undefined;
  return action("Eject", () => ejectDialog(instance), { danger: true, disabled: disabled ?? lastReason });
}

function stateCell({ state, reason, ejected_until: until }) {
  const end = until ? ["; ends ", relativeTime(until)] : "; the next request is a trial";
  return [
    badge(STATE_LEVELS[state], state),
    reason && state !== "passing" && h("small", { class: "reason" }, reason, state === "ejected" && end),
  ];
}

/** A column with a figure, which instances outside of the balancer do not have. */
const figureColumn = (title, field, format = (row) => number(row[field])) => ({
  title,
  kind: "number",
  sort: (row) => row[field] ?? -1,
  cell: (row) => (row[field] == null ? muted("–") : format(row)),
});

const latencyColumn = (title, field) => figureColumn(title, field, (row) => milliseconds(row[field]));

const instanceTable = (upstream) =>
  table({
    id: "instances",
    noun: "instance",
    rows: instancesOf(upstream),
    key: ({ node, id }) => JSON.stringify([node, id]),
    sort: "state",
    search: ({ id, node, address }) => [id, node, address],
    filters: [{
      id: "state",
      label: "Any state",
      options: Object.keys(STATE_LEVELS),
      test: (row, state) => row.state === state,
    }],
    empty: "No healthy instance.",
    hidden: hiddenBy("service"),
    columns: [
      { title: "Instance", sort: ({ id }) => id, cell: ({ id }) => h("b", null, id) },
      { title: "State", sort: ({ state }) => stateRank(state), cell: stateCell },
      { title: "Node", sort: ({ node }) => node, cell: ({ node }) => link(href("node", node), node) },
      { title: "Address", sort: ({ address }) => address, cell: ({ address }) => mono(address) },
      figureColumn("Weight", "weight"),
      figureColumn("Active", "active"),
      figureColumn("Rate", "rate", recentRate),
      figureColumn("Errors", "recent_errors"),
      figureColumn("Total refusals", "refusals"),
      latencyColumn("p50", "p50_ms"),
      latencyColumn("p99", "p99_ms"),
      { cell: (instance) => instanceAction(instance, upstream) },
    ],
  });

function upstreamTable(rows, history) {
  const trendColumn = (column, kind, format) => ({
    ...column,
    cell: (row) => h("span", { class: "trend" },
      row.series && sparkline(history, row.series[kind], format),
      h("span", null, column.cell(row))),
  });
  return table({
    noun: "upstream",
    rows,
    key: keyOf,
    sort: "status",
    search: ({ service, listen }) => [service, listen],
    filters: [{ id: "status", label: "Any status", options: LEVELS, test: (row, is) => row.level === is }],
    empty: "This agent has no running upstream. They are set under upstreams in its config file.",
    columns: [
      { title: "Service", sort: (row) => row.service, cell: (row) => link(upstreamUrl(row), row.service) },
      {
        title: "Status",
        sort: (row) => LEVELS.indexOf(row.level),
        cell: (row) => badge(row.level, row.health),
      },
      { title: "Listener", sort: (row) => row.listen, cell: (row) => mono(row.listen) },
      {
        title: "Instances",
        kind: "number",
        sort: (row) => row.instances.length,
        cell: (row) => number(row.instances.length),
      },
      trendColumn(figureColumn("Rate", "rate", recentRate), "requests", perSecond),
      trendColumn(figureColumn("Errors", "recent_errors"), "errors", perSecond),
      trendColumn({ ...latencyColumn("Latency p50", "p50_ms"), id: "p50" }, "latency", milliseconds),
      latencyColumn("p99", "p99_ms"),
    ],
  });
}

function listPage(all, history) {
  const mapped = all.slice(0, MAX_MAPPED_UPSTREAMS);
  const omitted = mapped.length < all.length && `The ${mapped.length} worst of ${number(all.length)}. `;
  return [
    pageHeader({
      title: "Upstreams",
      lead: [
        `The load balancers of ${status.node}. Figures are of the last minute. `,
        status.role === "server" && [link(href("traffic"), "Traffic"), " has those of all agents."],
      ],
    }),
    history?.complete === false && banner("neutral", "The history is full, so some sparklines are missing."),
    card({ key: "upstreams" }, upstreamTable(all, history)),
    all.length > 0 && card({ title: "Map", note: [omitted, MAP_NOTE] },
      banner("warning", hiddenBy("service")),
      upstreamMap(mapped, NAMED_IN_LIST)),
  ];
}

function detailCharts(history, { series }) {
  if (!series) return banner("neutral", "The history is full, so this upstream has no charts.");
  return chartRow(
    chart(history, { title: "Rate", unit: "requests/s", series: [series.requests] }),
    chart(history, { title: "Errors", unit: "errors/s", series: [series.errors] }),
    chart(history, { title: "Latency", unit: "ms", series: [series.latency], format: milliseconds }));
}

function detailPage(service, candidates, listen) {
  const crumbs = [[href("upstreams"), "Upstreams"]];
  const upstream = candidates.find((candidate) => !listen || candidate.listen === listen);
  if (!upstream) {
    return [pageHeader({ title: service, crumbs }), card({}, empty("This agent has no such upstream."))];
  }
  const others = candidates.filter((other) => other !== upstream);
  const unserved = upstream.recent_unserved;
  return [
    pageHeader({
      title: service,
      crumbs,
      status: badge(upstream.level, upstream.health),
      lead: [
        "Listens at ", mono(upstream.listen),
        others.map((other) => [", and at ", link(upstreamUrl(other), other.listen)]),
        ". A retried request counts once per attempt.",
      ],
    }),
    upstream.unreadable !== undefined && banner("critical", `Its instances are unknown: ${upstream.unreadable}.`),
    unserved > 0 && banner("critical", `${plural(unserved, "request")} got no instance in the last minute.`),
    loaded(traffic(), (history) => detailCharts(history, upstream)),
    card({ title: "Map", note: MAP_NOTE }, upstreamMap([upstream], NAMED_IN_DETAIL)),
    card({ title: "Instances", note: "Figures are of the last minute." }, instanceTable(upstream)),
  ];
}

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function upstreams({ subject, params }) {
  if (!status.upstreams) {
    const reason = denied("agent", status.node, "read") ?? "";
    return [pageHeader({ title: "Upstreams" }), banner("warning", reason)];
  }
  const history = traffic().data;
  const all = listUpstreams(history);
  if (!subject) return listPage(all, history);
  return detailPage(subject, all.filter(({ service }) => service === subject), params.get("listen"));
}
