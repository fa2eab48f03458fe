//! Lists the keys of a lease as they were at one revision, in slices.
//!
//! A lease's *attachments* in the system tree have no history, and may change between slices. The
//! read therefore lists them first, and then corrects the list with the events since its revision.
//!
//! Invariants:
//! - The result is the lease's keys at the revision at which the read began.
//! - After a page could not be read, the read resumes where it stopped.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use api::Reject;
use xxhash_rust::xxh3::xxh3_64;

use super::ahead::EventsAhead;
use super::key_scan::ENTRIES_PER_UNIT;
use crate::lease;
use crate::limits::SCAN_UNIT_SIZE_BYTES;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Record, Version};
use crate::page::map::PageError;
use crate::tree::read_ahead::{ReadAhead, Scan};

/// Attachments that are listed for one work unit.
const KEYS_PER_UNIT: u32 = 4;

/// The keys of a lease, to be taken in order.
#[derive(Clone, Debug, Default)]
pub struct LeaseKeys {
    /// The keys of the attachments, back to back, and where each is.
    bytes: Vec<u8>,
    spans: Vec<Range<usize>>,
    /// The first span that was not taken.
    next: usize,
    /// The keys that must be added to those of the attachments (true), or removed from them
    /// (false).
    corrections: BTreeMap<Vec<u8>, bool>,
    count: usize,
    size_bytes: usize,
}

impl LeaseKeys {
    /// The number of keys that are left.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether all were taken.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The total size of the keys, with those that were taken.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Takes the smallest key.
    #[inline]
    pub fn pop_first(&mut self) -> Option<Cow<'_, [u8]>> {
        self.count = self.count.checked_sub(1)?;
        loop {
            let listed = self.spans.get(self.next).map(|span| &self.bytes[span.clone()]);
            let first = self.corrections.first_entry();
            match first.filter(|it| listed.is_none_or(|listed| &it.key()[..] <= listed)) {
                Some(it) if *it.get() => return Some(Cow::Owned(it.remove_entry().0)),
                Some(it) => _ = it.remove(),
                None => {
                    self.next += 1;
                    return listed.map(Cow::Borrowed);
                }
            }
            self.next += 1;
        }
    }

    fn push(&mut self, key: &[u8]) {
        self.spans.push(self.bytes.len()..self.bytes.len() + key.len());
        self.bytes.extend_from_slice(key);
        (self.count, self.size_bytes) = (self.count + 1, self.size_bytes + key.len());
    }

    /// Adds or removes a key, after the last was pushed.
    fn correct(&mut self, key: &[u8], belongs: bool) {
        let found = self.spans.binary_search_by(|span| self.bytes[span.clone()].cmp(key));
        if found.is_ok() != belongs && self.corrections.insert(key.to_vec(), belongs).is_none() {
            (self.count, self.size_bytes) = match belongs {
                true => (self.count + 1, self.size_bytes + key.len()),
                false => (self.count - 1, self.size_bytes - key.len()),
            };
        }
    }
}

/// A read of a lease's keys in progress.
#[derive(Clone, Debug)]
pub struct LeaseKeysRead {
    id: i64,
    at: i64,
    /// The tree key at which the listing continues; `None` when it is complete.
    next_attachment: Option<Vec<u8>>,
    next_event: Position,
    keys: LeaseKeys,
    attachments_ahead: ReadAhead,
    events_ahead: EventsAhead,
}

impl LeaseKeysRead {
    pub(crate) fn new(id: i64, at: i64) -> LeaseKeysRead {
        LeaseKeysRead {
            id,
            at,
            next_attachment: (id != 0).then(|| lease::attachments_prefix(id).to_vec()),
            next_event: Position::first_of(at + 1),
            keys: LeaseKeys::default(),
            attachments_ahead: ReadAhead::default(),
            events_ahead: EventsAhead::default(),
        }
    }

    /// The number of keys gathered so far, and their total size.
    pub fn gathered(&self) -> (usize, usize) {
        (self.keys.count, self.keys.size_bytes)
    }

    /// Frees what was gathered. The next slice starts over at the same revision.
    pub fn restart(&mut self) {
        *self = LeaseKeysRead::new(self.id, self.at);
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        let Position { main, sub } = self.next_event;
        self.next_attachment.as_deref().map_or((main as u64) << 32 ^ u64::from(sub), xxh3_64)
    }

    /// One slice; `current` is the newest revision.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<LeaseKeys>, Reject>, PageError> {
        // The list cannot be corrected across a later range tombstone. A key that is written again
        // after one has no undo record, so its event does not show which lease the key had.
        let is_later = |revision| self.at < revision && revision <= current;
        if self.at < trees.compact_revision
            || trees.range_tombstones.iter().any(|tombstone| is_later(tombstone.revision))
        {
            return Ok(Err(Reject::Compacted));
        }
        let pager = trees.store.pager();
        let is_done =
            pager.scanning(|| Ok(self.list(trees, budget)? && self.correct(trees, budget)?));
        if is_done == Ok(true) {
            return Ok(Ok(Step::Done(std::mem::take(&mut self.keys))));
        }
        if pager.may_miss() {
            self.read_ahead(trees);
        }
        is_done.map(|_| Ok(Step::More))
    }

    /// Continues listing the attachments. Returns true at their end.
    fn list(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<bool, PageError> {
        let Some(next) = &mut self.next_attachment else { return Ok(true) };
        let prefix = lease::attachments_prefix(self.id);
        let mut cursor = trees.system.cursor(&trees.store);
        let (mut on_entry, mut steps) = (cursor.seek_at_or_after(next)?, 0_u32);
        while on_entry {
            let attachment = cursor.key()?;
            let Some(key) = attachment.strip_prefix(&prefix) else { break };
            // Keys under a range tombstone stay attached until compaction.
            let is_certain = trees.range_tombstones.is_empty();
            if is_certain || is_leased(self.id, trees.get_at(key, self.at)?) {
                self.keys.push(key);
            }
            attachment.clone_into(next);
            next.push(0);
            steps += 1;
            budget.spend(u32::from(!is_certain || steps.is_multiple_of(KEYS_PER_UNIT)));
            budget.spend((key.len() / SCAN_UNIT_SIZE_BYTES) as u32);
            if budget.is_spent() {
                return Ok(false);
            }
            on_entry = cursor.next()?;
        }
        self.next_attachment = None;
        Ok(true)
    }

    /// Continues undoing the later events. Returns true after the last.
    fn correct(&mut self, trees: &Trees, budget: &mut WorkBudget) -> Result<bool, PageError> {
        let mut cursor = trees.history.cursor(&trees.store);
        let mut on_entry = cursor.seek_at_or_after(&self.next_event.to_key())?;
        let mut steps = 0_u32;
        while on_entry {
            let (at, record) = (Position::from_key(cursor.key()?), Record::decode(cursor.value()));
            // Use only a key's first event after the read's revision, because its undo record is
            // the version at that revision. For example, a read at 100 uses a key's event at 103,
            // and skips the one at 105.
            if record.undo.is_none_or(|replaced| replaced.at.main <= self.at) {
                self.keys.correct(trees.event_key(record.key)?, is_leased(self.id, record.undo));
            }
            self.next_event = at.successor();
            steps += 1;
            if steps.is_multiple_of(ENTRIES_PER_UNIT) {
                budget.spend(1);
                if budget.is_spent() {
                    return Ok(false);
                }
            }
            on_entry = cursor.next()?;
        }
        Ok(true)
    }

    fn read_ahead(&mut self, trees: &Trees) {
        let Some(from) = &self.next_attachment else {
            return self.events_ahead.run(trees, self.next_event, i64::MAX, &|_| false);
        };
        let prefix = lease::attachments_prefix(self.id);
        // Hardly any key sorts after this, and such a key would only miss the read-ahead.
        let end = [&prefix[..], &[u8::MAX; 8]].concat();
        let scan = Scan { from, end: Some(&end), entries_max: u64::MAX };
        self.attachments_ahead.entries(&trees.store, &trees.system, scan, &mut |attachment, _| {
            match attachment.strip_prefix(&prefix).filter(|_| !trees.range_tombstones.is_empty()) {
                Some(key) => trees.look_ahead(key, self.at, false).map(|_| 1),
                None => Ok(0),
            }
        });
    }
}

fn is_leased(id: i64, version: Option<Version<'_>>) -> bool {
    version.and_then(|version| version.content).is_some_and(|content| content.lease == id)
}
