// Reads and writes keys. Writes use etcd's API, which takes any name and keeps the flags, the lock
// and the lease of a key. A write by Consul's API would reset the flags and detach the lease.

import { json, live } from "./api.js";
import { draw } from "./dom.js";
import { percentEncode, toText } from "./key-bytes.js";
import { noLeader } from "./permissions.js";
import { curl } from "./shell.js";

/** @typedef {import("./key-bytes.js").Bytes} Bytes */
/** @typedef {{key: Bytes, value: Bytes, revision: number, version: number, leased: boolean}} Row */

const TXN = "/v3/kv/txn";

/** @type {(prefix: Bytes) => string} */
export const folderUrl = (prefix) => `#/keys${prefix && "/"}${percentEncode(prefix)}`;

/** @type {(key: Bytes) => string} A key that ends in a slash shares its path with its folder. */
export const keyUrl = (key) => folderUrl(key) + (key.endsWith("/") ? "?open=key" : "");

/** @type {(kind: "key" | "prefix", name: Bytes, params?: Object) => string} */
export const listingPath = (kind, name, params = {}) =>
  `/status/keys?${kind}=${percentEncode(name)}&${new URLSearchParams(params)}`;

/** The listing on the page, and the request that waits for its next change. */
let watched = null;
let changes = 0;

function stopWatching() {
  watched?.controller.abort();
  watched = null;
}

addEventListener("hashchange", stopWatching);
addEventListener("tokenchange", stopWatching);
// A browser opens six connections to a host. Hidden tabs leave them to the others.
document.addEventListener("visibilitychange", stopWatching);

async function waitForChange(path, listing, signal) {
  const fields = ["marker", "keys", "complete", "writable", "partly_writable"];
  for (;;) {
    // After a failure the listing is requested again, and reports the error.
    const current = await json("GET", path, null, { signal }).catch(() => null);
    if (signal.aborted) return;
    if (!current || fields.some((field) => current[field] !== listing[field])) break;
  }
  changes += 1;
  draw();
}

/**
 * Returns a response of `/status/keys`, which is requested again only when its own keys change.
 * @type {(kind: "key" | "prefix", name: Bytes, params?: Object) => import("./api.js").Entry}
 */
export function watchKeys(kind, name, params) {
  const entry = live(listingPath(kind, name, params), changes, { slot: `${kind} ${name}`, every: 1000 });
  const listing = entry.data;
  if (listing && listing !== watched?.listing && !document.hidden) {
    stopWatching();
    watched = { listing, controller: new AbortController() };
    const path = listingPath(kind, name, { limit: 1, wait: listing.marker });
    waitForChange(path, listing, watched.controller.signal);
  }
  return entry;
}

/** @type {(isPermitted: boolean, what: string) => string | undefined} Why a write would fail. */
export const cannotWrite = (isPermitted, what) =>
  (isPermitted ? noLeader() : `Not permitted: this needs key:write on ${what}`);

const toRow = (kv) => kv && {
  key: atob(kv.key),
  value: atob(kv.value ?? ""),
  revision: Number(kv.mod_revision),
  version: Number(kv.version),
  leased: Boolean(Number(kv.lease)),
};

/** @type {(key: Bytes, options?: Object) => Promise<Row | undefined>} Takes the options of a range. */
export async function readRow(key, options) {
  const { kvs } = await json("POST", "/v3/kv/range", { key: btoa(key), ...options });
  return toRow(kvs?.[0]);
}

/** @type {(keys: Bytes[]) => Promise<(Row | undefined)[]>} Reads in one transaction. */
export async function readRows(keys) {
  const success = keys.map((key) => ({ request_range: { key: btoa(key) } }));
  const { responses } = await json("POST", TXN, { success });
  return responses.map((response) => toRow(response.response_range.kvs?.[0]));
}

const isAt = (key, revision) => ({ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: revision });

/**
 * A transaction that writes keys if each is still at its `revision`; 0 if it must not exist.
 * @type {(writes: {key: Bytes, value: Bytes, revision: number}[]) => Object}
 */
export const putTxn = (writes) => ({
  compare: writes.map(({ key, revision }) => isAt(key, revision)),
  success: writes.map(({ key, value, revision }) =>
    ({ request_put: { key: btoa(key), value: btoa(value), ignore_lease: revision > 0 } })),
});

/** @type {(key: Bytes, revision: number) => Object} */
export const deleteTxn = (key, revision) =>
  ({ compare: [isAt(key, revision)], success: [{ request_delete_range: { key: btoa(key) } }] });

/**
 * A transaction that deletes a folder, unless one of its keys was created after `revision`.
 * @type {(folder: Bytes, revision: number) => Object}
 */
export function deleteFolderTxn(folder, revision) {
  // "0" is the byte after the slash.
  const range = { key: btoa(folder), range_end: btoa(`${folder.slice(0, -1)}0`) };
  return {
    compare: [{ ...range, target: "CREATE", result: "LESS", create_revision: revision + 1 }],
    success: [{ request_delete_range: range }],
  };
}

/** @type {(txn: Object, conflict: string) => Promise<Object[]>} Throws `conflict` if a condition fails. */
export async function commit(txn, conflict) {
  const { succeeded, responses } = await json("POST", TXN, txn);
  if (!succeeded) throw new Error(conflict);
  return responses;
}

/**
 * The command that has the effect of `txn`: that of `plain`, if `remora kv` takes the name literally.
 * @type {(name: Bytes, txn: Object, plain: (name: string) => string | false) => string}
 */
export function commandFor(name, txn, plain) {
  const text = toText(name);
  const isLiteral = text !== null && !/^\/|\/\/|(^|\/)\.\.?(\/|$)|\0/.test(text);
  return (isLiteral && plain(text)) || curl("POST", TXN, txn);
}
