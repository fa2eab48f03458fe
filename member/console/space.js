// The Space page: what fills the store. Measuring reads every key under the prefix, so it runs only
// when the user asks for it.
//
// The page names the deepest prefix that holds over half of the bytes, or else the largest prefix.
// Live data and history count the bytes of the measured keys and values. Free space is the size of
// this member's file less its pages in use.

import { adviceCard } from "./advice.js";
import { fromBase64 } from "./bytes.js";
import { h, update } from "./dom.js";
import { count, number, percent, plural, size } from "./format.js";
import { icicle } from "./icicle.js";
import { call } from "./login.js";
import { currentPlace, go, onMove, placeOfKey } from "./place.js";
import { breadcrumbs, depthSelect, prefixForm } from "./prefix.js";
import { otherSeparator } from "./separators.js";
import { successiveSignals } from "./tasks.js";
import { culpritOf, outlineOf, remainderOf, treeOf } from "./usage.js";
import {
  bar,
  card,
  excerpt,
  failure,
  field,
  findings,
  keyText,
  legend,
  link,
  note,
  table,
} from "./widgets.js";

/** @import { Branch } from "./usage.js" */

const DEFAULT_DEPTH = 3;
const TIMEOUT_MS = 600_000;

/** @param {Bytes} prefix */
function openPrefix(prefix) {
  go({ ...currentPlace(), prefix });
}

/** @param {UsedKey} usage */
function keyLink({ key: encoded, is_truncated }) {
  const key = fromBase64(encoded);
  return link(is_truncated ? excerpt(key, 200) : keyText(key), () =>
    go(is_truncated ? { page: "Keys", prefix: key } : placeOfKey(key)),
  );
}

/** @param {UsedKey} key */
function bytesOf(key) {
  return number(key.live_bytes) + number(key.history_bytes);
}

/** @param {UsageResponse} response @param {Branch} root */
function conclusions({ largest_keys = [], rewritten_keys = [], is_restricted }, root) {
  const culprit = culpritOf(root);
  const rest = remainderOf(root).bytes;
  const [rewritten] = rewritten_keys;
  const [heaviest] = [...largest_keys, ...rewritten_keys].sort((a, b) => bytesOf(b) - bytesOf(a));
  /** @param {number} bytes */
  const part = (bytes) => [
    h("strong", {}, percent(bytes / root.bytes)),
    ` of the bytes: ${size(bytes)}`,
  ];
  return findings("What takes the space", [
    culprit && rest * 2 > root.bytes && ["Keys outside the listed prefixes hold ", part(rest), "."],
    culprit && [
      link(keyText(culprit.prefix), () => go({ page: "Keys", prefix: culprit.prefix })),
      " holds ",
      part(culprit.bytes),
      ` in ${plural(culprit.keys, "key")}.`,
    ],
    heaviest &&
      bytesOf(heaviest) * 10 > root.bytes && [
        "The key ",
        keyLink(heaviest),
        " alone holds ",
        part(bytesOf(heaviest)),
        heaviest.history_bytes ? " with its history." : ".",
      ],
    rewritten &&
      number(rewritten.old_versions) > 0 && [
        keyLink(rewritten),
        " is rewritten most often: ",
        h("strong", {}, plural(rewritten.old_versions, "old version")),
        ` in ${size(rewritten.history_bytes)}.`,
      ],
    [
      `In all, ${plural(root.keys, "key")}${is_restricted ? " that you may read" : ""}: ${size(root.live)} live and ${size(root.history)} of history.`,
    ],
  ]);
}

/** @param {UsageResponse} response @param {Branch} root */
function prefixes({ prefixes: listed = [], omitted_prefixes, revision, compact_revision }, root) {
  const rows = outlineOf(root).map(({ prefix, depth, keys, live, history, bytes }) => [
    h(
      "div",
      { class: "indented" },
      Array.from({ length: depth - 1 }, () => h("span")),
      link(keyText(prefix), () => openPrefix(prefix)),
    ),
    bar(live / root.bytes, history / root.bytes),
    percent(bytes / root.bytes),
    count(keys),
    size(live),
    size(history),
  ]);
  const omitted = number(omitted_prefixes) + listed.length - rows.length;
  return card(
    "Prefixes",
    rows.length > 0 && [legend("Live", "History"), icicle(root, openPrefix)],
    table(
      "Prefixes",
      [
        ["Prefix", "wide"],
        ["Bytes", "picture optional"],
        ["Share", "number"],
        ["Keys", "number optional"],
        ["Live", "number"],
        ["History", "number"],
      ],
      rows,
      "These keys have no further prefixes.",
    ),
    note(
      omitted > 0 && `Not listed: ${plural(omitted, "smaller prefix", "smaller prefixes")}. `,
      `Measured at revision ${count(revision)}. `,
      number(compact_revision) > 0
        ? `The history begins at revision ${count(compact_revision)}.`
        : "The store was never compacted.",
    ),
  );
}

/** @param {UsageResponse} response */
function keyLists({ largest_keys: largest = [], rewritten_keys: rewritten = [] }) {
  const largestRows = largest.map((key) => [
    [keyLink(key), bar(number(key.live_bytes) / number(largest[0]?.live_bytes))],
    size(key.live_bytes),
  ]);
  const rewrittenRows = rewritten.map((key) => [
    [keyLink(key), bar(0, number(key.old_versions) / number(rewritten[0]?.old_versions))],
    count(key.old_versions),
    size(key.history_bytes),
    key.version ? count(key.version) : "Deleted",
  ]);
  return h(
    "div",
    { class: "pairs" },
    card(
      "Largest keys",
      table(
        "Largest keys",
        [
          ["Key", "wide"],
          ["Size", "number"],
        ],
        largestRows,
      ),
    ),
    card(
      "Most rewritten keys",
      table(
        "Most rewritten keys",
        [
          ["Key", "wide"],
          ["Old versions", "number"],
          ["History", "number"],
          ["Version", "number optional"],
        ],
        rewrittenRows,
      ),
    ),
  );
}

/**
 * Measures again with another separator if the listed prefixes hold under half of the bytes.
 * @param {Bytes} prefix @param {number} depth @param {AbortSignal} signal
 */
async function measureGrouped(prefix, depth, signal) {
  /** @param {Bytes} separator */
  const measureBy = async (separator) => {
    const levels = { prefix: btoa(prefix), depth, separator: btoa(separator) };
    const request = { ...levels, prefix_limit: 60, serializable: true };
    const response = await call("insight/usage", request, { signal, timeoutMs: TIMEOUT_MS });
    const root = { ...treeOf(response), prefix };
    return { response, root, rest: remainderOf(root).bytes / root.bytes || 0 };
  };
  const bySlash = await measureBy("/");
  const keys = (bySlash.response.largest_keys ?? [])
    .map(({ key }) => fromBase64(key))
    .filter((key) => !bySlash.root.children.some((child) => key.startsWith(child.prefix)));
  const separator = bySlash.rest > 0.5 && otherSeparator(prefix, keys);
  if (!separator) return bySlash;
  const other = await measureBy(separator);
  return other.rest < bySlash.rest - 0.1 ? other : bySlash;
}

/** @param {import("./monitor.js").Monitor} monitor @param {AbortSignal} signal */
export function spacePage(monitor, signal) {
  const depthInput = depthSelect();
  const toolbar = prefixForm(
    "Measure",
    (prefix) => go({ page: "Space", prefix, depth: Number(depthInput.value) }),
    field("Depth", depthInput),
  );
  const content = h("div", { class: "stack", tabindex: -1 });
  const nextSignal = successiveSignals(signal);

  async function measure() {
    const { page, prefix = "", depth = DEFAULT_DEPTH } = currentPlace();
    if (page !== "Space") return;
    const signal = nextSignal();
    toolbar.show(prefix);
    depthInput.value = String(depth);
    if (content.contains(document.activeElement)) content.focus();
    const levels = () => prefix && breadcrumbs(prefix, openPrefix);
    update(content, levels(), note("Measuring…"));
    try {
      const { response, root } = await measureGrouped(prefix, depth, signal);
      // The last poll may be from before the command that the user has just run.
      const status = await call("maintenance/status", {}, { signal }).catch(() => undefined);
      signal.throwIfAborted();
      update(
        content,
        levels(),
        adviceCard({ ...monitor.reading, status }, response, root),
        conclusions(response, root),
        prefixes(response, root),
        keyLists(response),
      );
    } catch (error) {
      if (!signal.aborted) update(content, levels(), failure(error));
    }
  }
  onMove(measure, signal);
  measure();
  return h("div", { class: "stack" }, toolbar.element, content);
}
