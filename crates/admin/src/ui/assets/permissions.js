// What the token and this agent may do, so that pages can say why something is hidden or disabled.

import { hasToken, json, live, status } from "./api.js";

/** Rights change rarely, and the agent checks each request anyway. */
const RECHECK_MS = 5000;
/** The agent's limit for one request. */
const MAX_CHECKS = 500;

const period = () => Math.floor(Date.now() / RECHECK_MS);

/**
 * The agent's description of this page's credential.
 * @returns {import("./api.js").Entry}
 */
export const caller = () => live("/status/caller", period());

let batch = null;

/** Sends the checks of one drawing together. */
async function check(permission) {
  if (!batch || batch.checks.length === MAX_CHECKS) {
    const checks = [];
    const response = Promise.resolve().then(() => {
      batch = null;
      return json("POST", "/status/caller", checks);
    });
    batch = { checks, response };
  }
  const position = batch.checks.push(permission) - 1;
  return (await batch.response)[position];
}

/**
 * Returns why the token may not do something, or undefined if it may.
 * @param {"service" | "node" | "key" | "key_prefix" | "session" | "agent" | "acl" | "operator"
 *   | "management"} resource `management` is the right to everything under `/admin/` but `agent/`.
 * @param {string} [name] For `session` and `agent`, the node's name.
 * @param {"read" | "write"} [level]
 * @returns {string | undefined}
 */
export function denied(resource, name = "", level = "write") {
  if (caller().data?.open) return undefined;
  const permission = { resource, name, level };
  const { data, error } = live(JSON.stringify(permission), period(), { load: () => check(permission) });
  if (data === undefined) return error?.message ?? "Checking permissions…";
  if (data) return undefined;
  const subject = `Not permitted: ${hasToken() ? "your token lacks" : "you need a token with"}`;
  if (resource === "management") return `${subject} management rights (acl:write)`;
  return `${subject} ${resource.replace("_prefix", "")}:${level}${name && ` on "${name}"`}`;
}

/** @returns {string | undefined} Why this agent cannot serve what only a server can. */
export function serverOnly() {
  if (status.role === "server") return undefined;
  const role = status.role === "edge" ? "an edge" : "a relay";
  return `Only a server can do this, and ${status.node} is ${role}`;
}

/** @returns {string | undefined} Why the cluster accepts no write at the moment. */
export const noLeader = () => (status.leader ? undefined : "The cluster has no leader, so writes fail");

/**
 * Returns why a list may be incomplete, or undefined if the token and this agent see all of it.
 * @param {"service" | "node" | "key" | "session"} resource
 * @returns {string | undefined}
 */
export function hiddenBy(resource) {
  const { data, error } = caller();
  if (!data) return error?.message ?? "Checking permissions…";
  // An instance is visible only with its node.
  const required = resource === "service" ? ["service", "node"] : [resource];
  const missing = required.filter((name) => !data.reads_all[name]).map((name) => `${name}:read`);
  if (missing.length > 0) {
    const who = hasToken() ? "your token" : "a request without a token";
    return `Not permitted to see every ${resource}: ${who} lacks ${missing.join(" and ")} for some or all.`;
  }
  if (status.holds_whole_catalog === false && required.includes("node")) {
    return `This edge holds only the ${resource}s that the policies of its join token allow.`;
  }
  return undefined;
}
