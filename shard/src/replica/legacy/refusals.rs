//! Refuses the commands that must not enter the log while the cluster version is an older one.
//!
//! Invariant: a member of an older release is never sent an entry that it cannot apply.

use api::{Command, Feature, Reject, RequestOp, Response, TxnRequest};
use engine::command;
use engine::page::limits::VALUE_SIZE_BYTES_MAX_OF_V1;

use crate::call::{Outcome, Unavailable};
use crate::replica::state::context::Context;

/// Why an entry must not enter the log of a cluster version before 13, if it must not.
pub(crate) fn refusal_by_version(cx: &Context, entry: &[u8]) -> Option<Outcome> {
    let is_ahead = |(_, it): (_, Command<'_>)| cx.engine.cluster_version() < it.first_version();
    if command::is_coordination(entry) && command::decode(entry).is_ok_and(is_ahead) {
        // The session has seen the default keyspace's switch, which this group is about to follow.
        return Some(Outcome::Failed(Unavailable::Behind));
    }
    if cx.engine.cluster_version().has(Feature::Stamps) {
        return None;
    }
    if command::stamp(entry).is_some_and(|stamp| stamp.is_repeat) {
        // Another member has applied the switch.
        return Some(Outcome::Failed(Unavailable::Behind));
    }
    if command::stamp(entry).is_some() {
        let (revision, reject) = (cx.revision(), Reject::WriteForgotten);
        return Some(Outcome::Applied(Response::Rejected { revision, reject }));
    }
    let is_too_large =
        !cx.engine.cluster_version().has(Feature::LargeValues) && has_value_beyond_v1(entry);
    is_too_large.then_some(Outcome::Failed(Unavailable::ClusterVersionTooOld))
}

/// Whether an entry may put a value that a member of cluster version 1 cannot store.
fn has_value_beyond_v1(entry: &[u8]) -> bool {
    fn in_command(command: &Command<'_>) -> bool {
        match command {
            Command::Put(put) => VALUE_SIZE_BYTES_MAX_OF_V1 < put.value.len(),
            Command::Txn(txn) => in_txn(txn),
            Command::AsUser { command, .. } => in_command(command),
            _ => false,
        }
    }
    fn in_txn(txn: &TxnRequest<'_>) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Put(put) => VALUE_SIZE_BYTES_MAX_OF_V1 < put.value.len(),
            RequestOp::Txn(nested) => in_txn(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    VALUE_SIZE_BYTES_MAX_OF_V1 < entry.len()
        && command::decode(entry).is_ok_and(|(_, command)| in_command(&command))
}

#[cfg(test)]
mod tests {
    use api::{Caller, PutRequest};

    use super::*;
    use crate::replica::write::propose::encoded;

    #[test]
    fn a_value_beyond_version_1_is_found_wherever_it_is() {
        let bytes = vec![7; VALUE_SIZE_BYTES_MAX_OF_V1 + 1];
        for (value, expected) in [(&bytes[1..], false), (&bytes[..], true)] {
            let put = PutRequest { key: b"k", value, ..PutRequest::default() };
            let inner = TxnRequest { failure: vec![RequestOp::Put(put)], ..TxnRequest::default() };
            let outer =
                TxnRequest { success: vec![RequestOp::Txn(inner)], ..TxnRequest::default() };
            for command in [Command::Put(put), Command::Txn(outer)] {
                assert_eq!(has_value_beyond_v1(&encoded(&command)), expected);
                let caller = Caller { name: "ann", revision: 1 };
                let named = Command::AsUser { caller, command: Box::new(command) };
                assert_eq!(has_value_beyond_v1(&encoded(&named)), expected);
            }
        }
    }
}
