// Begins the Space page: how much is live data, history and free space, and what frees each.
//
// Invariant: the commands work in their order from one measurement, so none names a revision. A
// deletion is offered only for the prefix that the user has chosen, or that fills a nearly full store.

import { command, commandsNote, quoted } from "./commands.js";
import { h } from "./dom.js";
import { number, percent, plural, size } from "./format.js";
import { QUOTA_WARNING_SHARE, alarmsOf } from "./health.js";
import { culpritOf } from "./usage.js";
import { card, caution, keyText, note, shardNote } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Reading } from "./monitor.js" */
/** @import { Branch } from "./usage.js" */

const KUBERNETES = "/registry/";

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

/** An alarm lasts until the store is well below its quota. @param {StatusResponse} status @param {boolean} hasAlarm */
function isNearQuota({ dbSizeInUse, dbSizeQuota }, hasAlarm) {
  const quota = number(dbSizeQuota);
  return quota > 0 && number(dbSizeInUse) >= quota * (hasAlarm ? 0.5 : QUOTA_WARNING_SHARE);
}

/** @param {StatusResponse} status @param {Branch | false} whole Absent if only some keys were measured. @param {boolean} isTight */
function verdict({ dbSizeInUse, dbSizeQuota }, whole, isTight) {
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
            : isTight
              ? "To use less, delete keys and then compact."
              : quota > 0 && "The quota leaves enough space.",
        ),
      ],
  );
}

/** The prefix whose deletion would free the most, if that is worth it. @param {Branch} root @param {StatusResponse | undefined} status */
function fillerOf(root, status) {
  const culprit = culpritOf(root, "live");
  return culprit && culprit.live * 10 >= number(status?.dbSizeInUse) ? culprit : undefined;
}

/** @param {Reading} reading @param {Branch | undefined} target */
function deletion(reading, target) {
  if (!target) return note("For a command, choose a prefix below, or enter one and press Measure.");
  const { prefix, keys, live } = target;
  const what = [keyText(prefix), ` has ${plural(keys, "key")} in ${size(live)}. `];
  if (prefix.startsWith(KUBERNETES) || KUBERNETES.startsWith(prefix))
    return note(what, "Kubernetes keeps its objects there, so this page offers no command.");
  const word = quoted(prefix);
  return [
    caution(
      what,
      "This deletes all of them. Run it only if you need none.",
      !word && " The prefix has characters that are not safe in a shell, so quote it yourself.",
    ),
    command(reading, `del --prefix -- ${word ?? "PREFIX"}`),
  ];
}

/** @param {Reading} reading @param {string[]} alarms @param {boolean} isTight */
function alarmAdvice(reading, alarms, isTight) {
  // `alarm disarm` would also clear a CORRUPT alarm or a standby's fence.
  const isAlone = alarms.length === 1;
  return [
    caution(
      "The NOSPACE alarm refuses writes. ",
      !isTight &&
        "This member's quota is not the cause: a member's disk is full or its quota is smaller, or a client has raised the alarm. ",
      isAlone
        ? "Once there is space, this command ends it. If it returns, measure again and free more."
        : "There are other alarms too. Resolve them first, because “alarm disarm” clears them all.",
    ),
    command(reading, isAlone ? "alarm disarm" : "alarm list"),
  ];
}

/** @param {Reading} reading @param {UsageResponse} usage @param {Branch} root */
export function adviceCard(reading, usage, root) {
  const { status, overview } = reading;
  const isWhole = root.prefix === "" && !usage.is_restricted;
  const hasKubernetes = [root, ...root.children].some(({ prefix }) =>
    prefix.startsWith(KUBERNETES),
  );
  // The other members' statuses are older than the measurement.
  const alarms = alarmsOf({ ...reading, probes: [] });
  const hasAlarm = alarms.includes("NOSPACE");
  const isTight = status !== undefined && isNearQuota(status, hasAlarm);
  const mustDelete = isWhole && isTight && root.live >= root.history;
  const chosen = root.prefix !== "" && root.keys > 0 ? root : undefined;
  const isCompacted = number(usage.compact_revision) >= number(usage.revision);
  const atSource = () =>
    overview.is_standby && note("This is a standby, so do that at its source.");
  return card(
    "What to do",
    status && verdict(status, isWhole && root, isTight),
    h(
      "div",
      { class: "remedies" },
      part(
        "Live data",
        root.live,
        "The current keys and values. Delete what you do not need, and then compact." +
          (hasKubernetes ? " Delete Kubernetes' objects only with kubectl." : ""),
        atSource() ||
          (usage.is_restricted
            ? note("A deletion here could cover keys that you cannot see.")
            : deletion(reading, mustDelete ? fillerOf(root, status) : chosen)),
      ),
      part(
        "History",
        root.history,
        "Old versions, and the keys that you delete. A compaction discards those of all keys for good, and cancels the watches that are behind." +
          (hasKubernetes ? " Kubernetes compacts every 5 minutes by default." : ""),
        atSource() ||
          (isCompacted && !mustDelete && !chosen
            ? note("There is nothing to compact.")
            : command(reading, "compaction --physical current")),
      ),
      part(
        "Free space",
        status && Math.max(number(status.dbSize) - number(status.dbSizeInUse), 0),
        "Unused pages in this member's file. Writes reuse them, and the quota does not count them. A defragmentation returns them to the file system.",
        command(reading, "defrag"),
      ),
    ),
    hasAlarm && alarmAdvice(reading, alarms, isTight),
    commandsNote(reading),
    overview.policy?.is_read_only &&
      note("This keyspace is read-only, so it refuses deletions and compactions."),
    !isWhole &&
      note(
        `Live data and history cover only the keys${root.prefix ? " under this prefix" : ""}${usage.is_restricted ? " that you may read" : ""}.`,
      ),
    shardNote(),
  );
}
