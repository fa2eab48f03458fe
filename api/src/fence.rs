//! A *fence* lets a lock guard writes in shards other than its own. A shard stores one holder for each
//! lock's name, and accepts a fenced write only from that holder.
//!
//! A holder *raises* the fence in three steps: [`FenceRequest::Begin`] in the shard,
//! [`FenceRequest::Verify`] in the lock's shard, and [`FenceRequest::Raise`] in the first shard again.
//!
//! Invariant: a fence is raised only for a holder that has held the lock since the fence last changed.
//!
//! Source: docs/design/coordination.md.

use crate::extended::take;

/// The most fences that one [`FenceRequest::Remove`] removes. Part of the log's meaning.
pub const FENCES_REMOVED_MAX: u64 = 64;

/// One holder of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence<'a> {
    /// The prefix of the lock's keys, which is its name and a slash. It is not empty.
    pub name: &'a [u8],
    /// The create revision of the holder's key.
    pub create_revision: i64,
    /// The lease of the holder's key.
    pub lease: i64,
}

/// A step that concerns fences alone. Its response is one number. Repeating it does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum FenceRequest<'a> {
    /// Returns the present *point* in the shard's log.
    Begin { name: &'a [u8] },
    /// Is refused unless the holder's key exists, and was not copied from a backup or a standby's source.
    Verify { key: &'a [u8], create_revision: i64 },
    /// Gives the fence to this holder. It is refused if another has got it or lost it since `point`.
    Raise { fence: Fence<'a>, point: u64 },
    /// Removes up to [`FENCES_REMOVED_MAX`] fences whose names begin with `prefix`, and returns their number.
    Remove { prefix: &'a [u8] },
}

impl<'a> Fence<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.create_revision, self.lease].into_iter().flat_map(i64::to_le_bytes));
        out.extend_from_slice(self.name);
    }

    pub(crate) fn decode(mut rest: &'a [u8]) -> Option<Fence<'a>> {
        let mut number = || take(&mut rest).map(i64::from_le_bytes);
        let (create_revision, lease) = (number()?, number()?);
        (!rest.is_empty()).then_some(Fence { name: rest, create_revision, lease })
    }
}

const TAG_BEGIN: u8 = 1;
const TAG_VERIFY: u8 = 2;
const TAG_RAISE: u8 = 3;
const TAG_REMOVE: u8 = 4;

impl<'a> FenceRequest<'a> {
    /// The name, key or prefix that the step is about.
    pub fn subject(&self) -> &'a [u8] {
        match *self {
            FenceRequest::Begin { name: bytes }
            | FenceRequest::Verify { key: bytes, .. }
            | FenceRequest::Raise { fence: Fence { name: bytes, .. }, .. }
            | FenceRequest::Remove { prefix: bytes } => bytes,
        }
    }

    /// Appends the step's bytes, which are the same in a request and in a log entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (tag, numbers): (u8, &[i64]) = match *self {
            FenceRequest::Begin { .. } => (TAG_BEGIN, &[]),
            FenceRequest::Verify { create_revision, .. } => (TAG_VERIFY, &[create_revision]),
            FenceRequest::Raise { fence, point } => {
                (TAG_RAISE, &[point.cast_signed(), fence.create_revision, fence.lease])
            }
            FenceRequest::Remove { .. } => (TAG_REMOVE, &[]),
        };
        out.push(tag);
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        out.extend_from_slice(self.subject());
    }

    /// Decodes all of `bytes`. Returns `None` if they are malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<FenceRequest<'a>> {
        let (tag, mut rest) = bytes.split_first()?;
        let request = match *tag {
            TAG_BEGIN => FenceRequest::Begin { name: rest },
            TAG_VERIFY => {
                let create_revision = i64::from_le_bytes(take(&mut rest)?);
                FenceRequest::Verify { key: rest, create_revision }
            }
            TAG_RAISE => {
                let point = u64::from_le_bytes(take(&mut rest)?);
                FenceRequest::Raise { fence: Fence::decode(rest)?, point }
            }
            TAG_REMOVE => return Some(FenceRequest::Remove { prefix: rest }),
            _ => return None,
        };
        (!request.subject().is_empty()).then_some(request)
    }
}
