// The earlier versions of a key, and the differences between values.

import { live } from "./api.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { bytes, plural } from "./format.js";
import { writeDialog } from "./key-actions.js";
import { fromText, hexDump, label, toText } from "./key-bytes.js";
import { cannotWrite, readRow } from "./key-store.js";
import { difference } from "./key-text.js";
import { setParams } from "./route.js";
import { button, card, loaded, muted, padded } from "./widgets.js";

const PAGE = 10;
const MAX_VERSIONS = 100;
const MAX_DIFF_LINES = 500;
/** Unchanged lines that are shown on each side of a change. */
const CONTEXT = 3;

/** Returns the lines of a diff as pairs of a tag and a text. */
function diffLines(before, after) {
  if (before === after) return [["i", after ? "The value is unchanged." : "The value is empty."]];
  const isText = [before, after].every((value) => !value.includes("\0") && toText(value) !== null);
  const display = isText ? toText : hexDump;
  const lines = difference(display(before), display(after));
  const isNearChange = (at) =>
    lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(({ mark }) => mark !== " ");
  const changesFinalNewline = before !== "" && before.endsWith("\n") !== after.endsWith("\n");
  const shown = [];
  for (const [at, { mark, line }] of lines.entries()) {
    if (shown.length >= MAX_DIFF_LINES) return [...shown, ["i", plural(lines.length - at, "more line")]];
    if (!isNearChange(at)) {
      if (shown.at(-1)?.[0] !== "i") shown.push(["i", "…"]);
      continue;
    }
    const visible = line.replace(/\n$/, "").replaceAll("\r", "^M")
      .replace(/[^\P{C}\t]/gu, (char) => label(fromText(char)));
    shown.push([{ "-": "del", "+": "ins", " ": "span" }[mark], `${mark} ${visible}`]);
    if (changesFinalNewline && !line.endsWith("\n")) shown.push(["small", "  No final newline"]);
  }
  return shown;
}

const diffBlock = (lines) =>
  h("pre", { class: "output diff", tabindex: 0, role: "group", "aria-label": "Changes" },
    lines.map(([tag, text]) => h(tag, null, text)));

/** @type {(before: string, after: string) => Node} The changes between two byte strings. */
export const valueDiff = (before, after) => diffBlock(diffLines(before, after));

/** Reads one version more than it returns, for the diff of the oldest. */
async function loadVersions(current, count) {
  const rows = [current];
  let end = "";
  try {
    while (rows.length <= count && rows.at(-1).version > 1) {
      const row = await readRow(current.key, { revision: rows.at(-1).revision - 1 });
      if (!row) break;
      rows.push(row);
    }
  } catch (error) {
    const isCompacted = error.message.includes("compacted");
    end = isCompacted ? "Older versions were compacted." : `Older versions cannot be read: ${error.message}`;
  }
  const versions = rows.slice(0, count).map((row, at) => {
    const before = rows[at + 1]?.value;
    const lines = diffLines(before ?? "", row.value);
    return { ...row, lines, isWhole: before === undefined };
  });
  return { versions, end, hasMore: rows.length > count };
}

function versionList({ versions, end, hasMore }, current, listing, count) {
  const restore = ({ value }) => () =>
    writeDialog({ ...current, value }, listing.entries[0],
      { verb: "Restore", before: current.value, details: valueDiff(current.value, value) });
  const item = (row) => h("div", { class: "version", key: row.revision },
    h("h3", null, `Revision ${row.revision}`),
    muted(`version ${row.version}, ${bytes(row.value.length)}`, row.isWhole && ", whole value"),
    row.revision === current.revision
      ? muted("current")
      : action("Restore", restore(row), { disabled: cannotWrite(listing.writable, "this key") }),
    diffBlock(row.lines));
  const more = count < MAX_VERSIONS
    ? button("Show older versions", () => setParams({ history: count + PAGE }))
    : muted(`Only the newest ${MAX_VERSIONS} versions are shown.`);
  return padded(versions.map(item), h("div", null, hasMore ? more : muted(end)));
}

/**
 * @param {import("./key-store.js").Row} current
 * @param {Object} listing The response of `/status/keys` for the key.
 * @param {URLSearchParams} params `history` is the number of versions to show.
 * @returns {Node}
 */
export function history(current, listing, params) {
  const count = Math.min(Number.parseInt(params.get("history"), 10), MAX_VERSIONS);
  if (!(count > 0)) {
    return card({ title: "History", actions: button("Show history", () => setParams({ history: PAGE })) });
  }
  const entry = live(`history ${current.key}`, `${current.revision} ${count}`,
    { load: () => loadVersions(current, count) });
  return card({ title: "History", actions: button("Hide history", () => setParams({ history: "" })) },
    loaded(entry, (data) => versionList(data, current, listing, count)));
}
