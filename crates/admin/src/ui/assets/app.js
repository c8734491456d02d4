// The frame around the pages: navigation, the age of the data, and the credential.

import { access } from "./access.js";
import { connection, follow, hasToken, status } from "./api.js";
import { callsPage, trafficPage } from "./calls.js";
import { diagnose } from "./diagnosis.js";
import { action } from "./dialog.js";
import { draw, h, onDraw, patch, svg } from "./dom.js";
import { files } from "./files.js";
import { duration } from "./format.js";
import { keys } from "./keys.js";
import { locks } from "./locks.js";
import { log } from "./log.js";
import { login, needsLogin } from "./login.js";
import { node } from "./node.js";
import { nodes } from "./nodes.js";
import { overview } from "./overview.js";
import { caller } from "./permissions.js";
import { rolloutPage } from "./rollout.js";
import { href, route } from "./route.js";
import { service } from "./service.js";
import { services } from "./services.js";
import { tokenDialog } from "./token.js";
import { upstreams } from "./upstreams.js";
import { badge, banner, empty, link, loaded, muted, pageHeader } from "./widgets.js";

/**
 * The tabs by group: path, title, page, and the outline of an icon.
 * @type {Object<string, [string, string, Function, string][]>}
 */
const GROUPS = {
  Cluster: [
    ["", "Overview", overview, "M1 8h3l2-5 4 10 2-5h3"],
    ["services", "Services", services, "M8 1.5l6 3v7l-6 3-6-3v-7zM2 4.5l6 3 6-3M8 7.5v7"],
    ["traffic", "Traffic", trafficPage, "M1 6.5h3v3H1zM12 2h3v3h-3zM12 11h3v3h-3zM4 8c5 0 3-4.5 8-4.5M4 8c5 0 3 4.5 8 4.5"],
    ["nodes", "Nodes", nodes, "M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1"],
    ["keys", "Keys", keys, "M2 11a3 3 0 1 0 6 0 3 3 0 1 0-6 0M7 9l7-7M11.5 4.5l2 2"],
    ["rollout", "Rollout", rolloutPage, "M5 1.5h8.5v10H5zM2.5 4.5v10H11M7 6.5l1.5 1.5 3-3"],
    ["locks", "Locks", locks, "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2"],
    ["access", "Access", access, "M8 1.5l5.5 2V8c0 3-2.5 5.5-5.5 6.5C5 13.5 2.5 11 2.5 8V3.5z"],
  ],
  "This agent": [
    ["upstreams", "Upstreams", upstreams, "M1 8h5l4-5h5M6 8h9M6 8l4 5h5"],
    ["files", "Files", files, "M3 1.5h6l4 4v9H3zM9 1.5v4h4"],
    ["log", "Log", log, "M2 3h12M2 6.5h8M2 10h12M2 13.5h6"],
  ],
};
const TABS = Object.values(GROUPS).flat();
const PAGES = new Map(TABS.map(([path, title, view]) => [path, { tab: path, title, view }]))
  .set("service", { tab: "services", title: "Service", view: service })
  .set("calls", { tab: "traffic", title: "Calls", view: callsPage })
  .set("node", { tab: "nodes", title: "Node", view: node });
const NOT_FOUND = {
  tab: null,
  title: "Not found",
  view: () => [pageHeader({ title: "No such page" }), empty(link(href(""), "Go to the overview"))],
};
const FAVICONS = {
  critical: "<path fill='%23c4342b' d='M2 2h12v12H2z'/>",
  warning: "<path fill='%23b87400' d='M8 1l7 13H1z'/>",
  passing: "<circle fill='%23217a52' cx='8' cy='8' r='6'/>",
};

const icon = (outline) =>
  svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: outline }));

/** Returns a level and a label for the header, and a sentence if the data cannot be trusted. */
function freshness() {
  const sinceUpdate = Date.now() - connection.updated;
  const age = (status.last_contact_ms ?? 0) + (sinceUpdate > 3000 && !document.hidden ? sinceUpdate : 0);
  const stale = `The data on this page is ${duration(age / 1000)} old.`;
  if (connection.error) {
    return ["critical", "Disconnected", `${connection.error}. ${connection.updated ? stale : ""}`];
  }
  if (!connection.updated) return ["neutral", "Connecting"];
  if (!status.synced) return ["warning", "Not synced", "This agent has not received the cluster's state yet."];
  if (age < 5000) return ["passing", "Live"];
  if (status.last_contact_ms < 5000) return ["warning", "Stale", `The agent is not responding. ${stale}`];
  return ["warning", "Stale", `This agent has no contact with a leader. ${stale}`];
}

function navigation(current, diagnosis) {
  const count = diagnosis?.count;
  const tab = ([path, title, , outline]) =>
    h("a", { href: href(path), "aria-current": path === current && "page" }, icon(outline), title,
      path === "" && count && h("b", { class: diagnosis.verdict, title: count.summary }, count.total));
  return h("nav", { "aria-label": "Pages" },
    Object.entries(GROUPS).map(([name, tabs]) => [h("span", null, name), tabs.map(tab)]));
}

/** Returns whether the listener refuses even the status, because the token is missing or invalid. */
const isLockedOut = () =>
  (!connection.updated || hasToken()) && connection.error && caller().data && needsLogin(caller().data);

function content(page, current) {
  if (isLockedOut()) return login();
  if (!connection.updated) return !connection.error && loaded({});
  return loaded(caller(), (info) => {
    if (needsLogin(info)) return login();
    try {
      return page.view(current);
    } catch (error) {
      // The frame stays usable, and the error still reaches the console.
      reportError(error);
      return banner("critical", `This page cannot be shown: ${error.message}`);
    }
  });
}

function identity() {
  const { open, valid, name } = caller().data ?? { open: true };
  if (open) return null;
  if (!hasToken()) return muted(name || "anonymous");
  return valid ? muted(name) : badge("critical", "Invalid token");
}

function render() {
  const current = route();
  const page = PAGES.get(current.page) ?? NOT_FOUND;
  const [level, label, warning] = isLockedOut() ? ["neutral", "Logged out"] : freshness();
  const diagnosis = diagnose().data;
  patch(document.getElementById("app"), h("div", { id: "app" },
    h("header", null,
      h("a", { class: "brand", href: href("") }, icon("M1 8c3-4 8-4 11 0l3-3v6l-3-3C9 12 4 12 1 8z"), "Remora"),
      h("span", { class: "agent" }, status.node && [
        link(href("node", status.node), status.node), muted(`${status.role} in ${status.datacenter}`),
      ]),
      badge(level, label),
      h("span", { class: "identity" }, identity()),
      action("Token", tokenDialog)),
    navigation(page.tab, diagnosis),
    h("main", { id: "main", tabindex: -1, key: `${current.page}/${current.rawSubject}` },
      h("div", { class: "freshness", key: "freshness" }, banner(level, warning)),
      content(page, current))));
  document.title = [current.subject || page.title, status.node, "Remora"].filter(Boolean).join(" · ");
  const shape = FAVICONS[connection.error ? "critical" : diagnosis?.verdict] ?? FAVICONS.passing;
  const url = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'>${shape}</svg>`;
  const favicon = document.getElementById("icon");
  if (favicon.getAttribute("href") !== url) favicon.setAttribute("href", url);
}

addEventListener("hashchange", () => {
  document.querySelector("dialog").close();
  render();
  // Screen readers continue with the new page.
  document.getElementById("main").focus({ preventScroll: true });
  scrollTo(0, 0);
});
onDraw(render);
// The age of the data grows while nothing arrives.
setInterval(draw, 1000);
draw();
follow();
