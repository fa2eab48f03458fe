//! Decodes a `TxnRequest`, including nested transactions.
//!
//! A transaction with several faults must get the error that etcd would report first, so validation
//! runs only after the whole transaction is decoded.
//!
//! The server's request types (the [`api`] crate) cannot represent an empty operation or a range
//! with an unknown sort order. The decoder stores a placeholder ([`check::placeholder`]) for such
//! an operation, and validation then refuses the transaction.
//!
//! Invariant: a transaction that contains a placeholder is never returned.

use api::status::Status;
use api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Operand, PutRequest, RequestOp,
    TxnRequest, status,
};
/// Maximum nesting depth, counting the outermost transaction; the same as for a log entry. Each
/// level uses up one operation of the limit, so with etcd's default of 128 operations this refuses
/// only one additional case: an empty transaction inside 128 others.
pub use engine::limits::TXN_DEPTH_MAX;

use super::kv::{RangeDraft, merge_delete_range, merge_put, merge_range};
use crate::etcd::check;
use crate::etcd::protobuf::reader::{Fields, Malformed};

/// Limit on the compares and operations of a transaction and all nested ones together. It is raised
/// if the per-list limit alone allows more. etcd only limits each level, but a nested transaction
/// of four bytes takes a hundred in memory, and a million of them fit in a request.
pub const TXN_ELEMENTS_MAX: usize = 16 * 1024;

const _: () = assert!(TXN_ELEMENTS_MAX * size_of::<RequestOp<'_>>() <= 4 << 20);

/// Decodes an `etcdserverpb.TxnRequest`. The caller must still call [`check::check_txn`] with the
/// same `ops_max`.
///
/// # Errors
/// - The message is malformed.
/// - It has too many levels or elements in total, which is reported as too many operations.
/// - It contains something that the result cannot represent. The error is then the first one in
///   etcd's order.
pub fn decode_txn(message: &[u8], ops_max: usize) -> Result<TxnRequest<'_>, Status> {
    let (mut decoder, mut txn) = (TxnDecoder::new(ops_max), TxnRequest::default());
    decoder.merge_txn(&mut txn, message, TXN_DEPTH_MAX).map_err(|it| decoder.refusal(it))?;
    decoder.finish(&txn)?;
    Ok(txn)
}

pub(super) struct TxnDecoder {
    ops_max: usize,
    /// Whether a placeholder or an overlong list was decoded, so that validation must run.
    has_deferred_error: bool,
    /// How many more compares and operations may be stored.
    elements_left: usize,
    is_too_large: bool,
}

/// A partly decoded operation. In a oneof the last variant wins, and repeats of one variant are
/// merged.
#[derive(Default)]
enum OpDraft<'a> {
    #[default]
    Missing,
    Range(RangeDraft<'a>),
    Put(PutRequest<'a>),
    DeleteRange(DeleteRangeRequest<'a>),
    Txn(TxnRequest<'a>),
}

impl TxnDecoder {
    pub(super) fn new(ops_max: usize) -> TxnDecoder {
        let elements_left = TXN_ELEMENTS_MAX.max(ops_max.saturating_mul(LISTS));
        TxnDecoder { ops_max, elements_left, has_deferred_error: false, is_too_large: false }
    }

    pub(super) fn refusal(&self, malformed: Malformed) -> Status {
        match malformed {
            Malformed::TooDeep if self.is_too_large => status::TOO_MANY_OPS,
            _ => malformed.into(),
        }
    }

    /// Refuses the decoded transaction if it has a placeholder or an overlong list.
    pub(super) fn finish(&self, txn: &TxnRequest<'_>) -> Result<(), Status> {
        if self.has_deferred_error {
            check::check_with_placeholders(txn, self.ops_max)
        } else {
            Ok(())
        }
    }

    fn merge_txn<'a>(
        &mut self,
        txn: &mut TxnRequest<'a>,
        message: &'a [u8],
        depth_left: usize,
    ) -> Result<(), Malformed> {
        if depth_left == 0 {
            self.is_too_large = true;
            return Err(Malformed::TooDeep);
        }
        let mut fields = Fields::new(message);
        while let Some((number, value)) = fields.next_field()? {
            match number {
                1 => {
                    let compare = read_compare(value.bytes()?)?;
                    self.push(&mut txn.compare, compare)?;
                }
                2 => {
                    let op = self.read_op(value.bytes()?, depth_left)?;
                    self.push(&mut txn.success, op)?;
                }
                3 => {
                    let op = self.read_op(value.bytes()?, depth_left)?;
                    self.push(&mut txn.failure, op)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Appends an element, unless the list already has one more than the limit.
    ///
    /// That is enough for validation to refuse the list. If every element were kept, a message of
    /// empty operations would take fifty times its size in memory.
    fn push<T>(&mut self, list: &mut Vec<T>, element: T) -> Result<(), Malformed> {
        self.has_deferred_error |= self.ops_max <= list.len();
        if self.ops_max < list.len() {
            return Ok(());
        }
        let Some(elements_left) = self.elements_left.checked_sub(1) else {
            self.is_too_large = true;
            return Err(Malformed::TooDeep);
        };
        self.elements_left = elements_left;
        list.push(element);
        Ok(())
    }

    pub(super) fn read_op<'a>(
        &mut self,
        message: &'a [u8],
        depth_left: usize,
    ) -> Result<RequestOp<'a>, Malformed> {
        let mut draft = OpDraft::Missing;
        let mut fields = Fields::new(message);
        while let Some((number, value)) = fields.next_field()? {
            draft = match (number, draft) {
                (1, OpDraft::Range(mut range)) => {
                    merge_range(&mut range, value.bytes()?)?;
                    OpDraft::Range(range)
                }
                (1, _) => {
                    let mut range = RangeDraft::default();
                    merge_range(&mut range, value.bytes()?)?;
                    OpDraft::Range(range)
                }
                (2, draft) => {
                    let mut put =
                        if let OpDraft::Put(put) = draft { put } else { PutRequest::default() };
                    merge_put(&mut put, value.bytes()?)?;
                    OpDraft::Put(put)
                }
                (3, draft) => {
                    let mut delete = match draft {
                        OpDraft::DeleteRange(delete) => delete,
                        _ => DeleteRangeRequest::default(),
                    };
                    merge_delete_range(&mut delete, value.bytes()?)?;
                    OpDraft::DeleteRange(delete)
                }
                (4, draft) => {
                    let mut txn =
                        if let OpDraft::Txn(txn) = draft { txn } else { TxnRequest::default() };
                    self.merge_txn(&mut txn, value.bytes()?, depth_left - 1)?;
                    OpDraft::Txn(txn)
                }
                (_, draft) => draft,
            };
        }
        Ok(self.finish_op(draft))
    }

    fn finish_op<'a>(&mut self, draft: OpDraft<'a>) -> RequestOp<'a> {
        match draft {
            OpDraft::Put(put) => RequestOp::Put(put),
            OpDraft::DeleteRange(delete) => RequestOp::DeleteRange(delete),
            OpDraft::Txn(txn) => RequestOp::Txn(txn),
            OpDraft::Missing => {
                self.has_deferred_error = true;
                RequestOp::Range(check::placeholder::OP_MISSING)
            }
            // A range without a key is refused whatever its other fields are. Clear them, so that
            // it cannot be mistaken for a placeholder.
            OpDraft::Range(range) if range.request.key.is_empty() => {
                RequestOp::Range(api::RangeRequest::default())
            }
            OpDraft::Range(range) => RequestOp::Range(range.finish().unwrap_or_else(|| {
                self.has_deferred_error = true;
                check::placeholder::SORT_UNKNOWN
            })),
        }
    }
}

pub(super) fn read_compare(message: &[u8]) -> Result<Compare<'_>, Malformed> {
    let mut compare = Compare::default();
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => compare.result = compare_result(value.enumeration()?),
            2 => compare.target = compare_target(value.enumeration()?),
            3 => compare.key = value.bytes()?,
            4 => compare.operand = Operand::Version(value.int64()?),
            5 => compare.operand = Operand::CreateRevision(value.int64()?),
            6 => compare.operand = Operand::ModRevision(value.int64()?),
            7 => compare.operand = Operand::Value(value.bytes()?),
            8 => compare.operand = Operand::Lease(value.int64()?),
            64 => compare.range_end = value.bytes()?,
            _ => {}
        }
    }
    Ok(compare)
}

pub(in crate::etcd) fn compare_result(number: i32) -> CompareResult {
    match number {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        _ => CompareResult::Unknown,
    }
}

pub(in crate::etcd) fn compare_target(number: i32) -> CompareTarget {
    match number {
        0 => CompareTarget::Version,
        1 => CompareTarget::Create,
        2 => CompareTarget::Mod,
        3 => CompareTarget::Value,
        4 => CompareTarget::Lease,
        _ => CompareTarget::Unknown,
    }
}

/// A transaction has three lists: compares, success operations and failure operations.
const LISTS: usize = 3;

#[cfg(test)]
mod tests {
    use api::{Command, ProposalId};
    use engine::command;

    use super::*;

    /// Encodes a tree of transactions with `width` children per level.
    fn nested(width: usize, levels: usize) -> Vec<u8> {
        let inner = if levels == 0 { Vec::new() } else { nested(width, levels - 1) };
        let field = |number: u8, bytes: &[u8]| {
            let mut out = vec![number << 3 | 2];
            let mut size = bytes.len();
            while 0x7f < size {
                out.push(size as u8 | 0x80);
                size >>= 7;
            }
            out.push(size as u8);
            out.extend_from_slice(bytes);
            out
        };
        if levels == 0 { inner } else { field(2, &field(4, &inner)).repeat(width) }
    }

    #[test]
    fn nesting_deeper_than_a_log_entry_allows_is_refused() {
        // `nested` adds an empty transaction below the last level.
        let deepest = nested(1, TXN_DEPTH_MAX - 1);
        let txn = decode_txn(&deepest, 1 << 20).expect("as deep as an entry may be");
        let (mut entry, proposal) = (Vec::new(), ProposalId::default());
        command::encode(&Command::Txn(txn), proposal, &mut entry);
        assert!(command::decode(&entry).is_ok());
        for ops_max in [check::TXN_OPS_MAX, 1 << 20] {
            let deeper = nested(1, TXN_DEPTH_MAX);
            assert_eq!(decode_txn(&deeper, ops_max), Err(status::TOO_MANY_OPS));
        }
    }

    #[test]
    fn total_size_of_nested_transactions_is_bounded() {
        let wide = nested(64, 2);
        assert_eq!(decode_txn(&wide, 128).expect("4,160 operations").success.len(), 64);
        // Each level is within etcd's limit, but the total is 27,930 operations in 115 KiB.
        let deep = nested(30, 3);
        assert!(deep.len() < 200_000);
        assert_eq!(decode_txn(&deep, 128), Err(status::TOO_MANY_OPS));
        // Raising the per-list limit raises the total limit too.
        let flat = nested(20_000, 1);
        assert_eq!(
            decode_txn(&flat, 20_000).expect("within the raised limit").success.len(),
            20_000
        );
    }
}
