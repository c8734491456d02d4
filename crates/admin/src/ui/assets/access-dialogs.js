// The dialogs that create, edit and delete ACL policies, roles and tokens.

import { rulesEditor } from "./access-rules.js";
import { agentsWith, idOf, nameOf, pathOf, readLatest, updater } from "./access-store.js";
import { json, request } from "./api.js";
import { h } from "./dom.js";
import { list, plural } from "./format.js";
import { caller } from "./permissions.js";
import { href, route } from "./route.js";
import { curl } from "./shell.js";
import { banner, command, padded, searchBox } from "./widgets.js";

/** @typedef {import("./access-store.js").Kind} Kind */
/** @typedef {import("./dialog.js").Dialog} Dialog */

const EXPIRY = [["1h", "In 1 hour"], ["24h", "In 24 hours"], ["", "No expiry"]];
/** A longer list of checkboxes scrolls, and gets a search. */
const VISIBLE_CHOICES = 6;

/** @type {(token: Object) => boolean} */
export const isOwnToken = (token) => token.AccessorID === caller().data?.accessor;

const textField = (item, name) => ({ name, label: name, value: item[name], required: name === "Name" });

/** Returns checkboxes for the `Policies` or `Roles` of a holder, and a function that reads them. */
async function linkPicker(holder, title) {
  const linked = new Set(holder[title]?.map(idOf));
  const choices = (await json("GET", `/v1/acl/${title.toLowerCase()}`)).map(({ ID, Name }) => ({ ID, Name }));
  choices.sort((a, b) => Number(linked.has(b.ID)) - Number(linked.has(a.ID)) || a.Name.localeCompare(b.Name));
  const labels = choices.map(({ ID, Name }) =>
    h("label", null, h("input", { type: "checkbox", checked: linked.has(ID) }), Name));
  const search = searchBox(`Search ${title.toLowerCase()}`, "", (query) => {
    for (const label of labels) label.hidden = !label.textContent.toLowerCase().includes(query.toLowerCase());
  });
  // Enter in the search must not submit the dialog.
  const onkeydown = (event) => event.key !== "Enter" || event.target !== search;
  return {
    field: choices.length > 0 && h("fieldset", { class: "choices", onkeydown },
      h("legend", null, title), choices.length > VISIBLE_CHOICES && search, h("div", null, labels)),
    read: () => choices.filter((_, at) => labels[at].control.checked),
  };
}

function policyForm(policy) {
  const rules = rulesEditor(policy.Rules ?? "");
  return {
    text: "The rules apply at once to every token and role that has this policy.",
    fields: [textField(policy, "Name"), textField(policy, "Description"), rules.field],
    read: (values) => values,
    onError: rules.markError,
  };
}

async function roleForm(role) {
  const policies = await linkPicker(role, "Policies");
  return {
    text: "Every token that has this role gets the rights of its policies.",
    fields: [textField(role, "Name"), textField(role, "Description"), policies.field],
    read: (values) => ({ ...values, Policies: policies.read() }),
  };
}

async function tokenForm(token) {
  const [policies, roles] = await Promise.all([linkPicker(token, "Policies"), linkPicker(token, "Roles")]);
  const isNew = !idOf(token);
  return {
    text: isNew
      ? "Whoever has its secret gets the rights that you choose. The secret is shown only once."
      : "Its secret, expiry and identities stay as they are.",
    details: isOwnToken(token) && banner("warning", "This page uses the token: you lose the rights that you remove."),
    fields: [
      textField(token, "Description"), policies.field, roles.field,
      isNew && { name: "expiry", label: "Expires", options: EXPIRY, value: "24h" },
    ],
    read: ({ Description, expiry }) =>
      ({ Description, Policies: policies.read(), Roles: roles.read(), ExpirationTTL: expiry || undefined }),
  };
}

/** The parts of a dialog that depend on the kind. `read` turns the form's values into the API's fields. */
const FORMS = { policy: policyForm, role: roleForm, token: tokenForm };

/** @type {(kind: Kind) => Promise<Dialog>} */
export async function createDialog(kind) {
  const { read, ...form } = await FORMS[kind]({});
  const path = pathOf(kind, {});
  return {
    ...form,
    title: `New ${kind}`,
    verb: "Create",
    line: (values) => curl("PUT", path, read(values)),
    async run(values) {
      const { Name, SecretID } = await json("PUT", path, read(values));
      if (kind !== "token") return `Created ${Name}`;
      return padded(h("p", null, "Copy the secret now. The web UI does not show it again."), command(SecretID));
    },
  };
}

/** @type {(kind: Kind, listed: Object) => Promise<Dialog>} */
export async function editDialog(kind, listed) {
  const item = await readLatest(kind, listed);
  const { read, ...form } = await FORMS[kind](item);
  const update = updater(kind, item);
  return {
    ...form,
    title: `Edit ${nameOf(item)}`,
    verb: "Save",
    line: (values) => curl("PUT", pathOf(kind, item), { ...item, ...read(values) }),
    run: async (values) => `Saved ${nameOf(await update(read(values)))}`,
  };
}

async function describeDeletion(kind, item) {
  if (kind === "token") return "The token is deleted, and every request with it is rejected.";
  const nouns = kind === "policy" ? ["token", "role"] : ["token"];
  const holders = await Promise.all(nouns.map(async (noun) => {
    const names = (await json("GET", `/v1/acl/${noun}s?${kind}=${item.ID}`)).map(nameOf);
    return plural(names.length, noun) + (names.length > 0 ? ` (${list(names)})` : "");
  }));
  const agents = agentsWith(item.ID);
  const edges = kind === "policy" ? " Edges whose join token has it lose it too." : "";
  const harm = agents.length > 0 ? ` That breaks the upstreams and templates of ${list(agents)}.` : "";
  return `The ${kind} is deleted, and removed from ${holders.join(" and ")}.${edges}${harm}`;
}

/** @type {(kind: Kind, item: Object, verb: "Delete" | "Revoke") => Promise<Dialog>} */
export const deleteDialog = async (kind, item, verb) => ({
  title: `${verb} ${nameOf(item)}`,
  text: `${await describeDeletion(kind, item)} This cannot be undone.`,
  danger: true,
  verb,
  line: () => curl("DELETE", pathOf(kind, item)),
  async run() {
    await request("DELETE", pathOf(kind, item));
    if (route().subject === item.ID) location.hash = href("access");
    return `${verb}d ${nameOf(item)}`;
  },
});
