//! No WARN or ERROR line that nobody expects: each means that a human has to look.
//!
//! Source: style.md section 5.4; issue 5.

use shard::effect::LogLevel;

use super::history::Complaint;

const CHECK: &str = "log lines";

/// Lines that faults of a run may cause: the fault that excuses them, and how they begin.
const EXPECTED: &[(Excuse, &str)] = &[
    (Excuse::LostBytes, "closing a peer's connection: what came is not the protocol"),
    (Excuse::Rot, "the WAL is damaged"),
    (Excuse::Rot, "a page that the start needs is broken"),
    (Excuse::Rot, "the store is lost"),
    (Excuse::Rot, "a broken page was repaired from another member"),
    (Excuse::Rot, "the member starts from the state of another one"),
    (Excuse::Rot, "the installed state cannot be opened"),
    (Excuse::Divergence, "re-seeding the store: it differs"),
    // Whether it is served in the end is for others to judge.
    (Excuse::Rot, "no entry is applied: a broken page was found on no other member"),
    (Excuse::Rot, "a broken page was found on no other member"),
    (Excuse::Rot, "watches that are behind are not served"),
    (Excuse::Forgetting, "the data directory is older than a peer remembers"),
    (Excuse::Forgetting, "recovery waits for every other voter"),
    (Excuse::Force, "the cluster goes on with this member alone"),
    (Excuse::Turnover, "the member has been permanently removed from the cluster"),
];

/// A removed member, a wiped one, and a dial to the address of either are refused for these reasons and
/// no other.
const TURNED_AWAY: &[&str] = &[
    "refused a peer's connection",
    "a peer refused the connection",
    "a peer's answer is another's",
];
const REASONS: &[(Excuse, &str)] =
    &[(Excuse::Turnover, "Removed"), (Excuse::Turnover, "Birth"), (Excuse::Turnover, "NotMe")];

/// What may excuse a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Excuse {
    /// Bytes vanish in the middle of a connection.
    LostBytes,
    /// Bits change on a disk.
    Rot,
    /// A store is made to differ from the others'.
    Divergence,
    /// Members come and go.
    Turnover,
    /// A member loses what was durable: its directory is rolled back or wiped, or the end of its log rots.
    Forgetting,
    /// A new cluster is forced.
    Force,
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
    excuses: &[Excuse],
) -> Result<(), Complaint> {
    check_with(EXPECTED, member, level, (message, fields), excuses)
}

fn check_with(
    expected: &[(Excuse, &str)],
    member: u64,
    level: LogLevel,
    (message, fields): (&str, &[(&'static str, serde_json::Value)]),
    excuses: &[Excuse],
) -> Result<(), Complaint> {
    if level < LogLevel::Warn {
        return Ok(());
    }
    let is_excused = |(excuse, beginning): &(Excuse, &str)| {
        excuses.contains(excuse) && message.starts_with(beginning)
    };
    let is_turned_away = TURNED_AWAY.iter().any(|beginning| message.starts_with(beginning))
        && REASONS.iter().any(|(excuse, reason)| {
            excuses.contains(excuse)
                && fields
                    .iter()
                    .any(|(_, value)| value.as_str().is_some_and(|text| text.starts_with(reason)))
        });
    // Without a majority the line names member 0, and the alarm stops all writes.
    let is_outvoted = message == "found data inconsistency with peers"
        && excuses.contains(&Excuse::Divergence)
        && fields.iter().all(|(_, value)| *value != serde_json::json!(["0"]));
    if is_outvoted {
        return Ok(());
    }
    if level == LogLevel::Warn && (is_turned_away || expected.iter().any(is_excused)) {
        return Ok(());
    }
    Err(Complaint::new(CHECK, format!("member {member}: {level:?} {message} {fields:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_lines_are_complained_about() {
        let expected = [(Excuse::LostBytes, "peer ")];
        let judge = |level, message: &str, excuses: &[Excuse]| {
            check_with(&expected, 1, level, (message, &[]), excuses)
        };
        judge(LogLevel::Info, "anything", &[]).expect("no complaint");
        judge(LogLevel::Warn, "anything", &[Excuse::LostBytes]).expect_err("unexpected");
        judge(LogLevel::Warn, "peer 2 is gone", &[Excuse::LostBytes]).expect("excused");
        judge(LogLevel::Warn, "peer 2 is gone", &[]).expect_err("nothing excuses it");
        let turned_away = |reason: &str| {
            let fields = [("reason", reason.into())];
            let line = ("refused a peer's connection", &fields[..]);
            check_with(&[], 1, LogLevel::Warn, line, &[Excuse::Turnover])
        };
        turned_away("Removed").expect("excused");
        turned_away("Cluster { cluster_id: 3 }").expect_err("no reason");
        judge(LogLevel::Error, "peer 2 is gone", &[Excuse::LostBytes]).expect_err("an error");
    }
}
