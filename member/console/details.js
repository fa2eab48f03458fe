// Shows one key: its value, its lease, its history, and what changed between two versions.

import { comparisonView } from "./comparison.js";
import { contentIn, contentViewer, secretSwitch } from "./content.js";
import { h, update } from "./dom.js";
import { deleteKey, editKey } from "./editor.js";
import { count, hexId, number, size } from "./format.js";
import { historyView } from "./history.js";
import { timeLeft } from "./leases.js";
import { call } from "./login.js";
import { currentPlace, go, onMove } from "./place.js";
import { whyUnwritable } from "./rights.js";
import { failureFor } from "./shards.js";
import { throttled } from "./tasks.js";
import { VERSIONS_MAX, readHistory, versionAt } from "./versions.js";
import { button, facts, keyText, link, note, placeLink } from "./widgets.js";

const VERSIONS_STEP = 5;
const LEASE_INTERVAL_MS = 2000;

/**
 * Fills `parent` and moves the focus there. Returns a function that reads the key again.
 * @param {HTMLElement} parent @param {Bytes} key @param {OverviewResponse} overview
 * @param {AbortSignal} signal
 */
export function showDetails(parent, key, overview, signal) {
  const body = h("div", { class: "stack" });
  const changes = h("div", { class: "stack", tabindex: -1 });
  const panel = h(
    "section",
    { class: "card", "aria-label": "Key details", tabindex: -1 },
    body,
    changes,
  );
  const contentView = contentViewer(draw);
  /** @type {import("./versions.js").History | undefined} */
  let history;
  /** @type {KeyValue[]} None or two, the older one first. They stay while the key changes. */
  let compared = [];
  /** @type {(() => Node) | undefined} */
  let problem;
  /** @type {string | undefined} Why the key cannot be changed. Undefined until that is known. */
  let obstacle;
  let { revision } = currentPlace();
  let lease = { id: "", text: "" };
  let [wanted, isRevealed] = [VERSIONS_STEP, false];

  const newestPlace = () => ({ ...currentPlace(), revision: undefined });
  const showNewest = () => button("Show newest", () => go(newestPlace()));

  function toggleSecret() {
    isRevealed = !isRevealed;
    draw();
    drawChanges();
  }

  function showOlder() {
    wanted = Math.min(wanted * 2, VERSIONS_MAX);
    refresh();
  }

  /** Ends the comparison if there is no other version. @param {KeyValue} [other] */
  function compare(other) {
    compared = other && history?.shown ? [other, history.shown] : [];
    compared.sort((a, b) => number(a.mod_revision) - number(b.mod_revision));
    draw();
    drawChanges();
    (other ? changes : panel).focus();
    changes.scrollIntoView({ block: "nearest" });
  }

  function drawChanges() {
    const [before, after] = compared;
    if (!before) return update(changes);
    const title = `Changes from version ${count(before.version)} to ${count(after.version)}`;
    update(
      changes,
      h(
        "div",
        { class: "title" },
        h("h3", {}, title),
        link("Hide", () => compare(), { "aria-label": "Hide changes" }),
      ),
      comparisonView(contentIn(before), contentIn(after), isRevealed),
    );
  }

  /** @param {KeyValue} kv */
  function actionsFor(kv) {
    if (kv.mod_revision !== history?.newest?.mod_revision) {
      const age = history?.newest ? "This is an old version." : "The key has since been deleted.";
      return [note(age), showNewest()];
    }
    if (obstacle !== "") return obstacle && note(obstacle);
    return [
      button("Edit", () => editKey(key, kv, onWritten)),
      button("Delete", () => deleteKey(key, kv, onWritten), { class: "danger" }),
    ];
  }

  /** @param {KeyValue} kv */
  function valuePart(kv) {
    const hasSecret = [kv, ...compared].some((version) => contentIn(version).isSecret);
    return [
      facts([
        ["Size", size(contentIn(kv).value.length)],
        ["Version", count(kv.version)],
        ["Create revision", count(kv.create_revision)],
        ["Mod revision", count(kv.mod_revision)],
        [
          "Lease",
          kv.lease
            ? [
                link(hexId(kv.lease), () => go({ page: "Leases", lease: kv.lease })),
                kv.lease === lease.id && `, ${lease.text}`,
              ]
            : "None",
        ],
      ]),
      h("div", {}, hasSecret && secretSwitch(isRevealed, toggleSecret)),
      contentView(contentIn(kv), isRevealed, h("div", { class: "row" }, actionsFor(kv))),
    ];
  }

  function draw() {
    const hadFocus = panel.contains(document.activeElement);
    const close = () => go({ ...newestPlace(), key: undefined });
    update(
      body,
      h(
        "div",
        { class: "title" },
        h("h2", {}, placeLink(keyText(key, 4096), newestPlace)),
        button("Close", close),
      ),
      problem?.(),
      history && [
        history.shown
          ? valuePart(history.shown)
          : h("div", { class: "row spread" }, note(history.absence), revision && showNewest()),
        history.versions.length > 0 && historyView(history, { compare, showOlder }),
      ],
    );
    if (hadFocus && !panel.contains(document.activeElement)) panel.focus();
  }

  const refreshLease = throttled(
    async () => {
      const id = history?.newest?.lease;
      if (!id) return;
      const text = await call("lease/timetolive", { ID: id }, { signal }).then(
        timeLeft,
        () => "time left unknown",
      );
      lease = { id, text };
      draw();
      refreshLease();
    },
    LEASE_INTERVAL_MS,
    signal,
  );

  const refresh = throttled(
    async () => {
      const query = { key, revision, wanted, known: history?.versions ?? [] };
      try {
        const read = await readHistory(query, signal);
        if (query.revision !== revision) return;
        [history, problem] = [read, undefined];
      } catch (error) {
        problem = await failureFor(error, key, revision);
      }
      draw();
      refreshLease();
    },
    500,
    signal,
  );

  function onWritten() {
    if (revision && !signal.aborted) go(newestPlace());
  }

  onMove(() => {
    if (currentPlace().revision === revision) return;
    ({ revision } = currentPlace());
    const shown = revision ? versionAt(history?.versions ?? [], revision) : history?.newest;
    history = history && shown && { ...history, shown };
    draw();
    refresh();
  }, signal);

  draw();
  parent.append(panel);
  panel.focus();
  refresh();
  whyUnwritable(overview, key).then((reason) => {
    obstacle = reason;
    draw();
  });
  return refresh;
}
