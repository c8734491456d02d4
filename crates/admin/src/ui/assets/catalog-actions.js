// Maintenance and deregistration. What they do depends on who registered the entry, and where.

import { json, request, status } from "./api.js";
import { action } from "./dialog.js";
import { list } from "./format.js";
import { denied, noLeader } from "./permissions.js";
import { curl, remora } from "./shell.js";

/** @typedef {{line: string, call: import("./api.js").Call}} Write A request and its command line. */

/** @type {(verb: string, body: Object) => Write} */
function catalogWrite(verb, body) {
  /** @type {import("./api.js").Call} */
  const call = ["PUT", `/v1/catalog/${verb}`, body];
  return { line: curl(...call), call };
}

/**
 * Sends a write, and returns `outcome` unless only the agent has the change so far.
 * @param {Write} write
 * @param {string} outcome
 */
async function send({ call }, outcome) {
  const response = await request(...call);
  if (!response.headers.has("X-Remora-Pending")) return outcome;
  return `The change is pending: ${status.node} sends it when it reaches the cluster`;
}

/**
 * Returns the parts of a dialog that send the write which `describe` returns for its values.
 * @param {(values: any) => Write} describe
 * @param {string} outcome
 */
const sending = (describe, outcome) => ({
  line: (values) => describe(values).line,
  run: (values) => send(describe(values), outcome),
});

/** Returns whether this agent's own API manages the instance. A URL cannot hold the id `.` or `..`. */
const isManagedHere = ({ node, source, id }) =>
  node === status.node && source !== "catalog" && !/^\.\.?$/.test(id);

/** Returns why this agent cannot change a service, or without one, another node as a whole. */
function blocked(service) {
  const allowed = status.allowed_services;
  if (!allowed || allowed.includes(service?.toLowerCase())) return noLeader();
  return `The join token of ${status.node} allows changes only to ${list(allowed)}`;
}

/** @returns {Write} Starts or ends the maintenance of a node, or of the instance `id` on it. */
function maintenanceWrite({ node, id, isLocal, checkId }, enable, reason = "") {
  if (isLocal) {
    const subject = id ? `service/maintenance/${encodeURIComponent(id)}` : "maintenance";
    return {
      line: remora("maint", [], { enable, disable: !enable, service: id, reason }),
      call: ["PUT", `/v1/agent/${subject}?${new URLSearchParams({ enable, reason })}`],
    };
  }
  if (!enable) return catalogWrite("deregister", { Node: node, CheckID: checkId });
  const name = `${id ? "Service" : "Node"} Maintenance Mode`;
  const check = { CheckID: checkId, Name: name, ServiceID: id, Status: "critical", Notes: reason };
  return catalogWrite("register", { Node: node, SkipNodeUpdate: true, Check: check });
}

function maintenanceAction(target, checks, effect, disabled) {
  const { node, id, checkId } = target;
  const name = id ? `${id} on ${node}` : node;
  if (!checks.some((check) => check.id === checkId)) {
    return action("Maintenance", () => ({
      title: `Put ${name} into maintenance`,
      text: effect,
      fields: [{ name: "reason", label: "Reason", hint: "Optional. Others see it with the status." }],
      verb: "Start maintenance",
      line: ({ reason }) => maintenanceWrite(target, true, reason).line,
      async run({ reason }) {
        // The catalog API would create a missing node.
        const { total } = await json("GET", `/status/catalog/nodes?${new URLSearchParams({ name: node })}`);
        if (total === 0) throw new Error(`Nothing was done: ${node} has left the catalog.`);
        return send(maintenanceWrite(target, true, reason), `${name} is in maintenance`);
      },
    }), { disabled });
  }
  const obstacle = checks.find((check) => check.id !== checkId && /critical|maintenance/.test(check.status));
  const subject = id ? "The instance" : "Each healthy instance on the node";
  return action("End maintenance", () => ({
    title: `End the maintenance of ${name}`,
    text: obstacle
      ? `Traffic does not return yet: the check "${obstacle.name}" has the status ${obstacle.status}.`
      : `${subject} receives traffic again at once.`,
    verb: "End maintenance",
    ...sending(() => maintenanceWrite(target, false), `The maintenance of ${name} has ended`),
  }), { disabled });
}

/** @type {(node: Object) => Node} */
export function nodeMaintenance({ name, checks, registered }) {
  const target = { node: name, isLocal: name === status.node, checkId: "_node_maintenance" };
  const effect = "DNS, balancers and templates leave out every instance on this node until you end the "
    + "maintenance. Its apps and its agent keep running.";
  const denial = registered ? denied("node", name) : "The node is not in the catalog";
  return maintenanceAction(target, checks, effect, denial ?? (target.isLocal ? noLeader() : blocked()));
}

function instanceMaintenance(instance) {
  const { node, id, service, source, checks } = instance;
  const target = { node, id, isLocal: isManagedHere(instance), checkId: `_service_maintenance:${id}` };
  const until = source === "config" ? `, or the agent on ${node} restarts` : "";
  const effect = "DNS, balancers and templates leave this instance out until you end the "
    + `maintenance${until}. The app keeps running.`;
  return maintenanceAction(target, checks, effect, denied("service", service) ?? blocked(service));
}

/** Returns whether and when a deregistered instance comes back. */
function aftermath({ node, source, agent }) {
  if (source === "catalog") {
    return "It was registered through the catalog API, and no agent restores it.";
  }
  if (source === "api") {
    const owner = agent === "alive" ? `The agent on ${node}` : `Even if the agent on ${node} returns, it`;
    return `It was registered through the agent's API. ${owner} does not restore it: only the app can.`;
  }
  const when = agent === "alive" ? "reloads its config or restarts" : "returns";
  return `It is in the config file of ${node}, so it comes back when that agent ${when}. `
    + "To remove it permanently, delete it from that file.";
}

function deregistration(instance) {
  const { node, id, service, source, agent } = instance;
  const isLocal = isManagedHere(instance);
  const isRestored = source === "config" && agent === "alive" && !isLocal;
  const futile = isRestored && `It is in the config file of ${node}, whose agent would restore it at once. `
    + "Delete it from that file, or use maintenance";
  const denial = denied("node", node) && denied("service", service);
  const path = `/v1/agent/service/deregister/${encodeURIComponent(id)}`;
  /** @returns {Write} */
  const write = () => (isLocal
    ? { line: remora("deregister", [id]), call: ["PUT", path] }
    : catalogWrite("deregister", { Node: node, ServiceID: id }));
  return action("Deregister", () => ({
    title: `Deregister ${id} on ${node}`,
    text: `The instance and its checks leave the catalog. ${aftermath(instance)} `
      + "Sessions that depend on these checks end.",
    verb: "Deregister",
    danger: true,
    ...sending(write, `Deregistered ${id} on ${node}`),
  }), { danger: true, disabled: futile || denial || blocked(service) });
}

/** @type {(instance: Object) => Node[]} None for the built-in service, which lists the servers. */
export const instanceActions = (instance) =>
  (instance.source === "system" ? [] : [instanceMaintenance(instance), deregistration(instance)]);

/** @type {(node: Object) => Node} For an external node. An agent would register its own again. */
export const nodeDeregistration = ({ name }) =>
  action("Deregister node", () => ({
    title: `Deregister the node ${name}`,
    text: "The node leaves the catalog with all its instances and checks, and its sessions end. "
      + "No agent runs on it, so nothing restores it.",
    verb: "Deregister node",
    danger: true,
    ...sending(() => catalogWrite("deregister", { Node: name }), `Deregistered the node ${name}`),
  }), { danger: true, disabled: denied("node", name) ?? blocked() });
