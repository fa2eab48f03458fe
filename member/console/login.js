// Asks for a login whenever the member wants one. The form covers the page, which keeps its state.
// A logout ends the tokens of all tabs, here and in the cluster.

import { h, update } from "./dom.js";
import { GatewayError, isRefusal, needsLogin, send } from "./gateway.js";
import { KEYSPACE_PATTERN } from "./links.js";
import * as session from "./session.js";
import { failure, field, form, note, textInput } from "./widgets.js";

/** @type {Promise<void> | undefined} */
let pendingLogin;
let hasServedCall = false;

/**
 * Calls the member that serves the page. A call that is refused for its token had no effect, and is
 * sent again once the same user has logged in.
 * @template {keyof Responses} Path
 * @param {Path} path @param {object} request @param {import("./gateway.js").Options} options
 * @returns {Promise<Responses[Path]>}
 */
export async function call(path, request, options = {}) {
  for (;;) {
    await pendingLogin;
    const token = session.credentials()?.token;
    try {
      const response = await send(path, request, options);
      hasServedCall = true;
      return response;
    } catch (error) {
      if (!needsLogin(error)) throw error;
      if (token === session.credentials()?.token) pendingLogin ??= logIn();
    }
  }
}

/** Whether this tab is about to reload, because some tab has logged out. */
export function followLogout() {
  if (!session.isLoggedOut()) return false;
  const logins = session.logins();
  sessionStorage.clear();
  history.replaceState(null, "", location.pathname);
  // No further call is sent, and nothing that the user has read stays on the screen.
  pendingLogin = new Promise(() => {});
  document.body.replaceChildren(h("main", {}, note("Logging out…")));
  const endings = logins.map(({ name, token }) =>
    send("insight/logout", { token }, { keyspace: name, token }).catch((error) => {
      const hasEnded = needsLogin(error) || isRefusal(error, "no keyspace has this name");
      if (!hasEnded) sessionStorage.setItem("logoutFailure", error.message);
    }),
  );
  Promise.all(endings).then(() => location.reload());
  return true;
}

export function logOut() {
  session.markLogout();
  followLogout();
}

/** Says once why the last logout has left a token valid. */
function logoutFailure() {
  const reason = sessionStorage.getItem("logoutFailure");
  sessionStorage.removeItem("logoutFailure");
  const text = "This browser has forgotten your token, but the cluster may still accept it.";
  return reason !== null && failure(new Error(`${text} ${reason}`));
}

/** Returns no token if authentication is off. @param {string} keyspace @param {string} name @param {string} password */
async function authenticate(keyspace, name, password) {
  try {
    return (await send("auth/authenticate", { name, password }, { keyspace, isAnonymous: true }))
      .token;
  } catch (error) {
    if (!(error instanceof GatewayError)) throw error;
    if (error.message.includes("authentication is not enabled")) return undefined;
    const isWrong = error.message.includes("authentication failed");
    throw isWrong ? new Error("The user name or the password is wrong.") : error;
  }
}

/** Resolves when the page may continue, and reloads it if the user or the keyspace changes. @returns {Promise<void>} */
function logIn() {
  const previous = session.credentials()?.user;
  const user = textInput({
    autocomplete: "username",
    required: true,
    value: previous,
    autofocus: !previous,
  });
  const password = h("input", {
    type: "password",
    autocomplete: "current-password",
    autofocus: !!previous,
  });
  const keyspace = textInput({
    value: session.keyspace,
    placeholder: "default",
    pattern: KEYSPACE_PATTERN,
  });
  const problem = h("div", {}, logoutFailure());
  const dialog = h("dialog", { class: "login", "aria-label": "Log in", closedby: "none" });

  return new Promise((resolve) => {
    const submit = async () => {
      const [name, userName] = [session.keyspaceName(keyspace.value), user.value];
      update(problem);
      const token = await authenticate(name, userName, password.value);
      if (token) session.storeCredentials(name, userName, token);
      else session.forgetCredentials(name);
      if (name !== session.keyspace || (hasServedCall && userName !== previous)) {
        return session.openKeyspace(name);
      }
      dialog.onclose = null;
      dialog.close();
      dialog.remove();
      pendingLogin = undefined;
      resolve();
    };
    dialog.append(
      form(
        { class: "stack" },
        () => submit().catch((error) => update(problem, failure(error))),
        h("h1", { class: "brand" }, h("img", { src: "icon.svg", alt: "" }), "corestone"),
        note(
          previous
            ? "Your login has expired. Log in to continue where you were."
            : `Log in to ${location.host}.`,
        ),
        field("User", user),
        field("Password", password),
        field("Keyspace", keyspace),
        !isSecureContext &&
          note("This connection has no TLS, so others on the network can read the password."),
        problem,
        h("button", { class: "primary" }, "Log in"),
      ),
    );
    // Not every browser knows `closedby`.
    dialog.onclose = () => dialog.showModal();
    document.body.append(dialog);
    dialog.showModal();
  });
}
