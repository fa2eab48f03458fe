// Warns on the Overview page of trouble that has not struck yet: certificates and clocks.
//
// The member decides when a certificate is due. Its metrics describe no other member's certificates.

import { duration, hexId } from "./format.js";
import { memberName } from "./health.js";
import { sum } from "./metrics.js";
import { card, caution, nameText, note } from "./widgets.js";

/** @import { Metrics } from "./metrics.js" */

const CLOCK_OFFSET_SECONDS_MAX = 1;
const NO_RESTART = "Restart no member until “corestone ctl cluster check” passes.";

/** The labels of each series that is not 0. @param {Metrics} metrics @param {string} name */
function raised(metrics, name) {
  return (metrics.get(name) ?? []).filter(({ value }) => value).map(({ labels }) => labels);
}

/** @param {Metrics} metrics @param {number} now */
function* certificateNotices(metrics, now) {
  for (const labels of raised(metrics, "corestone_certificate_renewal_due")) {
    const { flag = "", kind, subject } = labels;
    const expiry = sum(metrics, "corestone_certificate_expiry_timestamp_seconds", labels) * 1000;
    const date = `${new Date(expiry).toISOString().slice(0, 16).replace("T", " ")} UTC`;
    yield [
      `The ${kind === "intermediate" ? "intermediate certificate" : kind} `,
      subject && [nameText(subject), " "],
      `of --${flag} ${expiry > now ? "expires" : "expired"} on ${date}. `,
      flag.endsWith("auto-tls")
        ? "The member has failed to renew it, and its log says why."
        : "Replace the file. The member needs no restart.",
    ];
  }
  for (const { flag } of raised(metrics, "corestone_certificate_files_unusable"))
    yield `The files of --${flag} cannot be loaded, so this member would not start again. Its log says why.`;
}

/** @param {Metrics} metrics @param {import("./members.js").Probe[]} probes */
function* peerNotices(metrics, probes) {
  /** @param {string} id */
  const peer = (id) => {
    const probe = probes.find(({ member }) => hexId(member.ID) === id);
    return nameText(probe ? memberName(probe.member) : id);
  };
  for (const { To } of raised(metrics, "corestone_peer_reconnect_refused"))
    yield [
      "With the present certificates, a new connection to ",
      peer(To),
      ` fails. ${NO_RESTART}`,
    ];
  for (const { labels, value } of metrics.get("corestone_peer_clock_offset_seconds") ?? []) {
    if (Math.abs(value) <= CLOCK_OFFSET_SECONDS_MAX) continue;
    const offset = `${duration(Math.abs(value))} ${value > 0 ? "ahead of" : "behind"}`;
    yield [
      "The clock of ",
      peer(labels.To),
      ` is at least ${offset} this member's. Check the time service on both hosts.`,
    ];
  }
}

/** @param {import("./monitor.js").Reading} reading */
export function noticesCard({ metrics = new Map(), probes, time }) {
  const notices = [...certificateNotices(metrics, time), ...peerNotices(metrics, probes)];
  return (
    notices.length > 0 &&
    card(
      "Notices",
      notices.map((notice) => caution(notice)),
      probes.length > 1 && note("Each member's console reports that member's certificates."),
    )
  );
}
