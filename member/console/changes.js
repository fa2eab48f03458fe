// Shows the last changes under a prefix as they happen.

import { fromBase64 } from "./bytes.js";
import { h, update } from "./dom.js";
import { clockTime, count, size } from "./format.js";
import { go } from "./place.js";
import { successiveSignals, throttled } from "./tasks.js";
import { watch } from "./watch.js";
import { badge, button, card, keyText, link, note, placeLink, table } from "./widgets.js";

const CHANGES_MAX = 20;

const STATES = {
  connecting: () => badge("neutral", "Connecting"),
  live: () => badge("good", "Live"),
  resting: () => badge("warning", "Too many changes: skipping some"),
  broken: () => badge("critical", "Disconnected: trying again"),
  paused: () => badge("neutral", "Paused"),
};

/**
 * @param {object} listeners
 * @param {(key: Bytes, revision?: Int64) => import("./place.js").Place} listeners.placeOf
 * @param {(keys?: Bytes[]) => void} listeners.onChange Without keys, any key may have changed.
 * @param {AbortSignal} signal
 */
export function changesPanel({ placeOf, onChange }, signal) {
  const content = h("div", { class: "stack" });
  const nextSignal = successiveSignals(signal);
  /** @type {{key: Bytes, time: Date, revision?: Int64, bytes?: number}[]} Newest first. A deletion has no bytes. */
  let changes = [];
  /** @type {Interval[]} */
  let intervals = [];
  /** @type {keyof typeof STATES} */
  let state = "connecting";
  let isPaused = false;

  const draw = () => {
    const rows = changes.map(({ key, time, revision, bytes }) => [
      clockTime(time),
      link(keyText(key), () => go(placeOf(key))),
      bytes === undefined ? "Deleted" : `Put ${size(bytes)}`,
      // A deletion leads to the value that it removed.
      placeLink(count(revision), () =>
        placeOf(key, bytes === undefined ? String(BigInt(revision ?? 0) - 1n) : revision),
      ),
    ]);
    const toggle = () => {
      isPaused = !isPaused;
      restart();
    };
    update(
      content,
      intervals.length === 0
        ? note("There is nothing here that you may watch.")
        : [
            h(
              "div",
              { class: "row spread" },
              STATES[state](),
              button(isPaused ? "Resume" : "Pause", toggle),
            ),
            table(
              "Changes",
              [["Time", "optional"], ["Key", "wide"], ["Change"], ["Revision", "number optional"]],
              rows,
              "No key under this prefix has changed since you opened it.",
            ),
          ],
    );
  };
  const drawSoon = throttled(async () => draw(), 250, signal);

  /** @type {import("./watch.js").Observer} */
  const observer = {
    onState(next) {
      state = next;
      draw();
      if (state === "live") onChange();
    },
    onEvents(events) {
      const time = new Date();
      const newest = events
        .slice(-CHANGES_MAX)
        .reverse()
        .map(({ type, kv }) => ({
          key: fromBase64(kv.key),
          time,
          revision: kv.mod_revision,
          bytes: type === "DELETE" ? undefined : fromBase64(kv.value).length,
        }));
      changes = [...newest, ...changes].slice(0, CHANGES_MAX);
      drawSoon();
      onChange(events.map(({ kv }) => fromBase64(kv.key)));
    },
  };

  // A browser has six HTTP/1 connections per member for all its tabs, so a hidden tab frees its own.
  function restart() {
    const watchSignal = nextSignal();
    state = isPaused || document.hidden ? "paused" : "connecting";
    if (state === "connecting" && intervals.length > 0) watch(intervals, observer, watchSignal);
    draw();
  }
  document.addEventListener("visibilitychange", restart, { signal });

  return {
    element: card("Live changes", content),
    /** @param {Interval[]} watched */
    follow(watched) {
      [intervals, changes] = [watched, []];
      restart();
    },
  };
}
