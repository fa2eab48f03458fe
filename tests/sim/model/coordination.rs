//! The requests of the reference model that etcd lacks: computed puts, listings and the steps of fences.

use api::{ClaimRequest, ExtendedOp, ExtendedTxn, Fence, FenceRequest, ListRequest};

use super::request::{Op, Txn};
use super::response::{OpResponse, RangeResponse, Response};

/// A put that the store completes. Only the outermost transaction of an [`Extended`] has such puts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ComputedPut {
    Add { key: Vec<u8>, delta: i64, min: Option<i64>, max: Option<i64> },
    Append { prefix: Vec<u8>, value: Vec<u8>, lease: i64 },
    WithTtl { key: Vec<u8>, value: Vec<u8>, ttl_s: i64 },
    Claim { prefix: Vec<u8>, marks: Vec<u8>, limit: u32, value: Vec<u8>, lease: i64 },
}

/// A transaction that may have computed puts and a fence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Extended {
    pub txn: Txn,
    pub fence: Option<Holder>,
}

/// A read of the keys and folders directly under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct List {
    pub prefix: Vec<u8>,
    pub delimiter: Vec<u8>,
    pub start: Vec<u8>,
    pub end: Vec<u8>,
    pub limit: i64,
    pub revision: i64,
    pub is_serializable: bool,
    pub is_keys_only: bool,
}

/// A holder of a group's only lock. A later one has a higher revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Holder {
    pub name: Vec<u8>,
    pub key: Vec<u8>,
    pub create_revision: i64,
}

/// What a holder does with its lock's fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum FenceStep {
    Begin,
    Verify,
    Raise { point: u64 },
    Remove,
}

impl ComputedPut {
    /// The key, or the prefix of an append or of a claim's marks.
    pub fn key(&self) -> &[u8] {
        match self {
            ComputedPut::Add { key, .. }
            | ComputedPut::Append { prefix: key, .. }
            | ComputedPut::Claim { marks: key, .. }
            | ComputedPut::WithTtl { key, .. } => key,
        }
    }

    fn wire(&self) -> ExtendedOp<'_> {
        match self {
            ComputedPut::Add { key, delta, min, max } => ExtendedOp::add_within(
                key,
                *delta,
                min.unwrap_or(i64::MIN)..=max.unwrap_or(i64::MAX),
            ),
            ComputedPut::Append { prefix, value, lease } => {
                ExtendedOp::append(prefix, value, *lease)
            }
            ComputedPut::WithTtl { key, value, ttl_s } => {
                ExtendedOp::put_with_ttl(key, value, *ttl_s)
            }
            ComputedPut::Claim { prefix, marks, limit, value, lease } => {
                let (limit, lease) = (*limit, *lease);
                ExtendedOp::claim(ClaimRequest { prefix, marks, limit, lease, value, start: b"" })
            }
        }
    }
}

impl Extended {
    /// If the branch that ran has a claim: that, and its jobs.
    pub fn claimed<'a>(
        &'a self,
        response: &'a Response,
    ) -> Option<(&'a ComputedPut, &'a RangeResponse)> {
        let Response::Extended { is_success, responses, .. } = response else { return None };
        self.txn.branch(*is_success).iter().zip(responses).find_map(|both| match both {
            (Op::Computed(claim), OpResponse::Range { range, .. }) => Some((claim, range)),
            _ => None,
        })
    }

    pub(super) fn wire(&self) -> ExtendedTxn<'_> {
        let mut extended = ExtendedTxn::default();
        self.txn.compare.iter().for_each(|compare| extended.push_compare(compare.wire()));
        for is_success in [true, false] {
            for op in self.txn.branch(is_success) {
                let op = if let Op::Computed(put) = op { put.wire() } else { op.wire().into() };
                extended.push(is_success, op);
            }
        }
        extended.fence = self.fence.as_ref().map(Holder::fence);
        extended
    }
}

impl List {
    pub(super) fn wire(&self) -> ListRequest<'_> {
        ListRequest {
            prefix: &self.prefix,
            delimiter: &self.delimiter,
            start: &self.start,
            end: &self.end,
            limit: self.limit,
            revision: self.revision,
            serializable: self.is_serializable,
            keys_only: self.is_keys_only,
        }
    }
}

impl Holder {
    fn fence(&self) -> Fence<'_> {
        Fence { name: &self.name, create_revision: self.create_revision, lease: 0 }
    }

    pub(super) fn wire(&self, step: FenceStep) -> FenceRequest<'_> {
        let Holder { name, key, create_revision } = self;
        match step {
            FenceStep::Begin => FenceRequest::Begin { name },
            FenceStep::Verify => FenceRequest::Verify { key, create_revision: *create_revision },
            FenceStep::Raise { point } => FenceRequest::Raise { fence: self.fence(), point },
            FenceStep::Remove => FenceRequest::Remove { prefix: name },
        }
    }
}
