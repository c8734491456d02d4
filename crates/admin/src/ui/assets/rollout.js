// The rendered files of all agents: how many have the current version, and why the others do not.

import { h } from "./dom.js";
import { number, plural } from "./format.js";
import { toText } from "./key-bytes.js";
import { serverOnly } from "./permissions.js";
import { href } from "./route.js";
import { remora } from "./shell.js";
import { AGENT_COLUMNS, countUnknown, hiddenAgents, missingAgents, omissionNote, withSurvey } from "./survey.js";
import { table } from "./table.js";
import { badge, banner, card, command, healthBar, link, mono, muted, padded, pageHeader } from "./widgets.js";

/** @typedef {import("./dom.js").Content} Content */

/** A file is known to be current only if every agent has answered: any other may have it too. */
function stateBadge({ pending, failed }, agents) {
  if (failed > 0) return badge("critical", `${number(failed)} failed`);
  if (pending > 0) return badge("warning", `${number(pending)} pending`);
  const unknown = countUnknown(agents);
  return unknown > 0 ? badge("neutral", `${plural(unknown, "agent")} unknown`) : badge("passing", "current");
}

const fileTable = ({ files, agents }, empty) =>
  table({
    id: "files",
    noun: "file",
    rows: files,
    key: ({ file }) => file,
    search: ({ file }) => [file],
    empty,
    hidden: hiddenAgents(agents),
    columns: [
      {
        title: "File",
        kind: "wide",
        sort: ({ file }) => file,
        cell: ({ file, uses_key }) =>
          [link(href("rollout", file), mono(file)), uses_key === false && muted(" may use this key")],
      },
      {
        title: "Status",
        sort: ({ failed, pending }) => (failed > 0 ? 0 : pending > 0 ? 1 : 2),
        cell: (row) => stateBadge(row, agents),
      },
      {
        title: "Current",
        kind: "nowrap",
        sort: ({ current }) => current,
        cell: ({ current, pending, failed }) => h("span", { class: "share" },
          healthBar({ passing: current, warning: pending, critical: failed }),
          `${number(current)} of ${plural(current + pending + failed, "agent")}`),
      },
    ],
  });

function outdatedCard({ files, total }) {
  const rows = files.flatMap(({ file, outdated }) => outdated.map((agent) => ({ file, ...agent })));
  const note = omissionNote(total.pending + total.failed - rows.length);
  return rows.length > 0 && card({ title: "Not current", note }, table({
    id: "outdated",
    noun: "file",
    rows,
    key: ({ file, node }) => JSON.stringify([file, node]),
    search: ({ file, node, cause }) => [file, node, cause],
    columns: [{ title: "File", kind: "wide", sort: ({ file }) => file, cell: ({ file }) => mono(file) }, ...AGENT_COLUMNS],
  }));
}

/** @type {(route: import("./route.js").Route) => Content} */
export function rolloutPage({ subject: file }) {
  return [
    pageHeader({
      title: file || "Rollout",
      crumbs: file && [[href("rollout"), "Rollout"]],
      lead: "The rendered files of all agents. One is current if it has every write, and its reload has succeeded.",
    }),
    withSurvey("files", file ? { file } : {}, (data) => [
      !data.confirmed && banner("warning", "This server reaches no quorum, so it may lack the latest writes."),
      card({ title: "Files", note: omissionNote(data.omitted) }, fileTable(data, "No agent has reported such a file.")),
      outdatedCard(data),
      missingAgents(data.agents, "files"),
      data.files.length > 0 && card({ title: "Wait in a pipeline" }, padded(command(remora("files", [], { wait: true, file })))),
    ]),
  ];
}

/** @type {(key: import("./key-bytes.js").Bytes) => Content} The card for the page of a key. */
export function filesOfKey(key) {
  const name = toText(key);
  // Templates name their keys as text.
  if (serverOnly() || name === null) return null;
  return card({ title: "Files that use this key" },
    withSurvey("files", { key: name }, (data) => fileTable(data, "No agent has reported such a file.")));
}
