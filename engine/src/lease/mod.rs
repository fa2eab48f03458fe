//! Stores the replicated part of leases in the system tree, the B+tree that holds the store's
//! metadata. Each lease has one record, and one *attachment* per key that uses the lease.
//!
//! The leader decides when a lease has expired and proposes the revoke.
//!
//! In clusters of version 2 or later, a lease's record also holds the time of its last renewal.
//! That time is measured on the *lease clock*, which only `LeaseTick` log entries advance. The
//! clock never runs faster than real time and stops while there is no leader, so it never
//! overstates a lease's age. From version 15 on, a record may instead say that its lease is *held*: the leader
//! renews it in memory, so its age is unknown.
//!
//! Invariants:
//! - Every live key with a lease is attached to that lease.
//! - A deleted key has an attachment only if a large range deletion removed the key. Such a
//!   deletion leaves the attachments for compaction to remove.
//! - A lease's attachments are stored in key order.
//!
//! Source: `docs/format/versions.md`.

pub(crate) mod unused;

use crate::limits::{LEASE_TICK_MS_MAX, PUT_KEY_SIZE_BYTES_MAX};
use crate::page::fetches::Fetch;
use crate::page::holds::Hold;
use crate::page::limits::KEY_SIZE_BYTES_MAX;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::read_ahead::{ReadAhead, Scan};
use crate::tree::{EntryFlags, Tree};

/// The replicated record of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The lease ID, never 0.
    pub id: i64,
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
}

/// What an entry did to the set of leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted(Lease),
    /// The lease was revoked and its keys were deleted.
    Revoked(i64),
}

/// First byte of a lease's record in the system tree.
const LEASE_PREFIX: u8 = b'L';
/// First byte of an attachment in the system tree.
const ATTACHED_PREFIX: u8 = b'K';
const LEASE_KEY_SIZE_BYTES: usize = 9;
/// Is set in the time of a lease that a put has made, until it is renewed.
const OF_PUT: u64 = 1 << 63;
/// Is set in the time of a held lease.
const HELD: u64 = 1 << 62;

const _: () = assert!(LEASE_KEY_SIZE_BYTES + PUT_KEY_SIZE_BYTES_MAX <= KEY_SIZE_BYTES_MAX);

fn lease_key(prefix: u8, id: i64) -> [u8; LEASE_KEY_SIZE_BYTES] {
    assert!(id != 0);
    let mut key = [prefix; LEASE_KEY_SIZE_BYTES];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// The system tree's key for a lease's record.
pub(crate) fn record_key(id: i64) -> [u8; LEASE_KEY_SIZE_BYTES] {
    lease_key(LEASE_PREFIX, id)
}

/// The prefix of the system tree's keys for a lease's attachments.
pub(crate) fn attachments_prefix(id: i64) -> [u8; LEASE_KEY_SIZE_BYTES] {
    lease_key(ATTACHED_PREFIX, id)
}

/// The system tree's key for the attachment of `key` to a lease.
pub(crate) fn attached_key(id: i64, key: &[u8]) -> Vec<u8> {
    assert!(!key.is_empty());
    [&lease_key(ATTACHED_PREFIX, id)[..], key].concat()
}

fn decode_lease(key: &[u8], value: &[u8]) -> Lease {
    assert!(key[0] == LEASE_PREFIX);
    Lease {
        id: i64::from_be_bytes(key[1..].try_into().expect("a lease's key has 9 bytes")),
        ttl_s: i64::from_le_bytes(*value.first_chunk().expect("a lease's record holds its TTL")),
    }
}

/// When the lease was last renewed. A record of cluster version 1 is older than the lease clock.
fn decode_renewed_ms(value: &[u8]) -> u64 {
    decode_time(value) & !(OF_PUT | HELD)
}

fn is_of_put(value: &[u8]) -> bool {
    decode_time(value) & OF_PUT != 0
}

fn decode_time(value: &[u8]) -> u64 {
    value[size_of::<i64>()..].first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Writes a lease's record and returns whether it replaced one.
pub(crate) fn store_lease(
    store: &mut Store,
    system: &mut Tree,
    lease: Lease,
    clock_ms: Option<u64>,
) -> Result<bool, PageError> {
    write_record(store, system, lease, clock_ms.map(with_allowance))
}

/// The time of an event when the lease clock shows `clock_ms`. The next tick also counts time from before it.
fn with_allowance(clock_ms: u64) -> u64 {
    clock_ms + u64::from(LEASE_TICK_MS_MAX)
}

fn write_record(
    store: &mut Store,
    system: &mut Tree,
    lease: Lease,
    time: Option<u64>,
) -> Result<bool, PageError> {
    let mut value = lease.ttl_s.to_le_bytes().to_vec();
    value.extend(time.into_iter().flat_map(u64::to_le_bytes));
    system.insert(store, &lease_key(LEASE_PREFIX, lease.id), &value, EntryFlags::default())
}

/// Adds a lease, which must not exist yet. `clock_ms` is the lease clock, if the group has one.
pub(crate) fn grant(
    store: &mut Store,
    system: &mut Tree,
    lease: Lease,
    clock_ms: Option<u64>,
) -> Result<(), PageError> {
    let known = store_lease(store, system, lease, clock_ms)?;
    assert!(!known);
    Ok(())
}

/// Like [`grant`], for a lease that may end early while it is unused.
pub(crate) fn grant_for_put(
    store: &mut Store,
    system: &mut Tree,
    lease: Lease,
    clock_ms: u64,
) -> Result<(), PageError> {
    grant(store, system, lease, Some(clock_ms | OF_PUT))
}

/// Gives a lease this age, or makes it held, if it exists. The time in its record never goes back: the age may
/// be that of an earlier lease with the same ID.
pub(crate) fn set_age(
    store: &mut Store,
    system: &mut Tree,
    id: i64,
    age_ms: Option<u64>,
    clock_ms: u64,
) -> Result<(), PageError> {
    if id == 0 {
        return Ok(());
    }
    let key = record_key(id);
    let Some(value) = system.get(store, &key)? else { return Ok(()) };
    let (lease, now_ms) = (decode_lease(&key, value), with_allowance(clock_ms));
    let time = match age_ms {
        Some(age_ms) => now_ms.saturating_sub(age_ms).max(decode_renewed_ms(value)),
        None => now_ms | HELD,
    };
    write_record(store, system, lease, Some(time)).map(drop)
}

/// Removes a lease that has no keys any more.
pub(crate) fn remove(store: &mut Store, system: &mut Tree, id: i64) -> Result<(), PageError> {
    assert!(first_key(store, system, id)?.is_none());
    let known = system.remove(store, &lease_key(LEASE_PREFIX, id))?;
    assert!(known);
    Ok(())
}

/// A lease by id.
pub(crate) fn lookup(store: &Store, system: &Tree, id: i64) -> Result<Option<Lease>, PageError> {
    if id == 0 {
        return Ok(None);
    }
    let key = lease_key(LEASE_PREFIX, id);
    Ok(system.get(store, &key)?.map(|value| decode_lease(&key, value)))
}

/// All leases.
pub(crate) fn all(store: &Store, system: &Tree) -> Result<Vec<Lease>, PageError> {
    Ok(ages(store, system, 0)?.into_iter().map(|(lease, _)| lease).collect())
}

/// All leases, each with the milliseconds since its last renewal on a lease clock that shows `clock_ms`,
/// unless it is held.
pub(crate) fn ages(
    store: &Store,
    system: &Tree,
    clock_ms: u64,
) -> Result<Vec<(Lease, Option<u64>)>, PageError> {
    let mut leases = Vec::new();
    let mut sink = |lease, age_ms| leases.push((lease, age_ms));
    LeaseScan::default().step(store, system, clock_ms, usize::MAX, &mut sink)?;
    Ok(leases)
}

/// A read of all lease records that spans several calls. Leases may come and go in between.
#[derive(Debug)]
pub struct LeaseScan {
    /// The key at or after which the scan continues.
    from: Vec<u8>,
    ahead: ReadAhead,
    /// The pages that were fetched to reach `from`.
    hold: Hold,
}

impl Default for LeaseScan {
    fn default() -> LeaseScan {
        LeaseScan { from: vec![LEASE_PREFIX], ahead: ReadAhead::default(), hold: Hold::default() }
    }
}

impl LeaseScan {
    /// Passes up to `count_max` leases and their ages to `sink`. Returns true after the last.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        system: &Tree,
        clock_ms: u64,
        count_max: usize,
        sink: &mut dyn FnMut(Lease, Option<u64>),
    ) -> Result<bool, PageError> {
        let result = self.read(store, system, clock_ms, count_max, sink);
        let pager = store.pager();
        if result != Ok(true) && pager.may_miss() {
            if let Err(error) = result {
                pager.hold(Fetch { first: error.page, count: error.count }, &mut self.hold);
            }
            let end = Some([LEASE_PREFIX + 1].as_slice());
            self.ahead.leaves(store, system, Scan { from: &self.from, end, entries_max: u64::MAX });
        }
        result
    }

    fn read(
        &mut self,
        store: &Store,
        system: &Tree,
        clock_ms: u64,
        count_max: usize,
        sink: &mut dyn FnMut(Lease, Option<u64>),
    ) -> Result<bool, PageError> {
        let mut cursor = system.cursor(store);
        let mut on_entry = cursor.seek_at_or_after(&self.from)?;
        self.hold = Hold::default();
        for _ in 0..count_max {
            if !on_entry {
                return Ok(true);
            }
            let key = cursor.key()?;
            if key[0] != LEASE_PREFIX {
                return Ok(true);
            }
            let age_ms = clock_ms.saturating_sub(decode_renewed_ms(cursor.value()));
            let is_held = decode_time(cursor.value()) & HELD != 0;
            sink(decode_lease(key, cursor.value()), (!is_held).then_some(age_ms));
            key.clone_into(&mut self.from);
            self.from.push(0);
            on_entry = cursor.next()?;
        }
        Ok(false)
    }
}

/// Attaches a key to an existing lease. Returns whether it was already attached, which happens if a
/// range tombstone deleted the key earlier.
pub(crate) fn attach(
    store: &mut Store,
    system: &mut Tree,
    id: i64,
    key: &[u8],
) -> Result<bool, PageError> {
    system.insert(store, &attached_key(id, key), &[], EntryFlags::default())
}

/// Detaches a key from the lease it is attached to.
pub(crate) fn detach(
    store: &mut Store,
    system: &mut Tree,
    id: i64,
    key: &[u8],
) -> Result<(), PageError> {
    let known = system.remove(store, &attached_key(id, key))?;
    assert!(known);
    Ok(())
}

/// Detaches a key that a range tombstone deleted. The lease may have been revoked since.
pub(crate) fn detach_if_attached(
    store: &mut Store,
    system: &mut Tree,
    id: i64,
    key: &[u8],
) -> Result<(), PageError> {
    system.remove(store, &attached_key(id, key)).map(|_| ())
}

/// Reads the pages that attaching or detaching a key may read.
pub(crate) fn preflight(
    store: &Store,
    system: &Tree,
    id: i64,
    key: &[u8],
) -> Result<(), PageError> {
    system.preflight(store, &lease_key(LEASE_PREFIX, id))?;
    system.preflight(store, &attached_key(id, key))?;
    Ok(())
}

/// Whether a key is attached to a lease.
pub(crate) fn is_attached(
    store: &Store,
    system: &Tree,
    id: i64,
    key: &[u8],
) -> Result<bool, PageError> {
    Ok(system.get(store, &attached_key(id, key))?.is_some())
}

/// The first key attached to a lease.
pub(crate) fn first_key<'s>(
    store: &'s Store,
    system: &Tree,
    id: i64,
) -> Result<Option<&'s [u8]>, PageError> {
    let prefix = lease_key(ATTACHED_PREFIX, id);
    let mut cursor = system.cursor(store);
    if !cursor.seek_at_or_after(&prefix)? {
        return Ok(None);
    }
    Ok(cursor.key()?.strip_prefix(&prefix))
}

/// The first key at or after `key` that is attached to a lease.
pub(crate) fn key_at_or_after<'s>(
    store: &'s Store,
    system: &Tree,
    id: i64,
    key: &[u8],
) -> Result<Option<&'s [u8]>, PageError> {
    let prefix = lease_key(ATTACHED_PREFIX, id);
    let mut cursor = system.cursor(store);
    if !cursor.seek_at_or_after(&attached_key(id, key))? {
        return Ok(None);
    }
    Ok(cursor.key()?.strip_prefix(&prefix))
}

/// Requests the leaves with the next attachments of a lease, from `key` on.
pub(crate) fn read_keys_ahead(store: &Store, system: &Tree, id: i64, key: &[u8]) {
    // A key that sorts after this end only misses the read-ahead.
    let (from, end) = (attached_key(id, key), attached_key(id, &[u8::MAX; 8]));
    let scan = Scan { from: &from, end: Some(&end), entries_max: u64::MAX };
    ReadAhead::default().leaves(store, system, scan);
}

/// Passes the keys attached to a lease to `sink`, in key order.
pub(crate) fn for_each_key(
    store: &Store,
    system: &Tree,
    id: i64,
    sink: &mut dyn FnMut(&[u8]),
) -> Result<(), PageError> {
    let prefix = lease_key(ATTACHED_PREFIX, id);
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&prefix)?;
    while on_entry {
        let Some(key) = cursor.key()?.strip_prefix(&prefix) else { break };
        sink(key);
        on_entry = cursor.next()?;
    }
    Ok(())
}
