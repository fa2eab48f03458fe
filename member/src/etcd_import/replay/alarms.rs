//! etcd's alarms during the replay, and the requests that they forbid.
//!
//! Source: etcd's `server/etcdserver/apply/{capped,corrupt}.go`, and `apply.go` before 3.6.

use std::collections::BTreeSet;

use api::{AlarmType, Command, RequestOp, TxnRequest};

use super::verdict::{Release, Verdict};

#[derive(Debug, Default)]
pub(super) struct Alarms {
    /// The member's ID and etcd's number of the alarm.
    raised: BTreeSet<(u64, i32)>,
    /// Whether both kinds were up at once, since there last was no alarm.
    were_mixed: bool,
}

impl Alarms {
    pub(super) fn set(&mut self, member_id: u64, alarm: i32, is_up: bool) {
        if is_up {
            self.raised.insert((member_id, alarm));
        } else {
            self.raised.remove(&(member_id, alarm));
        }
        let are_mixed = self.is_up(AlarmType::NoSpace) && self.is_up(AlarmType::Corrupt);
        self.were_mixed = are_mixed || self.were_mixed && self.is_any_up();
    }

    pub(super) fn members_with(&self, alarm: AlarmType) -> impl Iterator<Item = u64> {
        self.raised.iter().filter(move |it| it.1 == alarm as i32).map(|it| it.0)
    }

    fn is_up(&self, alarm: AlarmType) -> bool {
        self.members_with(alarm).next().is_some()
    }

    pub(super) fn is_any_up(&self) -> bool {
        self.is_up(AlarmType::NoSpace) || self.is_up(AlarmType::Corrupt)
    }

    /// Judges a command for keys or leases. The quota itself forbids nothing: etcd applies the write
    /// that exceeds it, and raises the alarm in a later entry.
    pub(super) fn judge(&self, command: &Command<'_>, release: Release) -> Verdict {
        let no_space = Verdict::Rejected("the NOSPACE alarm is up");
        let verdict = match command {
            _ if self.is_up(AlarmType::Corrupt) => Verdict::Rejected("the CORRUPT alarm is up"),
            _ if !self.is_up(AlarmType::NoSpace) => Verdict::Accepted,
            Command::Put(_) | Command::LeaseGrant { .. } => no_space,
            Command::Txn(txn) if has_put(txn, false) => no_space,
            // Rejected since 3.5.33, 3.6.14 and 3.7.1.
            Command::Txn(txn) if has_put(txn, true) => {
                Verdict::Disputed("a put in a nested transaction during the NOSPACE alarm")
            }
            _ => Verdict::Accepted,
        };
        // Until their next start, older releases obey only the alarm that changed last.
        let is_optional = self.were_mixed && release < Release(6);
        verdict.disputed_if(is_optional, "a write after both NOSPACE and CORRUPT were raised")
    }
}

fn has_put(txn: &TxnRequest<'_>, with_nested: bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(nested) => with_nested && has_put(nested, true),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}
