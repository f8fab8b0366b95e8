// The form that asks for a token.

import { setToken, token } from "./api.js";
import { h } from "./dom.js";
import { session } from "./session.js";
import { command, notice } from "./widgets.js";

export function useToken(value, remember = false) {
  setToken(value, remember);
  session.user = null;
  session.clusterId = null;
  session.refresh();
}

function submit(event) {
  event.preventDefault();
  const { token: field, remember } = event.target.elements;
  useToken(field.value.trim(), remember.checked);
  field.value = "";
}

/** Why the credential was refused; null if none was sent. */
function refusalOf({ status, code, message }) {
  if (status === 403) return `This request is not allowed: ${message}.`;
  if (code === "proxy_token_refused") return message;
  return token() && "The cluster does not know this token. It may be mistyped, expired or revoked.";
}

/** The sign-in form. `error` is the node's response: 401, or 403 for a token without read access. */
export function signInForm(error) {
  const refusal = refusalOf(error);
  const rule = { pattern: " *[!-~]+ *", title: "A token has no spaces, and only ASCII characters." };
  return h(
    "form.card.sign-in",
    { id: "sign-in", onsubmit: submit },
    h("h1", "Sign in"),
    refusal && notice("red", refusal),
    h("p", "This cluster needs a token. An administrator creates one with"),
    command("ringraft token create reader"),
    h("p.muted", "A reader can look. A submitter can also cancel and retry work. An admin can also drain machines."),
    h("label", { for: "token" }, "Token"),
    h("input", { id: "token", name: "token", type: "password", required: true, autocomplete: "off", ...rule }),
    h("label.check", h("input", { type: "checkbox", name: "remember" }), "Stay signed in on this browser"),
    h("button.primary", "Sign in"),
  );
}
