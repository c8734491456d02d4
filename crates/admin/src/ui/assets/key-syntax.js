// Notices an edit that breaks a JSON or YAML document. The agent has the parsers.

import { json } from "./api.js";
import { toArray } from "./key-bytes.js";

/** @typedef {import("./key-bytes.js").Bytes} Bytes */

const TIMEOUT_MS = 5000;
const BOM = /^\xef\xbb\xbf/;

const parse = (value) =>
  json("POST", "/status/syntax", toArray(value.replace(BOM, "")), { signal: AbortSignal.timeout(TIMEOUT_MS) });

/** @type {(before: Bytes, after: Bytes) => Promise<string | undefined>} */
export async function syntaxWarning(before, after) {
  try {
    const [old, now] = await Promise.all([parse(before), parse(after)]);
    // JSON comes first, because broken JSON is often valid YAML. Scalars do not count: prose is one.
    const format = ["json", "yaml"].find((name) => old[name].structured);
    const error = now[format]?.error;
    return error && `This value was valid ${format.toUpperCase()} and no longer is: ${error}`;
  } catch {
    // The check is only advice, so its failure must not prevent a write.
    return undefined;
  }
}
