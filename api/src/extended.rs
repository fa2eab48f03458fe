//! An *extended transaction*: a transaction some of whose puts are *computed*, which means that the store
//! completes them when it applies them. A [`Fence`] may guard it.
//!
//! Each computed put has an ordinary put as its *placeholder* in the transaction. So whatever examines
//! transactions can examine an extended one, and needs to know only the differences.
//!
//! Invariants:
//! - Only the puts of the outermost transaction are computed.
//! - A placeholder sets no field that its computation leaves unused.
//!
//! Source: docs/design/coordination.md.

use std::ops::RangeInclusive;

use crate::claim::Search;
use crate::{ClaimRequest, Compare, Fence, PutRequest, RequestOp, TxnRequest, TxnResponse};

/// The size of what an append adds to its prefix.
pub const SUFFIX_SIZE_BYTES: usize = 19 + 1 + INDEX_DIGITS;
/// The highest index in a suffix.
pub const SUFFIX_INDEX_MAX: u32 = 99_999;
const INDEX_DIGITS: usize = 5;

/// How the store completes a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Computation<'a> {
    /// The value is the key's number plus `delta`, and must be from `min` to `max`. The key keeps its lease.
    Add { delta: i64, min: i64, max: i64 },
    /// The key is the placeholder's with a new suffix.
    Append,
    /// The lease is a new one.
    Grant { ttl_s: i64 },
    /// There is one put for each job that is found. Its key is the placeholder's with the job's suffix.
    Claim(Search<'a>),
}

impl Computation<'_> {
    /// Whether the store chooses its keys, so that its placeholder has only their prefix.
    pub fn chooses_keys(&self) -> bool {
        matches!(self, Computation::Append | Computation::Claim(_))
    }
}

/// The result of a [`Computation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Computed {
    /// The new value of a counter.
    Sum(i64),
    /// The key that an append has created. For a claim, the key at which to continue, which is empty if no
    /// job is left to examine.
    Key(Vec<u8>),
    /// The lease of a put with a TTL.
    Lease {
        /// Its ID.
        id: i64,
        /// Its TTL in seconds, which may be longer than was requested.
        ttl_s: i64,
    },
}

/// One operation of an [`ExtendedTxn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedOp<'a> {
    op: RequestOp<'a>,
    computation: Option<Computation<'a>>,
}

impl<'a> ExtendedOp<'a> {
    /// Adds `delta` to the decimal number in `key`. A key that does not exist counts as 0.
    pub fn add(key: &'a (impl AsRef<[u8]> + ?Sized), delta: i64) -> ExtendedOp<'a> {
        ExtendedOp::add_within(key, delta, i64::MIN..=i64::MAX)
    }

    /// Like [`ExtendedOp::add`]. A sum outside `bounds` refuses the whole transaction.
    pub fn add_within(
        key: &'a (impl AsRef<[u8]> + ?Sized),
        delta: i64,
        bounds: RangeInclusive<i64>,
    ) -> ExtendedOp<'a> {
        let (min, max) = bounds.into_inner();
        ExtendedOp::computed((key.as_ref(), b"", 0), Computation::Add { delta, min, max })
    }

    /// Creates a key under `prefix` that sorts after all that were appended there before. `lease` is 0
    /// for none.
    pub fn append(
        prefix: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
        lease: i64,
    ) -> ExtendedOp<'a> {
        ExtendedOp::computed((prefix.as_ref(), value.as_ref(), lease), Computation::Append)
    }

    /// Writes a key under a new lease.
    pub fn put_with_ttl(
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
        ttl_s: i64,
    ) -> ExtendedOp<'a> {
        ExtendedOp::computed((key.as_ref(), value.as_ref(), 0), Computation::Grant { ttl_s })
    }

    /// Takes the first jobs that have no mark, and puts their marks. Its response is that of a range, with the
    /// jobs. A branch can have one claim.
    pub fn claim(request: ClaimRequest<'a>) -> ExtendedOp<'a> {
        let ClaimRequest { prefix, marks, limit, lease, value, start } = request;
        let search = Search { prefix, start, limit };
        ExtendedOp::computed((marks, value, lease), Computation::Claim(search))
    }

    fn computed(
        (key, value, lease): (&'a [u8], &'a [u8], i64),
        computation: Computation<'a>,
    ) -> ExtendedOp<'a> {
        let op = RequestOp::Put(PutRequest { key, value, lease, ..PutRequest::default() });
        ExtendedOp { op, computation: Some(computation) }
    }
}

impl<'a> From<RequestOp<'a>> for ExtendedOp<'a> {
    fn from(op: RequestOp<'a>) -> ExtendedOp<'a> {
        ExtendedOp { op, computation: None }
    }
}

/// A transaction that may have computed puts and a fence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtendedTxn<'a> {
    txn: TxnRequest<'a>,
    /// For the failure and the success branch: each computation with the position of its put, ascending.
    computations: [Vec<(usize, Computation<'a>)>; 2],
    /// The whole transaction is refused unless the shard's fence is raised for this holder.
    pub fence: Option<Fence<'a>>,
    /// Where the search for unused lease IDs begins. The proposer sets it if there is a grant.
    pub first_lease: i64,
}

impl<'a> From<TxnRequest<'a>> for ExtendedTxn<'a> {
    fn from(txn: TxnRequest<'a>) -> ExtendedTxn<'a> {
        ExtendedTxn { txn, ..ExtendedTxn::default() }
    }
}

impl<'a> From<ExtendedOp<'a>> for ExtendedTxn<'a> {
    fn from(op: ExtendedOp<'a>) -> ExtendedTxn<'a> {
        let mut extended = ExtendedTxn::default();
        extended.push(true, op);
        extended
    }
}

const TAG_ADD: u8 = 1;
const TAG_APPEND: u8 = 2;
const TAG_GRANT: u8 = 3;
const TAG_CLAIM: u8 = 4;

impl<'a> ExtendedTxn<'a> {
    /// Adds a comparison.
    pub fn push_compare(&mut self, compare: Compare<'a>) {
        self.txn.compare.push(compare);
    }

    /// Adds an operation to the success branch, or else to the failure branch.
    pub fn push(&mut self, succeeded: bool, ExtendedOp { op, computation }: ExtendedOp<'a>) {
        let ops = if succeeded { &mut self.txn.success } else { &mut self.txn.failure };
        self.computations[usize::from(succeeded)].extend(computation.map(|it| (ops.len(), it)));
        ops.push(op);
    }

    /// The transaction with its placeholders. An append's has the prefix as its key, and a claim's that of the marks.
    pub fn placeholders(&self) -> &TxnRequest<'a> {
        &self.txn
    }

    /// The computed puts of a branch, each with its position there and its placeholder.
    pub fn computed(
        &self,
        succeeded: bool,
    ) -> impl ExactSizeIterator<Item = (usize, &PutRequest<'a>, Computation<'a>)> {
        let ops = if succeeded { &self.txn.success } else { &self.txn.failure };
        self.computations[usize::from(succeeded)].iter().map(|&(position, computation)| {
            let RequestOp::Put(put) = &ops[position] else { unreachable!("it is a placeholder") };
            (position, put, computation)
        })
    }

    /// The computed puts of both branches.
    pub fn all_computed(&self) -> impl Iterator<Item = (&PutRequest<'a>, Computation<'a>)> {
        self.computed(true).chain(self.computed(false)).map(|(_, put, it)| (put, it))
    }

    /// The most leases that either branch grants.
    pub fn grants_max(&self) -> usize {
        let is_grant =
            |(_, it): &&(usize, Computation<'a>)| matches!(it, Computation::Grant { .. });
        let [failure, success] = self.computations.each_ref().map(|it| it.iter().filter(is_grant));
        failure.count().max(success.count())
    }

    /// The TTLs of its grants, in seconds.
    pub fn ttls_mut(&mut self) -> impl Iterator<Item = &mut i64> {
        self.computations.iter_mut().flatten().filter_map(|(_, computation)| match computation {
            Computation::Grant { ttl_s } => Some(ttl_s),
            Computation::Add { .. } | Computation::Append | Computation::Claim(_) => None,
        })
    }

    /// Appends the *extension*: the computations and the fence, which are encoded alike in a request and in
    /// a log entry.
    pub fn encode_extension(&self, out: &mut Vec<u8>) {
        for computations in self.computations.iter().rev() {
            out.extend((computations.len() as u32).to_le_bytes());
            for &(position, computation) in computations {
                out.extend((position as u32).to_le_bytes());
                let (tag, numbers): (u8, &[i64]) = match computation {
                    Computation::Add { delta, min, max } => (TAG_ADD, &[delta, min, max]),
                    Computation::Append => (TAG_APPEND, &[]),
                    Computation::Grant { ttl_s } => (TAG_GRANT, &[ttl_s]),
                    Computation::Claim(search) => (TAG_CLAIM, &[search.limit.into()]),
                };
                out.push(tag);
                out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
                if let Computation::Claim(Search { prefix, start, .. }) = computation {
                    for key in [prefix, start] {
                        out.extend((key.len() as u32).to_le_bytes());
                        out.extend_from_slice(key);
                    }
                }
            }
        }
        self.fence.iter().for_each(|fence| fence.encode(out));
    }

    /// Joins a transaction and all the bytes of its extension. Returns `None` if those are malformed, or do
    /// not fit the transaction.
    pub fn decode(txn: TxnRequest<'a>, mut rest: &'a [u8]) -> Option<ExtendedTxn<'a>> {
        let success = take_computations(&mut rest, &txn.success)?;
        let failure = take_computations(&mut rest, &txn.failure)?;
        let fence = if rest.is_empty() { None } else { Some(Fence::decode(rest)?) };
        Some(ExtendedTxn { txn, computations: [failure, success], fence, first_lease: 0 })
    }
}

pub(crate) fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn take_key<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let size = u32::from_le_bytes(take(rest)?) as usize;
    rest.split_off(..size)
}

fn take_computations<'a>(
    rest: &mut &'a [u8],
    ops: &[RequestOp<'_>],
) -> Option<Vec<(usize, Computation<'a>)>> {
    let mut all: Vec<(usize, Computation<'a>)> = Vec::new();
    for _ in 0..u32::from_le_bytes(take(rest)?) {
        let (position, [tag]) = (u32::from_le_bytes(take(rest)?) as usize, take(rest)?);
        let RequestOp::Put(put) = ops.get(position)? else { return None };
        let mut number = || take(rest).map(i64::from_le_bytes);
        let computation = match tag {
            TAG_ADD if put.value.is_empty() && put.lease == 0 => {
                Computation::Add { delta: number()?, min: number()?, max: number()? }
            }
            TAG_APPEND => Computation::Append,
            TAG_GRANT if put.lease == 0 => Computation::Grant { ttl_s: number()? },
            TAG_CLAIM => {
                let limit = number()?.try_into().ok()?;
                Computation::Claim(Search {
                    limit,
                    prefix: take_key(rest)?,
                    start: take_key(rest)?,
                })
            }
            _ => return None,
        };
        let has_flag = put.prev_kv || put.ignore_value || put.ignore_lease;
        if has_flag || all.last().is_some_and(|(last, _)| position <= *last) {
            return None;
        }
        all.push((position, computation));
    }
    Some(all)
}

/// The result of an [`ExtendedTxn`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtendedResponse {
    /// The transaction's result, in which each computed put appears as an ordinary one, and a claim as a range.
    pub txn: TxnResponse,
    /// One result for each computed put of the branch that ran, in order.
    pub computed: Vec<Computed>,
}

impl ExtendedResponse {
    /// Creates the value from its fields.
    pub fn new(txn: TxnResponse, computed: Vec<Computed>) -> ExtendedResponse {
        ExtendedResponse { txn, computed }
    }
}

/// The key that an append chooses. `index` distinguishes those of one revision.
pub fn appended_key(prefix: &[u8], revision: i64, index: u32) -> Vec<u8> {
    [prefix, format!("{revision:019}-{index:0INDEX_DIGITS$}").as_bytes()].concat()
}

/// The revision and the index in a key's suffix, if it ends like an [`appended_key`].
pub fn suffix_of(key: &[u8]) -> Option<(i64, u32)> {
    let suffix = key.last_chunk::<SUFFIX_SIZE_BYTES>()?;
    let (revision, [b'-', index @ ..]) = suffix.split_at(SUFFIX_SIZE_BYTES - INDEX_DIGITS - 1)
    else {
        return None;
    };
    let number = |digits: &[u8]| counter_value(digits).filter(|_| digits[0] != b'-');
    Some((number(revision)?, number(index)? as u32))
}

/// The longest text of a counter.
pub const COUNTER_SIZE_BYTES_MAX: usize = 20;

/// The number in a counter's value: decimal digits, perhaps after a minus sign. Part of the log's meaning.
pub fn counter_value(text: &[u8]) -> Option<i64> {
    let is_plain = text.len() <= COUNTER_SIZE_BYTES_MAX && !text.starts_with(b"+");
    str::from_utf8(text).ok().filter(|_| is_plain)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> ExtendedTxn<'static> {
        let mut extended = ExtendedTxn::from(ExtendedOp::add_within("n", -1, 0..=9));
        extended.push(true, RequestOp::Put(PutRequest { key: b"p", ..Default::default() }).into());
        extended.push(true, ExtendedOp::append("q/", "v", 7));
        extended.push(false, ExtendedOp::put_with_ttl("t", "v", 5));
        let claim = ClaimRequest { prefix: b"q/", start: b"q/1", limit: 3, ..Default::default() };
        extended.push(false, ExtendedOp::claim(claim));
        extended.fence = Some(Fence { name: b"lock/", create_revision: 3, lease: 4 });
        extended
    }

    #[test]
    fn an_extension_round_trips_and_must_fit_its_transaction() {
        let (extended, mut bytes) = (sample(), Vec::new());
        extended.encode_extension(&mut bytes);
        assert_eq!(ExtendedTxn::decode(extended.txn.clone(), &bytes), Some(sample()));
        let changes: [fn(&mut Vec<RequestOp<'_>>); 4] = [
            |ops| drop(ops.pop()),
            |ops| ops.swap(0, 2),
            |ops| ops[2] = RequestOp::Txn(TxnRequest::default()),
            |ops| ops[0] = RequestOp::Put(PutRequest { ignore_value: true, ..Default::default() }),
        ];
        for change in changes {
            let mut txn = extended.txn.clone();
            change(&mut txn.success);
            assert_eq!(ExtendedTxn::decode(txn, &bytes), None);
        }
    }

    #[test]
    fn appended_keys_sort_by_revision_and_index() {
        let suffixes = [(2, 0), (2, 9), (2, 10), (2, SUFFIX_INDEX_MAX), (10, 0), (i64::MAX, 0)];
        let keys = suffixes.map(|(revision, index)| appended_key(b"q/", revision, index));
        assert!(keys.is_sorted());
        assert_eq!(keys[1], b"q/0000000000000000002-00009");
        assert_eq!(keys.map(|key| suffix_of(&key)), suffixes.map(Some));
        assert_eq!(suffix_of(b"q/0000000000000000002--0009"), None);
    }

    #[test]
    fn a_counter_is_plain_decimal_text() {
        for (text, number) in [("0", 0), ("-5", -5), ("007", 7), ("-9223372036854775808", i64::MIN)]
        {
            assert_eq!(counter_value(text.as_bytes()), Some(number));
        }
        let long = "0".repeat(COUNTER_SIZE_BYTES_MAX + 1);
        for text in ["", "-", "+1", " 1", "1\n", "1.0", "0x1", "9223372036854775808", &long] {
            assert_eq!(counter_value(text.as_bytes()), None, "{text:?}");
        }
    }
}
