//! A pass moves up through history with some unsynced watchers, its *members*. It reads a slice, delivers
//! it, and takes in the waiting watchers that it has reached. At the newest revision its members become
//! synced.
//!
//! A pass that is *apart* reads one large revision, or one part of it, for a few watchers.
//!
//! Invariants:
//! - Every member has all its events before [`Pass::next`], and advances only past events that its
//!   stream has taken.
//! - Watchers join only before a slice has begun. They may leave at any time.
//! - A watcher is canceled for a revision's size only if its own events exceed the bound, and it does
//!   not accept fragments.

mod leaving;
mod members;

use std::sync::Arc;

use api::EventList;
use leaving::Fate;
use members::Members;

use super::effort::{Effort, INDEXING, SCAN};
use super::fan_out::{FanOut, Revisions};
use super::history::{History, Reader};
use super::slice::{Collector, REVISIONS_MAX, Slice, SliceState};
use super::table::Table;
use super::watcher::{Recipients, WatcherState};
use crate::limits::ENTRY_EVENTS_SIZE_BYTES_MAX;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::page::map::PageError;

/// What a pass works with during its turn.
pub(super) struct Surroundings<'s> {
    pub table: &'s mut Table,
    pub history: &'s dyn History,
    pub recipients: &'s mut dyn Recipients,
    /// See [`Feed::begun`](super::feed::Feed::begun).
    pub feed_begun: i64,
    /// Bytes that the events of one revision may take.
    pub revision_bytes_max: usize,
}

#[derive(Debug)]
enum Stage {
    Reading,
    /// `is_final` if `last` was the newest revision when it was read.
    Delivering {
        events: Arc<EventList>,
        last: i64,
        is_final: bool,
    },
    /// The members become synced, for one turn.
    Syncing,
    /// It finds out which members need the page that it has waited for.
    Probing,
    /// The first `left` members have yet to meet their fate.
    Leaving {
        fate: Fate,
        left: usize,
    },
}

/// The watchers that a pass takes in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Shared,
    Apart { turn: u64, members_max: u32 },
}

#[derive(Debug)]
pub(super) struct Pass {
    pub id: u64,
    kind: Kind,
    stage: Stage,
    pub members: Members,
    slice: Slice,
    fan_out: FanOut,
    pub reader: Reader,
    /// It has waited too long for a page, and has only the members that need that page.
    is_stalled: bool,
}

impl Pass {
    /// A pass for the waiting watchers from revision `next` on.
    pub fn shared(id: u64, next: i64, reader: Reader) -> Pass {
        Pass {
            id,
            kind: Kind::Shared,
            stage: Stage::Reading,
            members: Members::default(),
            slice: Slice::new(next, None),
            fan_out: FanOut::default(),
            reader,
            is_stalled: false,
        }
    }

    /// A pass for the first watchers that must read a revision apart, if there are any.
    pub fn apart(id: u64, table: &Table, reader: &mut Reader) -> Option<Pass> {
        let slot = table.first_apart()?;
        let watcher = table.watcher(slot);
        let WatcherState::Apart { turn, members_max } = watcher.state else {
            panic!("a watcher's state names its queue");
        };
        let slice = Slice::new(watcher.next, table.next_parts.get(&slot).copied());
        let kind = Kind::Apart { turn, members_max };
        Some(Pass { kind, slice, ..Pass::shared(id, 0, std::mem::take(reader)) })
    }

    /// The first revision that it has not delivered.
    pub fn next(&self) -> i64 {
        self.slice.first()
    }

    /// The memory of its events.
    pub fn size_bytes(&self) -> usize {
        match &self.stage {
            Stage::Delivering { events, .. } => events.size_bytes() + self.fan_out.size_bytes(),
            _ => self.slice.events.size_bytes(),
        }
    }

    pub fn is_apart(&self) -> bool {
        self.kind != Kind::Shared
    }

    /// Whether it will take in the waiting watchers ahead of it.
    pub fn is_open(&self) -> bool {
        !self.is_apart() && !self.is_stalled && !matches!(self.stage, Stage::Leaving { .. })
    }

    pub fn is_reading(&self) -> bool {
        matches!(self.stage, Stage::Reading)
    }

    pub fn is_between_slices(&self) -> bool {
        self.is_reading() && self.slice.is_at_start()
    }

    pub fn is_dissolving(&self) -> bool {
        matches!(self.stage, Stage::Leaving { fate: Fate::Wait, .. })
    }

    /// The revision after which its members are about to become synced, if they are.
    pub fn final_revision(&self) -> Option<i64> {
        match self.stage {
            Stage::Delivering { last, is_final, .. } => is_final.then_some(last),
            Stage::Syncing => Some(self.next() - 1),
            _ => None,
        }
    }

    /// Drops the events of a slice that is being read.
    pub fn rewind(&mut self) {
        if self.is_reading() {
            self.slice.rewind();
        }
    }

    /// Lets all members wait for another pass.
    pub fn dissolve(&mut self) {
        self.slice.rewind();
        self.begin_leaving(Fate::Wait);
    }

    /// Lets the members that do not need the missing page go on without it.
    pub fn stall(&mut self) {
        if self.is_reading() && !std::mem::replace(&mut self.is_stalled, true) {
            self.stage = Stage::Probing;
        }
    }

    /// Takes one turn, which reads no further than revision `to` and delivers at most one slice.
    pub fn run(
        &mut self,
        at: &mut Surroundings<'_>,
        to: i64,
        effort: &mut Effort,
    ) -> Result<(), PageError> {
        if matches!(self.stage, Stage::Probing) {
            self.probe(at, effort);
        }
        if self.is_between_slices() && !self.is_stalled {
            while !effort.is_spent() && self.admit_next(at, to) {
                effort.spend(INDEXING);
            }
        }
        if self.is_reading() && !self.members.is_empty() && !effort.is_spent() {
            self.read(at, to, effort)?;
        }
        self.deliver(at, effort);
        self.sync(at, effort);
        self.leave(at, effort);
        Ok(())
    }

    /// Takes in one watcher. Returns false if none is due.
    fn admit_next(&mut self, at: &mut Surroundings<'_>, to: i64) -> bool {
        let Surroundings { table, recipients, .. } = at;
        let due = match self.kind {
            // A slice ends before the next waiting watcher. Those nearby join early, so that it is not tiny.
            // Those beyond `to` are left to the pass there, or each merger would move them again.
            Kind::Shared => {
                let near = ((table.revision - self.next()) / 2).min(to - self.next());
                let near = near.clamp(0, REVISIONS_MAX as i64);
                let first = table.first_waiting(self.next());
                first.filter(|(next, _)| *next <= self.next() + near).map(|(_, slot)| slot)
            }
            Kind::Apart { turn, members_max } => table.first_apart().filter(|slot| {
                table.watcher(*slot).state == WatcherState::Apart { turn, members_max }
                    && self.members.len() < members_max as usize
            }),
        };
        let Some(slot) = due else { return false };
        let watcher = table.watcher(slot);
        match recipients.takes_events(watcher.owner, watcher.tag) {
            true => self.members.add(table, slot, self.id),
            false => table.block(slot, 0),
        }
        true
    }

    fn read(
        &mut self,
        at: &mut Surroundings<'_>,
        to: i64,
        effort: &mut Effort,
    ) -> Result<(), PageError> {
        let (first, newest) = (self.next(), at.table.revision);
        if newest < first {
            self.stage = Stage::Syncing;
            return Ok(());
        }
        let to = match self.kind {
            Kind::Shared => {
                at.table.first_waiting(first + 1).map_or(to, |(next, _)| to.min(next - 1))
            }
            Kind::Apart { .. } => first,
        };
        let Members { index, prev_kv_index, filters, are_alike, accept_parts, .. } = &self.members;
        let revision_bytes_max = match *are_alike && *accept_parts {
            true => at.revision_bytes_max.min(ENTRY_EVENTS_SIZE_BYTES_MAX),
            false => at.revision_bytes_max,
        };
        let (from, slice, filters) = (self.slice.position, &mut self.slice, *filters);
        let mut sink = Collector { slice, index, prev_kv_index, filters, revision_bytes_max };
        let units = effort.left().div_ceil(SCAN);
        let mut budget = WorkBudget::new(units);
        let read = at.history.read(&mut self.reader, (from, to), &mut budget, &mut sink);
        effort.spend((units - budget.units_left()).max(1).saturating_mul(SCAN));
        let Ok(progress) = read? else {
            // Compaction has overtaken the pass, but perhaps not all its members.
            self.dissolve();
            return Ok(());
        };
        self.is_stalled = false;
        match self.slice.on_read(progress, to) {
            SliceState::Unfinished => {}
            SliceState::TooLarge => self.on_too_large(at.table),
            SliceState::Complete(last) => {
                let events = Arc::new(std::mem::take(&mut self.slice.events));
                let is_final = last == newest && !self.is_apart();
                self.stage = Stage::Delivering { events, last, is_final };
            }
        }
        Ok(())
    }

    fn deliver(
        &mut self,
        Surroundings { table, recipients, .. }: &mut Surroundings<'_>,
        effort: &mut Effort,
    ) {
        let Stage::Delivering { ref events, last, is_final } = self.stage else { return };
        if !self.fan_out.match_events(&self.members.index, events, effort) {
            return;
        }
        let (first, part) = (self.next(), self.slice.part);
        let unfinished = part.filter(|part| part.has_more).map(|_| self.slice.position.sub);
        let revisions = Revisions { events, first, last, are_published: false };
        let is_done = loop {
            let slot = match self.fan_out.next_watcher(&self.members.index, events, effort) {
                Step::Done(Some(slot)) => slot,
                step => break step != Step::More,
            };
            let (watcher, range) = table.with_range(slot);
            let offered = self.fan_out.offer((watcher, range), &revisions, *recipients, effort);
            let has_credit = recipients.takes_events(watcher.owner, watcher.tag);
            match (offered, unfinished) {
                (Ok(()), Some(sub)) => {
                    watcher.next = first;
                    table.next_parts.insert(slot, sub);
                }
                (Ok(()), None) if part.is_some() => _ = table.next_parts.remove(&slot),
                _ => {}
            }
            if offered.is_err() || !has_credit {
                self.members.remove(table, slot);
                let next = if unfinished.is_some() { first } else { last + 1 };
                table.block(slot, offered.err().unwrap_or(next));
                effort.spend(INDEXING);
            }
        };
        recipients.flush(events, last, part);
        if is_done {
            self.fan_out.reset();
            self.slice = Slice::new(if unfinished.is_some() { first } else { last + 1 }, None);
            self.stage = if is_final { Stage::Syncing } else { Stage::Reading };
            if self.is_apart() {
                self.begin_leaving(Fate::Wait);
            }
        }
    }

    fn sync(&mut self, at: &mut Surroundings<'_>, effort: &mut Effort) {
        if !matches!(self.stage, Stage::Syncing) || effort.is_spent() {
            return;
        }
        self.stage = Stage::Reading;
        while at.feed_begun < self.next() && !self.members.is_empty() && !effort.is_spent() {
            let slot = self.members.slot(self.members.len() - 1);
            self.members.remove(at.table, slot);
            at.table.move_to(slot, WatcherState::Synced, self.next());
            effort.spend(INDEXING);
        }
    }
}
