//! Reads one key in a single call. Most reads are of this kind, and the state of a range read
//! would cost them as much as the lookup.

use api::{KeyValue, KvList, RangeRequest, RangeResponse};

use super::range::KEPT_PER_UNIT_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::write::prefetch::is_worthwhile;
use crate::page::map::{PageError, PageMap};
use crate::tree::prefetch::{PREFETCH_KEYS_MAX, prefetch_paths};

/// Returns `None` if the request has a range end or other options.
#[inline]
pub(crate) fn read<M: PageMap>(
    trees: &Trees<M>,
    request: &RangeRequest<'_>,
    revision: i64,
    budget: &mut WorkBudget,
) -> Result<Option<RangeResponse>, PageError> {
    let RangeRequest { key, range_end, limit, serializable, .. } = *request;
    let options = RangeRequest { key: &[], range_end: &[], ..*request };
    if !range_end.is_empty()
        || options != (RangeRequest { limit, serializable, ..Default::default() })
    {
        return Ok(None);
    }
    let mut kvs = KvList::default();
    if let Some(version) = trees.get_at(key, revision)? {
        let content = version.content.expect("a returned version is live");
        let mut buffer = Vec::new();
        let row = KeyValue {
            key,
            value: trees.value(content.value, &mut buffer)?,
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

/// Brings the entries of up to [`PREFETCH_KEYS_MAX`] keys into the CPU cache together.
pub(crate) fn prefetch<'k, M: PageMap>(trees: &Trees<M>, keys: impl Iterator<Item = &'k [u8]>) {
    let (mut batch, mut count) = ([&[][..]; PREFETCH_KEYS_MAX], 0);
    for (slot, key) in batch.iter_mut().zip(keys) {
        (*slot, count) = (key, count + 1);
    }
    if 1 < count && is_worthwhile(trees) {
        prefetch_paths(&trees.keys, &trees.store, &batch[..count], &mut Default::default());
    }
}
