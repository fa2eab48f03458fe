// The Overview page: the notices, the members, the charts, the cores and the keyspaces.
//
// The throughput chart has the keyspace's puts and deletes at all members, and its ranges that this
// member serves. In a keyspace that was created at run time, it has only the puts. The
// latency and the sync time are this member's, from etcd_server_request_duration_seconds and
// etcd_disk_wal_fsync_duration_seconds. A p99 is interpolated within its bucket, and the first
// bucket ends at 1 ms.

import { chart } from "./chart.js";
import { coresCard } from "./cores.js";
import { h, update } from "./dom.js";
import { count, duration, hexId, number, percent, rounded, size } from "./format.js";
import { alarmsOf, lagOf, leaderOf, memberName, stateOf, statusesOf } from "./health.js";
import { keyspacesCard } from "./keyspaces.js";
import { limitsCard } from "./limits.js";
import { countsOnlyPuts } from "./monitor.js";
import { noticesCard } from "./notices.js";
import { servedKeyspace } from "./session.js";
import { badge, bar, card, facts, nameText, note, table } from "./widgets.js";

/** @import { Monitor, Reading } from "./monitor.js" */

/** @param {Reading} reading */
function summary(reading) {
  const { status, overview } = reading;
  const [leader, alarms] = [leaderOf(reading), alarmsOf(reading)];
  const isKnown = statusesOf(reading).length > 0;
  const [used, quota] = [number(status?.dbSizeInUse), number(status?.dbSizeQuota)];
  return h(
    "section",
    { class: "card summary", "aria-label": "Summary" },
    facts([
      ["Leader", leader ? nameText(memberName(leader.member)) : isKnown ? "None" : "–"],
      ["Term", status ? count(status.raftTerm) : "–"],
      ["Revision", status ? count(status.header.revision) : "–"],
      ["Alarms", alarms.join(", ") || (status ? "None" : "–")],
      ["Cluster version", count(overview.cluster_version)],
      quota > 0
        ? [`Quota of ${size(quota)}`, [`${percent(used / quota)} used`, bar(used / quota)]]
        : ["Quota", status ? "None" : "–"],
    ]),
  );
}

/** @param {Monitor} monitor */
function members({ reading, previous }) {
  const leader = leaderOf(reading);
  const rows = reading.probes.map((probe) => {
    const { member, status, overview, origin } = probe;
    const state = stateOf(probe, reading);
    return [
      [
        h("strong", {}, nameText(memberName(member))),
        origin === "" && h("span", { class: "muted" }, " (this one)"),
      ],
      state === "up"
        ? badge("good", status ? "Up" : "Connected")
        : state === "down"
          ? badge("critical", "Down")
          : badge("neutral", "Unknown"),
      probe === leader
        ? badge("accent", "Leader")
        : member.isLearner
          ? "Learner"
          : state === "up" && leader
            ? "Follower"
            : "–",
      status ? count(lagOf(probe, previous)) : "–",
      status ? size(status.dbSizeInUse) : "–",
      status ? nameText(`${overview?.release ?? "Older"} (etcd ${status.version})`) : "–",
      h("span", { class: "key" }, hexId(member.ID)),
      h("span", { class: "key" }, nameText(member.clientURLs?.join(", "))),
    ];
  });
  const unseen = reading.probes.filter(
    (probe) => !probe.status && stateOf(probe, reading) === "up",
  );
  const reasons = unseen.map(({ member, isTokenRefused }) =>
    isTokenRefused
      ? note(
          nameText(memberName(member)),
          " refuses your token, perhaps because it has restarted. Log out and in again to see its lag and size.",
        )
      : note(
          "This browser cannot reach ",
          nameText(memberName(member)),
          ", so its lag and size are unknown. Another member is connected to it.",
          " If this page is not at an advertised client URL, add its origin to --cors.",
        ),
  );
  return card(
    "Members",
    table(
      "Members",
      [
        ["Name"],
        ["State"],
        ["Role"],
        ["Lag", "number"],
        ["In use", "number optional"],
        ["Release", "optional"],
        ["ID", "optional"],
        ["Client URLs", "optional"],
      ],
      rows,
      "This member does not list the members.",
    ),
    reasons,
  );
}

/** @param {Monitor} monitor */
function charts({ samples, reading }) {
  /** @param {"throughput" | "latency" | "sync" | "size"} name */
  const pointsOf = (name) => samples.map((sample) => ({ time: sample.time, values: sample[name] }));
  const quota = number(reading.status?.dbSizeQuota);
  const [hasOnlyPuts, keyspace] = [countsOnlyPuts(reading), servedKeyspace(reading.overview)];
  const timing = { names: ["Mean", "p99"], format: duration, scale: 0.001 };
  return h(
    "div",
    { class: "charts" },
    chart({
      title: "Throughput",
      names: hasOnlyPuts ? ["Puts"] : ["Writes", "Reads"],
      points: pointsOf("throughput"),
      format: (value) => `${rounded(value)}/s`,
      scale: 10,
      footer: note(
        `Only the keyspace ${keyspace}`,
        hasOnlyPuts ? "." : ": its writes, and its reads at this member.",
      ),
    }),
    chart({
      title: "Latency",
      points: pointsOf("latency"),
      ...timing,
      footer: note("Requests to this member, in any keyspace."),
    }),
    chart({
      title: "Sync time",
      points: pointsOf("sync"),
      ...timing,
      footer: note("Writes to this member's WAL."),
    }),
    chart({
      title: "Size",
      names: ["In use", "File"],
      points: pointsOf("size"),
      format: size,
      scale: 1024,
      isBinary: true,
      limit: quota > 0 ? quota : undefined,
      footer: note(quota > 0 ? `The quota allows ${size(quota)} in use.` : "No quota is known."),
    }),
  );
}

/** @param {Monitor} monitor @param {AbortSignal} signal */
export function overviewPage(monitor, signal) {
  const page = h("div", { class: "stack" });
  monitor.subscribe(
    () =>
      update(
        page,
        h("div", {}, noticesCard(monitor.reading)),
        summary(monitor.reading),
        members(monitor),
        charts(monitor),
        coresCard(monitor),
        keyspacesCard(monitor),
        limitsCard(monitor.reading),
      ),
    signal,
  );
  return page;
}
