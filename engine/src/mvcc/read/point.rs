//! Reads one key in a single call. Most reads are of this kind, and the state of a range read
//! would cost them as much as the lookup.
//!
//! Invariant: a [`Lookups`] batch affects no result. A key that it has not found is searched alone.

use api::{KeyValue, KvList, RangeRequest, RangeResponse};

use super::range::KEPT_PER_UNIT_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::mvcc::write::prefetch::is_worthwhile;
use crate::page::map::PageError;
use crate::tree::extents::LeavesAhead;
use crate::tree::prefetch::{PREFETCH_KEYS_MAX, prefetch_paths};

/// The index entries of up to [`PREFETCH_KEYS_MAX`] keys that were searched together, so that their
/// cache misses overlapped. They are copies, because a mapped leaf is verified again at each use.
#[derive(Debug, Default)]
pub struct Lookups {
    entries: Vec<u8>,
    /// Where the entry of each request is in `entries`. It is empty if none was found.
    spans: [(u32, u32); PREFETCH_KEYS_MAX],
    /// The leaves of their packed values.
    leaves: LeavesAhead,
    revision: i64,
}

/// A key's entry from [`Lookups`]. It is valid until the store changes.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    entry: &'a [u8],
    leaves: &'a LeavesAhead,
    revision: i64,
}

impl Lookups {
    /// Replaces the batch with the entries of the first `PREFETCH_KEYS_MAX` of `requests`. A `None`
    /// among them is not searched, but keeps its place, so that `get` takes the same indexes.
    pub(crate) fn search<'k>(
        &mut self,
        trees: &Trees,
        requests: impl Iterator<Item = Option<RangeRequest<'k>>>,
        revision: i64,
    ) {
        self.entries.clear();
        (self.spans, self.revision) = (Default::default(), revision);
        if !is_worthwhile(trees) {
            return;
        }
        let (mut keys, mut places) = ([&[][..]; PREFETCH_KEYS_MAX], [0; PREFETCH_KEYS_MAX]);
        let mut count = 0;
        for (place, request) in requests.take(PREFETCH_KEYS_MAX).enumerate() {
            if let Some(request) = request.filter(is_point_read) {
                (keys[count], places[count]) = (request.key, place);
                count += 1;
            }
        }
        if count < 2 {
            return;
        }
        let found =
            prefetch_paths(&trees.keys, &trees.store, &keys[..count], &mut Default::default());
        self.entries.reserve(found.iter().flatten().map(|entry| entry.len()).sum());
        for (&place, entry) in places[..count].iter().zip(found) {
            let start = self.entries.len() as u32;
            self.entries.extend_from_slice(entry.unwrap_or_default());
            self.spans[place] = (start, self.entries.len() as u32);
        }
        if 0 < trees.packing.live_bytes {
            let contents =
                found.iter().flatten().filter_map(|entry| Version::decode(entry).content);
            trees.prefetch_values(contents.map(|content| content.value), &mut self.leaves);
        }
    }

    /// The entry for the request at this place in the batch.
    #[inline]
    pub fn get(&self, place: usize) -> Option<Found<'_>> {
        let (start, end) = self.spans[place];
        let entry = &self.entries[start as usize..end as usize];
        (!entry.is_empty()).then_some(Found {
            entry,
            leaves: &self.leaves,
            revision: self.revision,
        })
    }
}

/// Whether a request has no range end, and no option that matters for one key.
#[inline]
fn is_point_read(request: &RangeRequest<'_>) -> bool {
    let RangeRequest { range_end, limit, serializable, .. } = *request;
    let options = RangeRequest { key: &[], range_end: &[], ..*request };
    range_end.is_empty() && options == RangeRequest { limit, serializable, ..Default::default() }
}

/// Returns `None` if the request has a range end or other options.
#[inline]
pub(crate) fn read(
    trees: &Trees,
    request: &RangeRequest<'_>,
    found: Option<Found<'_>>,
    revision: i64,
    budget: &mut WorkBudget,
) -> Result<Option<RangeResponse>, PageError> {
    let key = request.key;
    let version = match found {
        // No range tombstone is newer than the published revision, so none can hold the version.
        Some(found) => {
            assert!(found.revision == revision);
            trees.version_at(Version::decode(found.entry), revision)?
        }
        None if is_point_read(request) => trees.get_at(key, revision)?,
        None => return Ok(None),
    };
    let mut kvs = KvList::default();
    if let Some(version) = version {
        let content = version.content.expect("a returned version is live");
        let (mut buffer, no_leaves) = (Vec::new(), LeavesAhead::default());
        let leaves = found.map_or(&no_leaves, |found| found.leaves);
        let row = KeyValue {
            key,
            value: trees.client_value(content.value, leaves, &mut buffer)?,
            create_revision: content.create,
            mod_revision: version.at.main,
            version: content.version,
            lease: content.lease,
        };
        kvs = KvList::with_capacity(row.packed_size_bytes());
        kvs.push(row);
        budget.spend(((key.len() + row.value.len()) / KEPT_PER_UNIT_BYTES) as u32);
    }
    budget.spend(1);
    Ok(Some(RangeResponse { revision, count: kvs.len() as i64, more: false, kvs }))
}
