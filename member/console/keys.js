// The Keys page: a page of the keys under a prefix, the open key, and the live changes.

import { changesPanel } from "./changes.js";
import { showDetails } from "./details.js";
import { h, update } from "./dom.js";
import { createKey } from "./editor.js";
import { count, hexId, plural } from "./format.js";
import { folderOf, prefixEnd, readableWithin } from "./intervals.js";
import { listPage } from "./listing.js";
import { currentPlace, go, onMove, placeOfKey } from "./place.js";
import { breadcrumbs, bytesInput, prefixForm } from "./prefix.js";
import { whyUnwritable } from "./rights.js";
import { searchPage } from "./search.js";
import { successiveSignals, throttled } from "./tasks.js";
import {
  button,
  choice,
  failure,
  field,
  keyText,
  link,
  note,
  pager,
  shardNote,
  table,
} from "./widgets.js";
import { onWrite } from "./writes.js";

/** @import { Listing } from "./listing.js" */

const SEARCH_CHARACTERS_MAX = 512;

/** @param {Bytes} prefix @param {Bytes} [search] */
function openPrefix(prefix, search) {
  go({ page: "Keys", prefix, search, isFlat: currentPlace().isFlat });
}

/** Keeps the list if the key is under its prefix. @param {Bytes} key @param {Int64} [revision] */
function placeOf(key, revision) {
  const place = currentPlace();
  return key.startsWith(place.prefix ?? "")
    ? { ...place, key, revision }
    : placeOfKey(key, revision);
}

/** @param {Bytes} key */
function openKey(key) {
  go(placeOf(key));
}

/** @param {Listing} listing @param {boolean} isRestricted */
function listView({ entries, next, total }, isRestricted) {
  const { prefix = "", key: openedKey, starts = [], isFlat, search } = currentPlace();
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
  /** @param {Bytes[]} target */
  const turnTo = (target) => () => go({ ...currentPlace(), starts: target });
  return [
    h(
      "div",
      { class: "row spread" },
      breadcrumbs(prefix, openPrefix),
      search
        ? button("End search", () => openPrefix(prefix))
        : choice("Layout", ["Folders", "Flat"], isFlat ? "Flat" : "Folders", (layout) =>
            go({ ...currentPlace(), starts: [], isFlat: layout === "Flat" }),
          ),
    ),
    h(
      "div",
      { class: "row spread" },
      note(
        search && `${plural(entries.length, "match", "matches")} in `,
        `${plural(total, "key")}${isRestricted ? " that you may read" : ""} · page ${count(starts.length + 1)}`,
      ),
      h(
        "div",
        { class: "row" },
        pager(
          starts.length > 0 && turnTo(starts.slice(0, -1)),
          next !== undefined && turnTo([...starts, next]),
        ),
      ),
    ),
    table(
      "Keys",
      search
        ? [["Name", "wide"]]
        : [
            ["Name", "wide"],
            ["Contents", "number"],
            ["Revision", "number optional"],
          ],
      // A search is not repeated, so its versions would go stale.
      search ? rows.map(([name]) => [name]) : rows,
      search ? "None of these keys matches." : "No keys here.",
    ),
    search && next !== undefined && note("More keys remain. Press Next to search them."),
    shardNote(),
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
  const words = bytesInput({ placeholder: "Part of a key", maxlength: SEARCH_CHARACTERS_MAX });
  /** @param {Bytes} prefix */
  const submit = (prefix) => {
    const search = words.read();
    if (search === undefined) return;
    // The same search runs again.
    shown.query = "";
    openPrefix(prefix, search.replace(/^ +| +$/g, ""));
  };
  const toolbar = prefixForm("Find", submit, field("Search", words.element));
  // The page begins again when the user's rights change.
  const { overview } = monitor.reading;
  whyUnwritable(overview).then((obstacle) => {
    const create = () => createKey(currentPlace().prefix ?? "", overview, openKey);
    if (!obstacle) toolbar.element.append(button("New key", create));
  });
  const [nextListSignal, nextKeySignal] = [successiveSignals(signal), successiveSignals(signal)];
  /** @type {{prefix?: Bytes, query?: string, key?: Bytes}} What is on the screen, so that a move replaces only the parts that it changes. */
  const shown = {};
  let [refreshList, drawList, refreshKey] = [() => {}, () => {}, () => {}];

  const changes = changesPanel(
    {
      placeOf,
      onChange(keys) {
        // A search reads too much to repeat it for each change.
        if (!currentPlace().search) refreshList();
        if (!keys || keys.includes(shown.key ?? "")) refreshKey();
      },
    },
    signal,
  );

  /** @param {Interval[]} intervals @param {Parameters<typeof listPage>[1] & {search: Bytes}} query */
  function showList(intervals, query) {
    const listSignal = nextListSignal();
    const [first] = intervals;
    const isRestricted =
      !first || first.start > (query.prefix || "\0") || first.end !== prefixEnd(query.prefix);
    const read = query.search ? searchPage : listPage;
    words.show(query.search);
    if (query.search) {
      if (list.contains(document.activeElement)) list.focus();
      update(list, note("Searching…"));
    }
    drawList = () => {};
    refreshList = throttled(
      async () => {
        const view = await read(intervals, query, listSignal).then(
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
    const { page, prefix = "", key, starts, isFlat = false, search = "" } = currentPlace();
    if (page !== "Keys") return;
    const intervals = readableWithin(overview, prefix);
    const query = { prefix, start: starts?.at(-1) ?? "", isFlat, search };
    const wanted = { prefix, query: JSON.stringify(query), key };
    if (prefix !== shown.prefix) {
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
      refreshKey = key === undefined ? () => {} : showDetails(details, key, overview, keySignal);
      drawList();
    }
    Object.assign(shown, wanted);
  }
  onMove(follow, signal);
  // No watch reports a write while the changes are paused, or to a search.
  onWrite(() => {
    refreshList();
    refreshKey();
  }, signal);
  follow();
  return h(
    "div",
    { class: "stack" },
    toolbar.element,
    h("div", { class: "browser" }, list, h("div", { class: "beside" }, details, changes.element)),
  );
}
