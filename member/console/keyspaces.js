// Lists the keyspaces on the Overview page. Only the default keyspace lists them, and only to root.

import { h } from "./dom.js";
import { count, percent, size } from "./format.js";
import { sum } from "./metrics.js";
import { keyspaceName, openKeyspace } from "./session.js";
import { badge, bar, card, link, nameText, table } from "./widgets.js";

/** @import { Metrics } from "./metrics.js" */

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

/** @param {import("./monitor.js").Reading} reading */
export function keyspacesCard({ overview, metrics = new Map() }) {
  const others = (overview.keyspaces ?? []).filter(({ name }) => keyspaceName(name));
  const rows = others.map((summary) => [opener(summary), ...measurements(summary, metrics)]);
  return (
    rows.length > 0 &&
    card(
      "Other keyspaces",
      table(
        "Keyspaces",
        [["Name"], ["State"], ["Keys", "number"], ["In use", "number"], ["Quota", "optional"]],
        rows,
      ),
    )
  );
}
