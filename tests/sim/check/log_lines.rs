//! Checks that simulated members log no warning or error unless an injected fault explains it.
//! Warnings and errors ask for an operator's attention, so a false one is a bug.

use shard::effect::LogLevel;

use super::history::Violation;

const CHECK: &str = "log lines";

/// The beginnings of expected warnings, each with the fault that may cause it.
const EXPECTED: &[(Cause, &str)] = &[
    (Cause::LostBytes, "closing a peer connection after a protocol error"),
    (Cause::LostBytes, "a peer URL does not lead to a corestone peer port"),
    (Cause::LostBytes, "ended a client's connection"),
    // The lost bytes were the first of a connection.
    (Cause::LostBytes, "refused a client that speaks the wrong protocol for the port"),
    (Cause::Disruption, "the disk has stalled"),
    (Cause::Disruption, "the disk limits the rate of writes"),
    (Cause::Disruption, "this member is behind the leader"),
    (Cause::Disruption, "this member lags behind the leader"),
    (Cause::Disruption, "this member has no quorum, so the snapshot"),
    (Cause::Disruption, "admitted a member that does not respond at its stored peer URL"),
    (Cause::Rot, "the WAL is corrupt"),
    (Cause::Rot, "a page that the start needs is corrupt"),
    (Cause::Rot, "the store is lost"),
    (Cause::Rot, "repaired a corrupt page from another member"),
    (Cause::Rot, "repaired a corrupt page from memory"),
    (Cause::Rot, "a page that was written since the last checkpoint is corrupt"),
    (Cause::Rot, "a corrupt page has to wait for other repairs"),
    (Cause::Rot, "re-seeded this member from another member's snapshot; check this disk"),
    (Cause::Rot, "the installed snapshot"),
    (Cause::Divergence, "re-seeding the store: it differs"),
    (Cause::Divergence, "alarm raised"),
    (Cause::Divergence, "an alarm is still raised"),
    // Other checkers verify that these are served in the end.
    (Cause::Rot, "no other member supplied a corrupt page; applying"),
    (Cause::Rot, "no other member supplied a corrupt page"),
    (Cause::Rot, "watches cannot catch up"),
    (Cause::LostState, "the data directory is older than a peer remembers"),
    (Cause::LostState, "this member does not respond at its stored peer URL, so it may be a copy"),
    (Cause::LostState, "recovery waits for every other voter"),
    (Cause::Maintenance, "abandoned a database snapshot before the client had all of it"),
    (Cause::Maintenance, "a backup cannot use a temporary file"),
    (Cause::SmallQuota, "the store has reached"),
    (Cause::SmallQuota, "writes wait while space is being freed"),
    (Cause::SmallQuota, "refused an append"),
    (Cause::SmallQuota, "alarm raised"),
    (Cause::SmallQuota, "an alarm is still raised"),
    (Cause::SmallQuota, "the events of the compact revision keep the store full"),
    (Cause::Authentication, "authentication is on in the default keyspace but off in this one"),
    (Cause::Authentication, "invalid authentication was requested"),
    (Cause::ForcedCluster, "forced a new cluster with this member alone"),
    // A member's clock may have jumped ahead before an earlier forced start.
    (Cause::ForcedCluster, "the clock gives no revision above the store's"),
    (Cause::MembershipChange, "the member has been permanently removed from the cluster"),
];

/// Warnings about refused handshakes. They are expected only with one of `REASONS`, which a removed
/// member, a wiped member, or a dial to the address of either can cause.
const HANDSHAKE_REFUSALS: &[&str] = &[
    "refused a peer's connection",
    "a peer refused the connection",
    "a different member responded at a peer's URL",
];
const REASONS: &[(Cause, &str)] = &[
    (Cause::MembershipChange, "Removed"),
    (Cause::MembershipChange, "DataDirectory"),
    (Cause::MembershipChange, "WrongMember"),
];

/// The beginnings of the warnings that a peer is unreachable.
const LOST_PEER: &[&str] = &[
    "lost TCP streaming connection with remote peer",
    "peer became inactive",
    "prober detected unhealthy status",
];

/// Whether a warning says that a peer is unreachable.
pub fn is_about_lost_peer(message: &str) -> bool {
    LOST_PEER.iter().any(|beginning| message.starts_with(beginning))
}

/// A kind of injected fault that explains some warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Cause {
    /// Any fault that can stop, stall or disconnect a member.
    Disruption,
    /// Bytes are dropped from the middle of a connection.
    LostBytes,
    /// Data on a disk is corrupted.
    Rot,
    /// A store is made to differ from the others'.
    Divergence,
    /// Members are added and removed.
    MembershipChange,
    /// A member loses durable state: its directory is rolled back or wiped, or the end of its WAL
    /// is corrupted.
    LostState,
    /// A new cluster is forced.
    ForcedCluster,
    /// A client requests backups, and may hang up before their end.
    Maintenance,
    /// The clients fill a member's quota.
    SmallQuota,
    /// Authentication is turned on, perhaps before the cluster is upgraded, and former passwords are tried.
    Authentication,
}

/// Checks one log line.
///
/// # Errors
/// The line is a warning or an error that no fault of the run explains.
pub fn check(
    member: u64,
    level: LogLevel,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
    causes: &[Cause],
) -> Result<(), Violation> {
    check_with(EXPECTED, member, level, (message, fields), causes)
}

fn check_with(
    expected: &[(Cause, &str)],
    member: u64,
    level: LogLevel,
    (message, fields): (&str, &[(&'static str, serde_json::Value)]),
    causes: &[Cause],
) -> Result<(), Violation> {
    if level < LogLevel::Warn {
        return Ok(());
    }
    let is_expected = |(cause, beginning): &(Cause, &str)| {
        causes.contains(cause) && message.starts_with(beginning)
    };
    let is_turned_away = HANDSHAKE_REFUSALS.iter().any(|beginning| message.starts_with(beginning))
        && REASONS.iter().any(|(cause, reason)| {
            causes.contains(cause)
                && fields
                    .iter()
                    .any(|(_, value)| value.as_str().is_some_and(|text| text.starts_with(reason)))
        });
    // A line that names member 0 means that there was no majority, and the alarm stops all writes.
    // That is not expected.
    let is_outvoted = message == "found data inconsistency with peers"
        && causes.contains(&Cause::Divergence)
        && fields.iter().all(|(_, value)| *value != serde_json::json!(["0"]));
    if is_outvoted {
        return Ok(());
    }
    let is_lost = causes.contains(&Cause::Disruption) && is_about_lost_peer(message);
    if level == LogLevel::Warn && (is_turned_away || is_lost || expected.iter().any(is_expected)) {
        return Ok(());
    }
    Err(Violation::new(CHECK, format!("member {member}: {level:?} {message} {fields:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_lines_are_violations() {
        let expected = [(Cause::LostBytes, "peer ")];
        let check_line = |level, message: &str, causes: &[Cause]| {
            check_with(&expected, 1, level, (message, &[]), causes)
        };
        check_line(LogLevel::Info, "anything", &[]).expect("not a warning");
        check_line(LogLevel::Warn, "anything", &[Cause::LostBytes]).expect_err("unexpected");
        check_line(LogLevel::Warn, "peer 2 is gone", &[Cause::LostBytes]).expect("expected");
        check_line(LogLevel::Warn, "peer 2 is gone", &[]).expect_err("no fault explains it");
        check_line(LogLevel::Warn, "peer became inactive", &[Cause::Disruption]).expect("expected");
        check_line(LogLevel::Warn, "peer became inactive", &[]).expect_err("a false alarm");
        let turned_away = |reason: &str| {
            let fields = [("reason", reason.into())];
            let line = ("refused a peer's connection", &fields[..]);
            check_with(&[], 1, LogLevel::Warn, line, &[Cause::MembershipChange])
        };
        turned_away("Removed").expect("expected");
        turned_away("Cluster { cluster_id: 3 }").expect_err("no reason");
        check_line(LogLevel::Error, "peer 2 is gone", &[Cause::LostBytes]).expect_err("an error");
    }
}
