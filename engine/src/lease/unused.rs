//! Ends the leases that puts with a TTL have left behind.
//!
//! Invariant: only an *unused* lease ends early. That is one which a put has made in cluster version 13 or
//! later, which was never renewed, and which has no key.
//!
//! Source: `docs/format/cluster-version.md`.

use super::{LEASE_PREFIX, decode_lease, first_key, is_of_put, record_key, remove};
use crate::limits::{DISPLACED_LEASES_MAX, LEASE_RENEWALS_MAX};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;
use crate::tree::{EntryFlags, Misses};

/// The key of the count of displaced leases, and the first byte of the keys of their ring.
const DISPLACED_PREFIX: u8 = b'D';

fn is_made_by_put(trees: &Trees, id: i64) -> Result<bool, PageError> {
    Ok(id != 0 && trees.system.get(&trees.store, &record_key(id))?.is_some_and(is_of_put))
}

fn is_unused(trees: &Trees, id: i64) -> Result<bool, PageError> {
    Ok(is_made_by_put(trees, id)? && first_key(&trees.store, &trees.system, id)?.is_none())
}

/// Removes a lease if it is unused, and returns whether it was.
pub(crate) fn end(trees: &mut Trees, id: i64) -> Result<bool, PageError> {
    let is_unused = is_unused(trees, id)?;
    if is_unused {
        remove(&mut trees.store, &mut trees.system, id)?;
    }
    Ok(is_unused)
}

/// Reads what [`end`] needs, also after other changes.
pub(crate) fn preflight_end(trees: &Trees, id: i64) -> Result<(), PageError> {
    match is_unused(trees, id)? {
        true => trees.system.preflight_in_batch(&trees.store, &record_key(id)),
        false => Ok(()),
    }
}

/// Records that a put with a TTL has taken a key from this lease. Returns the lease that has ended in its place.
pub(crate) fn displace(trees: &mut Trees, id: i64) -> Result<Option<i64>, PageError> {
    if !is_unused(trees, id)? {
        return Ok(None);
    }
    let (count, slot, oldest) = next_slot(trees)?;
    let Trees { store, system, .. } = trees;
    system.insert(store, &[DISPLACED_PREFIX], &(count + 1).to_le_bytes(), EntryFlags::default())?;
    system.insert(store, &slot, &id.to_le_bytes(), EntryFlags::default())?;
    Ok((oldest != id && end(trees, oldest)?).then_some(oldest))
}

/// Reads what [`displace`] needs, even if the lease still has its key.
pub(crate) fn preflight_displace(trees: &Trees, id: i64) -> Result<(), PageError> {
    if !is_made_by_put(trees, id)? {
        return Ok(());
    }
    first_key(&trees.store, &trees.system, id)?;
    let ((_, slot, oldest), mut misses) = (next_slot(trees)?, Misses::default());
    for key in [&slot[..1], &slot] {
        misses.note(trees.system.preflight_in_batch(&trees.store, key));
    }
    misses.note(preflight_end(trees, oldest));
    misses.finish()
}

/// The count of displaced leases, the key of the next one in the ring, and the lease that is there, or 0.
fn next_slot(trees: &Trees) -> Result<(i64, [u8; 3], i64), PageError> {
    let number = |key: &[u8]| -> Result<i64, PageError> {
        let value = trees.system.get(&trees.store, key)?.and_then(|it| it.first_chunk().copied());
        Ok(value.map_or(0, i64::from_le_bytes))
    };
    let count = number(&[DISPLACED_PREFIX])?;
    let [high, low] = (count as u16 % DISPLACED_LEASES_MAX).to_be_bytes();
    let slot = [DISPLACED_PREFIX, high, low];
    Ok((count, slot, number(&slot)?))
}

/// Adds the unused ones among the next leases to `found`. `from` is the ID at which to continue, and is 0 again
/// after the last lease.
pub(crate) fn find(trees: &Trees, from: &mut u64, found: &mut Vec<i64>) -> Result<(), PageError> {
    let Trees { store, system, .. } = trees;
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&record_key((*from).max(1).cast_signed()))?;
    for _ in 0..LEASE_RENEWALS_MAX {
        if !on_entry || cursor.key()?[0] != LEASE_PREFIX {
            *from = 0;
            break;
        }
        let id = decode_lease(cursor.key()?, cursor.value()).id;
        if is_of_put(cursor.value()) && first_key(store, system, id)?.is_none() {
            found.push(id);
        }
        *from = id.cast_unsigned().wrapping_add(1);
        on_entry = cursor.next()?;
    }
    Ok(())
}
