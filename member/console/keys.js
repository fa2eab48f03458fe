// The Keys page: a page of the keys under a prefix, the open key, and the live changes.

import { changesPanel } from "./changes.js";
import { showDetails } from "./details.js";
import { h, update } from "./dom.js";
import { createKey } from "./editor.js";
import { count, hexId, plural } from "./format.js";
import { folderOf, prefixEnd, readableWithin } from "./intervals.js";
import { listPage } from "./listing.js";
import { currentPlace, go, onMove } from "./place.js";
import { breadcrumbs, prefixForm } from "./prefix.js";
import { successiveSignals, throttled } from "./tasks.js";
import { button, choice, failure, keyText, link, note, table } from "./widgets.js";

/** @import { Listing } from "./listing.js" */

/** @param {Bytes} prefix */
function openPrefix(prefix) {
  go({ page: "Keys", prefix, isFlat: currentPlace().isFlat });
}

/** @param {Bytes} key */
function openKey(key) {
  const place = currentPlace();
  go(
    key.startsWith(place.prefix ?? "")
      ? { ...place, key }
      : { page: "Keys", prefix: folderOf(key), key },
  );
}

/** @param {Listing} listing @param {boolean} isRestricted */
function listView({ entries, next, total }, isRestricted) {
  const { prefix = "", key: openedKey, starts = [], isFlat } = currentPlace();
  const hidden = folderOf(prefix).length;
  const rows = entries.map(({ key, isFolder, keys, kv }) => {
    const name = keyText(key.slice(hidden) || key);
    if (isFolder)
      return [link(name, () => openPrefix(key), { class: "link folder" }), plural(keys, "key"), ""];
    const lease =
      kv.lease && h("span", { class: "muted", title: `Lease ${hexId(kv.lease)}` }, " leased");
    return [
      [link(name, () => openKey(key), { "aria-current": key === openedKey && "true" }), lease],
      `version ${count(kv.version)}`,
      count(kv.mod_revision),
    ];
  });
  // A disabled button would lose the focus.
  /** @param {string} label @param {Bytes[] | false} target */
  const pager = (label, target) =>
    button(label, () => target && go({ ...currentPlace(), starts: target }), {
      "aria-disabled": String(!target),
    });
  return [
    h(
      "div",
      { class: "row spread" },
      breadcrumbs(prefix, openPrefix),
      choice("Layout", ["Folders", "Flat"], isFlat ? "Flat" : "Folders", (layout) =>
        go({ ...currentPlace(), starts: [], isFlat: layout === "Flat" }),
      ),
    ),
    h(
      "div",
      { class: "row spread" },
      note(
        `${plural(total, "key")}${isRestricted ? " that you may read" : ""} · page ${count(starts.length + 1)}`,
      ),
      h(
        "div",
        { class: "row" },
        pager("Previous", starts.length > 0 && starts.slice(0, -1)),
        pager("Next", next !== undefined && [...starts, next]),
      ),
    ),
    table(
      "Keys",
      [
        ["Name", "wide"],
        ["Contents", "number"],
        ["Revision", "number optional"],
      ],
      rows,
      "No keys here.",
    ),
  ];
}

/** @param {import("./monitor.js").Monitor} monitor @param {AbortSignal} signal */
export function keysPage(monitor, signal) {
  const list = h(
    "section",
    { class: "card", "aria-label": "Key list", tabindex: -1 },
    note("Loading…"),
  );
  const details = h("div", { class: "details" });
  const toolbar = prefixForm("Browse", openPrefix);
  toolbar.element.append(button("New key", () => createKey(currentPlace().prefix ?? "", openKey)));
  const [nextListSignal, nextKeySignal] = [successiveSignals(signal), successiveSignals(signal)];
  /** What is on the screen, so that a move replaces only the parts that it changes. */
  const shown = { intervals: "", query: "", key: /** @type {Bytes | undefined} */ (undefined) };
  let [refreshList, drawList, refreshKey] = [() => {}, () => {}, () => {}];

  const changes = changesPanel(
    {
      open: openKey,
      onChange(keys) {
        refreshList();
        if (!keys || keys.includes(shown.key ?? "")) refreshKey();
      },
    },
    signal,
  );

  /** @param {Interval[]} intervals @param {Parameters<typeof listPage>[1]} query */
  function showList(intervals, query) {
    const listSignal = nextListSignal();
    const [first] = intervals;
    const isRestricted =
      !first || first.start > (query.prefix || "\0") || first.end !== prefixEnd(query.prefix);
    drawList = () => {};
    refreshList = throttled(
      async () => {
        const view = await listPage(intervals, query, listSignal).then(
          (listing) => () => listView(listing, isRestricted),
          (error) => () => [failure(error), button("Try again", refreshList)],
        );
        if (listSignal.aborted) return;
        drawList = () => {
          const hadFocus = list.contains(document.activeElement);
          update(list, view());
          if (hadFocus && !list.contains(document.activeElement)) list.focus();
        };
        drawList();
      },
      1000,
      listSignal,
    );
    refreshList();
  }

  function follow() {
    const { page, prefix = "", key, starts, isFlat = false } = currentPlace();
    if (page !== "Keys") return;
    const intervals = readableWithin(monitor.reading.overview, prefix);
    const query = { prefix, start: starts?.at(-1) ?? "", isFlat };
    const wanted = {
      intervals: JSON.stringify([prefix, intervals]),
      query: JSON.stringify([query, intervals]),
      key,
    };
    if (wanted.intervals !== shown.intervals) {
      toolbar.show(prefix);
      changes.follow(intervals);
    }
    if (wanted.query !== shown.query) showList(intervals, query);
    if (key !== shown.key) {
      const keySignal = nextKeySignal();
      if (details.contains(document.activeElement)) {
        /** @type {HTMLElement} */ (list.querySelector("[aria-current]") ?? list).focus();
      }
      details.replaceChildren();
      refreshKey = key === undefined ? () => {} : showDetails(details, key, keySignal);
      drawList();
    }
    Object.assign(shown, wanted);
  }
  onMove(follow, signal);
  // The user's permissions may change.
  monitor.subscribe(follow, signal);
  return h(
    "div",
    { class: "stack" },
    toolbar.element,
    h("div", { class: "browser" }, list, h("div", { class: "beside" }, details, changes.element)),
  );
}
