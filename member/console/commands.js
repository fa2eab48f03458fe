// Writes the command lines that the Space page offers.
//
// Invariant: text from the cluster enters a command only if no shell gives a meaning to any of its
// characters between single quotes. So a command is safe to paste.

import { h } from "./dom.js";
import { originsOf } from "./members.js";
import { servedKeyspace } from "./session.js";
import { note } from "./widgets.js";

/** @import { Reading } from "./monitor.js" */

/** One word for a shell, or undefined if the text is not safe. @param {string} text */
export function quoted(text) {
  return /^[\w/.:@=,+{}[\]-]+$/.test(text) ? `'${text}'` : undefined;
}

/** Below a proxy's path, the origin alone may lead to another cluster. @param {Reading} reading */
function endpointOf({ probes }) {
  if (location.pathname === "/ui/") return quoted(location.origin);
  const own = probes.find(({ origin }) => origin === "");
  return own && originsOf(own.member, location).map(quoted).find(Boolean);
}

/** @param {Reading} reading @param {string} action */
export function command(reading, action) {
  const words = [
    "corestone ctl",
    `--endpoints=${endpointOf(reading) ?? "CLIENT_URL"}`,
    // This overrides CORESTONE_KEYSPACE.
    `--keyspace=${servedKeyspace(reading.overview)}`,
    reading.overview.user && "--user=root",
    "--command-timeout=10m",
    action,
  ];
  const parts = words.filter(Boolean).map((word, index) => [index > 0 && " ", h("span", {}, word)]);
  return h("code", { class: "value command" }, parts);
}

/** What the user must add to the commands. @param {Reading} reading */
export function commandsNote(reading) {
  const endpoint = endpointOf(reading);
  if (!endpoint) return note("Replace CLIENT_URL with a client URL of this member.");
  return (
    endpoint.includes("https:") &&
    note(
      "Add --cacert to each command if your system does not trust the member's certificate, and --cert and --key if the member requires them.",
    )
  );
}
