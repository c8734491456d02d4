// The tree of keys, and one key: its value, its history, and how it is changed.

import { json, live, remora, request, status } from "./api.js";
import { draw } from "./app.js";
import { action, bytes, command, h, notify, plural } from "./dom.js";
import { renders } from "./files.js";

const SHOWN = 500;
/** Older versions of a key that are read at once. */
const VERSIONS = 10;

/** Browsers resolve the parts `.` and `..` of a URL, so the request would be for another key. */
const isNameable = (key) => !/(^|\/)\.\.?(\/|$)/.test(key);
const UNNAMEABLE = "A key with a part . or .. cannot be named in a URL; use the etcd API for it.";

function path(key) {
  if (!isNameable(key)) throw new Error(`${key}: ${UNNAMEABLE}`);
  return `/v1/kv/${key.split("/").map(encodeURIComponent).join("/")}`;
}

const href = (key) => `#/keys/${encodeURIComponent(key)}`;
const decode = (base64) => Uint8Array.from(atob(base64 ?? ""), (char) => char.charCodeAt(0));
const encode = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/** The text of a value; null if it is not UTF-8. */
function text(value) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(decode(value));
  } catch {
    return null;
  }
}

function crumbs(key) {
  const parts = key.split("/").slice(0, -1);
  const link = (_, i) => {
    const prefix = `${parts.slice(0, i + 1).join("/")}/`;
    return prefix === key ? [] : [h("a", { href: href(prefix) }, parts[i] || "∅"), " / "];
  };
  return h("p", { class: "crumbs" }, key && [h("a", { href: "#/keys" }, "Keys"), " / "], parts.map(link));
}

export function keys(key) {
  if (!isNameable(key)) return [crumbs(key), h("h1", null, key), h("p", { class: "quiet" }, UNNAMEABLE)];
  return key === "" || key.endsWith("/") ? folder(key) : one(key);
}

function folder(prefix) {
  const { data, error } = live(`${path(prefix)}?keys&separator=/&stale`, status.revision);
  const found = error?.status === 404 ? [] : data;
  const row = (key) =>
    h("li", { key }, h("a", { class: "row", href: href(key) }, h("span", { class: "what key" }, key.slice(prefix.length))));
  return [
    crumbs(prefix),
    h("h1", null, prefix || "Keys"),
    prefix === "" && h("p", { class: "lead" }, `${plural(status.keys, "key")}, ${bytes(status.size)} of ${bytes(status.quota)}`),
    !found && h("p", { class: "quiet" }, error?.message ?? "Reading the keys…"),
    h("ul", { class: "rows" }, found?.slice(0, SHOWN).map(row) ?? []),
    found?.length === 0 && h("p", { class: "quiet" }, "There are no keys here."),
    found?.length > SHOWN && h("p", { class: "quiet" }, `${found.length - SHOWN} more; open a key by its address: ${location.origin}/ui/#/keys/NAME`),
    h("p", { class: "buttons" }, newKey("New key", prefix),
    h("button", { type: "button", onclick: () => save(prefix) }, "Export"),
    action("Import", () => ({
      title: "Import keys",
      text: "Existing keys of the same names are overwritten.",
      fields: [{ name: "file", label: "File that an export wrote", type: "file" }],
      verb: "Import",
      line: ({ file }) => remora("kv", "import", file?.name || "keys.json"),
      run: ({ file }) => restore(file),
    }))),
    command(remora("kv", "export", ...(prefix ? [prefix] : []))),
  ];
}

/** A button that writes a key which does not exist yet. */
export const newKey = (label, name) =>
  action(label, () => ({
    title: "New key",
    fields: [{ name: "key", label: "Key", value: name }, { name: "value", label: "Value" }],
    verb: "Create",
    line: ({ key, value }) => remora("kv", "put", "--cas", "0", key, value),
    run: async ({ key, value }) => {
      if (!(await json("PUT", `${path(key)}?cas=0`, value))) throw new Error(`${key} exists already`);
    },
  }));

/** Parses JSON. Flags have 64 bits, so those that a number would round keep their digits. */
const parseKeys = (source) =>
  JSON.parse(source, (name, value, context) =>
    /^flags$/i.test(name) && value > Number.MAX_SAFE_INTEGER ? JSON.rawJSON(context.source) : value);

/** Saves the keys below a prefix as a file, in the form of `remora kv export`. */
async function save(prefix) {
  try {
    const rows = parseKeys(await (await request("GET", `${path(prefix)}?recurse`)).text());
    const entries = rows.map(({ Key, Flags, Value }) => ({ key: Key, flags: Flags, value: Value ?? "" }));
    const url = URL.createObjectURL(new Blob([JSON.stringify(entries, null, 2)], { type: "application/json" }));
    h("a", { href: url, download: `${prefix.replaceAll("/", "-") || "keys-"}export.json` }).click();
    setTimeout(() => URL.revokeObjectURL(url), 60000);
    notify(`${plural(entries.length, "key")} exported`);
  } catch (error) {
    notify(error.status === 404 ? "There are no keys to export" : error.message, true);
  }
}

/** The URL and the body of the request that imports an entry. */
function importRequest(entry, index) {
  try {
    const { key, flags = 0, value, namespace, partition, ...others } = entry;
    const [unknown] = Object.keys(others);
    if (unknown) throw new Error(`the field ${unknown} is not supported`);
    if ([namespace, partition].some((name) => name && name !== "default")) throw new Error("only the default namespace exists");
    if (!key || typeof key !== "string" || typeof (value ?? "") !== "string") throw new Error("key and value must be strings");
    const digits = JSON.stringify(flags);
    if (!/^\d+$/.test(digits) || BigInt(digits) >> 64n) throw new Error("flags must be an unsigned 64-bit integer");
    return [`${path(key)}?flags=${digits}`, decode(value)];
  } catch (error) {
    throw new Error(`Nothing was imported. Entry ${index + 1}: ${error.name === "InvalidCharacterError" ? "value is not base64" : error.message}`);
  }
}

async function restore(file) {
  const entries = parseKeys(await file.text());
  if (!Array.isArray(entries)) throw new Error("The file is not an export of keys");
  // All entries are validated before the first one is written.
  for (const [url, value] of entries.map(importRequest)) await request("PUT", url, value);
  notify(`${plural(entries.length, "key")} imported`);
  return h("p", null, `${plural(entries.length, "key")} imported.`);
}

/** What is being written: the key, the text, and the revision that it is to replace. */
let draft = null;
/** Grows when the editor has to show another text than what was typed. */
let fresh = 0;
let format = "Text";

async function write(key, value, revision) {
  if (await json("PUT", `${path(key)}?cas=${revision}`, value)) return;
  throw new Error("Someone else has written this key meanwhile: nothing was changed");
}

function one(key) {
  const { data, error } = live(`${path(key)}?stale`, status.revision);
  // For a key that is gone, the agent redirects to the one that may be meant: from `/a` to `a`.
  const gone = error?.status === 404 || (!error && data && data[0].Key !== key);
  if (!data || error || gone) {
    const why = gone ? "This key does not exist." : (error?.message ?? "Reading the key…");
    return [crumbs(key), h("h1", null, key), h("p", { class: "quiet" }, why)];
  }
  const [row] = data;
  const value = text(row.Value);
  const facts = [`revision ${row.ModifyIndex}`, bytes(decode(row.Value).length), row.Flags > 0 && `flags ${row.Flags}`,
    row.Session && `locked by session ${row.Session}`, row.LockIndex > 0 && `locked ${plural(row.LockIndex, "time")}`];
  const readers = renders().filter(({ keys, prefixes }) => keys.includes(key) || prefixes.some((prefix) => key.startsWith(prefix)));
  return [
    crumbs(key),
    h("h1", { class: "key" }, key),
    h("p", { class: "quiet" }, facts.filter(Boolean).join(" · ")),
    readers.length > 0 && h("p", { class: "quiet" }, `Read on ${status.node} by `, h("a", { href: "#/files" }, readers.map(({ file }) => file).join(", "))),
    value == null ? h("p", null, "The value is not text.") : [views(value), format === "Text" ? editor(key, row, value) : formatted(value)],
    h("p", { class: "buttons" }, action("Delete", () => ({
      title: `Delete ${key}`,
      danger: true,
      verb: "Delete",
      line: () => remora("kv", "del", "--cas", `${row.ModifyIndex}`, key),
      run: async () => {
        const done = await json("DELETE", `${path(key)}?cas=${row.ModifyIndex}`);
        if (!done) throw new Error("Someone else has written this key meanwhile: it was not deleted");
        location.hash = href(key.slice(0, key.lastIndexOf("/") + 1));
      },
    }), "danger")),
    history(key, row.ModifyIndex),
  ];
}

const views = () =>
  h("p", { class: "buttons", role: "group", "aria-label": "Show the value as" }, ["Text", "JSON", "YAML"].map((name) =>
    h("button", { type: "button", "aria-pressed": `${format === name}`, onclick: () => { format = name; draw(); } }, name)));

function formatted(value) {
  try {
    const parsed = JSON.parse(value);
    return h("pre", { tabindex: 0 }, format === "JSON" ? JSON.stringify(parsed, null, 2) : yaml(parsed));
  } catch {
    return h("p", { class: "quiet" }, "The value is not JSON.");
  }
}

/** Writes parsed JSON as YAML. Texts that YAML could take for something else are quoted. */
export function yaml(value, indent = "") {
  const scalar = (one) => (typeof one === "string" && /^[A-Za-z_/][\w /.-]*$/.test(one) && one.trim() === one
    && !/^(true|false|null|yes|no|on|off|y|n)$/i.test(one) ? one : JSON.stringify(one));
  if (value === null || typeof value !== "object") return scalar(value);
  const list = Array.isArray(value);
  const entries = Object.entries(value);
  if (entries.length === 0) return list ? "[]" : "{}";
  return entries.map(([name, one]) => {
    const begin = list ? "-" : `${scalar(name)}:`;
    const nested = one !== null && typeof one === "object" && Object.keys(one).length > 0;
    if (!nested) return `${indent}${begin} ${yaml(one)}`;
    const inner = yaml(one, `${indent}  `);
    return list ? `${indent}- ${inner.trimStart()}` : `${indent}${begin}\n${inner}`;
  }).join("\n");
}

function editor(key, row, value) {
  if (draft?.key !== key) draft = null;
  const base = draft?.revision ?? row.ModifyIndex;
  const edit = (event) => {
    draft = { key, revision: base, text: event.target.value };
    draw();
  };
  const drop = () => { draft = null; draw(); };
  // A value that someone else writes replaces what is shown, but not what is being typed.
  const area = h("textarea", { key: `${key} ${base} ${fresh}`, oninput: edit, spellcheck: "false",
    rows: Math.min(24, Math.max(3, value.split("\n").length + 1)), "aria-label": `Value of ${key}` }, draft?.text ?? value);
  return [
    area,
    draft && base !== row.ModifyIndex && h("p", { class: "error", role: "alert" },
      `Revision ${row.ModifyIndex} was written meanwhile. Discard your text to see it.`),
    draft && h("p", { class: "buttons" },
      action("Save", () => ({
        title: `Write ${key}`,
        text: `It is written only if revision ${base} is still the newest.`,
        verb: "Write",
        line: () => remora("kv", "put", "--cas", `${base}`, key, draft.text),
        run: async () => {
          await write(key, draft.text, base);
          drop();
        },
      }), "primary"),
      h("button", { type: "button", onclick: () => { fresh++; drop(); } }, "Discard")),
  ];
}

const NOT_TEXT = "(not text)";
/** The versions that were read: of one key up to one revision. */
let read = {};

async function versions(key, revision) {
  read = { key, revision, rows: [] };
  const own = read;
  try {
    for (let at = revision; at > 0 && own.rows.length <= VERSIONS;) {
      const found = await json("POST", "/v3/kv/range", { key: encode(key), revision: at });
      const row = found.kvs?.[0];
      if (!row) break;
      own.rows.push({ revision: +row.mod_revision, text: text(row.value) ?? NOT_TEXT });
      draw();
      at = row.version === "1" ? 0 : row.mod_revision - 1;
    }
  } catch (error) {
    // Older revisions were compacted.
    own.end = error.message;
  }
  own.done = true;
  draw();
}

function history(key, revision) {
  const open = read.key === key;
  if (open && read.revision !== revision && read.done) versions(key, revision);
  const restored = (row) => () => {
    draft = { key, revision, text: row.text };
    fresh++;
    format = "Text";
    draw();
    document.getElementById("main").scrollIntoView();
    notify(`Revision ${row.revision} is in the editor. Save it to restore it.`);
  };
  if (!open) return h("button", { type: "button", onclick: () => versions(key, revision) }, "Show the history");
  const version = (row, i) => {
    const before = read.rows[i + 1];
    return h("li", { class: "card", key: row.revision },
      h("h3", null, `Revision ${row.revision}`),
      h("pre", { tabindex: 0 }, before ? difference(before.text, row.text) : row.text),
      i > 0 && row.text !== NOT_TEXT && h("button", { type: "button", onclick: restored(row) }, "Put into the editor"));
  };
  return [
    h("h2", null, "History"),
    h("ul", { class: "cards" }, read.rows.slice(0, VERSIONS).map(version)),
    read.done && h("p", { class: "quiet" }, read.end ? `Older versions: ${read.end}` : "That is all that is kept."),
  ];
}

/** The lines of two texts, those that are gone with `-` and new ones with `+` in front. */
export function difference(old, now) {
  const [a, b] = [old.split("\n"), now.split("\n")];
  // Longer texts would need a table of millions of fields.
  if (a.length * b.length > 1e6) return now;
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      lines.push(`  ${a[i]}\n`);
      i++;
      j++;
    } else if (j >= b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1])) {
      lines.push(h("del", null, `- ${a[i++]}\n`));
    } else {
      lines.push(h("ins", null, `+ ${b[j++]}\n`));
    }
  }
  return lines;
}
