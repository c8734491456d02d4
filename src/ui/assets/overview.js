// What is wrong, worst first, and what has changed.

import { link, live, status } from "./api.js";
import { duration, h, plural, since, state } from "./dom.js";

const ORDER = ["critical", "warning"];

let seen = { index: -1, at: 0 };

/** Changes with the index, and once more later: the agent records changes of health once a second. */
function recorded() {
  if (seen.index !== status.index) seen = { index: status.index, at: Date.now() };
  return `${seen.index} ${Date.now() - seen.at > 2000}`;
}

/** The health of all services, as this agent knows it. */
export const summaries = () => live("/status/services", recorded());

export const total = (service) =>
  service.passing + service.warning + service.critical + service.maintenance;

/** How a service is: critical without a healthy instance, warning if any instance is not well. */
export function level({ passing, warning, critical, maintenance }) {
  if (passing + warning === 0) return critical ? "critical" : "maintenance";
  return critical || warning ? "warning" : "passing";
}

/** The page that belongs to a subject of the status board. */
function page(subject) {
  const part = subject.split("/")[0];
  return { files: "files", proxy: "upstreams", upstreams: "upstreams" }[part] ?? "nodes";
}

function ofServices(rows) {
  return rows.flatMap((row) => {
    const how = level(row);
    if (how === "passing") return [];
    const of = `of ${plural(total(row), "instance")}`;
    const text = {
      critical: total(row) === 1 ? "no healthy instance" : `none ${of} is healthy`,
      maintenance: "every instance is in maintenance",
      warning: row.critical ? `${row.critical} ${of} failed` : `${row.warning} ${of} warn`,
    }[how];
    const severity = how === "critical" ? "critical" : "warning";
    const href = `#/service/${encodeURIComponent(row.name)}`;
    return [{ level: severity, title: row.name, text, href, at: row.changed }];
  });
}

function ofCluster() {
  const found = [];
  const silent = (status.members ?? []).filter((member) => !member.alive && !member.left).map(({ name }) => name);
  const board = status.board ?? [];
  const add = (level, title, text) => found.push({ level, title, text, href: "#/nodes" });
  if (!status.board) {
    const text = "this page shows only a part of what is wrong; a token with agent:read shows the rest";
    found.push({ level: "warning", title: "No permission", text, href: "#/access" });
  }
  if (!status.leader) add("critical", "No leader", "writes fail; lookups are answered from memory");
  if (silent.length && !board.some(({ subject }) => subject === "cluster/members")) {
    const more = silent.length > 8 ? ` and ${silent.length - 8} more` : "";
    add("warning", plural(silent.length, "silent agent"), silent.slice(0, 8).join(", ") + more);
  }
  if (status.quota && status.size > status.quota * 0.8) {
    const share = Math.floor((100 * status.size) / status.quota);
    add("warning", "Quota", `keys take ${share} % of the quota; writes fail at 100 %`);
  }
  return found;
}

/** Everything that needs a look, worst first. */
export function problems() {
  if (!link.heard) return [];
  const services = ofServices(summaries().data ?? []);
  const named = new Set(services.map(({ title }) => `proxy/${title}`));
  const board = (status.board ?? []).filter((entry) => entry.level !== "ok" && !named.has(entry.subject));
  const reported = board.map(({ subject, level, text, for_s }) => ({
    level: level === "failed" ? "critical" : "warning",
    title: subject.replace(/^(files|proxy)\//, "").replace(/^reload\//, "reload: "),
    text,
    seconds: for_s,
    href: `#/${page(subject)}`,
  }));
  const all = [...ofCluster(), ...services, ...reported];
  return all.sort((a, b) => ORDER.indexOf(a.level) - ORDER.indexOf(b.level));
}

/** How many servers vote, and how many of them may still fail. */
export function cluster() {
  const { members = [], voters = [], leader } = status;
  const name = (id) => members.find((member) => member.id === id)?.name ?? `server ${id}`;
  const answer = voters.filter((id) => members.find((member) => member.id === id)?.alive).length;
  const spare = answer - Math.floor(voters.length / 2) - 1;
  const counted = members.some(({ id }) => voters.includes(id));
  if (leader && !counted) return `A server leads; voting servers: ${voters.length}.`;
  if (!leader) return `No server leads. ${answer} of ${plural(voters.length, "voting server")} answer.`;
  const led = `${name(leader)} leads; ${answer} of ${plural(voters.length, "voting server")} answer.`;
  if (voters.length === 1) return `${name(leader)} is the only server that votes: if it stops, writes fail.`;
  return spare > 0
    ? `${led} Writes go on if ${plural(spare, "more server")} ${spare === 1 ? "fails" : "fail"}.`
    : `${led} If one more fails, writes fail, too.`;
}

function headline(found) {
  const [failed, odd] = ORDER.map((level) => found.filter((one) => one.level === level).length);
  if (failed + odd === 0) return state("passing", "All is well");
  return [
    failed > 0 && state("critical", `${plural(failed, "thing")} failed`), " ",
    odd > 0 && (failed ? h("small", null, state("warning", `${odd} more to look at`)) : state("warning", `${plural(odd, "thing")} to look at`)),
  ];
}

const problem = ({ level, title, text, href, at, seconds }) =>
  h("li", { key: `${href} ${title}` },
    h("a", { class: "row", href },
      state(level, level === "critical" ? "failed" : "look"),
      h("span", { class: "what" }, h("b", null, title), " ", h("span", null, text)),
      h("span", { class: "when" }, at ? since(at) : seconds != null && duration(seconds))));

function change({ at, node, service, id, from, to, output }) {
  const about = service || `node ${node}`;
  const href = service ? `#/service/${encodeURIComponent(service)}` : "#/nodes";
  const what = !from ? "registered" : !to ? "deregistered" : "";
  return h("li", { key: `${at} ${node} ${service} ${id} ${to}` },
    h("a", { class: "row", href },
      to ? state(to) : state("gone", "gone"),
      h("span", { class: "what" }, h("b", null, about), " ",
        h("span", null, [service && `${id} on ${node}`, what, output].filter(Boolean).join(" · "))),
      h("span", { class: "when" }, since(at))));
}

export function overview() {
  const found = problems();
  const changes = live("/status/changes", recorded());
  return [
    h("h1", null, headline(found)),
    h("p", { class: "lead" }, cluster()),
    found.length > 0 && h("ul", { class: "rows" }, found.map(problem)),
    h("h2", null, "Last changes"),
    changes.data?.length
      ? h("ul", { class: "rows" }, changes.data.map(change))
      : h("p", { class: "quiet" }, changes.error?.message ?? "The health of no service has changed since this agent started."),
  ];
}
