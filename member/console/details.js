// Shows one key: its value, its lease and its history.

import { fromBase64 } from "./bytes.js";
import { h, update } from "./dom.js";
import { deleteKey, editKey } from "./editor.js";
import { count, duration, hexId, number, size } from "./format.js";
import { call } from "./login.js";
import { currentPlace, go } from "./place.js";
import { throttled } from "./tasks.js";
import { SHOWN_BYTES, bestView, valueView } from "./value.js";
import { readVersions } from "./versions.js";
import { button, choice, facts, failure, keyText, link, note, table } from "./widgets.js";

const VERSIONS_STEP = 5;
const VERSIONS_MAX = 100;
const LEASE_INTERVAL_MS = 2000;

/** @param {Int64} ID @param {AbortSignal} signal */
async function timeToLive(ID, signal) {
  try {
    const { TTL, grantedTTL } = await call("lease/timetolive", { ID }, { signal });
    return number(TTL) < 0
      ? "expired"
      : `${duration(number(TTL))} left of ${duration(number(grantedTTL))}`;
  } catch {
    return "time left unknown";
  }
}

/**
 * Fills `parent` and moves the focus there. Returns a function that reads the key again.
 * @param {HTMLElement} parent @param {Bytes} key @param {AbortSignal} signal
 */
export function showDetails(parent, key, signal) {
  const panel = h("section", { class: "card", "aria-label": "Key details", tabindex: -1 });
  /** @type {{versions: KeyValue[], isCompacted: boolean} | undefined} */
  let history;
  /** @type {KeyValue | undefined} An old version that the user chose. */
  let chosen;
  /** @type {import("./value.js").View | undefined} */
  let view;
  /** @type {unknown} */
  let problem;
  let lease = { id: "", text: "" };
  let [wanted, bytesMax] = [VERSIONS_STEP, SHOWN_BYTES];

  /** @param {() => void} change */
  const redrawAfter = (change) => () => {
    change();
    draw();
  };

  /** @param {KeyValue} newest */
  function valuePart(newest) {
    const kv = chosen ?? newest;
    const value = fromBase64(kv.value);
    const showMore = redrawAfter(() => (bytesMax *= 4));
    return [
      facts([
        ["Size", size(value.length)],
        ["Version", count(kv.version)],
        ["Create revision", count(kv.create_revision)],
        ["Mod revision", count(kv.mod_revision)],
        [
          "Lease",
          kv.lease ? [hexId(kv.lease), kv.lease === lease.id && `, ${lease.text}`] : "None",
        ],
      ]),
      h(
        "div",
        { class: "row spread" },
        choice("View", ["Text", "JSON", "Hex"], view ?? bestView(value), (next) =>
          redrawAfter(() => (view = next))(),
        ),
        chosen
          ? h(
              "div",
              { class: "row" },
              note("This is an old version."),
              button(
                "Show newest",
                redrawAfter(() => (chosen = undefined)),
              ),
            )
          : h(
              "div",
              { class: "row" },
              button("Edit", () => editKey(key, kv, refresh)),
              button("Delete", () => deleteKey(key, kv, refresh), { class: "danger" }),
            ),
      ),
      h("div", {}, valueView("Value", value, { view, bytesMax, showMore })),
    ];
  }

  /** @param {NonNullable<typeof history>} history */
  function historyPart({ versions, isCompacted }) {
    const rows = versions.map((kv, index) => {
      const value = fromBase64(kv.value);
      const isShown = kv.mod_revision === (chosen ?? versions[0])?.mod_revision;
      const choose = redrawAfter(() => (chosen = index > 0 ? kv : undefined));
      return [
        link(`Version ${count(kv.version)}`, choose, { "aria-current": isShown && "true" }),
        count(kv.mod_revision),
        size(value.length),
        keyText(value, 32),
      ];
    });
    const showOlder = () => {
      wanted = Math.min(wanted * 2, VERSIONS_MAX);
      refresh();
    };
    const hasOlder = versions.at(-1)?.version !== "1";
    return [
      h("h3", {}, "History"),
      table(
        "History",
        [["Version"], ["Revision", "number"], ["Size", "number"], ["Value", "wide optional"]],
        rows,
      ),
      hasOlder &&
        note(
          isCompacted
            ? "Older versions were compacted."
            : versions.length < VERSIONS_MAX
              ? link("Show older versions", showOlder)
              : `Only the last ${VERSIONS_MAX} versions are shown.`,
        ),
    ];
  }

  function draw() {
    const newest = history?.versions[0];
    const hadFocus = panel.contains(document.activeElement);
    const close = () => go({ ...currentPlace(), key: undefined });
    update(
      panel,
      h("div", { class: "title" }, h("h2", {}, keyText(key, 4096)), button("Close", close)),
      problem !== undefined && failure(problem),
      history &&
        (newest ? [valuePart(newest), historyPart(history)] : note("This key does not exist now.")),
    );
    if (hadFocus && !panel.contains(document.activeElement)) panel.focus();
  }

  const refreshLease = throttled(
    async () => {
      const id = history?.versions[0]?.lease;
      if (!id) return;
      lease = { id, text: await timeToLive(id, signal) };
      draw();
      refreshLease();
    },
    LEASE_INTERVAL_MS,
    signal,
  );

  const refresh = throttled(
    async () => {
      try {
        history = await readVersions(key, wanted, history?.versions ?? [], signal);
        problem = undefined;
      } catch (error) {
        problem = error;
      }
      draw();
      refreshLease();
    },
    500,
    signal,
  );

  draw();
  parent.append(panel);
  panel.focus();
  refresh();
  return refresh;
}
