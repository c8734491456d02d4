// The files that this agent writes, and the programs that it reloads.

import { json, live, request, status } from "./api.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { denied } from "./permissions.js";
import { href } from "./route.js";
import { curl, remora } from "./shell.js";
import { table } from "./table.js";
import { badge, banner, card, empty, link, mono, muted, pageHeader, relativeTime } from "./widgets.js";

const STATES = {
  failed: { rank: 0, level: "critical", label: "failed" },
  warning: { rank: 1, level: "warning", label: "waiting" },
  ok: { rank: 2, level: "passing", label: "up to date" },
};
const FILE = "files/";
const RELOAD = "files/reload/";
const MAX_INPUTS = 6;

/**
 * What each file of this agent was rendered from.
 * @returns {{file: string, keys: string[], prefixes: string[], services: string[]}[]}
 */
export function renders() {
  if (!status.board) return [];
  return live("/status/files", Math.floor(Date.now() / 3000)).data ?? [];
}

const renderDialog = (file) => ({
  title: `Render ${file}`,
  text: "The agent renders the template now. If the result differs from the file, it writes the file "
    + "and runs its reload.",
  verb: "Render",
  line: () => curl("POST", "/admin/agent/render", { file }),
  async run() {
    await request("POST", "/admin/agent/render", { file });
    return `Rendering ${file}`;
  },
});

const reloadDialog = () => ({
  title: `Reload the config of ${status.node}`,
  text: "The agent reads its config file and templates again, and applies the changes: services, checks, "
    + "upstreams and files. Other settings need a restart. If the config is invalid, nothing changes.",
  verb: "Reload",
  line: () => remora("reload"),
  async run() {
    await request("PUT", "/v1/agent/reload");
    const { board } = await json("GET", "/status");
    const pending = board?.find(({ subject }) => subject === "config");
    return pending ? banner("warning", `Reloaded, except for ${pending.text}`) : "The config was reloaded";
  },
});

function inputs({ keys = [], prefixes = [], services = [] }) {
  const links = [
    ...keys.map((key) => link(href("keys", key), key)),
    ...prefixes.map((prefix) => link(href("keys", prefix.replace(/[^/]*$/, "")), `${prefix}*`)),
    ...services.map((name) => link(href("service", name), name)),
  ];
  return [
    links.slice(0, MAX_INPUTS).map((item) => h("div", null, item)),
    links.length > MAX_INPUTS && muted(`and ${links.length - MAX_INPUTS} more`),
  ];
}

const stateColumn = {
  title: "Status",
  sort: ({ level }) => STATES[level].rank,
  cell: ({ level }) => badge(STATES[level].level, STATES[level].label),
};
const nameColumn = (title) => ({ title, kind: "wide", sort: ({ name }) => name, cell: ({ name }) => mono(name) });
const detailColumn = {
  title: "Details",
  kind: "wide",
  cell: ({ level, text }) => level !== "ok" && text,
};

function fileTable(entries, disabled) {
  const byName = new Map(renders().map((render) => [render.file, render]));
  return table({
    noun: "file",
    rows: entries.map((entry) => ({ ...byName.get(entry.name), ...entry })),
    key: ({ name }) => name,
    sort: "status",
    search: ({ name, text, keys = [], services = [] }) => [name, text, ...keys, ...services],
    empty: "The config of this agent has no templates and no files.",
    columns: [
      nameColumn("File"),
      stateColumn,
      detailColumn,
      { title: "Reads", cell: inputs },
      {
        title: "Rendered",
        sort: ({ rendered }) => rendered ?? "",
        cell: ({ level, rendered }) => level === "ok" && rendered && relativeTime(rendered),
      },
      { cell: ({ file }) => file && action("Render now", () => renderDialog(file), { disabled }) },
    ],
  });
}

/** @returns {import("./dom.js").Content} */
export function files() {
  const disabled = denied("agent", status.node);
  const header = pageHeader({
    title: "Files",
    lead: [
      `What ${status.node} writes from keys and services. `,
      status.role === "server" && [link(href("rollout"), "Rollout"), " has the files of all agents."],
    ],
    actions: action("Reload config", reloadDialog, { disabled }),
  });
  if (!status.board) return [header, card({}, empty(denied("agent", status.node, "read")))];
  const below = (prefix) => status.board.filter(({ subject }) => subject.startsWith(prefix))
    .map((entry) => ({ ...entry, name: entry.subject.slice(prefix.length) }));
  const reloads = below(RELOAD);
  return [
    header,
    card({ key: "files" }, fileTable(below(FILE).filter(({ subject }) => !subject.startsWith(RELOAD)), disabled)),
    reloads.length > 0 && card({ title: "Reload commands" }, table({
      id: "reloads",
      noun: "reload",
      rows: reloads,
      key: ({ name }) => name,
      sort: "status",
      columns: [nameColumn("Reload"), stateColumn, detailColumn],
    })),
  ];
}
