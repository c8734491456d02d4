// One service: its instances, and how clients find them.

import { live, status } from "./api.js";
import { callersAndCallees } from "./calls.js";
import { catalog, statusTotals, tick, urlSelection } from "./catalog.js";
import { h } from "./dom.js";
import { list } from "./format.js";
import { instancePage, instanceTable } from "./instances.js";
import { href } from "./route.js";
import { quote, remora } from "./shell.js";
import { card, command, link, loaded, muted, output, padded, pageHeader } from "./widgets.js";

const BUILT_IN = "Remora registers each server as this service, so that Consul's clients find them.";

/** Returns the command that queries this agent's DNS listener, if the token may see where that is. */
function dig(name) {
  const listener = status.listeners?.find((candidate) => candidate.name === "dns");
  const zone = listener && live("/v1/agent/self", "once").data?.DebugConfig?.DNSDomain;
  if (!zone) return null;
  const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(listener.address) ?? [];
  if (!port) return null;
  const server = ["0.0.0.0", "::"].includes(host) ? location.hostname.replace(/[[\]]/g, "") : host;
  const domain = `${name.replaceAll("\\", "\\\\")}.service.${zone.replace(/\.$/, "")}`;
  // Without `-q`, dig takes a name that begins with `-`, `+` or `@` for an option.
  return command(`dig ${quote(`@${server}`)} -p ${port} +short -t SRV -q ${quote(domain)}`);
}

function upstreams(name) {
  const isTarget = ({ service }) => service === name || service.endsWith(`.${name}`);
  const listeners = [...new Set(status.upstreams?.filter(isTarget).map(({ listen }) => listen))];
  const sentence = `Apps on ${status.node} reach it at ${list(listeners)}. `;
  return listeners.length > 0 && h("p", null, sentence, link(href("upstreams"), "Upstreams"));
}

function discovery(name) {
  const records = live(`/status/dns/${encodeURIComponent(name)}`, tick()).data;
  return card({ title: "Discovery", note: `SRV records that ${status.node} serves` }, padded(
    records && (records.length > 0 ? output(records.join("\n"), "SRV records") : muted("No records.")),
    dig(name),
    command(remora("lookup", [name])),
    upstreams(name)));
}

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function service({ subject: name, params }) {
  if (params.has("id")) return instancePage(name, params.get("node") ?? "", params.get("id"));
  const entry = catalog("instances", { service: name }, urlSelection("instance"));
  return [
    pageHeader({
      title: name,
      crumbs: [[href("services"), "Services"]],
      status: statusTotals("instance", entry.data),
      lead: entry.data?.rows.some(({ source }) => source === "system") && BUILT_IN,
    }),
    card({ key: "instances" }, loaded(entry, () => instanceTable(entry, "node"))),
    callersAndCallees(name),
    entry.data?.total > 0 && discovery(name),
  ];
}
