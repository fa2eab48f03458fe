//! Computes the key ranges that a log entry changed, for an entry with too many events to pass to
//! watchers directly. Watchers of these ranges must read the events from the stored history. All
//! other watchers can skip the entry.
//!
//! Invariants:
//! - Every key that the entry changed lies in one of the ranges. The ranges may also contain
//!   unchanged keys.

use api::{Command, KeyRange, RequestOp, prefix_end};

use crate::mvcc::write::txn::flatten;

/// The ranges that `command` may have changed, or `None` if they are unknown. `path`
/// holds the branches that a transaction took.
pub(super) fn changed_ranges(command: &Command<'_>, path: &[bool]) -> Option<Vec<KeyRange>> {
    Some(match command {
        Command::Put(put) => vec![(put.key.to_vec(), Vec::new())],
        Command::DeleteRange(delete) => vec![(delete.key.to_vec(), delete.range_end.to_vec())],
        Command::Txn(txn) => flatten(txn, path).into_iter().filter_map(changed_range).collect(),
        Command::Extended(extended) => {
            let chosen = extended.computed(path[0]).filter(|(.., it)| it.chooses_keys());
            let prefixes = chosen.map(|(_, put, _)| (put.key.to_vec(), prefix_end(put.key)));
            let ops = flatten(extended.placeholders(), path);
            ops.into_iter().filter_map(changed_range).chain(prefixes).collect()
        }
        _ => return None,
    })
}

fn changed_range(op: &RequestOp<'_>) -> Option<KeyRange> {
    match op {
        RequestOp::Put(put) => Some((put.key.to_vec(), Vec::new())),
        RequestOp::DeleteRange(delete) => Some((delete.key.to_vec(), delete.range_end.to_vec())),
        RequestOp::Range(_) => None,
        RequestOp::Txn(_) => panic!("nested transactions are flattened"),
    }
}

#[cfg(test)]
mod tests {
    use api::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

    use super::*;

    fn put(key: &[u8]) -> RequestOp<'_> {
        RequestOp::Put(PutRequest { key, ..PutRequest::default() })
    }

    #[test]
    fn a_transaction_reports_the_ranges_of_the_branches_taken() {
        let delete = DeleteRangeRequest { key: b"d", range_end: b"f", prev_kv: false };
        let read = RangeRequest { key: b"r", ..RangeRequest::default() };
        let nested = TxnRequest {
            success: vec![put(b"never")],
            failure: vec![RequestOp::DeleteRange(delete)],
            ..TxnRequest::default()
        };
        let txn = TxnRequest {
            success: vec![RequestOp::Range(read), RequestOp::Txn(nested), put(b"p")],
            failure: vec![put(b"neither")],
            ..TxnRequest::default()
        };
        let want = vec![(b"d".to_vec(), b"f".to_vec()), (b"p".to_vec(), Vec::new())];
        assert_eq!(changed_ranges(&Command::Txn(txn), &[true, false]), Some(want));
    }
}
