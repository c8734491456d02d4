// Creates and revokes ACL tokens.

import { json, request } from "./api.js";
import { h } from "./dom.js";
import { curl } from "./shell.js";
import { command, padded } from "./widgets.js";

const EXPIRY = [["1h", "In 1 hour"], ["24h", "In 24 hours"], ["never", "No expiry"]];

/** @type {(token: Object) => string} */
export const tokenName = (token) => token.Description || token.AccessorID;

/** @returns {import("./api.js").Call} */
function creation({ description, grant, expiry }) {
  const [kind, id] = grant.split(" ");
  const body = { Description: description };
  if (id) body[kind] = [{ ID: id }];
  if (expiry !== "never") body.ExpirationTTL = expiry;
  return ["PUT", "/v1/acl/token", body];
}

/** @returns {Promise<import("./dialog.js").Dialog>} */
export async function newTokenDialog() {
  const [policies, roles] = await Promise.all([json("GET", "/v1/acl/policies"), json("GET", "/v1/acl/roles")]);
  const options = [
    ...policies.map(({ ID, Name }) => [`Policies ${ID}`, Name]),
    ...roles.map(({ ID, Name }) => [`Roles ${ID}`, `${Name} (role)`]),
  ];
  return {
    title: "New token",
    text: "Whoever has its secret gets the rights that you choose. The secret is shown only once.",
    fields: [
      { name: "description", label: "Description" },
      { name: "grant", label: "Policy or role", options, required: true },
      { name: "expiry", label: "Expires", options: EXPIRY, value: "24h" },
    ],
    verb: "Create",
    line: (values) => curl(...creation(values)),
    async run(values) {
      const { SecretID } = await json(...creation(values));
      return padded(h("p", null, "Copy the secret now. It cannot be shown again."), command(SecretID));
    },
  };
}

/** @type {(token: Object) => import("./dialog.js").Dialog} */
export function revokeDialog(token) {
  const path = `/v1/acl/token/${token.AccessorID}`;
  return {
    title: `Revoke ${tokenName(token)}`,
    text: "The token is deleted, and every request with it is rejected. This cannot be undone.",
    danger: true,
    verb: "Revoke",
    line: () => curl("DELETE", path),
    async run() {
      await request("DELETE", path);
      return `Revoked ${tokenName(token)}`;
    },
  };
}
