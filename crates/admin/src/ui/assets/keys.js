// A folder of keys. The agent searches, sorts and pages it.

import { hasToken } from "./api.js";
import { h } from "./dom.js";
import { bytes, plural } from "./format.js";
import { keyPage } from "./key.js";
import { crumbs, deleteFolder, newKey } from "./key-actions.js";
import { fromText, label } from "./key-bytes.js";
import { cannotWrite, folderUrl, keyUrl, watchKeys } from "./key-store.js";
import { exportKeys, importKeys } from "./key-transfer.js";
import { PAGE_SIZE, table, tableState } from "./table.js";
import { badge, banner, card, loaded, muted, pageHeader } from "./widgets.js";

const SORTS = ["name", "size", "revision"];

function nameCell(prefix, { key64, folder }) {
  const name = atob(key64);
  const kind = folder ? "folder" : "leaf";
  return h("a", { class: `key-name ${kind}`, href: folder ? folderUrl(name) : keyUrl(name) },
    label(name.slice(prefix.length) || name));
}

function detailsCell({ folder, keys, session, lease, flags }) {
  if (folder) return muted(plural(keys, "key"));
  const badges = [
    session && badge("warning", "locked"),
    lease && badge("neutral", "lease"),
    flags !== "0" && muted(`flags ${flags}`),
  ].filter(Boolean);
  return badges.length > 0 && h("span", { class: "tags" }, badges);
}

function actions(prefix, listing) {
  // A token that sees nothing here may still be allowed to create a key further down.
  const isUnknown = hasToken() && !listing.complete && listing.keys === 0;
  const disabled = cannotWrite(listing.partly_writable || isUnknown, "a key of this folder");
  return [
    exportKeys(prefix, listing),
    importKeys(disabled),
    prefix !== "" && deleteFolder(prefix, listing),
    newKey("New key", prefix, disabled),
  ];
}

function folderPage(prefix) {
  const { query, sort, descending, offset } = tableState("", "name");
  const order = SORTS.includes(sort) ? sort : "name";
  const params = { search: query, sort: order, descending, offset, limit: PAGE_SIZE };
  const entry = watchKeys("prefix", prefix, params);
  const listing = entry.data;
  const keyTable = ({ entries, total, complete }) => card({ key: "keys" }, table({
    noun: query ? "key" : "entry",
    nouns: query ? "keys" : "entries",
    columns: [
      { title: "Name", kind: "wide", sort: true, cell: (row) => nameCell(prefix, row) },
      { title: "Details", kind: "nowrap", cell: detailsCell },
      { title: "Size", kind: "number", sort: true, cell: (row) => bytes(row.size) },
      { title: "Revision", kind: "number", sort: true, cell: (row) => row.revision },
    ],
    rows: entries,
    total,
    stale: entry.stale,
    key: (row) => row.key64,
    sort: "name",
    search: true,
    empty: prefix ? "This folder has no keys." : "There are no keys yet.",
    hidden: !complete && "Not permitted to see every key: keys without key:read are not listed or counted.",
  }));
  // The search box stays, so that a rejected search can be corrected.
  const isRejected = entry.error?.status === 400;
  return [
    pageHeader({
      title: label(prefix) || "Keys",
      crumbs: prefix ? crumbs(prefix.slice(0, -1)) : undefined,
      lead: listing && `${plural(listing.keys, listing.complete ? "key" : "visible key")}, `
        + `${bytes(listing.size)} of values`,
      actions: listing && actions(prefix, listing),
    }),
    isRejected
      ? [banner("critical", entry.error.message), keyTable({ entries: [], total: 0, complete: true })]
      : loaded(entry, keyTable),
  ];
}

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function keys({ rawSubject, params }) {
  const toByte = (_, digits) => String.fromCharCode(Number.parseInt(digits, 16));
  const name = fromText(rawSubject).replace(/%([\da-f]{2})/gi, toByte);
  const isFolder = name === "" || (name.endsWith("/") && params.get("open") !== "key");
  return h("div", { class: "keys", key: isFolder }, isFolder ? folderPage(name) : keyPage(name, params));
}
