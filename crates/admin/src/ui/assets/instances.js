// The table of instances, and the page of one instance.

import { instanceActions } from "./catalog-actions.js";
import { catalog, cause, checksCard, metaTags, pagedTable, statusBadge } from "./catalog.js";
import { h } from "./dom.js";
import { hiddenBy } from "./permissions.js";
import { href } from "./route.js";
import { table } from "./table.js";
import { banner, card, empty, facts, link, loaded, mono, muted, pageHeader, tags } from "./widgets.js";

const MAX_TAGS = 4;
const SOURCES = {
  config: "The agent's config file",
  api: "The agent's API",
  catalog: "The catalog API",
  system: "Remora itself",
};

function endpoint({ address, port, socket }) {
  if (socket) return `unix:${socket}`;
  if (!port) return address;
  return /^[\da-f:.]*:[\da-f:.]*$/i.test(address) ? `[${address}]:${port}` : `${address}:${port}`;
}

const linkTo = (page, name) => link(href(page, name), name);

const nameCell = ({ service, node, id, checks }) =>
  [link(href("service", service, { node, id }), id), cause(checks)];

function labelsCell({ tags: names, meta }) {
  const labels = [names.length > 0 && tags(names, MAX_TAGS), metaTags(meta, MAX_TAGS)];
  return labels.some(Boolean) && h("span", { class: "labels" }, labels);
}

const weightText = ({ passing, warning }) => `${passing} passing, ${warning} warning`;

const weightCell = ({ weights }) =>
  h("span", { title: weightText(weights) },
    weights.passing, weights.warning !== weights.passing && muted(` / ${weights.warning}`));

/**
 * @param {import("./api.js").Entry} entry A loaded `catalog("instances", …)`.
 * @param {"node" | "service"} other The column in which the instances differ.
 * @returns {Node}
 */
export const instanceTable = (entry, other) =>
  table({
    ...pagedTable(entry),
    noun: "instance",
    key: ({ node, id }) => JSON.stringify([node, id]),
    columns: [
      { title: "Instance", sort: true, cell: nameCell },
      { title: "Status", sort: true, cell: (instance) => statusBadge(instance.status) },
      { title: other === "node" ? "Node" : "Service", sort: true, cell: (row) => linkTo(other, row[other]) },
      { title: "Address", sort: true, kind: "nowrap", cell: (instance) => mono(endpoint(instance)) },
      { title: "Tags, meta", cell: labelsCell },
      { title: "Weight", sort: true, kind: "number", cell: weightCell },
      { cell: instanceActions },
    ],
    empty: "No instance is registered.",
    hidden: hiddenBy("service"),
  });

const details = (instance) => [
  banner("warning", instance.agent === "unreachable"
    && `The agent on ${instance.node} is unreachable, so the results of its checks may be out of date.`),
  card({ key: "facts" }, facts([
    ["Service", linkTo("service", instance.service)],
    ["Node", linkTo("node", instance.node)],
    ["Address", mono(endpoint(instance))],
    ["Weights", weightText(instance.weights)],
    ["Registered by", SOURCES[instance.source]],
    ["Tags", instance.tags.length > 0 && tags(instance.tags)],
  ])),
  Object.keys(instance.meta).length > 0 && card({ title: "Meta" }, facts(Object.entries(instance.meta)
    .map(([key, value]) => [key, mono(value)]))),
  checksCard(instance.checks, instance.node),
];

/** @type {(service: string, node: string, id: string) => import("./dom.js").Content} */
export function instancePage(service, node, id) {
  const entry = catalog("instances", { node, id });
  const instance = entry.data?.rows[0];
  const hidden = hiddenBy("service");
  const absent = hidden
    ? banner("warning", `The instance does not exist or is hidden. ${hidden}`)
    : card({}, empty(`No instance ${id} is registered on ${node}.`));
  return [
    pageHeader({
      title: id,
      crumbs: [[href("services"), "Services"], [href("service", service), service]],
      status: instance && statusBadge(instance.status),
      actions: instance && instanceActions(instance),
    }),
    loaded(entry, () => (instance ? details(instance) : absent)),
  ];
}
