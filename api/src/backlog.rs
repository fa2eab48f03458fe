//! Recognizes the writes of a queue's producers and consumers, so that a *backlog* which fills the store can
//! stop the producers while the consumers empty it.
//!
//! Source: docs/design/coordination.md.

use crate::status::{Code, Status};
use crate::{Command, Computation, RequestOp, TxnRequest};

/// What every refusal of a producer begins with. The clients recognize it by this text.
pub const PAUSED: &str = "corestone: appends are paused";

/// The store is near its quota, and compacts automatically.
pub const NEAR_QUOTA: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the store is near its quota; wait until consumers have \
     finished some jobs, or raise the quota",
);

/// The store is near its quota, and finished jobs keep their space.
pub const NEAR_QUOTA_UNCOMPACTED: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the store is near its quota; finished jobs keep their \
     space until you run `corestone ctl compaction`, or set --auto-compaction-retention",
);

/// The keyspace or the user is near its limit on keys.
pub const NEAR_KEY_LIMIT: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the keyspace or the user is near its --max-keys; wait \
     until consumers have finished some jobs, or raise that limit",
);

/// Even a consumer is refused.
pub const FAR_BEYOND_KEY_LIMIT: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: the keyspace or the user has more than twice its --max-keys, so not even a consumer \
     may add keys; delete some, or raise that limit",
);

/// What a write does for a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueWrite<'a> {
    /// It appends, and finishes no job.
    Produce,
    /// It claims jobs, and appends nothing.
    Claim,
    /// It deletes a job and its mark, which are these keys in either order. It may also append.
    Finish([&'a [u8]; 2]),
}

impl<'a> QueueWrite<'a> {
    /// Returns `None` for any other command.
    pub fn of(command: &Command<'a>) -> Option<QueueWrite<'a>> {
        match command {
            Command::AsUser { command, .. } => QueueWrite::of(command),
            Command::Txn(txn) => job_and_mark(txn).map(QueueWrite::Finish),
            Command::Extended(txn) => {
                if let Some(keys) = job_and_mark(txn.placeholders()) {
                    Some(QueueWrite::Finish(keys))
                } else if txn.all_computed().any(|(_, it)| it == Computation::Append) {
                    Some(QueueWrite::Produce)
                } else {
                    txn.claims().next().map(|_| QueueWrite::Claim)
                }
            }
            _ => None,
        }
    }
}

/// Whether a command takes a place in the line of a queue or a semaphore, as the Go and Rust clients do.
pub fn joins_a_line(command: &Command<'_>) -> bool {
    match command {
        Command::AsUser { command, .. } => joins_a_line(command),
        Command::Txn(txn) => matches!(
            &txn.success[..],
            [RequestOp::Put(put), RequestOp::Range(line)]
                if put.lease != 0 && line.key.ends_with(b"/waiters/") && put.key.starts_with(line.key)
        ),
        _ => false,
    }
}

/// The store does not know a queue's prefixes. So the mark is taken to be the first key that the transaction
/// both compares and deletes, and the job another deleted key with the same name.
fn job_and_mark<'a>(txn: &TxnRequest<'a>) -> Option<[&'a [u8]; 2]> {
    let deleted = txn.success.iter().filter_map(|op| match op {
        RequestOp::DeleteRange(delete) if delete.range_end.is_empty() => Some(delete.key),
        _ => None,
    });
    // Without a comparison, the mark is either of the first two.
    let compared = txn.compare.iter().take(COMPARES_MAX).map(|compare| compare.key);
    compared.chain(deleted.clone().take(2)).find_map(|mark| {
        let job = deleted.clone().find(|job| *job != mark && have_same_name(job, mark))?;
        deleted.clone().any(|key| key == mark).then_some([job, mark])
    })
}

/// The comparisons among which a mark is sought. It bounds the work for a large transaction.
const COMPARES_MAX: usize = 8;

/// Whether two keys end with the same appended suffix, or with the same text after their last slash.
fn have_same_name(one: &[u8], other: &[u8]) -> bool {
    let name = |key| <[u8]>::rsplit(key, |byte| *byte == b'/').next();
    let suffix = crate::extended::suffix_of(one);
    name(one) == name(other) || suffix.is_some() && suffix == crate::extended::suffix_of(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClaimRequest, DeleteRangeRequest, ExtendedOp, ExtendedTxn};

    #[test]
    fn a_write_finishes_a_job_only_if_it_deletes_two_keys_with_the_same_name() {
        let delete = |key: &'static str| -> ExtendedOp<'_> {
            RequestOp::DeleteRange(DeleteRangeRequest { key: key.as_bytes(), ..Default::default() })
                .into()
        };
        let of = |ops: &[ExtendedOp<'static>]| {
            let mut txn = ExtendedTxn::default();
            ops.iter().for_each(|op| txn.push(true, op.clone()));
            QueueWrite::of(&Command::Extended(txn.into()))
        };
        let (append, claim) =
            (ExtendedOp::append("r/", "", 0), ExtendedOp::claim(ClaimRequest::default()));
        assert_eq!(of(&[ExtendedOp::add("n", 1)]), None);
        assert_eq!(of(&[claim.clone(), delete("q/1")]), Some(QueueWrite::Claim));
        assert_eq!(of(&[claim, append.clone()]), Some(QueueWrite::Produce));
        for other in ["q/1", "m/2"] {
            let ops = [delete("q/1"), delete(other), append.clone()];
            assert_eq!(of(&ops), Some(QueueWrite::Produce));
        }
        let suffixed = ["q-0000000000000000007-00000", "m-0000000000000000007-00000"];
        for [job, mark] in [["q/1", "m/1"], suffixed] {
            let keys = [mark, job].map(str::as_bytes);
            let ops = [append.clone(), delete(job), delete(mark)];
            assert_eq!(of(&ops), Some(QueueWrite::Finish(keys)));
        }
    }

    #[test]
    fn each_refusal_of_a_producer_can_be_recognized() {
        let statuses = [NEAR_QUOTA, NEAR_QUOTA_UNCOMPACTED, NEAR_KEY_LIMIT];
        assert!(statuses.iter().all(|status| status.message.starts_with(PAUSED)));
    }
}
