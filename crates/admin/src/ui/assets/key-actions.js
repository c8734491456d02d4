// The dialogs that create, write and delete keys, and the links above a key or folder.

import { json } from "./api.js";
import { action } from "./dialog.js";
import { bytes, plural } from "./format.js";
import { fromText, label, toText } from "./key-bytes.js";
import {
  cannotWrite, commandFor, commit, deleteFolderTxn, deleteTxn, folderUrl, keyUrl, listingPath, putTxn,
} from "./key-store.js";
import { syntaxWarning } from "./key-syntax.js";
import { remora } from "./shell.js";
import { banner } from "./widgets.js";

/** @typedef {import("./key-bytes.js").Bytes} Bytes */

/** @type {(name: Bytes) => Bytes} The folder that lists a key. */
const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);

/** @type {(name: Bytes) => string[][]} The URL and label of each folder that contains a name. */
export function crumbs(name) {
  const folders = [...name.matchAll(/([^/]*)\//g)].map(({ 0: whole, 1: part, index }) =>
    [folderUrl(name.slice(0, index + whole.length)), label(part) || "(empty)"]);
  return [[folderUrl(""), "Keys"], ...folders];
}

/** `kv put` resets flags and leases, and reads the values `-` and `@FILE` from elsewhere. */
function putCommand(write, { flags = "0", lease = "" } = {}) {
  const text = toText(write.value);
  const isPlain = flags === "0" && !lease && text !== null && !/^-$|^@|\0/.test(text);
  return commandFor(write.key, putTxn([write]),
    (key) => isPlain && remora("kv put", [key, text], { cas: write.revision }));
}

/** @type {(title: string, name: Bytes, disabled?: string) => Node} `name` is what the form starts with. */
export function newKey(title, name, disabled) {
  const shown = label(name);
  // The label of a name is not always its bytes.
  const exact = (key) => (key.startsWith(shown) ? name + fromText(key.slice(shown.length)) : fromText(key));
  const toWrite = ({ key, value }) => ({ key: exact(key), value: fromText(value), revision: 0 });
  return action(title, () => ({
    title: "New key",
    text: "The key is created only if it does not exist. Slashes in its name form folders.",
    fields: [
      { name: "key", label: "Key", value: shown, required: true },
      { name: "value", label: "Value", rows: 6 },
    ],
    verb: "Create",
    line: (values) => putCommand(toWrite(values)),
    run: async (values) => {
      const write = toWrite(values);
      await commit(putTxn([write]), `${label(write.key)} already exists. Nothing was changed.`);
      location.hash = keyUrl(write.key);
      return `Created ${label(write.key)}`;
    },
  }), { primary: true, disabled });
}

/**
 * The dialog that replaces a value by compare-and-set.
 * @param {{key: Bytes, value: Bytes, revision: number}} write `revision` is 0 for a deleted key.
 * @param {Object | undefined} entry The key as `/status/keys` lists it.
 * @param {{verb: string, before: Bytes, details: *, done?: () => void}} parts `before` is the old value.
 * @returns {Promise<import("./dialog.js").Dialog>}
 */
export async function writeDialog(write, entry, { verb, before, details, done }) {
  const warning = await syntaxWarning(before, write.value);
  return {
    title: `${verb} ${label(write.key)}`,
    text: write.revision === 0
      ? "The key is created again, without flags or a lease."
      : [`The value is replaced only if the key is still at revision ${write.revision}. `,
        "Its flags, lease and lock stay. ",
        entry?.session && "A session holds its lock, which does not prevent this write."],
    details: [banner("warning", warning), details],
    verb: warning ? `${verb} anyway` : verb,
    danger: Boolean(warning),
    line: () => putCommand(write, entry),
    run: async () => {
      await commit(putTxn([write]), "Another client has changed this key. Nothing was written.");
      done?.();
      return `Saved ${label(write.key)}`;
    },
  };
}

/** @type {(entry: Object, isPermitted: boolean) => Node} `entry` is the key as `/status/keys` lists it. */
export function deleteKey({ key64, revision, size, session }, isPermitted) {
  const key = atob(key64);
  const txn = deleteTxn(key, revision);
  return action("Delete", () => ({
    title: `Delete ${label(key)}`,
    text: [`Only this key (${bytes(size)}) is deleted, and only if it is still at revision ${revision}. `,
      session && "The session that holds its lock loses it, and another can acquire it at once."],
    danger: true,
    verb: "Delete",
    line: () => commandFor(key, txn, (name) => remora("kv del", [name], { cas: revision })),
    run: async () => {
      await commit(txn, "Another client has changed this key. Nothing was deleted.");
      location.hash = folderUrl(folderOf(key));
      return `Deleted ${label(key)}`;
    },
  }), { danger: true, disabled: cannotWrite(isPermitted, "this key") });
}

async function deleteFolderDialog(folder) {
  // The page may be a second old, so the keys are counted again.
  const { keys, size, marker } = await json("GET", listingPath("prefix", folder, { limit: 1 }));
  const txn = deleteFolderTxn(folder, marker);
  return {
    title: `Delete the folder ${label(folder)}`,
    text: `This deletes ${plural(keys, "key")} (${bytes(size)}): every key whose name starts with `
      + `${label(folder)}, including subfolders and locked keys. Export them first to keep a copy.`,
    danger: true,
    verb: `Delete ${plural(keys, "key")}`,
    line: () => commandFor(folder, txn, (name) => remora("kv del", [name], { recurse: true })),
    run: async () => {
      const [response] = await commit(txn,
        "A key was added after the count. Nothing was deleted. Open this dialog again for the new count.");
      location.hash = folderUrl(folderOf(folder.slice(0, -1)));
      return `Deleted ${plural(Number(response.response_delete_range.deleted ?? 0), "key")}`;
    },
  };
}

/** @type {(folder: Bytes, listing: Object) => Node} `folder` ends in a slash. */
export function deleteFolder(folder, { keys, complete, writable }) {
  const disabled = cannotWrite(writable && complete, "every key of this folder")
    ?? (keys === 0 ? "The folder has no keys" : undefined);
  return action("Delete folder", () => deleteFolderDialog(folder), { danger: true, disabled });
}
