// ACL tokens, policies and roles.

import { createDialog, deleteDialog, editDialog, isOwnToken } from "./access-dialogs.js";
import { agentsWith, nameOf } from "./access-store.js";
import { live, status } from "./api.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { caller, denied, noLeader } from "./permissions.js";
import { href } from "./route.js";
import { remora } from "./shell.js";
import { table } from "./table.js";
import {
  badge, banner, card, command, empty, facts, link, loaded, mono, muted, output, padded, pageHeader, relativeTime,
} from "./widgets.js";

const ANONYMOUS = "00000000-0000-0000-0000-000000000002";
const BUILT_IN_POLICIES = ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];
/** Lists of thousands of tokens are not requested for each write to the cluster. */
const REFRESH_MS = 3000;

/** Reads from this agent's own state, which works without a leader. */
const read = (path) => live(`/v1/acl/${path}?stale`, status.index, { every: REFRESH_MS });

/** Returns the labels of what a token or a role grants, each with its URL if it has a page. */
const grants = (holder) => [
  ...(holder.Policies ?? []).map(({ ID, Name }) => [Name, href("access", ID)]),
  ...(holder.Roles ?? []).map(({ Name }) => [`role: ${Name}`]),
  ...(holder.ServiceIdentities ?? []).map(({ ServiceName }) => [`service: ${ServiceName}`]),
  ...(holder.NodeIdentities ?? []).map(({ NodeName }) => [`node: ${NodeName}`]),
  ...(holder.TemplatedPolicies ?? []).map((link) => [`${link.TemplateName} ${link.TemplateVariables?.name ?? ""}`.trim()]),
];
const grantLabels = (holder) => grants(holder).map(([label]) => label);
const grantColumn = {
  title: "Rights",
  cell: (holder) => h("span", { class: "tags" },
    grants(holder).map(([label, url]) => h(url ? "a" : "span", { class: "tag", href: url }, label)),
    grants(holder).length === 0 && muted("none")),
};
const descriptionColumn = { title: "Description", kind: "wide", cell: ({ Description }) => Description };
const hasPolicy = (holder, id) => holder.Policies?.some(({ ID }) => ID === id);

function revokeBlocker(token) {
  if (token.AccessorID === ANONYMOUS) return "The anonymous token is built in";
  if (isOwnToken(token)) return "This page uses the token, and a token cannot revoke itself";
  return noLeader();
}

const createAction = (kind) =>
  !denied("acl") && action(`New ${kind}`, () => createDialog(kind), { primary: true, disabled: noLeader() });

function itemActions(kind, item) {
  if (denied("acl")) return null;
  if (BUILT_IN_POLICIES.includes(item.ID)) return muted("built in");
  const verb = kind === "token" ? "Revoke" : "Delete";
  const disabled = kind === "token" ? revokeBlocker(item) : noLeader();
  return [
    action("Edit", () => editDialog(kind, item), { disabled: noLeader() }),
    action(verb, () => deleteDialog(kind, item, verb), { danger: true, disabled }),
  ];
}

const tokenTable = (rows) => table({
  noun: "token",
  rows,
  key: ({ AccessorID }) => AccessorID,
  sort: "token",
  search: (token) => [token.Description, token.AccessorID, ...grantLabels(token)],
  empty: "No token has this policy directly.",
  columns: [
    {
      title: "Token",
      kind: "wide",
      sort: nameOf,
      cell: (token) => [
        h("b", null, token.Description), " ", isOwnToken(token) && badge("neutral", "in use here"),
        h("div", null, muted(mono(token.AccessorID))),
      ],
    },
    grantColumn,
    { title: "Created", sort: (token) => token.CreateIndex, cell: (token) => relativeTime(token.CreateTime) },
    {
      title: "Expires",
      kind: "nowrap",
      sort: ({ ExpirationTime: time }) => (time ? Date.parse(time) : Infinity),
      cell: ({ ExpirationTime: time }) => (time ? relativeTime(time) : muted("no expiry")),
    },
    { cell: (token) => itemActions("token", token) },
  ],
});

const policyTable = (rows) => table({
  id: "policies",
  noun: "policy",
  nouns: "policies",
  rows,
  key: ({ ID }) => ID,
  sort: "policy",
  search: ({ Name, Description }) => [Name, Description],
  columns: [
    { title: "Policy", sort: ({ Name }) => Name, cell: ({ ID, Name }) => link(href("access", ID), Name) },
    descriptionColumn,
    { cell: (policy) => itemActions("policy", policy) },
  ],
});

const roleTable = (rows) => table({
  id: "roles",
  noun: "role",
  rows,
  key: ({ ID }) => ID,
  sort: "role",
  search: (role) => [role.Name, role.Description, ...grantLabels(role)],
  empty: "There are no roles.",
  columns: [
    { title: "Role", sort: ({ Name }) => Name, cell: ({ Name }) => h("b", null, Name) },
    descriptionColumn,
    grantColumn,
    { cell: (role) => itemActions("role", role) },
  ],
});

function policyPage(id) {
  const crumbs = [[href("access"), "Access"]];
  const policies = read("policies").data;
  if (policies && !policies.some(({ ID }) => ID === id)) {
    return [pageHeader({ title: "Policy", crumbs }), card({}, empty("This policy does not exist."))];
  }
  const entry = read(`policy/${encodeURIComponent(id)}`);
  const actions = entry.data && itemActions("policy", entry.data);
  return [
    pageHeader({ title: entry.data?.Name ?? "Policy", crumbs, lead: entry.data?.Description, actions }),
    loaded(entry, ({ Rules, Datacenters }) => [
      card({ title: "Rules" },
        Rules.trim() ? padded(output(Rules.trim(), "Rules")) : empty("This policy has no rules."),
        facts([["Datacenters", Datacenters?.join(", ") || "all"], ["ID", mono(id)]])),
      agentsWith(id).length > 0 && card({ title: "Edges and relays" }, padded(agentsWith(id).join(", "))),
      card({ title: "Tokens" }, loaded(read("tokens"), (tokens) =>
        tokenTable(tokens.filter((token) => hasPolicy(token, id))))),
    ]),
  ];
}

const withoutAcls = (hasUsers) => [
  banner("warning", hasUsers
    ? "ACLs are disabled. etcd users protect the keys, but every client can change the catalog."
    : "ACLs are disabled: every client that reaches an agent can read and change everything."),
  card({ title: "Enable ACLs" }, padded(
    h("p", null, "On a server, enable ACLs and create the first token. From then on, clients need tokens."),
    command(remora("acl enable")),
    command(remora("acl bootstrap")))),
];

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function access({ subject }) {
  const { acls, users } = caller().data;
  if (!acls) return [pageHeader({ title: "Access" }), withoutAcls(users)];
  const reason = denied("acl", "", "read");
  if (reason) return [pageHeader({ title: "Access" }), card({}, empty(reason))];
  if (subject) return policyPage(subject);
  return [
    pageHeader({ title: "Access", lead: denied("acl") && `Read-only. ${denied("acl")}` }),
    card({ title: "Tokens", actions: createAction("token") }, loaded(read("tokens"), tokenTable)),
    card({ title: "Policies", actions: createAction("policy") }, loaded(read("policies"), policyTable)),
    card({ title: "Roles", actions: createAction("role") }, loaded(read("roles"), roleTable)),
  ];
}
