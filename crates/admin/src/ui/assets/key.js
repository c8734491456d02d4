// One key: its metadata, its value in several views, and the editor.

import { hasToken, live } from "./api.js";
import { action } from "./dialog.js";
import { draw, h } from "./dom.js";
import { renders } from "./files.js";
import { bytes, list, number } from "./format.js";
import { crumbs, deleteKey, newKey, writeDialog } from "./key-actions.js";
import { fromText, hexDump, label, toArray, toText } from "./key-bytes.js";
import { history, valueDiff } from "./key-history.js";
import { cannotWrite, folderUrl, readRow, watchKeys } from "./key-store.js";
import { describeText, formatJson, fromEditable, toEditable } from "./key-text.js";
import { download } from "./key-transfer.js";
import { filesOfKey } from "./rollout.js";
import { href, setParams } from "./route.js";
import {
  badge, banner, button, card, empty, facts, link, loaded, mono, muted, output, padded, pageHeader,
} from "./widgets.js";

const MAX_HEX_BYTES = 64 * 1024;

/** Unsaved edits by key: the `base` row, the `view`, and its `text`. They survive navigation. */
const drafts = new Map();
/** Grows when the editor has to drop what was typed. */
let discards = 0;

// A draft survives a new login, but not a logout.
addEventListener("tokenchange", () => hasToken() || drafts.clear());
addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

/** Returns the text of each view that applies to a value, and a note on its encoding. */
function present(value) {
  const text = value.includes("\0") ? null : toText(value);
  const rest = value.length > MAX_HEX_BYTES ? `… and ${bytes(value.length - MAX_HEX_BYTES)} more` : "";
  const raw = { Hex: hexDump(value.slice(0, MAX_HEX_BYTES)) + rest, Base64: btoa(value) };
  if (text === null) return { views: raw, note: "binary" };
  const json = formatJson(text, "JSON");
  const formatted = json ? { JSON: json, YAML: formatJson(text, "YAML") } : { YAML: text };
  const views = { Text: toEditable(text), ...formatted, ...raw };
  return { views, note: value ? describeText(text) : "empty" };
}

async function loadValue(key, { revision }) {
  // A local read needs no leader, but may lag behind the agent that listed the key.
  const local = await readRow(key, { serializable: true });
  const row = local?.revision >= revision ? local : await readRow(key);
  return row ? { ...row, ...present(row.value) } : null;
}

function editedValue({ base, view, text }) {
  if (view === "Text") return fromText(fromEditable(toText(base.value), text));
  try {
    return atob(text);
  } catch (cause) {
    throw new Error("The value is not valid base64", { cause });
  }
}

function discard(key) {
  drafts.delete(key);
  discards += 1;
  draw();
}

/** `current` is the stored row, or null if the key was deleted. */
function draftControls(key, draft, current, listing) {
  const isConflict = current?.revision !== draft.base.revision;
  const verb = isConflict ? "Overwrite" : "Save";
  const describe = async () => {
    const write = { key, value: editedValue(draft), revision: current?.revision ?? 0 };
    const details = valueDiff(current?.value ?? "", write.value);
    const before = (current ?? draft.base).value;
    const dialog = await writeDialog(write, listing.entries[0], { verb, before, details, done: () => discard(key) });
    return { ...dialog, danger: dialog.danger || isConflict };
  };
  const event = current ? `wrote revision ${current.revision}` : "deleted this key";
  const disabled = cannotWrite(listing.writable, "this key");
  return [
    isConflict && banner("warning", `Another client ${event} while you were editing. `,
      "Overwrite shows what you would replace. Discard drops your edit."),
    h("div", { class: "actions" },
      action(verb, describe, { primary: !isConflict, danger: isConflict, disabled }),
      button("Discard", () => discard(key))),
  ];
}

function editor(key, base, view, isWritable) {
  const text = drafts.get(key)?.text ?? base.views[view];
  const edit = ({ target }) => {
    if (target.value === base.views[view]) drafts.delete(key);
    else drafts.set(key, { base, view, text: target.value });
    draw();
  };
  // A new revision replaces the element. That of a draft stays, because its base does.
  return h("textarea", {
    key: `${base.revision} ${view} ${discards}`,
    rows: Math.max(6, text.split("\n", 23).length + 1),
    readonly: !isWritable,
    spellcheck: "false",
    "aria-label": `Value of ${label(key)}`,
    oninput: edit,
  }, text);
}

function valueCard(key, current, listing, requestedView) {
  const draft = drafts.get(key);
  const base = draft?.base ?? current;
  const names = Object.keys(base.views);
  const view = draft?.view ?? (names.includes(requestedView) ? requestedView : names[0]);
  const tab = (name) => button(name, () => setParams({ view: name }), {
    "aria-pressed": String(name === view),
    disabled: Boolean(draft) && name !== view,
    title: draft && "Save or discard your edit first",
  });
  const conversion = base.views.JSON ? "Formatted from the stored JSON" : "Shown as stored";
  const content = view === "Text" || view === "Base64"
    ? [editor(key, base, view, listing.writable),
      !listing.writable && muted(cannotWrite(false, "this key"))]
    : [output(base.views[view], `Value as ${view}`),
      muted(view === "Hex" ? "Edit the bytes in the Base64 view." : `${conversion}. Edit in the Text view.`)];
  const tabs = h("div", { class: "views", role: "group", "aria-label": "View" }, names.map(tab));
  return card({ title: "Value", note: base.note, actions: tabs },
    padded(content, draft && draftControls(key, draft, current, listing)));
}

function readers(key) {
  const isRead = ({ keys, prefixes }) =>
    keys.some((name) => fromText(name) === key) || prefixes.some((name) => key.startsWith(fromText(name)));
  const files = renders().filter(isRead).map(({ file }) => file);
  return files.length > 0 && ["Rendered on this agent into ", link(href("files"), list(files))];
}

const metadata = ({ size, revision, created, version, flags, lease, session }) =>
  card({ key: "metadata" }, facts([
    ["Size", size < 1024 ? bytes(size) : `${bytes(size)} (${number(size)} bytes)`],
    ["Revision", revision],
    ["Created at revision", created],
    ["Version", version],
    ["Flags", mono(flags)],
    ["Expires with lease", lease && mono(lease)],
    ["Locked by session", session && link(href("locks", "", { q: session }), mono(session))],
  ]));

/** @type {(key: import("./key-bytes.js").Bytes, params: URLSearchParams) => import("./dom.js").Content} */
export function keyPage(key, params) {
  const entry = watchKeys("key", key);
  const listing = entry.data;
  const listed = listing?.entries[0];
  const value = listed
    ? live(`value ${key}`, listing.marker, { load: () => loadValue(key, listed) })
    : { data: null };
  const save = () => download(label(key).split("/").at(-1) || "value", toArray(value.data.value));
  const missing = () => card({ key: "missing" },
    empty("This key does not exist. ", link(folderUrl(`${key}/`), "Open the folder of this name")));
  const body = (current) => (current || drafts.has(key)
    ? valueCard(key, current, listing, params.get("view"))
    : missing());
  return [
    pageHeader({
      title: label(key),
      crumbs: crumbs(key),
      status: listed?.session && badge("warning", "locked"),
      lead: readers(key),
      actions: listing && (listed
        ? [value.data && button("Download", save), deleteKey(listed, listing.writable)]
        : newKey("Create", key, cannotWrite(listing.writable, "this key"))),
    }),
    listed && metadata(listed),
    loaded(entry, () => loaded(value, body)),
    value.data && history(value.data, listing, params),
    listing && filesOfKey(key),
  ];
}
