// Exports a folder to a file, and imports such a file after a preview.

import { json, request } from "./api.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { list, number, plural } from "./format.js";
import { fromText, label, percentEncode, toArray, toText } from "./key-bytes.js";
import { MAX_TXN_OPS, formatExport, parseExactly, parseExport, toBatches } from "./key-file.js";
import { commit, listingPath, putTxn, readRow, readRows } from "./key-store.js";
import { remora } from "./shell.js";
import { banner, button, facts, notify } from "./widgets.js";

const CONFLICT = "Another client has changed one of the keys since the preview";

/** @param {import("./api.js").Call} call */
const readExactly = async (...call) => parseExactly(await (await request(...call)).text());

/** @type {(name: string, content: BlobPart) => void} */
export function download(name, content) {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  // No event reports the end of a download.
  setTimeout(() => URL.revokeObjectURL(url), 60000);
}

async function readFolder(prefix) {
  const rows = await readExactly("GET", `/v1/kv/${percentEncode(prefix)}?recurse`).catch((error) => {
    if (error.status === 404) return [];
    throw error;
  });
  // For an empty folder such as `/a/`, Consul's API redirects to `a/`.
  const pairs = rows
    .map(({ Key, Flags, Value }) => ({ key: fromText(Key), flags: Flags, value: atob(Value ?? "") }))
    .filter(({ key }) => key.startsWith(prefix));
  // It also omits names that are not UTF-8.
  for (let offset = 0; ;) {
    const page = await json("GET", listingPath("prefix", prefix, { binary: true, offset }));
    if (page.offset < offset) throw new Error("Keys were deleted during the export. Try again.");
    for (const { key64, flags } of page.entries) {
      const row = await readRow(atob(key64));
      if (row) pairs.push({ ...row, flags });
    }
    offset += page.entries.length;
    if (offset >= page.total) return pairs;
  }
}

/** @type {(prefix: string, listing: Object) => Node} The button that saves all keys of a folder. */
export function exportKeys(prefix, { keys, complete }) {
  const save = async () => {
    const pairs = await readFolder(prefix);
    download(`${label(prefix).replaceAll("/", "-") || "keys-"}export.json`, formatExport(pairs));
    const caveat = complete ? "" : ". Keys that you may not read are not included.";
    notify(`${plural(pairs.length, "key")} exported${caveat}`, !complete);
  };
  const reason = keys === 0 && "There are no visible keys to export";
  const press = () => (reason ? notify(reason, true) : save().catch(({ message }) => notify(message, true)));
  return button("Export", press, { "aria-disabled": reason && "true", title: reason });
}

/** Returns the flags of existing keys, which etcd's API does not report. */
async function readFlags(keys) {
  const flags = new Map();
  const gets = [];
  for (const key of keys) {
    const Key = toText(key);
    if (Key === null) flags.set(key, (await json("GET", listingPath("key", key))).entries[0]?.flags);
    else gets.push({ KV: { Verb: "get-or-empty", Key } });
  }
  const { Results = [] } = gets.length > 0 ? await readExactly("PUT", "/v1/txn", gets) : {};
  for (const { KV } of Results) flags.set(fromText(KV.Key), String(KV.Flags));
  return flags;
}

/** Compares a file with the stored keys, and returns the writes that make them equal. */
async function planImport(file) {
  if (!file?.name) throw new Error("Choose a file first");
  const pairs = parseExport(new Uint8Array(await file.arrayBuffer()));
  const writes = [];
  for (let start = 0; start < pairs.length; start += MAX_TXN_OPS) {
    const chunk = pairs.slice(start, start + MAX_TXN_OPS);
    const rows = await readRows(chunk.map(({ key }) => key));
    const flags = await readFlags(rows.filter(Boolean).map(({ key }) => key));
    chunk.forEach((pair, at) => {
      const { value, revision = 0, leased = false } = rows[at] ?? {};
      const changesFlags = pair.flags !== (flags.get(pair.key) ?? "0");
      if (changesFlags || value !== pair.value) writes.push({ ...pair, revision, leased, changesFlags });
    });
  }
  return { writes, batches: toBatches(writes), unchanged: pairs.length - writes.length };
}

async function writeBatch({ api, writes }) {
  if (api === "etcd") return commit(putTxn(writes), CONFLICT);
  if (api === "single") {
    const [{ key, value, flags, revision }] = writes;
    const path = `/v1/kv/${percentEncode(key)}?flags=${flags}&cas=${revision}`;
    if (await json("PUT", path, toArray(value))) return undefined;
    throw new Error(CONFLICT);
  }
  // Written as text, because `JSON.stringify` has no form for 64-bit numbers.
  const operation = ({ key, value, flags, revision }) =>
    `{"KV":{"Verb":"cas","Key":${JSON.stringify(toText(key))},"Value":"${btoa(value)}",`
    + `"Flags":${flags},"Index":${revision}}}`;
  return request("PUT", "/v1/txn", `[${writes.map(operation).join(",")}]`).catch((error) => {
    throw error.message.includes("index is stale") ? new Error(CONFLICT) : error;
  });
}

async function runImport({ batches, writes, unchanged }) {
  let written = 0;
  for (const batch of batches) {
    await writeBatch(batch).catch((cause) => {
      const progress = `${number(written)} of ${plural(writes.length, "key")} written`;
      throw new Error(`The import stopped with ${progress}. ${cause.message}.`, { cause });
    });
    written += batch.writes.length;
  }
  return h("p", null, `${plural(written + unchanged, "key")} imported: ${number(written)} written, `,
    `${number(unchanged)} unchanged.`);
}

function preview({ writes, batches, unchanged }) {
  const created = writes.filter(({ revision }) => revision === 0);
  const replaced = writes.filter(({ revision }) => revision > 0);
  const names = (rows) =>
    number(rows.length) + (rows.length > 0 ? `: ${list(rows.map(({ key }) => label(key)))}` : "");
  return [
    facts([["Create", names(created)], ["Overwrite", names(replaced)], ["Unchanged", number(unchanged)]]),
    batches.length > 1
      ? banner("warning", `This takes ${batches.length} transactions. If one fails, the earlier ones stay.`)
      : banner("neutral", "One transaction writes all of these keys or none."),
  ];
}

function importDialog() {
  const details = h("div", { class: "padded import-preview", role: "status" });
  let plan;
  const choose = async (file) => {
    const own = planImport(file);
    plan = own;
    details.replaceChildren("Comparing with the stored keys…");
    const content = await own.then(preview, ({ message }) => [banner("critical", message)]);
    if (plan === own) details.replaceChildren(...h("div", null, content).childNodes);
  };
  return {
    title: "Import keys",
    text: "Writes each key of the file with its value and flags. The names in the file are full paths, "
      + "not relative to this folder. No key is deleted.",
    details,
    fields: [{
      name: "file",
      label: "File from Export or consul kv export",
      type: "file",
      onchange: ({ target }) => choose(target.files[0]),
    }],
    verb: "Import",
    line: ({ file }) => remora("kv import", [file?.name || "keys.json"]),
    run: async ({ file }) => {
      const confirmed = await (plan ?? planImport(file)).catch((cause) => {
        throw new Error(`Nothing was imported. ${cause.message}`, { cause });
      });
      return runImport(confirmed).catch((error) => {
        // The next attempt needs the current revisions, and the user sees what it would change.
        choose(file);
        throw error;
      });
    },
  };
}

/** @type {(disabled?: string) => Node} */
export const importKeys = (disabled) => action("Import", importDialog, { disabled });
