// Sets this tab's credential, from the login or from the dialog in the header.

import { hasToken, json, setToken } from "./api.js";
import { caller } from "./permissions.js";

export const TOKEN_SCOPE = "The token is sent with every request of this tab, and forgotten when the tab is closed.";

async function resolveSecret({ secret, user, password }) {
  if (!user) return secret.trim();
  return (await json("POST", "/v3/auth/authenticate", { name: user, password }, { secret: "" })).token;
}

/** @type {(values: Object) => Promise<string>} Takes the values of `credentialFields`. */
export async function useToken(values) {
  const secret = await resolveSecret(values);
  if (!secret) {
    setToken("");
    return "No token is in use";
  }
  // A header cannot carry anything else.
  if (!/^[ -~]+$/.test(secret)) throw new Error("This is not a token: it has characters beyond ASCII.");
  const { open, valid } = await json("GET", "/status/caller", null, { secret });
  if (open) throw new Error("This cluster has no ACLs and no users, so it ignores tokens.");
  if (!valid) throw new Error("The token is invalid or has expired. Enter its SecretID, not its AccessorID.");
  setToken(secret);
  return "The token is in use";
}

/** @returns {Object[]} */
export function credentialFields() {
  const { acls, users } = caller().data ?? {};
  return [
    { name: "secret", label: users && !acls ? "An etcd token" : "SecretID of an ACL token", type: "password" },
    users && { name: "user", label: "Or the name of an etcd user" },
    users && { name: "password", label: "The user's password", type: "password" },
  ].filter(Boolean);
}

/** @returns {import("./dialog.js").Dialog} */
export function tokenDialog() {
  return {
    title: "Token",
    text: [TOKEN_SCOPE, hasToken() && " Leave it empty to log out."],
    fields: credentialFields(),
    verb: "Use it",
    run: useToken,
  };
}
