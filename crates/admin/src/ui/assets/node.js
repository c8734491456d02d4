// One node: its agent, Raft state, checks, instances and sessions.

import { live, request, status } from "./api.js";
import { nodeDeregistration, nodeMaintenance } from "./catalog-actions.js";
import { catalog, checksCard, metaTags, statusBadge, tick, urlSelection } from "./catalog.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { duration, list, number, plural } from "./format.js";
import { instanceTable } from "./instances.js";
import { makeLeader, removal } from "./node-actions.js";
import { denied, hiddenBy, noLeader } from "./permissions.js";
import { href } from "./route.js";
import { curl } from "./shell.js";
import { table } from "./table.js";
import {
  badge, banner, card, empty, facts, loaded, mono, muted, pageHeader, relativeTime,
} from "./widgets.js";

/** @type {Object<string, [level: string, text: string]>} */
const NOTICES = {
  unreachable: ["critical", "The agent is unreachable. The results of its checks may be out of date."],
  left: ["neutral", "The agent has stopped cleanly. It keeps instances that were registered by API."],
};

/** Returns how far a server's log is behind the leader's. */
function replication({ name, raft }) {
  if (raft === "leader" || !status.leader) return null;
  const { data, error } = live("/v1/operator/autopilot/state", tick());
  if (!data) return error && muted(error.status === 403 ? "Not permitted: needs operator:read" : "unknown");
  const servers = Object.values(data.Servers);
  const own = servers.find((server) => server.Name === name);
  if (!own?.Healthy) return "not healthy";
  const lag = Math.max(...servers.map((server) => server.LastIndex)) - own.LastIndex;
  return lag > 0 ? `${plural(lag, "entry", "entries")} behind` : "up to date";
}

const summary = (node) =>
  card({ key: "facts" }, facts([
    ["Role", node.role === "external" ? "external (no agent)" : node.role],
    ["Address", mono(node.address)],
    ["Cluster address", node.cluster_address && mono(node.cluster_address)],
    ["Version", node.version],
    ["Member ID", node.id],
    ["Raft state", node.raft && [node.raft, muted(` in term ${number(status.term)}`)]],
    node.raft && ["Replication", replication(node)],
    ["Meta", metaTags(node.meta)],
  ]));

const listenerFact = ({ name, address, insecure }) =>
  [`Listener ${name}`, [mono(address), insecure && [" ", badge("warning", "no TLS")]]];

const thisAgent = () =>
  card({ title: "This agent" }, facts([
    ["Source", status.upstream && mono(status.upstream)],
    ["Applied index", number(status.applied)],
    ["Certificate expires", status.certificate_ends && relativeTime(status.certificate_ends)],
    ...status.listeners?.map(listenerFact) ?? [["Listeners", muted("Not permitted: needs agent:read")]],
  ]));

function invalidation({ ID, Name, Node, Behavior, LockDelay }) {
  /** @type {import("./api.js").Call} */
  const call = ["PUT", `/v1/session/destroy/${ID}`];
  const keys = Behavior === "delete" ? "deleted" : "unlocked, and keep their values";
  return action("Invalidate", () => ({
    title: `Invalidate the session ${Name || ID}`,
    text: [
      `The session ends. The keys that it holds are ${keys}. `,
      LockDelay > 0 && `Nobody can acquire them for ${duration(LockDelay / 1e9)}. `,
      "The process that holds the session is not stopped.",
    ],
    verb: "Invalidate",
    danger: true,
    line: () => curl(...call),
    run: () => request(...call).then(() => "The session has ended"),
  }), { danger: true, disabled: denied("session", Node) ?? noLeader() });
}

function locksCell({ ID }) {
  const { data, error } = live("/status/locks", tick());
  if (!data) return error && muted(error.message);
  const names = data.filter((lock) => lock.session === ID).map((lock) => lock.name);
  if (names.length > 0) return mono(list(names));
  return muted(hiddenBy("key") ? "none visible" : "none");
}

const sessionTable = (sessions, node) =>
  table({
    id: "sessions",
    noun: "session",
    rows: sessions,
    key: ({ ID }) => ID,
    sort: "name",
    columns: [
      { title: "Name", sort: ({ Name }) => Name, cell: ({ Name }) => Name || muted("unnamed") },
      { title: "ID", cell: ({ ID }) => mono(ID) },
      { title: "Locks", cell: locksCell },
      { title: "TTL", cell: ({ TTL }) => TTL || "no expiry" },
      { title: "Behavior", cell: ({ Behavior }) => Behavior },
      { cell: invalidation },
    ],
    empty: "No session is bound to this node.",
    hidden: denied("session", node, "read"),
  });

function details(node) {
  const instances = catalog("instances", { node: node.name }, urlSelection("instance"));
  const sessions = live(`/v1/session/node/${encodeURIComponent(node.name)}?stale`, tick());
  return [
    h("div", { key: "notice", class: "notice" }, node.agent in NOTICES && banner(...NOTICES[node.agent])),
    summary(node),
    node.name === status.node && thisAgent(),
    node.registered && checksCard(node.checks, node.name),
    card({ title: "Instances" }, loaded(instances, () => instanceTable(instances, "service"))),
    card({ title: "Sessions and locks" }, loaded(sessions, (rows) => sessionTable(rows, node.name))),
  ];
}

const actions = (node) => [
  nodeMaintenance(node),
  node.role === "server" && makeLeader(node),
  node.role === "external" ? nodeDeregistration(node) : removal(node),
];

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function node({ subject: name }) {
  const entry = catalog("nodes", { name });
  const found = entry.data?.rows[0];
  const hidden = hiddenBy("node");
  const absent = hidden
    ? banner("warning", `The node does not exist or is hidden. ${hidden}`)
    : card({}, empty(`No node is named ${name}.`));
  return [
    pageHeader({
      title: found?.name ?? name,
      crumbs: [[href("nodes"), "Nodes"]],
      status: found && statusBadge(found.status),
      actions: found && actions(found),
    }),
    loaded(entry, () => (found ? details(found) : absent)),
  ];
}
