// The overview: the verdict, key figures, traffic, problems under their causes, and recent changes.

import { live, status } from "./api.js";
import { describeStatus } from "./catalog.js";
import { chart, chartRow, rates, traffic } from "./charts.js";
import { diagnose } from "./diagnosis.js";
import { h, svg } from "./dom.js";
import { bytes, duration, number, plural } from "./format.js";
import { hiddenBy } from "./permissions.js";
import { href, setParams } from "./route.js";
import { forThisAgent } from "./shell.js";
import {
  badge, banner, button, card, command, empty, healthBar, link, loaded, muted, output, pageHeader,
  relativeTime, tiles,
} from "./widgets.js";

/** The changes that are listed until the user asks for all. */
const FIRST_CHANGES = 8;
const QUOTA_WARNING = 0.8;
const QUOTA_FULL = 0.98;
/** The fields of `status.storage`, with their labels and what happens at their maximum. */
const METERS = [
  ["catalog", "Catalog", "registrations fail"],
  ["history", "History", "the oldest is compacted"],
  ["disk", "Disk", "this server stores no writes"],
  ["replica", "This agent", "replication stops"],
];

/** Follows each diagnosis, so that the tiles and the problems describe the same moment. */
const polled = (path) => live(path, diagnose().data);

/** A figure with a smaller remark, such as "2 of 3 alive". */
const figure = (value, remark) => [value, " ", h("small", null, remark)];

/** Returns a level and a sentence for what the next failure of a server would do. */
function tolerance(alive, voters) {
  const spare = alive - Math.floor(voters / 2) - 1;
  if (spare < 0) return ["critical", `Writes fail until ${Math.floor(voters / 2) + 1} servers are alive and store entries`];
  if (!status.leader) return ["critical", "No leader: writes fail"];
  if (voters === 1) return ["neutral", "If this one server fails, writes fail"];
  if (spare === 0) return ["warning", "If one more server fails, writes fail"];
  return ["passing", `Writes continue if ${plural(spare, "server fails", "servers fail")}`];
}

function quorumTile() {
  const { members, voters, leader } = status;
  const tile = { label: "Quorum", url: href("nodes") };
  const known = members.filter(({ id }) => voters.includes(id));
  if (voters.length === 0) return { ...tile, value: "Unknown", detail: "No contact with a server yet" };
  if (status.role !== "server" && !status.upstream) {
    return { ...tile, value: "Unknown", detail: "This agent has no connection to a server" };
  }
  if (known.length < voters.length) {
    const value = leader ? figure(voters.length, voters.length === 1 ? "voter" : "voters") : "No leader";
    return { ...tile, value, detail: hiddenBy("node") };
  }
  const alive = known.filter((member) => member.alive).length;
  const [level, sentence] = tolerance(known.filter((member) => member.alive && !member.fault).length, voters.length);
  const leaderName = known.find(({ id }) => id === leader)?.name;
  return {
    ...tile,
    label: leaderName ? `Quorum · leader: ${leaderName}` : tile.label,
    value: figure(alive, `of ${plural(voters.length, "server")} alive`),
    detail: [
      healthBar({ passing: alive, critical: voters.length - alive }),
      h("span", { class: `remark ${level}` }, sentence),
    ],
  };
}

/** A tile that counts the services or the nodes by status, as their pages do. */
function catalogTile(label, resource) {
  const tile = { label, url: href(`${resource}s`) };
  const { data, error } = polled(`/status/catalog/${resource}s?limit=1`);
  const hidden = hiddenBy(resource);
  if (!data) return { ...tile, value: "–", detail: error?.message };
  if (hidden && data.total === 0) return { ...tile, value: "–", detail: hidden };
  const { passing = 0, left = 0, ...others } = data.statuses;
  const total = data.total - left;
  const levelOf = (name) => (name === "unreachable" ? "critical" : name);
  const remarks = Object.entries(others).map(([name, count]) =>
    h("span", { class: `remark ${levelOf(name)}` }, describeStatus(resource, name, count)));
  const critical = (others.critical ?? 0) + (others.unreachable ?? 0);
  return {
    ...tile,
    value: figure(number(passing), `of ${number(total)} ${hidden ? "visible " : ""}passing`),
    detail: [
      healthBar({ ...others, passing, critical }),
      remarks.length > 0 ? remarks : total > 0 ? "All passing" : "None registered",
    ],
  };
}

function quotaTile() {
  const { size, keys, holds_all_keys, storage } = status;
  const quota = storage?.live?.max ?? status.quota;
  const tile = { label: "Quota", url: href("keys") };
  if (!holds_all_keys) return { ...tile, value: "–", detail: "This edge holds only some keys" };
  if (!quota) return { ...tile, value: bytes(size), detail: plural(keys, "key") };
  const share = size / quota;
  const level = share >= QUOTA_FULL ? "critical" : share > QUOTA_WARNING ? "warning" : "passing";
  const percent = `${Math.floor(100 * share)}%`;
  return {
    ...tile,
    value: figure(percent, `of ${bytes(quota)} used`),
    detail: [
      svg("svg", { class: `meter ${level}`, "aria-hidden": "true" },
        svg("rect", { width: `${Math.min(100, Math.ceil(100 * share))}%`, height: "100%" })),
      level === "passing"
        ? `${bytes(size)} in ${plural(keys, "key")}`
        : h("span", { class: `remark ${level}` }, "Writes fail at 100%"),
    ],
  };
}

function storageCard() {
  const rows = METERS.filter(([name]) => status.storage?.[name]).map(([name, label, effect]) => {
    const { used, max } = status.storage[name];
    return h("li", { class: "entry", key: name },
      h("strong", null, label), h("div", null, `${bytes(used)} of ${bytes(max)}`), muted(`When full, ${effect}`));
  });
  if (status.backup_age_s !== undefined) {
    rows.push(h("li", { class: "entry", key: "backup" },
      h("strong", null, "Last backup"), h("div", null, `${duration(status.backup_age_s)} ago`)));
  }
  return rows.length > 0 && card({ title: "Storage" }, h("ul", { class: "entries storage" }, rows));
}

function charts(history) {
  const rateChart = (title, counts, label = "Requests") =>
    chart(history, { title, unit: `${label.toLowerCase()}/s`, series: rates(history, counts, label) });
  return chartRow(
    rateChart("HTTP and gRPC API", history.api),
    rateChart("DNS", history.dns, "Queries"),
    rateChart("Upstreams", history.all_upstreams));
}

function problemUrl({ kind, name }) {
  if (kind === "service" || kind === "node") return href(kind, name);
  if (kind === "upstream") return href("upstreams", name);
  return href({ cluster: "nodes", file: "files", quota: "keys" }[kind] ?? "log");
}

const omission = (count) => count > 0 && h("li", { class: "muted" }, `and ${number(count)} more`);

function problem(item) {
  const { level, kind, name, summary, advice, since, effects, omitted } = item;
  return h("li", { class: "problem", key: `${kind} ${name} ${summary}` },
    h("div", { class: "entry" },
      badge(level),
      h("div", null, link(problemUrl(item), name === kind ? kind : [muted(kind), " ", name]), ": ", summary),
      since && muted(relativeTime(since))),
    item.output && output(item.output, `Output of ${name}`),
    // A command without advice only shows what the link leads to.
    advice && h("details", null,
      h("summary", null, "What to do"),
      h("p", null, advice.split(/`(.*?)`/).map((part, at) => (at % 2 ? h("code", null, part) : part))),
      item.command && command(forThisAgent(item.command))),
    effects.length > 0 && h("ul", { class: "effects", "aria-label": `Caused by ${name}` },
      effects.map(problem),
      omission(omitted)));
}

function problems({ problems: items, complete, omitted }) {
  return [
    !complete && banner("warning", "Not permitted to see everything, so problems may be missing here."),
    items.length > 0
      ? h("ul", { class: "entries" }, items.map(problem), omission(omitted))
      : empty(complete ? "This agent sees no problems." : "No problem is visible to you."),
  ];
}

function change({ at, node, service, id, from, to, output: text }) {
  const subject = service ? link(href("service", service), service) : link(href("node", node), node);
  const event = !from ? "registered" : !to ? "deregistered" : `changed from ${from} to ${to}`;
  return h("li", null,
    h("div", { class: "entry" },
      to ? badge(to) : badge("neutral", "removed"),
      h("div", null, subject, " ", muted(service && id !== service && `(${id}) `, event, service && ` on ${node}`), text && h("small", null, text)),
      muted(relativeTime(at))));
}

function changesCard(showsAll) {
  const changes = polled("/status/changes");
  const count = changes.data?.length ?? 0;
  const toggle = () => setParams({ changes: showsAll ? "" : "all" });
  const actions = count > FIRST_CHANGES && button(showsAll ? "Show fewer" : `Show all ${count}`, toggle);
  const hidden = hiddenBy("service");
  return card({ title: "Recent changes", actions }, loaded(changes, (items) =>
    count > 0
      ? h("ul", { class: "entries changes" }, items.slice(0, showsAll ? count : FIRST_CHANGES).map(change))
      : empty(hidden ?? "No health has changed since this agent started.")));
}

function linkEntry({ datacenter, state, age_ms, error, services }) {
  const level = state === "expired" ? "critical" : state === "current" && !error ? "passing" : "warning";
  return h("li", { key: datacenter },
    h("div", { class: "entry" },
      badge(level, state),
      h("div", null, datacenter, " ", muted(plural(services, "service")), error && h("small", null, error)),
      age_ms > 0 && muted(`no contact for ${duration(age_ms / 1000)}`)));
}

function verdictBadge({ verdict, complete, count }) {
  if (count) return badge(verdict, count.summary);
  return verdict === "passing" && !complete ? badge("neutral", "partial view") : badge(verdict);
}

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function overview({ params }) {
  const diagnosis = diagnose();
  const { data } = diagnosis;
  return [
    pageHeader({
      title: data?.headline ?? "Overview",
      status: data && verdictBadge(data),
      lead: `The cluster as ${status.node} sees it, and the traffic of this agent.`,
    }),
    h("div", { class: "key-figures", key: "figures" },
      tiles([quorumTile(), catalogTile("Services", "service"), catalogTile("Nodes", "node"), quotaTile()])),
    loaded(traffic(), charts),
    h("div", { class: "findings", key: "findings" },
      card({ title: "Problems", note: data?.count && `${data.count.total}, causes first` },
        loaded(diagnosis, problems)),
      changesCard(params.get("changes") === "all")),
    storageCard(),
    status.links?.length > 0 && card({ title: "Linked datacenters" },
      h("ul", { class: "entries changes" }, status.links.map(linkEntry))),
  ];
}
