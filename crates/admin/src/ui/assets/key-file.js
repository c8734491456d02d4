// The format of `remora kv export` and `consul kv export`, and how an import is split into requests.

import { fromText, label, toText } from "./key-bytes.js";

/** @typedef {{key: string, value: string, flags: string}} Pair Byte strings, and decimal flags. */

/** The agent's default limits for one transaction, less room for the JSON around the operations. */
export const MAX_TXN_OPS = 128;
const MAX_TXN_BYTES = { consul: 500_000, etcd: 1_400_000 };

/** @type {(source: string) => *} Parses JSON. Flags have 64 bits, so they become `BigInt`s. */
export const parseExactly = (source) => JSON.parse(source, (name, value, context) => {
  if (!/^flags$/i.test(name) || typeof value !== "number") return value;
  if (!context && !Number.isSafeInteger(value)) throw new Error("This browser cannot read 64-bit flags");
  const digits = context?.source ?? String(value);
  return /^\d+$/.test(digits) ? BigInt(digits) : value;
});

/** @type {(pairs: Pair[]) => string} */
export function formatExport(pairs) {
  const entry = ({ key, flags, value }) => {
    const text = toText(key);
    const name = text === null ? `"key64": "${btoa(key)}"` : `"key": ${JSON.stringify(text)}`;
    return `  {\n    ${name},\n    "flags": ${flags},\n    "value": "${btoa(value)}"\n  }`;
  };
  return `[\n${pairs.map(entry).join(",\n")}\n]\n`;
}

function fromBase64(name, text) {
  const isValid = typeof text === "string" && text.length % 4 === 0 && /^[A-Za-z\d+/]*={0,2}$/.test(text);
  if (!isValid) throw new Error(`${name} is not base64`);
  return atob(text);
}

function parseEntry(entry) {
  if (entry?.constructor !== Object) throw new Error("an object with key, flags and value is expected");
  const { key, key64, flags = 0n, value, namespace, partition, ...others } = entry;
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) throw new Error(`the field "${unknown}" is not supported`);
  if ([namespace, partition].some((name) => name && name !== "default")) {
    throw new Error("only the default namespace and partition exist");
  }
  if ((key == null) === (key64 == null)) throw new Error("exactly one of key and key64 is required");
  if (key != null && !key.isWellFormed?.()) throw new Error("key is not a valid string");
  if (key === "" || key64 === "") throw new Error("the key is empty");
  if (typeof flags !== "bigint" || flags >> 64n) throw new Error("flags is not an unsigned 64-bit integer");
  const name = key == null ? fromBase64("key64", key64) : fromText(key);
  return { key: name, value: fromBase64("value", value ?? ""), flags: String(flags) };
}

/** @type {(content: Uint8Array) => Pair[]} Validates a whole file. The error names the entry. */
export function parseExport(content) {
  if (content.length === 0) throw new Error("The file is empty");
  // PowerShell redirects output as UTF-16.
  const encoding = { 0xff: "utf-16le", 0xfe: "utf-16be" }[content[0]] ?? "utf-8";
  let entries;
  try {
    entries = parseExactly(new TextDecoder(encoding, { fatal: true }).decode(content));
  } catch (cause) {
    throw new Error(`The file is not JSON: ${cause.message}`, { cause });
  }
  if (!Array.isArray(entries)) throw new Error("The file is not a list of keys, as Export writes it");
  const seen = new Map();
  return entries.map((entry, at) => {
    try {
      const pair = parseEntry(entry);
      if (seen.has(pair.key)) throw new Error(`the key duplicates entry ${seen.get(pair.key)}`);
      seen.set(pair.key, at + 1);
      return pair;
    } catch (cause) {
      throw new Error(`Entry ${at + 1}: ${cause.message}`, { cause });
    }
  });
}

/** An upper bound of what a write adds to the JSON of a transaction. */
const encodedSize = ({ key, value }) => key.length * 6 + Math.ceil(value.length / 3) * 4 + 100;

/**
 * Splits writes into as few requests as possible, each of which is atomic. Only Consul's API sets
 * flags, only etcd's keeps leases, and Consul's transactions take only UTF-8 names and small values.
 * @param {(Pair & {changesFlags: boolean, leased: boolean})[]} writes
 * @returns {{api: "etcd" | "consul" | "single", writes: Object[]}[]}
 */
export function toBatches(writes) {
  const needsConsul = writes.some((write) => write.changesFlags);
  const batches = [];
  const open = {};
  for (const write of writes) {
    if (write.changesFlags && write.leased) {
      throw new Error(`${label(write.key)} has a lease, which a change of its flags would detach`);
    }
    const size = encodedSize(write);
    const fitsConsul = !write.leased && size <= MAX_TXN_BYTES.consul && toText(write.key) !== null;
    const otherApi = write.changesFlags ? "single" : "etcd";
    const api = needsConsul && fitsConsul ? "consul" : otherApi;
    const hasRoom = open[api]?.writes.length < MAX_TXN_OPS && open[api].size + size <= MAX_TXN_BYTES[api];
    if (api === "single" || !hasRoom) {
      open[api] = { api, writes: [], size: 0 };
      batches.push(open[api]);
    }
    open[api].writes.push(write);
    open[api].size += size;
  }
  return batches;
}
