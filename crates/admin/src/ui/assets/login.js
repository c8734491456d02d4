// The login, which stands in for every page until this tab has a valid credential.

import { hasToken, setToken } from "./api.js";
import { field } from "./dialog.js";
import { draw, h } from "./dom.js";
import { credentialFields, TOKEN_SCOPE, useToken } from "./token.js";
import { banner, button, muted } from "./widgets.js";

let failure = "";

addEventListener("tokenchange", () => {
  failure = "";
  sessionStorage.removeItem("anonymous");
});

/** @type {(caller: Object) => boolean} Takes the response of `/status/caller`. */
export function needsLogin({ valid, reads_all }) {
  if (hasToken()) return !valid;
  return Object.values(reads_all).includes(false) && !sessionStorage.getItem("anonymous");
}

/** Anonymous callers may have rights to a few names, which the agent does not reveal. */
function continueAnonymously() {
  setToken("");
  sessionStorage.setItem("anonymous", "true");
}

async function submit(event) {
  event.preventDefault();
  try {
    await useToken(Object.fromEntries(new FormData(event.target)));
    if (!hasToken()) failure = "Enter your credentials.";
  } catch (error) {
    failure = error.message;
  }
  draw();
}

/** @returns {Node} */
export const login = () =>
  h("form", { class: "card login", key: "login", onsubmit: submit },
    h("h1", null, "Log in"),
    h("p", null, hasToken() ? "The token is invalid or has expired." : "This cluster restricts anonymous access."),
    credentialFields().map(field),
    banner("critical", failure),
    h("div", { class: "actions", key: "actions" },
      h("button", { class: "primary" }, "Log in"),
      button("Continue without a token", continueAnonymously)),
    muted(TOKEN_SCOPE));
