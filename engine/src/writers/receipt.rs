//! A *receipt* is what a group keeps of a write's response: the revision, and the few numbers that cannot be
//! read from the history again.
//!
//! Invariant: it is the same on a member that builds the response's key-values and on one that does not.

use api::extended::suffix_of;
use api::{Computed, ExtendedResponse, Reject, Response, ResponseOp, TxnResponse};

use crate::limits::{CLAIM_RECEIPT_NUMBERS_MAX, RECEIPT_BYTES, RECEIPT_NUMBER_BYTES};
use crate::mvcc::write::claim::Claimed;

/// The refusals of a stamped write. A record has the position in this list, so new ones go at its end.
pub(super) const REJECTS: [Reject; 19] = [
    Reject::PermissionDenied,
    Reject::UserEmpty,
    Reject::AuthOldRevision,
    Reject::Compacted,
    Reject::FutureRevision,
    Reject::KeyNotFound,
    Reject::LeaseNotFound,
    Reject::LeaseExists,
    Reject::LeaseTtlTooLarge,
    Reject::NoSpace,
    Reject::Corrupt,
    Reject::Restoring,
    Reject::Standby,
    Reject::NotANumber,
    Reject::SumOverflows,
    Reject::OutOfBounds,
    Reject::SuffixesTaken,
    Reject::Fenced,
    Reject::ResultGone,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub sequence: u64,
    /// The store's revision after the write.
    pub revision: i64,
    pub summary: Summary,
}

/// The numbers of a response. A deletion has its count, and a grant its lease and TTL. A transaction has 1
/// if it succeeded and otherwise 0, and then the numbers of its operations. An extended one adds each sum,
/// the index of each appended key, and each lease and its TTL. What a claim has taken follows the first number. Any other write has one 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Summary {
    Rejected(Reject),
    One(i64),
    Several(Box<[i64]>),
}

impl Receipt {
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        match &self.summary {
            Summary::Several(numbers) => RECEIPT_BYTES + RECEIPT_NUMBER_BYTES * numbers.len(),
            Summary::Rejected(_) | Summary::One(_) => RECEIPT_BYTES,
        }
    }
}

impl Summary {
    /// `claim` has the index of a claim's result, and what that has taken.
    #[inline]
    pub(crate) fn of(response: &Response, claim: Option<&(usize, Claimed)>) -> Summary {
        match response {
            Response::DeleteRange(delete) => Summary::One(delete.deleted),
            Response::Txn(txn) => Summary::of_txn(txn),
            Response::Extended(extended) => Summary::of_extended(extended, claim),
            Response::LeaseGrant { id, ttl_s, .. } => Summary::Several(Box::new([*id, *ttl_s])),
            Response::Rejected { reject, .. } if REJECTS.contains(reject) => {
                Summary::Rejected(*reject)
            }
            // Any other refusal concerns the caller.
            Response::Rejected { .. } => Summary::Rejected(Reject::PermissionDenied),
            _ => Summary::One(0),
        }
    }

    fn of_txn(txn: &TxnResponse) -> Summary {
        fn collect(txn: &TxnResponse, numbers: &mut Vec<i64>) {
            numbers.push(txn.succeeded.into());
            for op in &txn.responses {
                match op {
                    ResponseOp::DeleteRange(delete) => numbers.push(delete.deleted),
                    ResponseOp::Txn(nested) => collect(nested, numbers),
                    ResponseOp::Range(_) | ResponseOp::Put(_) => {}
                }
            }
        }
        if txn.responses.iter().all(|op| matches!(op, ResponseOp::Range(_) | ResponseOp::Put(_))) {
            return Summary::One(txn.succeeded.into());
        }
        let mut numbers = Vec::new();
        collect(txn, &mut numbers);
        Summary::Several(numbers.into())
    }

    #[inline(never)]
    fn of_extended(extended: &ExtendedResponse, claim: Option<&(usize, Claimed)>) -> Summary {
        let summary = Summary::of_txn(&extended.txn);
        if extended.computed.is_empty() {
            return summary;
        }
        let mut numbers = summary.numbers().expect("it was not refused").to_vec();
        if let Some((_, claimed)) = claim {
            let rest = numbers.split_off(1);
            claimed.encode(&mut numbers);
            if CLAIM_RECEIPT_NUMBERS_MAX < numbers.len() {
                return Summary::Rejected(Reject::ResultGone);
            }
            numbers.extend(rest);
        }
        for (index, computed) in extended.computed.iter().enumerate() {
            match computed {
                _ if claim.is_some_and(|(of_claim, _)| *of_claim == index) => {}
                Computed::Sum(sum) => numbers.push(*sum),
                Computed::Key(key) => {
                    numbers.push(suffix_of(key).expect("it was appended").1.into())
                }
                Computed::Lease { id, ttl_s } => numbers.extend([id, ttl_s]),
            }
        }
        Summary::Several(numbers.into())
    }

    /// The numbers, or the refusal.
    pub(crate) fn numbers(&self) -> Result<&[i64], Reject> {
        match self {
            Summary::Rejected(reject) => Err(*reject),
            Summary::One(number) => Ok(std::slice::from_ref(number)),
            Summary::Several(numbers) => Ok(numbers),
        }
    }
}
