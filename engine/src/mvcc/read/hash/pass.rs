//! A pass over the store, which digests each version where it is stored.
//!
//! At the pass's revision, a version is either the newest of its key, or was replaced by exactly one
//! event. A scan of history and a scan of the keys therefore meet each version once, without lookups.
//! If the digests do not fit in the window, another pass follows for the rest.
//!
//! Invariant: an event or a key changes the state only after all its pages have been read, so the pass
//! can resume after any page that was missing.

use super::digest::Digest;
use super::encoder::Encoder;
use super::old::Old;
use super::recent::Recent;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::ahead::EventsAhead;
use crate::mvcc::read::event_cursor::EventCursor;
use crate::mvcc::read::key_scan::{ENTRIES_PER_UNIT, KeyScan, Next, SliceEnd};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;

#[derive(Clone, Debug)]
pub(super) struct Pass {
    stage: Stage,
    /// The stages that have ended, in all passes.
    stages: u64,
    versions: Versions,
    compact_revision: i64,
    size_bytes_max: usize,
}

#[derive(Clone, Debug)]
enum Stage {
    /// Scans the events that this pass hashes.
    Events(EventScan),
    /// Scans the later events through this revision, for the versions that they replaced.
    LaterEvents(EventScan, i64),
    /// Scans the keys at the same revision.
    Keys(KeyScan, i64),
    Join,
}

#[derive(Clone, Debug)]
struct EventScan {
    next: Position,
    ahead: EventsAhead,
}

/// What the scans collect.
#[derive(Clone, Debug)]
struct Versions {
    old: Old,
    recent: Recent,
    /// The recent versions that have been met, but are not in their gaps yet. Empty between slices.
    encoder: Encoder,
    /// The revision at which an old version must be live.
    live_at: i64,
    /// Whether any key is live there. Valid after a pass that collects old versions.
    has_live_key: bool,
}

impl Pass {
    /// The first pass of a hash at `revision`.
    pub(super) fn new(revision: i64, compact_revision: i64, size_bytes_max: usize) -> Pass {
        let first = Position::first_of(compact_revision.max(0) + 1);
        let versions = Versions {
            old: Old::new(compact_revision, size_bytes_max),
            recent: Recent::new(first..Position::first_of(revision + 1), size_bytes_max),
            encoder: Encoder::default(),
            live_at: revision,
            has_live_key: false,
        };
        let stage = Stage::Events(EventScan::new(first));
        Pass { stage, stages: 0, versions, compact_revision, size_bytes_max }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.versions.old.size_bytes() + self.versions.recent.size_bytes()
    }

    /// A number that changes when a scan advances.
    pub(super) fn place(&self) -> u64 {
        let place = match &self.stage {
            Stage::Events(scan) | Stage::LaterEvents(scan, _) => {
                scan.next.main as u64 ^ u64::from(scan.next.sub) << 32
            }
            Stage::Keys(scan, _) => scan.place(),
            Stage::Join => 0,
        };
        place ^ self.stages.reverse_bits()
    }

    /// Advances the current stage; `current` is the newest revision. After the last pass, returns the
    /// digest of all versions.
    pub(super) fn advance(
        &mut self,
        trees: &Trees,
        current: i64,
        budget: &mut WorkBudget,
    ) -> Result<Option<Digest>, PageError> {
        let versions = &mut self.versions;
        let is_stage_done = match &mut self.stage {
            Stage::Events(scan) => scan.slice(trees, None, versions, budget),
            Stage::LaterEvents(scan, last) => scan.slice(trees, Some(*last), versions, budget),
            Stage::Keys(scan, revision) => versions.scan_keys(trees, scan, *revision, budget),
            Stage::Join => {
                Ok(!versions.recent.join_chunk(budget) && !versions.old.join_chunk(budget))
            }
        };
        let encoder = std::mem::take(&mut versions.encoder);
        versions.recent.fill(&encoder, matches!(self.stage, Stage::Events(_)));
        Ok(if is_stage_done? { self.end_stage(current) } else { None })
    }

    fn end_stage(&mut self, current: i64) -> Option<Digest> {
        let Versions { old, recent, live_at, has_live_key, .. } = &mut self.versions;
        self.stages += 1;
        self.stage = match self.stage {
            Stage::Events(_) => {
                let mut first = recent.range().end;
                if !recent.is_cut() && !old.is_done() {
                    old.begin_pass(self.size_bytes_max.saturating_sub(recent.size_bytes()));
                    first = Position::first_of(*live_at + 1);
                }
                Stage::LaterEvents(EventScan::new(first), current)
            }
            Stage::LaterEvents(_, revision) => Stage::Keys(KeyScan::default(), revision),
            Stage::Keys(..) => Stage::Join,
            Stage::Join => {
                if old.is_collecting() && !*has_live_key && self.compact_revision < *live_at {
                    *old = Old::new(self.compact_revision, self.size_bytes_max);
                    *live_at = self.compact_revision;
                }
                old.end_pass();
                recent.end_pass();
                if old.is_done() && recent.range().is_empty() {
                    return Some(old.digest().then(recent.digest()));
                }
                Stage::Events(EventScan::new(recent.range().start))
            }
        };
        None
    }
}

impl EventScan {
    fn new(next: Position) -> EventScan {
        EventScan { next, ahead: EventsAhead::default() }
    }

    /// Reads one slice and returns true at the end: after revision `last` or, without one, after the
    /// events that the pass hashes.
    fn slice(
        &mut self,
        trees: &Trees,
        last: Option<i64>,
        versions: &mut Versions,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let is_done = trees.store.pager().scanning(|| self.advance(trees, last, versions, budget));
        if is_done != Ok(true) && trees.store.pager().may_miss() {
            let last = last.unwrap_or(versions.live_at);
            self.ahead.run_for_replaced(trees, self.next, last, &|it| versions.needs_value(it));
        }
        is_done
    }

    fn advance(
        &mut self,
        trees: &Trees,
        last: Option<i64>,
        versions: &mut Versions,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let ends_before = |at: Position, versions: &Versions| match last {
            Some(last) => last < at.main || versions.are_complete(),
            None => versions.recent.range().end <= at,
        };
        if ends_before(self.next, versions) {
            return Ok(true);
        }
        let mut cursor = EventCursor::new(trees);
        let (mut on_event, mut events) = (cursor.seek(self.next)?, 0_u32);
        while on_event {
            let at = cursor.position()?;
            if ends_before(at, versions) {
                break;
            }
            self.next = at;
            if budget.is_spent() && 0 < events {
                return Ok(false);
            }
            budget.spend(events.is_multiple_of(ENTRIES_PER_UNIT).into());
            let record = cursor.record()?;
            let key = || trees.event_key(record.key);
            let is_hashed = last.is_none();
            let deleted_key = (is_hashed && record.is_deletion).then(key).transpose()?;
            if let Some(replaced) = &record.undo {
                if versions.wants(replaced) {
                    versions.add(trees, key()?, replaced, is_hashed, budget)?;
                }
                versions.note(replaced);
            }
            if let Some(key) = deleted_key {
                versions.recent.add_deletion(versions.encoder.deletion(key, at, budget));
            } else if is_hashed {
                versions.recent.add_gap(at);
            }
            (self.next, events) = (at.successor(), events.wrapping_add(1));
            on_event = cursor.next()?;
        }
        Ok(true)
    }
}

impl Versions {
    /// Reads one slice of the keys and returns true at the end.
    fn scan_keys(
        &mut self,
        trees: &Trees,
        scan: &mut KeyScan,
        revision: i64,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        if self.are_complete() {
            return Ok(true);
        }
        let visit = |key: &[u8], version: &Version<'_>, budget: &mut WorkBudget| {
            if self.wants(version) {
                self.add(trees, key, version, false, budget)?;
            }
            self.note(version);
            Ok(if self.are_complete() { Next::Stop } else { Next::Continue })
        };
        let pager = trees.store.pager();
        let end = pager.scanning(|| scan.slice(trees, revision, budget, None, visit));
        let is_done = end.map(|end| end != SliceEnd::Paused);
        if is_done != Ok(true) {
            scan.read_ahead(trees, revision, None, u64::MAX, &|it| self.needs_value(it));
        }
        is_done
    }

    /// Whether the rest of the store holds nothing for this pass.
    fn are_complete(&self) -> bool {
        self.recent.gaps() == self.encoder.batch().len() && !self.old.is_collecting()
    }

    /// Whether this pass digests a version. Old versions are collected only after the events up to
    /// `live_at`, so each that is met then was live there.
    #[inline]
    fn wants(&self, version: &Version<'_>) -> bool {
        let at = &version.at;
        !version.is_tombstone()
            && (self.recent.range().contains(at) || self.old.range().contains(at))
    }

    fn needs_value(&self, version: &Version<'_>) -> bool {
        self.wants(version) && version.content.is_some_and(|content| content.value.crc().is_none())
    }

    fn add(
        &mut self,
        trees: &Trees,
        key: &[u8],
        version: &Version<'_>,
        frees_memory: bool,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        self.encoder.push(trees, key, version, budget)?;
        if !self.recent.range().contains(&version.at) {
            self.old.add(version.at, self.encoder.pop(), budget);
        } else if self.encoder.is_full() {
            self.recent.fill(&self.encoder, frees_memory);
            self.encoder.clear();
        }
        Ok(())
    }

    /// Notes that a scan has met a version, wanted or not.
    #[inline]
    fn note(&mut self, version: &Version<'_>) {
        if self.old.is_collecting() && !version.is_tombstone() {
            self.has_live_key |= version.at.main <= self.live_at;
            self.old.note(version.at);
        }
    }
}
