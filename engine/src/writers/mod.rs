//! The table of *writers*: the clients that stamp their writes, each with the receipts of the writes that it
//! may still repeat.
//!
//! A writer is not registered. Its stamps say from which log index on, *since*, their writes can be in the log.
//! A *horizon* is the last index at which a forgotten writer wrote. So a write that is newer than the horizon
//! and has no receipt was never applied.
//!
//! Invariants:
//! - Of the entries with one stamp, at most one is [`Admission::First`].
//! - The table follows from the log alone.
//! - A writer is forgotten for lack of space only if its user has the most bytes.
//!
//! Source: `docs/design/exactly-once.md` and `docs/format/cluster-version.md`.

mod receipt;
mod records;

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use api::Stamp;
pub(crate) use receipt::{Receipt, Summary};
pub(crate) use records::WRITERS_PREFIX;

use crate::limits::{USER_HORIZONS_MAX, WRITER_BYTES, WRITERS_SIZE_BYTES_MAX};

/// The hash of a user's name, or `None` while authentication is off.
pub(crate) type Owner = Option<u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Writers {
    by_id: BTreeMap<u64, Writer>,
    /// Whether authentication was on for the writers.
    has_users: bool,
    horizon: u64,
    /// The higher horizons of the users who have lost writers for lack of space.
    user_horizons: BTreeMap<u64, u64>,
    /// The last index at which a writer was added or forgotten, or the table was trimmed.
    changed_index: u64,
    /// The index of the last trim by age.
    trimmed_index: u64,
    size_bytes: usize,
    is_unsaved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Writer {
    user: u64,
    /// Its user's horizon when it was added. It may have been forgotten before.
    horizon: u64,
    used_index: u64,
    floor: u64,
    /// From the floor on, by sequence number.
    receipts: VecDeque<Receipt>,
}

/// What the table knows about a stamped entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Apply it, and then call [`Writers::record`].
    First,
    Repeat(Receipt),
    Forgotten,
}

impl Writers {
    /// The lowest index at which a write can be applied that is stamped now.
    pub(crate) fn since(&self) -> u64 {
        self.changed_index + 1
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Whether the table has changed since it was loaded or saved.
    #[inline]
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// Judges the entry at `index`, whose stamp has the epoch that stands for `since`.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        stamp: &Stamp,
        since: u64,
        owner: Owner,
        index: u64,
    ) -> Admission {
        if index < since {
            // The epoch is that of another cluster, or of a history that was lost.
            return Admission::Forgotten;
        }
        if self.has_users != owner.is_some() {
            // The copies of one write may now come from different callers.
            self.forget_used_before(index, index);
            self.has_users = owner.is_some();
        }
        let user = owner.unwrap_or(0);
        let Some(writer) = self.by_id.get_mut(&stamp.writer) else {
            return self.add(stamp, since, user, index);
        };
        if writer.user != user || since <= writer.horizon || stamp.sequence < writer.floor {
            return Admission::Forgotten;
        }
        (writer.used_index, self.is_unsaved) = (index, true);
        self.size_bytes -= writer.raise_floor(stamp.floor);
        match writer.find(stamp.sequence) {
            Ok(slot) => Admission::Repeat(writer.receipts[slot].clone()),
            Err(_) => Admission::First,
        }
    }

    #[inline(never)]
    fn add(&mut self, stamp: &Stamp, since: u64, user: u64, index: u64) -> Admission {
        let horizon = self.horizon.max(self.user_horizons.get(&user).copied().unwrap_or(0));
        if since <= horizon {
            return Admission::Forgotten;
        }
        let (floor, receipts) = (stamp.floor, VecDeque::new());
        self.by_id
            .insert(stamp.writer, Writer { user, horizon, used_index: index, floor, receipts });
        self.size_bytes += WRITER_BYTES;
        self.on_changed(index);
        Admission::First
    }

    /// Keeps the receipt of the entry at `index`, which was admitted as the first.
    #[inline]
    pub(crate) fn record(&mut self, writer_id: u64, receipt: Receipt, index: u64) {
        let writer = self.by_id.get_mut(&writer_id).expect("it was admitted");
        self.size_bytes += receipt.size_bytes();
        match writer.find(receipt.sequence).expect_err("it is the first") {
            slot if slot == writer.receipts.len() => writer.receipts.push_back(receipt),
            slot => writer.receipts.insert(slot, receipt),
        }
        if WRITERS_SIZE_BYTES_MAX < self.size_bytes {
            // This reads the whole table, so it makes space for many more.
            self.shrink(WRITERS_SIZE_BYTES_MAX / 8 * 7, index);
        }
    }

    /// Applies [`api::Command::TrimWriters`].
    #[cold]
    pub(crate) fn trim(&mut self, size_bytes_max: usize, index: u64) {
        if 0 < size_bytes_max {
            return self.shrink(size_bytes_max, index);
        }
        let before = std::mem::replace(&mut self.trimmed_index, index);
        self.forget_used_before(before, index);
    }

    #[cold]
    fn forget_used_before(&mut self, before: u64, index: u64) {
        for writer in self.by_id.values().filter(|writer| writer.used_index < before) {
            self.size_bytes -= writer.size_bytes();
            self.horizon = self.horizon.max(writer.used_index);
        }
        self.by_id.retain(|_, writer| before <= writer.used_index);
        self.merge_horizons(before);
        self.on_changed(index);
    }

    /// Lets the common horizon stand for those of users that are before an index.
    fn merge_horizons(&mut self, before: u64) {
        let merged = self.user_horizons.values().copied().filter(|horizon| *horizon < before);
        self.horizon = merged.fold(self.horizon, u64::max);
        self.user_horizons.retain(|_, horizon| before <= *horizon);
    }

    /// Forgets the least recently used writer of the user with the most bytes, until the table fits.
    #[cold]
    fn shrink(&mut self, size_bytes_max: usize, index: u64) {
        let mut users: BTreeMap<u64, (usize, Vec<(u64, u64)>)> = BTreeMap::new();
        for (id, writer) in &self.by_id {
            let (size_bytes, writers) = users.entry(writer.user).or_default();
            *size_bytes += writer.size_bytes();
            writers.push((writer.used_index, *id));
        }
        let mut largest = BinaryHeap::new();
        for (user, (size_bytes, mut writers)) in users {
            writers.sort_unstable_by(|one, other| other.cmp(one));
            largest.push((size_bytes, user, writers));
        }
        while size_bytes_max < self.size_bytes {
            let (size_bytes, user, mut writers) = largest.pop().expect("the bytes have a user");
            let (used_index, id) = writers.pop().expect("the user has bytes");
            let freed_bytes = self.by_id.remove(&id).expect("it was listed").size_bytes();
            self.size_bytes -= freed_bytes;
            let horizon = self.user_horizons.entry(user).or_default();
            *horizon = used_index.max(*horizon);
            largest.push((size_bytes - freed_bytes, user, writers));
        }
        if USER_HORIZONS_MAX < self.user_horizons.len() {
            self.merge_horizons(u64::MAX);
        }
        self.on_changed(index);
    }

    fn on_changed(&mut self, index: u64) {
        (self.changed_index, self.is_unsaved) = (index, true);
    }
}

impl Writer {
    fn size_bytes(&self) -> usize {
        WRITER_BYTES + self.receipts.iter().map(Receipt::size_bytes).sum::<usize>()
    }

    /// Drops the receipts that the client no longer needs, and returns their size.
    #[inline]
    fn raise_floor(&mut self, floor: u64) -> usize {
        if floor <= self.floor {
            return 0;
        }
        self.floor = floor;
        let mut freed_bytes = 0;
        while let Some(receipt) = self.receipts.front().filter(|receipt| receipt.sequence < floor) {
            freed_bytes += receipt.size_bytes();
            self.receipts.pop_front();
        }
        if 4 * (self.receipts.len() + 2) < self.receipts.capacity() {
            self.receipts.shrink_to(2 * self.receipts.len());
        }
        freed_bytes
    }

    /// Like a binary search. Most writes are newer than all receipts.
    #[inline]
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        match self.receipts.back() {
            Some(last) if sequence <= last.sequence => {
                self.receipts.binary_search_by_key(&sequence, |receipt| receipt.sequence)
            }
            _ => Err(self.receipts.len()),
        }
    }
}
