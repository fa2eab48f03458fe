// Begins the Space page: how much is live data, history and free space, and what frees each.
//
// Invariant: a command holds no text that a client chose, so it is safe to paste into a shell.

import { h } from "./dom.js";
import { number, percent, size } from "./format.js";
import { keyspace } from "./session.js";
import { card, note, shardNote } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Branch } from "./usage.js" */

/** @param {OverviewResponse} overview @param {string} action */
function command({ user, keyspace: served }, action) {
  const words = [
    "corestone ctl",
    // Below a proxy's path, the origin alone may lead to another cluster.
    `--endpoints=${location.pathname === "/ui/" ? location.origin : "CLIENT_URL"}`,
    // This overrides CORESTONE_KEYSPACE. A port or a host name may have chosen the keyspace.
    `--keyspace=${keyspace || served}`,
    user && "--user=root",
    action,
  ];
  const parts = words.filter(Boolean).map((word, index) => [index > 0 && " ", h("span", {}, word)]);
  return h("code", { class: "value command" }, parts);
}

/** @param {string} title @param {number | undefined} bytes @param {string} text @param {Child} remedy */
function part(title, bytes, text, remedy) {
  return h(
    "div",
    { class: "stack", role: "group", "aria-label": title },
    h(
      "h3",
      {},
      title,
      " ",
      h("span", { class: "amount" }, bytes === undefined ? "–" : size(bytes)),
    ),
    h("p", {}, text),
    remedy,
  );
}

/** @param {StatusResponse} status @param {Branch | false} whole Absent if only some keys were measured. */
function verdict({ dbSizeInUse, dbSizeQuota }, whole) {
  const [used, quota] = [number(dbSizeInUse), number(dbSizeQuota)];
  return h(
    "p",
    {},
    `The store uses ${size(used)}`,
    quota > 0
      ? [", ", h("strong", {}, percent(used / quota)), ` of its quota of ${size(quota)}. `]
      : ". ",
    whole &&
      whole.bytes > 0 && [
        used > whole.bytes &&
          `Of that, ${size(used - whole.bytes)} is its own records and partly filled pages. `,
        h(
          "strong",
          {},
          whole.history > whole.live
            ? "To use less, compact the history first."
            : used < quota / 2
              ? "The quota leaves plenty of space."
              : "To use less, delete keys and then compact.",
        ),
      ],
  );
}

/** @param {import("./monitor.js").Reading} reading @param {UsageResponse} usage @param {Branch} root */
export function adviceCard({ status, overview }, usage, root) {
  const isWhole = root.prefix === "" && !usage.is_restricted;
  const isKubernetes = [root, ...root.children].some(({ prefix }) =>
    prefix.startsWith("/registry/"),
  );
  const isCompacted = number(usage.compact_revision) >= number(usage.revision);
  const atSource = () =>
    overview.is_standby && note("This is a standby, so do that at its source.");
  return card(
    "What to do",
    status && verdict(status, isWhole && root),
    h(
      "div",
      { class: "remedies" },
      part(
        "Live data",
        root.live,
        "The current keys and values. Delete what you do not need, and then compact. Delete Kubernetes' objects only with kubectl.",
        atSource() || (!isKubernetes && command(overview, "del --prefix PREFIX")),
      ),
      part(
        "History",
        root.history,
        "Old versions. A compaction discards those of all keys for good, and cancels the watches that are behind." +
          (isKubernetes ? " Kubernetes compacts every 5 minutes by default." : ""),
        atSource() ||
          (isCompacted
            ? note("There is nothing to compact.")
            : command(overview, `compaction ${usage.revision}`)),
      ),
      part(
        "Free space",
        status && Math.max(number(status.dbSize) - number(status.dbSizeInUse), 0),
        "Unused pages in this member's file. Writes reuse them, and the quota does not count them. A defragmentation returns them to the file system.",
        command(overview, "defrag"),
      ),
    ),
    status?.errors?.some((error) => error.includes("NOSPACE")) && [
      h(
        "p",
        { class: "caution" },
        "The NOSPACE alarm refuses writes. Free some space, and it ends by itself. If it stays, list the alarms. Run “alarm disarm” only if all are NOSPACE, because it also clears CORRUPT alarms and a standby's fence.",
      ),
      command(overview, "alarm list"),
    ],
    !isWhole &&
      note(
        `Live data and history cover only the keys${root.prefix ? " under this prefix" : ""}${usage.is_restricted ? " that you may read" : ""}.`,
      ),
    shardNote(),
  );
}
