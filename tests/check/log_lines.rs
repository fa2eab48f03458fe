//! No WARN or ERROR line that nobody expects: each means that a human has to look.
//!
//! Source: style.md section 5.4; issue 5.

use shard::effect::LogLevel;

use super::history::Violation;

const CHECK: &str = "log lines";

/// Lines that faults of a run may cause: the fault that excuses them, and how they begin.
const EXPECTED: &[(Cause, &str)] = &[
    (Cause::LostBytes, "closing a peer's connection: what came is not the protocol"),
    (Cause::Rot, "the WAL is damaged"),
    (Cause::Rot, "a page that the start needs is broken"),
    (Cause::Rot, "the store is lost"),
    (Cause::Rot, "a broken page was repaired from another member"),
    (Cause::Rot, "the member starts from the state of another one"),
    (Cause::Rot, "the installed state cannot be opened"),
    (Cause::Divergence, "re-seeding the store: it differs"),
    // Whether it is served in the end is for others to judge.
    (Cause::Rot, "no entry is applied: a broken page was found on no other member"),
    (Cause::Rot, "a broken page was found on no other member"),
    (Cause::Rot, "watches that are behind are not served"),
    (Cause::LostState, "the data directory is older than a peer remembers"),
    (Cause::LostState, "recovery waits for every other voter"),
    (Cause::ForcedCluster, "the cluster goes on with this member alone"),
    (Cause::MembershipChange, "the member has been permanently removed from the cluster"),
];

/// A removed member, a wiped one, and a dial to the address of either are refused for these reasons and
/// no other.
const HANDSHAKE_REFUSALS: &[&str] = &[
    "refused a peer's connection",
    "a peer refused the connection",
    "a peer's answer is another's",
];
const REASONS: &[(Cause, &str)] = &[
    (Cause::MembershipChange, "Removed"),
    (Cause::MembershipChange, "DataDirectory"),
    (Cause::MembershipChange, "WrongMember"),
];

/// What may excuse a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Cause {
    /// Bytes vanish in the middle of a connection.
    LostBytes,
    /// Bits change on a disk.
    Rot,
    /// A store is made to differ from the others'.
    Divergence,
    /// Members come and go.
    MembershipChange,
    /// A member loses what was durable: its directory is rolled back or wiped, or the end of its log rots.
    LostState,
    /// A new cluster is forced.
    ForcedCluster,
}

/// Judges one line.
///
/// # Errors
/// It is a warning or worse that no fault of the run excuses.
pub fn check(
    member: u64,
    level: LogLevel,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
    excuses: &[Cause],
) -> Result<(), Violation> {
    check_with(EXPECTED, member, level, (message, fields), excuses)
}

fn check_with(
    expected: &[(Cause, &str)],
    member: u64,
    level: LogLevel,
    (message, fields): (&str, &[(&'static str, serde_json::Value)]),
    excuses: &[Cause],
) -> Result<(), Violation> {
    if level < LogLevel::Warn {
        return Ok(());
    }
    let is_excused = |(excuse, beginning): &(Cause, &str)| {
        excuses.contains(excuse) && message.starts_with(beginning)
    };
    let is_turned_away = HANDSHAKE_REFUSALS.iter().any(|beginning| message.starts_with(beginning))
        && REASONS.iter().any(|(excuse, reason)| {
            excuses.contains(excuse)
                && fields
                    .iter()
                    .any(|(_, value)| value.as_str().is_some_and(|text| text.starts_with(reason)))
        });
    // Without a majority the line names member 0, and the alarm stops all writes.
    let is_outvoted = message == "found data inconsistency with peers"
        && excuses.contains(&Cause::Divergence)
        && fields.iter().all(|(_, value)| *value != serde_json::json!(["0"]));
    if is_outvoted {
        return Ok(());
    }
    if level == LogLevel::Warn && (is_turned_away || expected.iter().any(is_excused)) {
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
        let judge = |level, message: &str, excuses: &[Cause]| {
            check_with(&expected, 1, level, (message, &[]), excuses)
        };
        judge(LogLevel::Info, "anything", &[]).expect("no complaint");
        judge(LogLevel::Warn, "anything", &[Cause::LostBytes]).expect_err("unexpected");
        judge(LogLevel::Warn, "peer 2 is gone", &[Cause::LostBytes]).expect("excused");
        judge(LogLevel::Warn, "peer 2 is gone", &[]).expect_err("nothing excuses it");
        let turned_away = |reason: &str| {
            let fields = [("reason", reason.into())];
            let line = ("refused a peer's connection", &fields[..]);
            check_with(&[], 1, LogLevel::Warn, line, &[Cause::MembershipChange])
        };
        turned_away("Removed").expect("excused");
        turned_away("Cluster { cluster_id: 3 }").expect_err("no reason");
        judge(LogLevel::Error, "peer 2 is gone", &[Cause::LostBytes]).expect_err("an error");
    }
}
