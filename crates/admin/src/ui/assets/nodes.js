// The list of nodes: servers, relays, edges, and external nodes without an agent.

import { status } from "./api.js";
import {
  catalog, cause, instanceHealth, pagedTable, statusBadge, statusTotals, urlSelection,
} from "./catalog.js";
import { newJoinToken } from "./node-actions.js";
import { hiddenBy } from "./permissions.js";
import { href } from "./route.js";
import { table } from "./table.js";
import { card, link, loaded, mono, muted, pageHeader, tags } from "./widgets.js";

const ROLES = ["server", "relay", "edge", "external"];

const nameCell = ({ name, checks }) =>
  [link(href("node", name), name), name === status.node && muted(" (this agent)"), cause(checks)];

const roleCell = ({ role, raft }) => [role, raft && [" ", tags([raft])]];

function instancesCell({ instances }) {
  const isUnknown = hiddenBy("service") && Object.values(instances).every((count) => count === 0);
  return isUnknown ? muted("none visible") : instanceHealth(instances);
}

const nodeTable = (entry) =>
  table({
    ...pagedTable(entry, { id: "role", label: "Any role", options: ROLES }),
    noun: "node",
    key: ({ name }) => name,
    columns: [
      { title: "Node", sort: true, cell: nameCell },
      { title: "Status", sort: true, cell: (node) => statusBadge(node.status) },
      { title: "Role", sort: true, kind: "nowrap", cell: roleCell },
      { title: "Address", sort: true, cell: (node) => mono(node.cluster_address ?? node.address) },
      { title: "Instances", sort: true, kind: "nowrap", cell: instancesCell },
      { title: "Version", sort: true, cell: (node) => node.version },
    ],
    empty: "No node is registered.",
    hidden: hiddenBy("node"),
  });

/** @returns {import("./dom.js").Content} */
export function nodes() {
  const entry = catalog("nodes", {}, urlSelection("node"));
  return [
    pageHeader({ title: "Nodes", status: statusTotals("node", entry.data), actions: newJoinToken() }),
    card({ key: "nodes" }, loaded(entry, () => nodeTable(entry))),
  ];
}
