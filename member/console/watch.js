// Watches intervals of keys, and starts again after any failure. The member lets a watch outlive its
// token, so the console ends it when a login is needed.
//
// Invariant: a watch takes a bounded number of events and bytes per period. Beyond that it rests and
// skips changes, so that the console adds little to the load of a busy cluster.

import { GatewayError, open } from "./gateway.js";
import { toRange } from "./intervals.js";
import { whileLoggedIn } from "./login.js";
import { delay } from "./tasks.js";

const PERIOD_MS = 5000;
const PERIOD_EVENTS_MAX = 2000;
const PERIOD_BYTES_MAX = 8 << 20;
const RETRY_MS = 2000;
/** The gateway takes fewer than 1,024 requests in one body. */
const INTERVALS_MAX = 1000;

/**
 * @typedef {object} Observer
 * @property {(state: "live" | "resting" | "broken") => void} onState Changes before "live" may
 *   have been missed, so the observer must read again.
 * @property {(events: WatchEvent[]) => void} onEvents
 */

/** Returns when the period's bounds are exceeded. @param {Interval[]} intervals @param {Observer} observer @param {AbortSignal} signal */
async function stream(intervals, observer, signal) {
  const requests = intervals
    .slice(0, INTERVALS_MAX)
    .map((interval) => JSON.stringify({ create_request: toRange(interval) }));
  const { body } = await open("watch", requests.join("\n"), { signal });
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let [partial, created] = ["", 0];
  let period = { end: 0, events: 0, bytes: 0 };
  for (;;) {
    const chunk = (await reader?.read())?.value;
    if (chunk === undefined) throw new GatewayError("The member ended the watch.");
    if (Date.now() >= period.end) period = { end: Date.now() + PERIOD_MS, events: 0, bytes: 0 };
    period.bytes += chunk.length;
    const lines = chunk.split("\n");
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? "";
    for (const line of lines.filter(Boolean)) {
      /** @type {WatchResponse | undefined} */
      const result = JSON.parse(line).result;
      if (!result || result.canceled) throw new GatewayError("The member ended the watch.");
      if (result.created && ++created === requests.length) observer.onState("live");
      if (result.events) observer.onEvents(result.events);
      period.events += result.events?.length ?? 0;
    }
    if (period.events > PERIOD_EVENTS_MAX || period.bytes + partial.length > PERIOD_BYTES_MAX)
      return;
  }
}

/** @param {Interval[]} intervals @param {Observer} observer @param {AbortSignal} signal */
export async function watch(intervals, observer, signal) {
  while (!signal.aborted) {
    const attempt = new AbortController();
    const ends = AbortSignal.any([signal, attempt.signal, await whileLoggedIn()]);
    const state = await stream(intervals, observer, ends).then(
      () => /** @type {const} */ ("resting"),
      () => /** @type {const} */ ("broken"),
    );
    attempt.abort();
    if (!signal.aborted) observer.onState(state);
    await delay(state === "resting" ? PERIOD_MS : RETRY_MS, signal);
  }
}
