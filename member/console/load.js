// The Load page: which clients make the requests, over all members that the browser can reach.
// It covers one keyspace or shard.

import { fromBase64 } from "./bytes.js";
import { h, update } from "./dom.js";
import { send } from "./gateway.js";
import { memberName } from "./health.js";
import { loadElsewhere } from "./keyspaces.js";
import { call } from "./login.js";
import { currentPlace, go, onMove } from "./place.js";
import { depthSelect, prefixForm } from "./prefix.js";
import { conclusions, rankings, slowLists } from "./rankings.js";
import { otherSeparator } from "./separators.js";
import { servedKeyspace } from "./session.js";
import { delay, successiveSignals } from "./tasks.js";
import { merge } from "./top.js";
import { button, caution, choice, failure, field, nameText, note } from "./widgets.js";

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

/**
 * Collects again with another separator if most requests are for keys without a slash.
 * @param {Probe[]} probes @param {{prefix: Base64}} request @param {AbortSignal} signal
 */
async function collectGrouped(probes, request, signal) {
  const bySlash = await collect(probes, request, signal);
  const { total, prefixes } = merge(bySlash.reports, "requests");
  const grouped = prefixes.filter(({ name }) => name.endsWith("/"));
  const keys = prefixes.map(({ name }) => name).filter((name) => !name.endsWith("/"));
  const isGrouped = grouped.reduce((sum, { requests }) => sum + requests, 0) * 2 > total.requests;
  const separator = keys.length > 1 && otherSeparator(fromBase64(request.prefix), keys);
  if (isGrouped || !separator) return bySlash;
  const other = await collect(probes, { ...request, separator: btoa(separator) }, signal);
  const [busiest] = merge(other.reports, "requests").prefixes;
  const isBetter = busiest?.name.endsWith(separator) && busiest.requests > prefixes[0].requests;
  return isBetter ? other : bySlash;
}

/**
 * @param {Awaited<ReturnType<typeof collect>>} collected @param {import("./top.js").Measure} measure
 * @param {import("./monitor.js").Monitor} monitor
 */
function view({ reports, missing, error }, measure, monitor) {
  if (reports.length === 0) return failure(error);
  const load = merge(reports, measure);
  const scope = [
    load.isRestricted ? " from you" : "",
    currentPlace().prefix ? " under this prefix" : "",
    ` in the keyspace ${servedKeyspace(monitor.reading.overview)}`,
  ].join("");
  return [
    h(
      "div",
      { class: "stack" },
      conclusions(load, measure, scope),
      missing.length > 0 &&
        caution(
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
      loadElsewhere(monitor),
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
      const collected = await collectGrouped(monitor.reading.probes, request, signal);
      if (!signal.aborted) update(content, view(collected, MEASURES[order], monitor));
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
