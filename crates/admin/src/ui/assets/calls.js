// The calls of all agents: who calls which service, and the hosts and instances behind each line.

import { callLevel, callMap, callState, callsUrl, percent } from "./call-map.js";
import { milliseconds, perSecond } from "./charts.js";
import { h } from "./dom.js";
import { number } from "./format.js";
import { serverOnly } from "./permissions.js";
import { href } from "./route.js";
import { hiddenAgents, missingAgents, omissionNote, withSurvey } from "./survey.js";
import { table } from "./table.js";
import { badge, card, link, mono, muted, pageHeader, select } from "./widgets.js";

/** @typedef {import("./dom.js").Content} Content */

const LEVELS = ["critical", "warning", "passing"];
const LEAD = "Figures are of the last minute. A call counts once, as it ends for its client.";
const MAP_HINT = "Click a line for its hosts and instances.";

const figure = (title, field, format) =>
  ({ title, kind: "number", sort: (row) => row[field] ?? -1, cell: (row) => format(row[field]) });

const STATUS_COLUMN = {
  title: "Status",
  sort: ({ level }) => LEVELS.indexOf(level),
  cell: (row) => [
    badge(callLevel(row), callState(row)),
    row.last_error && h("small", { class: "reason" }, row.last_error),
  ],
};
const FIGURE_COLUMNS = [
  figure("Rate", "rate", perSecond),
  figure("Errors", "error_ratio", percent),
  figure("p50", "p50_ms", milliseconds),
  figure("p99", "p99_ms", milliseconds),
];
const NODE_COLUMN = {
  title: "Node",
  sort: ({ node }) => node,
  cell: ({ node }) => (node.includes("@") ? node : link(href("node", node), node)),
};

const callTable = ({ calls, agents }, empty) =>
  table({
    id: "calls",
    noun: "line",
    rows: calls,
    key: callsUrl,
    search: ({ caller, callee, caller_services }) => [caller, callee, ...caller_services],
    filters: [{ id: "status", label: "Any status", options: LEVELS, test: (row, is) => row.level === is }],
    empty,
    hidden: hiddenAgents(agents),
    columns: [
      {
        title: "Calls",
        kind: "wide",
        sort: ({ caller, callee }) => `${caller} ${callee}`,
        cell: (row) => [row.caller_is_node && muted("node "), link(callsUrl(row), `${row.caller} → ${row.callee}`)],
      },
      STATUS_COLUMN,
      figure("Hosts", "hosts", number),
      figure("Open", "connections", number),
      ...FIGURE_COLUMNS,
    ],
  });

function serviceMenu(calls, service) {
  const names = calls.flatMap(({ callee, caller_services }) => [callee.split("@")[0], ...caller_services]);
  const options = [...new Set([...names, service])].filter(Boolean).sort();
  return select("Service", service, [["", "All services"], ...options], (name) => {
    location.hash = href("traffic", name);
  });
}

/** @type {(route: import("./route.js").Route) => Content} */
export function trafficPage({ subject }) {
  const service = subject.toLowerCase();
  const body = (traffic) => {
    const { map, note } = callMap(traffic.calls, service);
    const empty = `No agent has reported an upstream${service && ` from or to ${service}`}.`;
    return [
      map && card({ title: "Map", note: note + MAP_HINT, actions: serviceMenu(traffic.calls, service) }, map),
      card({ title: "Calls", note: omissionNote(traffic.omitted) }, callTable(traffic, empty)),
      missingAgents(traffic.agents, "calls"),
    ];
  };
  return [
    pageHeader({
      title: service || "Traffic",
      crumbs: service && [[href("traffic"), "Traffic"]],
      lead: `The calls through the upstreams of all agents. ${LEAD}`,
      actions: service && link(href("service", service), "Instances"),
    }),
    withSurvey("traffic", service ? { service } : {}, body),
  ];
}

/** @type {(name: string) => Content} The card for the page of a service. */
export function callersAndCallees(name) {
  if (serverOnly()) return null;
  const service = name.toLowerCase();
  return card({ title: "Callers and callees", note: "Figures are of the last minute." },
    withSurvey("traffic", { service }, (traffic) => [
      callMap(traffic.calls, service).map,
      callTable(traffic, "No agent has reported an upstream from or to this service."),
    ]));
}

const hostTable = ({ hosts, agents }) =>
  table({
    id: "hosts",
    noun: "host",
    rows: hosts,
    key: ({ node }) => node,
    search: ({ node }) => [node],
    empty: "No agent has reported these calls.",
    hidden: hiddenAgents(agents),
    columns: [NODE_COLUMN, STATUS_COLUMN, ...FIGURE_COLUMNS],
  });

const instanceTable = ({ instances, agents }) =>
  table({
    id: "instances",
    noun: "instance",
    rows: instances,
    key: ({ node, id }) => JSON.stringify([node, id]),
    search: ({ id, node, address }) => [id, node, address],
    empty: "These hosts have no healthy instance to call.",
    hidden: hiddenAgents(agents),
    columns: [
      { title: "Instance", sort: ({ id }) => id, cell: ({ id }) => id },
      STATUS_COLUMN,
      NODE_COLUMN,
      { title: "Address", sort: ({ address }) => address, cell: ({ address }) => mono(address) },
      ...FIGURE_COLUMNS,
    ],
  });

/** @type {(route: import("./route.js").Route) => Content} */
export function callsPage({ params }) {
  const [caller, callee] = ["caller", "callee"].map((name) => params.get(name) ?? "");
  return [
    pageHeader({ title: `${caller} → ${callee}`, crumbs: [[href("traffic"), "Traffic"]], lead: LEAD }),
    withSurvey("calls", { caller, callee }, (details) => [
      card({ title: "Calling hosts", note: omissionNote(details.omitted) }, hostTable(details)),
      card({ title: "Instances", note: "As these hosts see them." }, instanceTable(details)),
      missingAgents(details.agents, "calls"),
    ]),
  ];
}
