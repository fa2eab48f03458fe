// Judges the cluster's health from the last two readings.
//
// Invariant: a member is called down only on the word of another member. That this browser cannot
// reach it proves nothing.

import { hexId, number, percent, plural } from "./format.js";
import { sum } from "./metrics.js";

/** @import { Probe } from "./members.js" */
/** @import { Reading } from "./monitor.js" */
/** @typedef {{level: "warning" | "critical", text: string}} Problem */
/** @typedef {{level: "good" | "warning" | "critical", title: string, sentences: string[]}} Verdict */

export const QUOTA_WARNING_SHARE = 0.8;
const KEYSPACE_TROUBLES = new Map([
  ["failed", "has failed on this member"],
  ["no_quorum", "has no leader"],
  ["alarmed", "refuses writes"],
  ["catching_up", "is catching up on this member"],
]);

/** @type {Record<string, string>} */
const ALARM_EFFECTS = {
  NOSPACE: "the store is full and refuses writes. Delete and compact, or free disk space.",
  CORRUPT: "members disagree about the data, so requests are refused.",
};

/** @param {Member} member */
export function memberName(member) {
  return member.name || hexId(member.ID);
}

/** @param {Reading} reading */
export function statusesOf({ status, probes }) {
  return [status, ...probes.map((probe) => probe.status)].filter((status) => status !== undefined);
}

/** @param {Probe} probe @param {Reading} reading @returns {"up" | "down" | "unknown"} */
export function stateOf({ member, status, isTokenRefused }, { probes }) {
  if (status || isTokenRefused) return "up";
  const witnesses = probes.filter((probe) => probe.overview);
  if (witnesses.length === 0) return "unknown";
  return witnesses.some((probe) => probe.overview?.connected_members?.includes(member.ID))
    ? "up"
    : "down";
}

/** The leader of the highest term, unless it is down. @param {Reading} reading */
export function leaderOf(reading) {
  const [newest] = statusesOf(reading)
    .filter((status) => status.leader)
    .sort((a, b) => number(b.raftTerm) - number(a.raftTerm));
  const leader = reading.probes.find((probe) => probe.member.ID === newest?.leader);
  return leader && stateOf(leader, reading) !== "down" ? leader : undefined;
}

/**
 * The entries that a member has not applied, of those that were committed one poll earlier. Members
 * respond at different moments, so a comparison within one poll would find lag in any busy cluster.
 * @param {Probe} probe @param {Reading | undefined} previous
 */
export function lagOf({ status }, previous) {
  const committed = previous ? statusesOf(previous).map((status) => number(status.raftIndex)) : [];
  return status ? Math.max(0, Math.max(0, ...committed) - number(status.raftAppliedIndex)) : 0;
}

/** The names of the active alarms. @param {Reading} reading */
export function alarmsOf(reading) {
  const errors = statusesOf(reading).flatMap((status) => status.errors ?? []);
  return [...new Set(errors.flatMap((error) => /alarm:(\w+)/.exec(error)?.[1] ?? []))];
}

/** @param {string} text @returns {Problem} */
const critical = (text) => ({ level: "critical", text });
/** @param {string} text @returns {Problem} */
const warning = (text) => ({ level: "warning", text });

/** @param {Reading} reading @param {Reading | undefined} previous */
function* memberProblems(reading, previous) {
  const voters = reading.probes.filter((probe) => !probe.member.isLearner);
  const up = voters.filter((probe) => stateOf(probe, reading) !== "down").length;
  const quorum = Math.floor(voters.length / 2) + 1;
  const hasLeader = voters.length > 0 ? leaderOf(reading) : reading.status?.leader;
  const isLeaderless = !hasLeader && statusesOf(reading).length > 0;
  if (voters.length > 0 && up < quorum) {
    yield critical(
      `The cluster has no quorum: it needs ${quorum} of its ${voters.length} voters, and has ${up}.`,
    );
  } else if (isLeaderless) yield critical("The cluster has no leader, so it cannot write.");
  for (const probe of reading.probes) {
    const [name, lag] = [memberName(probe.member), lagOf(probe, previous)];
    if (stateOf(probe, reading) === "down")
      yield warning(`${name} is ${probe.member.name ? "down" : "not started"}.`);
    else if (probe.status && !probe.status.leader && hasLeader)
      yield warning(`${name} has lost contact with the leader.`);
    else if (lag > 0 && hasLeader)
      yield warning(`${name} is ${plural(lag, "log entry", "log entries")} behind.`);
  }
  if (up === quorum && up < voters.length)
    yield warning("One more failure would stop the cluster.");
}

/** @param {Reading} reading */
function* storeProblems(reading) {
  const alarms = alarmsOf(reading);
  for (const alarm of alarms)
    yield critical(`Alarm ${alarm}: ${ALARM_EFFECTS[alarm] ?? "writes are restricted."}`);
  const limited = statusesOf(reading).filter((status) => number(status.dbSizeQuota) > 0);
  const share = Math.max(
    0,
    ...limited.map((status) => number(status.dbSizeInUse) / number(status.dbSizeQuota)),
  );
  if (share >= QUOTA_WARNING_SHARE && !alarms.includes("NOSPACE")) {
    yield warning(`The store uses ${percent(share)} of its quota.`);
  }
  const { metrics } = reading;
  if (!metrics) return;
  if (sum(metrics, "corestone_disk_stalled")) yield critical("This member's disk is stalled.");
  if (sum(metrics, "corestone_store_corrupt")) yield critical("This member's store is corrupt.");
  const alarmed = metrics
    .get("corestone_keyspace_alarm")
    ?.map(({ labels }) => `Keyspace ${labels.keyspace} has the alarm ${labels.alarm_type}.`);
  const troubled = (metrics.get("corestone_keyspace_state") ?? []).flatMap(({ labels }) => {
    const { keyspace = "", state = "" } = labels;
    const isNamed = state === "alarmed" && sum(metrics, "corestone_keyspace_alarm", { keyspace });
    const trouble = keyspace !== "default" && !isNamed && KEYSPACE_TROUBLES.get(state);
    return trouble ? [`Keyspace ${keyspace} ${trouble}.`] : [];
  });
  yield* [...new Set([...(alarmed ?? []), ...troubled])].slice(0, 5).map(warning);
}

/** A member that has restarted knows no earlier token. @param {Reading} reading @param {string} silence @returns {Verdict} */
function withoutStatus({ probes }, silence) {
  const up = probes.filter((probe) => probe.isTokenRefused).map(({ member }) => memberName(member));
  if (up.length === 0) return { level: "critical", title: "No contact", sentences: [silence] };
  const silent = probes.filter((probe) => !probe.isTokenRefused);
  const sentences = [
    ...silent.map(
      ({ member }) => `${memberName(member)} is down, or this browser cannot reach it.`,
    ),
    `${new Intl.ListFormat("en").format(up)} ${up.length === 1 ? "is" : "are"} up. Log in there to see the cluster's state.`,
  ];
  return { level: "warning", title: "State unknown", sentences };
}

/** @param {Reading} reading @param {Reading | undefined} previous @returns {Verdict} */
export function judge(reading, previous) {
  const silence =
    reading.error && `The member that serves this page gives no status. ${reading.error.message}`;
  if (statusesOf(reading).length === 0) return withoutStatus(reading, silence ?? "");
  const problems = [...memberProblems(reading, previous), ...storeProblems(reading)];
  if (silence) problems.push(warning(silence));
  const sentences = problems.map((problem) => problem.text);
  if (reading.metrics && sum(reading.metrics, "corestone_syncs_skipped"))
    sentences.push("--unsafe-no-fsync is on, so a power cut can lose writes.");
  if (problems.some((problem) => problem.level === "critical"))
    return { level: "critical", title: "Unhealthy", sentences };
  if (problems.length > 0) return { level: "warning", title: "Degraded", sentences };
  const [leader, members] = [leaderOf(reading), reading.probes.length];
  if (leader) {
    sentences.push(
      members === 1
        ? "The only member is up."
        : `All ${members} members are up, and ${memberName(leader.member)} leads.`,
    );
  }
  sentences.push("There are no alarms.");
  if (reading.overview.is_standby) sentences.push("This is a read-only standby.");
  return { level: "good", title: "Healthy", sentences };
}
