// Remembers the chosen keyspace and a token for each keyspace, until the tab is closed.
//
// Invariant: a loaded page belongs to one keyspace and one user. Changing either reloads it, so
// nothing that one of them read or began to write passes to the next.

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

/** @returns {{user: string, token: string} | undefined} */
export function credentials() {
  const stored = sessionStorage.getItem(`login/${keyspace}`);
  return stored ? JSON.parse(stored) : undefined;
}

/** @param {string} name The keyspace. @param {string} user @param {string} token */
export function storeCredentials(name, user, token) {
  sessionStorage.setItem(`login/${name}`, JSON.stringify({ user, token }));
}

/** @param {string} name The keyspace. */
export function forgetCredentials(name) {
  sessionStorage.removeItem(`login/${name}`);
}

/** @param {string} name */
export function openKeyspace(name) {
  sessionStorage.setItem("keyspace", name);
  if (name !== keyspace) history.replaceState({ page: history.state?.page }, "", location.pathname);
  location.reload();
}

export function logOut() {
  sessionStorage.clear();
  history.replaceState(null, "", location.pathname);
  location.reload();
}

/** The form in which a keyspace is stored and sent. @param {string} typed */
export function keyspaceName(typed) {
  return typed === "default" ? "" : typed;
}
