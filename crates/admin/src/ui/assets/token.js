// The dialog that sets this tab's credential.

import { hasToken, json, setToken } from "./api.js";
import { caller } from "./permissions.js";

async function resolveSecret({ secret, user, password }) {
  if (!user) return secret.trim();
  return (await json("POST", "/v3/auth/authenticate", { name: user, password }, { secret: "" })).token;
}

async function useToken(values) {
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

/** @returns {import("./dialog.js").Dialog} */
export function tokenDialog() {
  const hasUsers = caller().data?.users;
  return {
    title: "Token",
    text: "It is sent with every request of this tab, and forgotten when the tab is closed.",
    fields: [
      {
        name: "secret",
        label: "SecretID of an ACL token",
        type: "password",
        hint: hasToken() && "Leave it empty to stop using the current token.",
      },
      hasUsers && { name: "user", label: "Or the name of an etcd user" },
      hasUsers && { name: "password", label: "The user's password", type: "password" },
    ],
    verb: "Use it",
    run: useToken,
  };
}
