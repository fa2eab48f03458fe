//! Validates requests before they are replicated, using only the request itself.
//!
//! Invariants:
//! - The checks run in etcd's order and return etcd's errors, so a request with several faults gets
//!   the same error from both servers.
//!
//! Source: etcd's server/etcdserver/api/v3rpc/key.go.

use std::borrow::Cow;

use api::extended::appended_key;
use api::status::{Code, Status};
use api::{
    Computation, DeleteRangeRequest, ExtendedTxn, PutRequest, RangeRequest, RequestOp, SortOrder,
    SortTarget, TxnRequest, status,
};

mod overlap;
mod password_hash;

pub use password_hash::given_password_hash;

/// etcd's default limit on the operations in each list of a transaction, including nested ones.
pub const TXN_OPS_MAX: usize = 128;

/// etcd's default limit on the size of a request.
pub const REQUEST_SIZE_BYTES_MAX: usize = 1_572_864;

/// What etcd's log entry adds to a request: an ID and the field that holds the request. etcd
/// applies its limit to the entry, so a request of exactly the limit is refused.
const ENTRY_OVERHEAD_SIZE_BYTES: usize = 18;

/// Placeholders for invalid operations that the types of [`api`] cannot represent. Each is a range
/// without a key, distinguished by its limit. They exist only between decoding a transaction and
/// refusing it.
pub(in crate::etcd) mod placeholder {
    use api::{RangeRequest, SortOrder, SortTarget};

    const PLAIN: RangeRequest<'static> = RangeRequest {
        key: &[],
        range_end: &[],
        limit: 0,
        revision: 0,
        sort_order: SortOrder::None,
        sort_target: SortTarget::Key,
        serializable: false,
        keys_only: false,
        count_only: false,
        min_mod_revision: 0,
        max_mod_revision: 0,
        min_create_revision: 0,
        max_create_revision: 0,
    };

    /// A range that has a key but an unknown sort order or sort target.
    pub const SORT_UNKNOWN: RangeRequest<'static> = RangeRequest { limit: 1, ..PLAIN };
    /// An operation with no request in it.
    pub const OP_MISSING: RangeRequest<'static> = RangeRequest { limit: 2, ..PLAIN };
}

/// Refuses a request whose etcd log entry would exceed `size_max_bytes`.
pub fn check_request_size(message_size_bytes: usize, size_max_bytes: usize) -> Result<(), Status> {
    if size_max_bytes < message_size_bytes.saturating_add(ENTRY_OVERHEAD_SIZE_BYTES) {
        return Err(status::REQUEST_TOO_LARGE);
    }
    Ok(())
}

/// Checks that a range has a key. The decoder has validated its other fields.
pub fn check_range(request: &RangeRequest<'_>) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    Ok(())
}

/// Checks a streamed range: in addition to [`check_range`], it may only be sorted by ascending key
/// and may not filter by revision.
pub fn check_range_stream(request: &RangeRequest<'_>) -> Result<(), Status> {
    check_range(request)?;
    let is_default_order = match request.sort_order {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_default_order {
        return Err(status::RANGE_STREAM_SORT);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters != [0; 4] {
        return Err(status::RANGE_STREAM_FILTER);
    }
    Ok(())
}

/// Checks that a put has a key, and gives no value or lease that it also asks to keep.
pub fn check_put(request: &PutRequest<'_>) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks that a delete has a key.
pub fn check_delete(request: &DeleteRangeRequest<'_>) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    Ok(())
}

/// Checks both branches of a transaction and all nested transactions: first the number of
/// operations, then each compare and operation, then that no key is changed twice.
pub fn check_txn(txn: &TxnRequest<'_>, ops_max: usize) -> Result<(), Status> {
    check_ops(txn, ops_max, Placeholders::None)?;
    overlap::check_overlap(txn)
}

/// Like [`check_txn`]. Each append is checked as a put of a distinct key that sorts after all appended keys.
pub fn check_extended(extended: &ExtendedTxn<'_>, ops_max: usize) -> Result<(), Status> {
    let txn = extended.placeholders();
    extended.check_claims()?;
    check_ops(txn, ops_max, Placeholders::None)?;
    if extended
        .all_computed()
        .any(|(_, it)| matches!(it, Computation::Add { min, max, .. } if max < min))
    {
        let rule = "corestone: the lower bound of a sum must not be above its upper bound";
        return Err(Status::fixed(Code::InvalidArgument, rule));
    }
    if extended.all_computed().any(|(_, it)| matches!(it, Computation::Grant { ttl_s: ..1 })) {
        let rule = "corestone: a put with a TTL needs at least 1 second; in JSON, the field is TTL, \
                    in capitals";
        return Err(Status::fixed(Code::InvalidArgument, rule));
    }
    for (succeeded, ops) in [(true, &txn.success), (false, &txn.failure)] {
        let appends = extended.computed(succeeded).filter(|it| it.2 == Computation::Append);
        let keys: Vec<_> =
            appends.map(|(at, put, _)| (at, appended_key(put.key, i64::MAX, at as u32))).collect();
        let mut ops = Cow::Borrowed(&ops[..]);
        for (position, key) in &keys {
            ops.to_mut()[*position] = RequestOp::Put(PutRequest { key, ..PutRequest::default() });
        }
        overlap::check_branch(&ops)?;
    }
    Ok(())
}

/// Whether a range without a key may be a placeholder.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placeholders {
    None,
    Some,
}

/// Returns the error for a transaction that was decoded with a placeholder. A later field of the
/// same oneof may have replaced the placeholder; in that case this is just the first half of
/// [`check_txn`].
pub(in crate::etcd) fn check_with_placeholders(
    txn: &TxnRequest<'_>,
    ops_max: usize,
) -> Result<(), Status> {
    check_ops(txn, ops_max, Placeholders::Some)
}

/// A nested transaction's limit is its parent's limit minus the parent's longest list, so the
/// recursion ends after at most `ops_max` levels.
fn check_ops(
    txn: &TxnRequest<'_>,
    ops_max: usize,
    placeholders: Placeholders,
) -> Result<(), Status> {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let Some(ops_left) = ops_max.checked_sub(longest) else {
        return Err(status::TOO_MANY_OPS);
    };
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(status::EMPTY_KEY);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => match placeholders {
                Placeholders::Some if *range == placeholder::SORT_UNKNOWN => {
                    return Err(status::INVALID_SORT_OPTION);
                }
                Placeholders::Some if *range == placeholder::OP_MISSING => {
                    return Err(status::KEY_NOT_FOUND);
                }
                _ => check_range(range)?,
            },
            RequestOp::Put(put) => check_put(put)?,
            RequestOp::DeleteRange(delete) => check_delete(delete)?,
            RequestOp::Txn(nested) => check_ops(nested, ops_left, placeholders)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::Compare;

    use super::*;

    const KEY: &[u8] = b"k";

    fn range() -> RequestOp<'static> {
        RequestOp::Range(RangeRequest { key: KEY, ..RangeRequest::default() })
    }

    fn txn_of(success: Vec<RequestOp<'static>>) -> TxnRequest<'static> {
        TxnRequest { success, ..TxnRequest::default() }
    }

    #[test]
    fn a_transaction_may_delete_items_of_the_queue_that_it_appends_to_but_not_all() {
        let check = |key: &'static [u8], range_end: &'static [u8]| {
            let mut extended = ExtendedTxn::from(api::ExtendedOp::append("q/", "1", 0));
            extended.push(true, api::ExtendedOp::append("q/", "2", 0));
            let op = RequestOp::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
            extended.push(true, op.into());
            check_extended(&extended, TXN_OPS_MAX)
        };
        assert_eq!(check(b"q/", b"q/0000000000000000009-00000"), Ok(()));
        assert_eq!(check(b"q/", b"q0"), Err(status::DUPLICATE_KEY));
    }

    #[test]
    fn puts_are_refused_for_the_first_fault() {
        let all_wrong = PutRequest {
            value: b"v",
            lease: 1,
            ignore_value: true,
            ignore_lease: true,
            ..PutRequest::default()
        };
        assert_eq!(check_put(&all_wrong), Err(status::EMPTY_KEY));
        let with_key = PutRequest { key: KEY, ..all_wrong };
        assert_eq!(check_put(&with_key), Err(status::VALUE_PROVIDED));
        let without_value = PutRequest { value: b"", ..with_key };
        assert_eq!(check_put(&without_value), Err(status::LEASE_PROVIDED));
        assert_eq!(check_put(&PutRequest { lease: 0, ..without_value }), Ok(()));
        assert_eq!(check_delete(&DeleteRangeRequest::default()), Err(status::EMPTY_KEY));
    }

    #[test]
    fn a_request_of_exactly_the_limit_is_too_large_already() {
        assert_eq!(check_request_size(1000, REQUEST_SIZE_BYTES_MAX), Ok(()));
        let whole = REQUEST_SIZE_BYTES_MAX;
        assert_eq!(check_request_size(whole, whole), Err(status::REQUEST_TOO_LARGE));
        assert_eq!(check_request_size(whole - ENTRY_OVERHEAD_SIZE_BYTES, whole), Ok(()));
        assert_eq!(check_request_size(usize::MAX, whole), Err(status::REQUEST_TOO_LARGE));
    }

    #[test]
    fn range_streams_take_the_default_order_and_no_filters() {
        let plain = RangeRequest { key: KEY, ..RangeRequest::default() };
        assert_eq!(check_range_stream(&RangeRequest::default()), Err(status::EMPTY_KEY));
        assert_eq!(check_range_stream(&plain), Ok(()));
        let by_value = RangeRequest { sort_target: SortTarget::Value, ..plain };
        assert_eq!(check_range_stream(&by_value), Ok(()));
        let ascending = RangeRequest { sort_order: SortOrder::Ascend, ..plain };
        assert_eq!(check_range_stream(&ascending), Ok(()));
        let descending = RangeRequest { sort_order: SortOrder::Descend, ..plain };
        assert_eq!(check_range_stream(&descending), Err(status::RANGE_STREAM_SORT));
        let ascending_by_value = RangeRequest { sort_order: SortOrder::Ascend, ..by_value };
        assert_eq!(check_range_stream(&ascending_by_value), Err(status::RANGE_STREAM_SORT));
        let filtered = RangeRequest { max_create_revision: 1, ..plain };
        assert_eq!(check_range_stream(&filtered), Err(status::RANGE_STREAM_FILTER));
    }

    #[test]
    fn the_budget_is_shared_with_nested_transactions() {
        assert_eq!(check_txn(&txn_of(vec![range(); 128]), TXN_OPS_MAX), Ok(()));
        let over = txn_of(vec![range(); 129]);
        assert_eq!(check_txn(&over, TXN_OPS_MAX), Err(status::TOO_MANY_OPS));
        // As in etcd, 126 operations plus a nested transaction of one pass, but 127 do not.
        let with_nested = |count: usize| {
            let mut ops = vec![range(); count];
            ops.push(RequestOp::Txn(txn_of(vec![range()])));
            txn_of(ops)
        };
        assert_eq!(check_txn(&with_nested(126), TXN_OPS_MAX), Ok(()));
        assert_eq!(check_txn(&with_nested(127), TXN_OPS_MAX), Err(status::TOO_MANY_OPS));
        let many_guards = TxnRequest {
            compare: vec![Compare { key: KEY, ..Compare::default() }; 129],
            ..TxnRequest::default()
        };
        assert_eq!(check_txn(&many_guards, TXN_OPS_MAX), Err(status::TOO_MANY_OPS));
    }

    #[test]
    fn compares_are_checked_before_operations_and_operations_before_duplicates() {
        let put = RequestOp::Put(PutRequest { key: KEY, ..PutRequest::default() });
        let bad_put = RequestOp::Put(PutRequest {
            key: KEY,
            lease: 1,
            ignore_lease: true,
            ..PutRequest::default()
        });
        let mut txn = TxnRequest {
            compare: vec![Compare::default()],
            success: vec![put.clone(), put],
            failure: vec![bad_put],
        };
        assert_eq!(check_txn(&txn, TXN_OPS_MAX), Err(status::EMPTY_KEY));
        txn.compare.clear();
        assert_eq!(check_txn(&txn, TXN_OPS_MAX), Err(status::LEASE_PROVIDED));
        txn.failure.clear();
        assert_eq!(check_txn(&txn, TXN_OPS_MAX), Err(status::DUPLICATE_KEY));
        txn.success.pop();
        assert_eq!(check_txn(&txn, TXN_OPS_MAX), Ok(()));
    }
}
