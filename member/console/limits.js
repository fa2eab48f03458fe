// Shows the limits that the operator has set, beside their use at the member that serves the page.

import { count, number, size } from "./format.js";
import { call } from "./login.js";
import { keyspace } from "./session.js";
import { bar, card, nameText, note, table } from "./widgets.js";

/** Each shard takes one request per poll. */
const SHARDS_MAX = 16;

/** @typedef {{label: string, policy?: PolicyStatus}} Limited */

/** The shards with limits. Only the operator sees those of other keyspaces. @param {OverviewResponse} overview @returns {Promise<Limited[]>} */
export async function fetchLimits({ keyspaces, policy }) {
  if (!keyspaces) return policy ? [{ label: keyspace || "default", policy }] : [];
  const all = keyspaces
    .filter(({ has_policy }) => has_policy)
    .flatMap(({ name, shards = 1 }) =>
      Array.from({ length: shards }, (_, shard) => ({ name, shard, shards })),
    );
  return Promise.all(
    all.map(async ({ name, shard, shards }, index) => {
      const label = shards > 1 ? `${name}/${shard}` : name;
      if (index >= SHARDS_MAX) return { label };
      const status = call("keyspaces/status", { name, shard }, { timeoutMs: 1000 });
      return { label, policy: (await status.catch(() => undefined))?.policy };
    }),
  );
}

/** @param {Limited} limited */
function rowsOf({ label, policy = {} }) {
  const set = (policy.limits ?? []).filter(({ max }) => number(max) > 0);
  const rows = set.map(({ limit, user, max, used, is_measured, exceeded }) => {
    const isQuota = limit === "quota-backend-bytes";
    const format = isQuota ? size : count;
    const use = `${is_measured ? format(number(used)) : "–"} of ${format(number(max))}`;
    return [
      nameText(label),
      user ? nameText(user) : "All",
      policy.only_warns && !isQuota ? `${limit} (warns)` : limit,
      [use, bar(number(used) / number(max))],
      exceeded ? count(number(exceeded)) : "–",
    ];
  });
  return policy.is_read_only ? [[nameText(label), "All", "read-only", "–", "–"], ...rows] : rows;
}

/** @param {import("./monitor.js").Reading} reading */
export function limitsCard({ limits = [] }) {
  const missing = limits.filter(({ policy }) => !policy).length;
  return (
    limits.length > 0 &&
    card(
      "Limits",
      table(
        "Use of limits",
        [["Keyspace"], ["User"], ["Limit"], ["Use"], ["Exceeded", "number optional"]],
        limits.flatMap(rowsOf),
      ),
      note(
        "Use at this member.",
        missing > 0 && ` For ${missing} more, run “corestone ctl keyspace status”.`,
      ),
    )
  );
}
