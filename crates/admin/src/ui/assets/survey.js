// What the pages about all agents share: their requests, and the agents that have not answered.

import { live } from "./api.js";
import { number } from "./format.js";
import { serverOnly } from "./permissions.js";
import { href } from "./route.js";
import { table } from "./table.js";
import { badge, banner, card, link, loaded } from "./widgets.js";

/** @typedef {import("./dom.js").Content} Content */

const LEVELS = {
  failed: "critical",
  unreachable: "warning",
  not_reported: "neutral",
  stopped: "neutral",
  pending: "warning",
};

/** The server asks for longer pauses in a larger cluster. */
let refreshMs = 2000;
let version = 0;

/**
 * Returns the latest response of a route under `/status/cluster/`. Each request may make every agent
 * answer, so a hidden tab sends no new ones.
 * @type {(route: string, params?: Object<string, string>) => import("./api.js").Entry}
 */
export function surveyed(route, params = {}) {
  if (!document.hidden) version = Date.now();
  const path = `/status/cluster/${route}?${new URLSearchParams({ ...params, stale: "" })}`;
  const entry = live(path, version, { every: refreshMs });
  refreshMs = entry.data?.agents.refresh_ms ?? refreshMs;
  return entry;
}

/** @type {(route: string, params: Object<string, string>, render: (data: any) => Content) => Content} */
export function withSurvey(route, params, render) {
  const reason = serverOnly();
  return reason ? banner("neutral", `${reason}. Open the web UI of a server.`) : loaded(surveyed(route, params), render);
}

/** @type {(agents: {complete: boolean}) => string | undefined} Why rows may be missing. */
export const hiddenAgents = ({ complete }) =>
  complete ? undefined : "Not permitted to see everything: that needs agent:read, node:read and service:read for all.";

/** @type {(omitted: number) => string | false} The note of a card whose table the server has cut. */
export const omissionNote = (omitted) => omitted > 0 && `The worst. ${number(omitted)} more are not listed.`;

/** @type {import("./table.js").Column[]} For agents that lack a file, or have not answered. */
export const AGENT_COLUMNS = [
  { title: "Node", sort: ({ node }) => node, cell: ({ node }) => link(href("node", node), node) },
  {
    title: "State",
    sort: ({ state }) => Object.keys(LEVELS).indexOf(state),
    cell: ({ state }) => badge(LEVELS[state], state.replace("_", " ")),
  },
  { title: "Cause", kind: "wide", cell: ({ cause }) => cause },
];

/** @type {(agents: Object) => number} The agents that have not answered. */
export const countUnknown = ({ unreachable, not_reported, stopped }) => unreachable + not_reported + stopped;

/** @type {(agents: Object, nouns: string) => Content} Lists the agents whose `nouns` are unknown. */
export function missingAgents(agents, nouns) {
  const { missing } = agents;
  const omitted = countUnknown(agents) - missing.length;
  const note = [`Their ${nouns} are unknown. `, omissionNote(omitted)];
  return missing.length > 0 && card({ title: "Agents without an answer", note },
    table({ id: "missing", noun: "agent", rows: missing, key: ({ node }) => node, columns: AGENT_COLUMNS }));
}
