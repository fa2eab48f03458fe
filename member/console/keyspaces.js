// Lists the other keyspaces on the Overview and Load pages. Only the default keyspace lists them, and
// only to root.

import { h } from "./dom.js";
import { count, percent, rounded, size } from "./format.js";
import { rate, sum } from "./metrics.js";
import { PUTS } from "./monitor.js";
import { keyspaceName, openKeyspace } from "./session.js";
import { badge, bar, card, link, nameText, note, table } from "./widgets.js";

/** @import { Metrics } from "./metrics.js" */

const BUSIEST_MAX = 5;

/** From the worst to the best. @type {[string, "good" | "warning" | "critical", string][]} */
const STATES = [
  ["failed", "critical", "Failed"],
  ["no_quorum", "critical", "No leader"],
  ["alarmed", "critical", "Refuses writes"],
  ["catching_up", "warning", "Catching up"],
  ["running", "good", "Up"],
];

/** @param {KeyspaceSummary} summary */
function opener({ name, shards = 1, is_fixed }) {
  if (is_fixed) return nameText(name);
  if (shards === 1) return link(nameText(name), () => openKeyspace(name));
  const links = Array.from({ length: shards }, (_, shard) =>
    link(String(shard), () => openKeyspace(`${name}/${shard}`), {
      "aria-label": `${name}/${shard}`,
    }),
  );
  return h("div", { class: "row" }, nameText(name), h("span", { class: "muted" }, "shard"), links);
}

/** A keyspace's state, keys, size and share of its quota. @param {KeyspaceSummary} summary @param {Metrics} metrics */
function measurements({ name: keyspace, is_fixed }, metrics) {
  /** @param {string} name */
  const seriesOf = (name) =>
    (metrics.get(`corestone_keyspace_${name}`) ?? []).filter(
      ({ labels }) => labels.keyspace === keyspace,
    );
  const states = seriesOf("state").map(({ labels }) => labels.state);
  const worst = STATES.find(([name]) => states.includes(name));
  const alarm = worst?.[0] === "alarmed" && seriesOf("alarm")[0]?.labels.alarm_type;
  const state = worst ? badge(worst[1], alarm || worst[2]) : "–";
  const sizes = seriesOf("size_in_use_bytes");
  if (sizes.length === 0) return [state, "–", "–", is_fixed ? "On its own port" : "–"];
  // Each shard has the same quota, so the fullest one decides.
  const quota = seriesOf("quota_bytes")[0]?.value ?? 0;
  const share = Math.max(...sizes.map(({ value }) => value)) / quota;
  return [
    state,
    count(sum(metrics, "corestone_keyspace_keys", { keyspace })),
    size(sum(metrics, "corestone_keyspace_size_in_use_bytes", { keyspace })),
    quota > 0 ? [`${percent(share)} of ${size(quota)}`, bar(share)] : "None",
  ];
}

/** Each other keyspace, with its puts per second. @param {import("./monitor.js").Monitor} monitor */
function othersOf({ reading, previous }) {
  return (reading.overview.keyspaces ?? [])
    .filter(({ name }) => keyspaceName(name))
    .map((summary) => ({
      summary,
      puts: summary.is_fixed ? NaN : rate(previous, reading, PUTS, { keyspace: summary.name }),
    }));
}

/** @param {number} puts */
function putsText(puts) {
  return Number.isFinite(puts) ? rounded(puts) : "–";
}

/** @param {import("./monitor.js").Monitor} monitor */
export function keyspacesCard(monitor) {
  const { metrics = new Map() } = monitor.reading;
  const rows = othersOf(monitor).map(({ summary, puts }) => [
    opener(summary),
    ...measurements(summary, metrics),
    putsText(puts),
  ]);
  return (
    rows.length > 0 &&
    card(
      "Other keyspaces",
      table(
        "Keyspaces",
        [
          ["Name"],
          ["State"],
          ["Keys", "number optional"],
          ["In use", "number"],
          ["Quota", "optional"],
          ["Puts/s", "number"],
        ],
        rows,
      ),
    )
  );
}

/** Says where to find the load that the Load page does not count. @param {import("./monitor.js").Monitor} monitor */
export function loadElsewhere(monitor) {
  if (!monitor.reading.overview.keyspaces)
    return note("Each keyspace and shard has a Load page of its own. Log in there to see it.");
  const others = othersOf(monitor).sort((a, b) => (b.puts || 0) - (a.puts || 0));
  const rows = others
    .slice(0, BUSIEST_MAX)
    .map(({ summary, puts }) => [opener(summary), putsText(puts)]);
  return (
    rows.length > 0 &&
    card(
      "Other keyspaces",
      table("Keyspaces", [["Name"], ["Puts/s", "number"]], rows),
      note(
        "This page does not count their requests. Open a keyspace to see its reads and its clients.",
        others.length > rows.length && ` The Overview page lists all ${count(others.length)}.`,
      ),
    )
  );
}
