// Asks for a login whenever the member wants one. The form covers the page, which keeps its state
// and reads nothing meanwhile.
// A logout ends the tokens of all tabs, here and in the cluster.

import { h, update } from "./dom.js";
import { isRefusal, needsLogin, send } from "./gateway.js";
import { KEYSPACE_PATTERN } from "./links.js";
import { fetchMetrics, sum } from "./metrics.js";
import * as session from "./session.js";
import { needsShard } from "./shards.js";
import { failure, field, form, note, textInput } from "./widgets.js";

/** @type {Promise<void> | undefined} */
let pendingLogin;
let hasServedCall = false;
let access = new AbortController();

const NO_QUORUM =
  "This member has no leader: the cluster has lost its quorum, or the member is cut off. A login needs a quorum. Start the members that are down, or open another member's console.";

/** Waits for the end of a login. The returned signal is aborted when the next one is needed. */
export async function whileLoggedIn() {
  await pendingLogin;
  return access.signal;
}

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
  access.abort();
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

/** @param {string} keyspace */
async function lacksLeader(keyspace) {
  const [name = "", shard = "0"] = keyspace.split("/");
  const metrics = await fetchMetrics({ keyspace: name || "default" });
  if (!metrics) return false;
  return name
    ? sum(metrics, "corestone_keyspace_state", { keyspace: name, shard, state: "no_quorum" }) > 0
    : metrics.get("etcd_server_has_leader")?.[0]?.value === 0;
}

/**
 * Returns no token if authentication is off. A sharded keyspace stands for its first shard.
 * @param {string} keyspace @param {{name: string, password: string}} request
 * @returns {Promise<{keyspace: string, token?: string}>}
 */
async function authenticate(keyspace, request) {
  try {
    const { token } = await send("auth/authenticate", request, { keyspace, isAnonymous: true });
    return { keyspace, token };
  } catch (cause) {
    if (isRefusal(cause, "authentication is not enabled")) return { keyspace };
    if (keyspace && needsShard(cause)) return authenticate(`${keyspace}/0`, request);
    if (isRefusal(cause, "authentication failed"))
      throw new Error("The user name or the password is wrong.", { cause });
    throw (await lacksLeader(keyspace)) ? new Error(NO_QUORUM, { cause }) : cause;
  }
}

/** Resolves when the page may continue, and reloads it if the user or the keyspace changes. @returns {Promise<void>} */
function logIn() {
  access.abort();
  access = new AbortController();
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
      const userName = user.value;
      update(problem, note("Logging in…"));
      const { keyspace: name, token } = await authenticate(session.keyspaceName(keyspace.value), {
        name: userName,
        password: password.value,
      });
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
