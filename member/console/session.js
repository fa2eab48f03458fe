// Remembers the chosen keyspace and a token for each keyspace, until the tab is closed.
//
// Invariant: a loaded page belongs to one keyspace and one user. Changing either reloads it, so
// nothing that one of them read or began to write passes to the next.
//
// Each tab has its own tokens. A logout changes a mark in the local storage, which all tabs share,
// so even a tab that was not running then finds that its logins are older than the logout.

import { linkedTarget } from "./links.js";

/** A link names its own keyspace. */
function wantedKeyspace() {
  return keyspaceName(linkedTarget()?.keyspace ?? sessionStorage.getItem("keyspace") ?? "");
}

/** Empty for the default keyspace, or the one that this port or host name serves. */
export const keyspace = wantedKeyspace();
if (linkedTarget()) sessionStorage.setItem("keyspace", keyspace);

// This is the first listener, so no page follows a link into another keyspace.
addEventListener("popstate", (event) => {
  if (wantedKeyspace() === keyspace) return;
  event.stopImmediatePropagation();
  location.reload();
});

const LOGIN = "login/";

/** @param {string} name The keyspace. @returns {{user: string, token: string, mark: string | null} | undefined} */
export function credentials(name = keyspace) {
  const stored = sessionStorage.getItem(LOGIN + name);
  return stored ? JSON.parse(stored) : undefined;
}

/** @param {string} name The keyspace. @param {string} user @param {string} token */
export function storeCredentials(name, user, token) {
  const mark = localStorage.getItem("logout");
  sessionStorage.setItem(LOGIN + name, JSON.stringify({ user, token, mark }));
}

/** @param {string} name The keyspace. */
export function forgetCredentials(name) {
  sessionStorage.removeItem(LOGIN + name);
}

/** @param {string} name */
export function openKeyspace(name) {
  sessionStorage.setItem("keyspace", name);
  if (name !== keyspace) history.replaceState({ page: history.state?.page }, "", location.pathname);
  location.reload();
}

/** The keyspace or shard that the page covers. A port or a host name may have chosen it. @param {OverviewResponse} overview */
export function servedKeyspace(overview) {
  return keyspace || overview.keyspace;
}

/** This tab's logins, in all keyspaces. */
export function logins() {
  const keys = Object.keys(sessionStorage).filter((key) => key.startsWith(LOGIN));
  return keys.map((key) => key.slice(LOGIN.length)).map((name) => ({ name, ...credentials(name) }));
}

export function markLogout() {
  localStorage.setItem("logout", String(Math.random()));
}

/** Whether any tab has logged out since one of this tab's logins. */
export function isLoggedOut() {
  return logins().some(({ mark }) => mark !== localStorage.getItem("logout"));
}

/** The form in which a keyspace is stored and sent. @param {string} typed */
export function keyspaceName(typed) {
  return typed === "default" ? "" : typed;
}
