// The list of services.

import { catalog, instanceHealth, pagedTable, statusBadge, statusTotals, urlSelection } from "./catalog.js";
import { number } from "./format.js";
import { hiddenBy } from "./permissions.js";
import { href } from "./route.js";
import { table } from "./table.js";
import { card, link, loaded, pageHeader, relativeTime, tags } from "./widgets.js";

const MAX_TAGS = 5;

const changeCell = ({ changed }) => changed && relativeTime(changed);

const serviceTable = (entry) =>
  table({
    ...pagedTable(entry),
    noun: "service",
    key: ({ name }) => name,
    columns: [
      { title: "Service", sort: true, cell: ({ name }) => link(href("service", name), name) },
      { title: "Status", sort: true, cell: (row) => statusBadge(row.status) },
      { title: "Instances", sort: true, kind: "nowrap", cell: instanceHealth },
      { title: "Nodes", sort: true, kind: "number", cell: (row) => number(row.nodes) },
      { title: "Tags", cell: (row) => row.tags.length > 0 && tags(row.tags, MAX_TAGS) },
      { title: "Last change", id: "changed", sort: true, cell: changeCell },
    ],
    empty: "No service is registered.",
    hidden: hiddenBy("service"),
  });

/** @returns {import("./dom.js").Content} */
export function services() {
  const entry = catalog("services", {}, urlSelection("service"));
  return [
    pageHeader({ title: "Services", status: statusTotals("service", entry.data) }),
    card({ key: "services" }, loaded(entry, () => serviceTable(entry))),
  ];
}
