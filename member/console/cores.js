// Shows this member's busiest cores on the Overview page, with the keyspaces that each runs.

import { count, percent } from "./format.js";
import { rate } from "./metrics.js";
import { badge, bar, card, nameText, note, table } from "./widgets.js";

/** @import { Metrics } from "./metrics.js" */

const BUSY = "corestone_core_busy_seconds_total";
/** As in the alert CorestoneOverloaded. */
const FULL_SHARE = 0.85;
const CORES_MAX = 8;
const NAMES_MAX = 8;

/** @param {Metrics} metrics @param {string} core */
function keyspacesOn(metrics, core) {
  const groups = (metrics.get("corestone_keyspace_core") ?? []).map(({ labels }) => labels);
  const names = [...new Set(groups.filter((it) => it.core === core).map((it) => it.keyspace))];
  const more = names.length - NAMES_MAX;
  return [
    nameText(names.slice(0, NAMES_MAX).join(", ") || "–"),
    more > 0 && ` and ${count(more)} more`,
  ];
}

/** @param {import("./monitor.js").Monitor} monitor */
export function coresCard({ reading, previous }) {
  const { metrics } = reading;
  if (!metrics || !previous?.metrics) return false;
  const cores = (metrics.get(BUSY) ?? [])
    .map(({ labels: { core = "" } }) => ({
      core,
      share: Math.min(1, rate(previous, reading, BUSY, { core }) || 0),
    }))
    .sort((a, b) => b.share - a.share);
  const rows = cores
    .slice(0, CORES_MAX)
    .sort((a, b) => Number(a.core) - Number(b.core))
    .map(({ core, share }) => [
      [core, " ", share > FULL_SHARE && badge("warning", "Full")],
      [percent(share), bar(share)],
      keyspacesOn(metrics, core),
    ]);
  return (
    rows.length > 0 &&
    card(
      "This member's cores",
      table("Cores", [["Core"], ["Busy"], ["Keyspaces"]], rows),
      cores.length > CORES_MAX && note(`These are the busiest of ${cores.length}.`),
    )
  );
}
