// The agents of the cluster: who leads, who votes, who is silent.

import { json, live, remora, request, status } from "./api.js";
import { action, bytes, command, h, plural, state } from "./dom.js";
import { cluster } from "./overview.js";

const SHOWN = 500;

/** Sends an operator's request. Only servers answer those; others say where to go. */
const operate = async (...call) => void (await request(...call));

function actions({ name, id, role, raft, alive }) {
  const isServer = role === "server";
  return h("span", { class: "buttons" },
    raft === "voter" && alive && action("Make leader", () => ({
      title: `Make ${name} the leader`,
      text: "Writes pause for a moment.",
      verb: "Transfer leadership",
      line: () => remora("servers", "transfer-leader", name),
      run: () => operate("POST", "/admin/servers/transfer-leader", { id: name }),
    })),
    action("Remove", () => ({
      title: `Remove ${name}`,
      text: isServer ? "The server leaves the cluster for good. To come back, it needs a join token and an empty data directory."
        : "The agent leaves the cluster, and its certificate is rejected from now on.",
      danger: true,
      verb: "Remove",
      line: () => (isServer ? remora("servers", "remove", name) : remora("revoke", name)),
      run: () => (isServer ? operate("DELETE", `/admin/servers/${id}`) : operate("POST", `/admin/revoke/${encodeURIComponent(name)}`)),
    }), "danger"));
}

function member(one, servers) {
  const health = servers.find(({ Name }) => Name === one.name);
  const lag = health && Math.max(...servers.map(({ LastIndex }) => LastIndex)) - health.LastIndex;
  const facts = [one.raft ?? one.role, one.address, one.version,
    lag > 0 && `${plural(lag, "entry", "entries")} behind`, health?.LastContact !== "0s" && health?.LastContact && `heard ${health.LastContact} ago`];
  return h("li", { key: one.id },
    h("span", { class: "row" },
      one.left ? state("maintenance", "left") : one.alive ? state("passing", "answers") : state("critical", "silent"),
      h("span", { class: "what" }, h("b", null, one.name), " ", h("span", null, facts.filter(Boolean).join(" · ")))),
    actions(one));
}

const joinToken = () => ({
  title: "Join token",
  text: "An agent joins the cluster with it. It is shown only once.",
  fields: [{ name: "role", label: "Role of the agents", options: ["edge", "relay", "server"] }],
  verb: "Create",
  line: ({ role }) => remora("join-token", "--role", role),
  run: async ({ role }) => command((await json("POST", "/admin/join-token", { role })).token),
});

export function nodes() {
  const servers = live("/v1/operator/autopilot/health", Math.floor(Date.now() / 5000)).data?.Servers ?? [];
  const members = [...(status.members ?? [])];
  const rank = ({ alive, role }) => (alive ? 1 : 0) * 2 + (role === "server" ? 0 : 1);
  members.sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, "en", { numeric: true }));
  const board = (status.board ?? []).filter(({ subject, level }) => level !== "ok" && !/^(files|proxy)\//.test(subject));
  return [
    h("h1", null, plural(members.length, "agent")),
    h("p", { class: "lead" }, cluster()),
    h("ul", { class: "plain" }, board.map(({ subject, level, text }) =>
      h("li", { key: subject }, state(level === "failed" ? "critical" : "warning", subject), " ", text))),
    h("ul", { class: "rows" }, members.slice(0, SHOWN).map((one) => member(one, servers))),
    members.length > SHOWN && h("p", { class: "quiet" }, `${members.length - SHOWN} more: `, h("code", null, remora("members"))),
    h("p", { class: "buttons" }, action("New join token", joinToken)),
    h("h2", null, "This agent"),
    h("dl", null, Object.entries({
      Role: status.role,
      Version: status.version,
      Upstream: status.upstream,
      "Certificate ends": status.certificate_ends && new Date(status.certificate_ends).toLocaleString(),
      Keys: `${bytes(status.size)} of ${bytes(status.quota)}`,
      Listeners: status.listeners?.map(({ name, address, insecure }) => `${name} ${address}${insecure ? " (insecure)" : ""}`).join(", "),
    }).filter(([, value]) => value).map(([name, value]) => [h("dt", null, name), h("dd", null, value)])),
  ];
}
