// Reads and writes ACL policies, roles and tokens. An update by Consul's API replaces the whole
// object and has no compare-and-set, so an edit is merged into what is stored just before the write.

import { json, status } from "./api.js";

/** @typedef {"policy" | "role" | "token"} Kind */

/** @type {(item: Object) => string | undefined} Undefined until the item is created. */
export const idOf = (item) => item.AccessorID ?? item.ID;

/** @type {(item: Object) => string} */
export const nameOf = (item) => item.Name || item.Description || item.AccessorID;

/** @type {(policy: string) => string[]} The edges and relays that a policy limits. */
export const agentsWith = (policy) =>
  status.members.filter(({ policies }) => policies?.includes(policy)).map(({ name }) => name);

/** @type {(kind: Kind, item: Object) => string} */
export const pathOf = (kind, item) => ["/v1/acl", kind, idOf(item)].filter(Boolean).join("/");

/** @type {(kind: Kind, item: Object) => Promise<Object>} Lists may be stale, and lack the rules. */
export async function readLatest(kind, item) {
  try {
    const latest = await json("GET", `${pathOf(kind, item)}?consistent`);
    // An update does not need the secret, which would appear in the dialog's command.
    return { ...latest, SecretID: undefined };
  } catch (cause) {
    if (cause.status !== 404 && !cause.message.includes("ACL not found")) throw cause;
    throw new Error(`This ${kind} was deleted, or your own token is no longer valid.`, { cause });
  }
}

/** Returns a field's text, or the names of its links, in a form that can be compared. */
const normalize = (value) =>
  (Array.isArray(value) ? value.map(nameOf).sort().join(", ") : (value ?? "").replaceAll("\r\n", "\n"));

const differ = (a, b, name) => normalize(a[name]) !== normalize(b[name]);

/**
 * Returns a function that writes the fields that differ from `original`. If another client has
 * changed one of them too, it fails once, with that client's version.
 * @type {(kind: Kind, original: Object) => (fields: Object) => Promise<Object>}
 */
export function updater(kind, original) {
  const seen = { ...original };
  return async (fields) => {
    const latest = await readLatest(kind, original);
    const edits = Object.entries(fields).filter(([name]) => differ(fields, original, name));
    const conflicts = edits.map(([name]) => name).filter((name) => differ(latest, seen, name));
    if (conflicts.length === 0) return json("PUT", pathOf(kind, latest), { ...latest, ...Object.fromEntries(edits) });
    for (const name of conflicts) seen[name] = latest[name];
    throw new Error([
      `Nothing was saved: another client has changed this ${kind}. Save again to overwrite its version:`,
      ...conflicts.map((name) => `${name}:\n${normalize(latest[name]) || "(none)"}`),
    ].join("\n\n"));
  };
}
