// The Load page: which clients make the requests, over all members that the browser can reach.

import { h, update } from "./dom.js";
import { send } from "./gateway.js";
import { memberName } from "./health.js";
import { call } from "./login.js";
import { currentPlace, go, onMove } from "./place.js";
import { depthSelect, prefixForm } from "./prefix.js";
import { conclusions, rankings, slowLists } from "./rankings.js";
import { delay, successiveSignals } from "./tasks.js";
import { merge } from "./top.js";
import { button, choice, failure, field, nameText, note } from "./widgets.js";

/** @import { Probe } from "./members.js" */

const INTERVAL_MS = 2000;
const PERIOD_SECONDS = 5;
const DEFAULT_DEPTH = 2;
/** More rows than are shown, so that a name which is first nowhere can still be first in the sum. */
const ROWS_PER_MEMBER = 30;
const MEASURES = /** @type {const} */ ({
  Requests: "requests",
  Bytes: "bytes",
  Latency: "latency",
});
const ORDERS = /** @type {(keyof typeof MEASURES)[]} */ (Object.keys(MEASURES));

/** @param {Probe[]} probes @param {object} request @param {AbortSignal} signal */
async function collect(probes, request, signal) {
  const options = { signal, timeoutMs: 3000 };
  const others = probes.filter(({ origin }) => origin !== "");
  const own = probes.find(({ origin }) => origin === "");
  const names = [
    own ? memberName(own.member) : location.host,
    ...others.map(({ member }) => memberName(member)),
  ];
  const results = await Promise.allSettled([
    call("insight/top", request, options),
    ...others.map(({ origin }) =>
      origin ? send("insight/top", request, { ...options, origin }) : Promise.reject(),
    ),
  ]);
  return {
    reports: results.flatMap((result, index) =>
      result.status === "fulfilled" ? { member: names[index], top: result.value } : [],
    ),
    missing: names.filter((_, index) => results[index].status === "rejected"),
    error: results[0].status === "rejected" ? results[0].reason : undefined,
  };
}

/** @param {Awaited<ReturnType<typeof collect>>} collected @param {import("./top.js").Measure} measure */
function view({ reports, missing, error }, measure) {
  if (reports.length === 0) return failure(error);
  const load = merge(reports, measure);
  return [
    h(
      "div",
      { class: "stack" },
      conclusions(load, measure),
      missing.length > 0 &&
        h(
          "p",
          { class: "caution" },
          "The clients of ",
          nameText(missing.join(", ")),
          " are missing, because this browser got no report from there.",
        ),
      note(
        `The last ${PERIOD_SECONDS} seconds at `,
        nameText(
          reports
            .map(({ member }) => member)
            .sort()
            .join(", "),
        ),
        ".",
        load.isSampled && " The numbers are estimates from a sample.",
        load.isRestricted && " Only your own requests are counted, because you lack the role root.",
      ),
    ),
    rankings(load, measure),
    slowLists(load),
  ];
}

/** @param {import("./monitor.js").Monitor} monitor @param {AbortSignal} signal */
export function loadPage(monitor, signal) {
  const depthInput = depthSelect();
  const toolbar = prefixForm(
    "Apply",
    (prefix) => go({ page: "Load", prefix, depth: Number(depthInput.value) }),
    field("Depth", depthInput),
  );
  const controls = h("div", { class: "row" });
  toolbar.element.append(controls);
  const content = h("div", { class: "stack" }, note("Loading…"));
  const nextSignal = successiveSignals(signal);
  let order = ORDERS[0];

  async function restart(isPaused = false) {
    const { prefix = "", depth = DEFAULT_DEPTH } = currentPlace();
    const signal = nextSignal();
    const reorder = (/** @type {typeof order} */ next) => {
      order = next;
      restart();
    };
    update(
      controls,
      choice("Rank by", ORDERS, order, reorder),
      button(isPaused ? "Resume" : "Pause", () => restart(!isPaused)),
    );
    const request = {
      prefix: btoa(prefix),
      depth,
      limit: ROWS_PER_MEMBER,
      seconds: PERIOD_SECONDS,
      order: order.toUpperCase(),
    };
    while (!isPaused && !signal.aborted) {
      const collected = await collect(monitor.reading.probes, request, signal);
      if (!signal.aborted) update(content, view(collected, MEASURES[order]));
      await delay(INTERVAL_MS, signal);
    }
  }

  function follow() {
    const { page, prefix = "", depth = DEFAULT_DEPTH } = currentPlace();
    if (page !== "Load") return;
    toolbar.show(prefix);
    depthInput.value = String(depth);
    restart();
  }
  onMove(follow, signal);
  follow();
  return h("div", { class: "stack" }, toolbar.element, content);
}
