// Actions that change the membership or the leader. Only a server takes them.

import { json, request, status } from "./api.js";
import { action } from "./dialog.js";
import { duration, plural } from "./format.js";
import { denied, noLeader, serverOnly } from "./permissions.js";
import { remora } from "./shell.js";
import { command, padded } from "./widgets.js";

const blocked = () => serverOnly() ?? denied("management") ?? noLeader();

function transferObstacle({ name, raft, agent }) {
  if (raft === "leader") return `${name} is the leader already`;
  if (raft !== "voter") return `${name} is a standby, and only a voter can be the leader`;
  return agent === "alive" ? undefined : `${name} is unreachable`;
}

/** @type {(server: Object) => Node} */
export const makeLeader = (server) =>
  action("Make leader", () => ({
    title: `Make ${server.name} the leader`,
    text: "The leader transfers leadership to this server. Writes pause until it has taken over.",
    verb: "Transfer leadership",
    line: () => remora("servers transfer-leader", [server.name]),
    run: () => request("POST", "/admin/servers/transfer-leader", { id: server.name })
      .then(() => `${server.name} is the leader`),
  }), { disabled: blocked() ?? transferObstacle(server) });

/** Returns how many voters remain without a server, and how many failures they then tolerate. */
function remainingVoters(id) {
  const others = status.voters.filter((voter) => voter !== id);
  const alive = status.members.filter((member) => member.alive && !member.fault && others.includes(member.id)).length;
  return { voters: others.length, tolerance: alive - Math.floor(others.length / 2) - 1 };
}

function removalObstacle({ id, name }) {
  const { voters, tolerance } = remainingVoters(id);
  if (voters === 0) return `${name} is the only voter. Add another server first`;
  return tolerance < 0 ? `Without ${name}, too few voters would be alive for a quorum` : undefined;
}

function serverRemoval({ id, name, raft }) {
  const { voters, tolerance } = remainingVoters(id);
  const quorum = `The cluster then has ${plural(voters, "voter")} and tolerates `
    + `${plural(tolerance, "failure")}, until another server is promoted.`;
  return {
    title: `Remove the server ${name}`,
    text: [
      raft === "leader" && "It first transfers leadership. ",
      "The server leaves the cluster, its instances leave the catalog, and its sessions end. ",
      raft !== "standby" && `${quorum} `,
      "It can join again only as a new server, with a valid join token.",
    ],
    verb: "Remove",
    danger: true,
    line: () => remora("servers remove", [name]),
    run: () => request("DELETE", `/admin/servers/${id}`).then(() => `Removed ${name}`),
  };
}

const revocation = ({ name }) => ({
  title: `Revoke ${name}`,
  text: [
    "The agent's certificate is revoked, its instances leave the catalog, and its sessions end. ",
    "It cannot join again under this name, once all agents run version 0.3 or later. ",
    "If its host is compromised, also retire its join token.",
  ],
  details: command(remora("join-token list")),
  verb: "Revoke",
  danger: true,
  line: () => remora("revoke", [name]),
  run: () => json("POST", `/admin/revoke/${encodeURIComponent(name)}`).then(({ join_token }) =>
    join_token ? `Revoked ${name}, but its host can still join with the token ${join_token}` : `Revoked ${name}`),
});

/** @type {(member: Object) => Node} */
export function removal(member) {
  if (member.role !== "server") {
    return action("Revoke", () => revocation(member), { danger: true, disabled: blocked() });
  }
  const disabled = blocked() ?? removalObstacle(member);
  return action("Remove", () => serverRemoval(member), { danger: true, disabled });
}

async function createJoinToken({ role, ttl, policy }) {
  const policies = policy ? [policy] : undefined;
  const created = await json("POST", "/admin/join-token", { role, ttl: ttl || null, policies });
  const { token, expires_in_s: seconds, uses } = created;
  const expiry = seconds ? `expires in ${duration(seconds)}` : "has no expiry";
  const agents = uses ? plural(uses, role) : `any number of ${role}s`;
  return padded(`This token admits ${agents}, and ${expiry}. It is shown only once.`, command(token));
}

const joinTokenDialog = () => ({
  title: "New join token",
  text: "Whoever has the token can add an agent, which without a policy receives all keys and the whole catalog.",
  fields: [
    { name: "role", label: "Role", options: ["edge", "relay", "server"], required: true },
    { name: "ttl", label: "Valid for", value: "24h", hint: "If empty: no expiry, or 24h for a server." },
    { name: "policy", label: "Policy", hint: "Required for an edge or relay if ACLs deny by default." },
  ],
  verb: "Create",
  line: ({ role, ttl, policy }) => remora("join-token", [], { role, ttl, policy }),
  run: createJoinToken,
});

/** @returns {Node} */
export function newJoinToken() {
  const unneeded = status.certificate_ends ? undefined : "A cluster without certificates needs none";
  return action("New join token", joinTokenDialog, { primary: true, disabled: blocked() ?? unneeded });
}
