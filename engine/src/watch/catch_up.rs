//! Decides which passes over history exist, and which of them takes the next turn.
//!
//! Watchers that are behind should share their reads of history. But a watcher that is a little behind should
//! not wait for a pass that has far to go. So a pass *covers* the next seven eighths of its *distance*, which is
//! the number of revisions from its position to the newest. Covered watchers and passes wait until it reaches them.
//!
//! For example, a pass that is 8,000 revisions behind will also serve the watchers that are 1,000 to 8,000 behind,
//! so they wait for it. A watcher that is 800 behind gets a pass of its own, which covers those that are 100 to
//! 800 behind. All passes together thus read about 8/7 of what the oldest reads alone.
//!
//! The passes that are not covered take turns, and the newest of them gets every second turn.
//!
//! Invariants:
//! - A covered pass waits for about eight times as long as its own distance would take, and then runs anyway.
//! - A pass only moves to newer revisions. When it has lost its members, it goes on to the next waiting watcher,
//!   so that older watchers which come and go cannot starve that watcher.
//! - Every pass that waits for a page is tried again in the end, even if the page never arrives.
//! - At most two passes hold a large revision: one that runs, and one that waits for a page.

use std::cmp::Reverse;
use std::ops::Range;

use super::effort::{Effort, INDEXING, VISIT};
use super::history::Reader;
use super::pass::{Pass, Surroundings};
use super::slice::SLICE_BYTES;
use super::table::Table;
use crate::page::map::PageError;

/// No further pass begins while there are this many. Covering keeps their number far lower, unless many of them
/// wait for pages.
pub const PASSES_MAX: usize = 64;
/// A pass covers the positions whose distance is at least its own divided by this.
const COVER: i64 = 8;
/// A pass that waits for a page may keep this many bytes of events. If it has more, it may have to drop them and
/// read its slice again later.
const WAITING_BYTES: usize = 64 << 10;

/// The result of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// No watcher can be served now.
    Idle,
    /// A pass could run, but there is no memory for its events.
    NeedsMemory,
    /// Some work was done.
    Taken,
    /// A pass needs this page, and must be made to wait before the next turn.
    NeedsPage(PageError),
}

/// A pass's wait for a page.
#[derive(Clone, Copy, Debug)]
pub struct PageWait {
    /// The page.
    pub page: u64,
    /// When the pass tries again without it.
    pub retry_us: u64,
    /// The page cannot be repaired.
    pub is_lost: bool,
}

#[derive(Debug)]
struct Scheduled {
    pass: Pass,
    last_turn: u64,
    is_covered: bool,
    /// While this pass is covered, it waits until older passes have read this many more revisions.
    patience: i64,
    wait: Option<PageWait>,
}

/// What limits a turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub compact_revision: i64,
    /// There is memory for a new slice.
    pub may_read: bool,
    /// The feed is not about to begin a round.
    pub may_hold_feed: bool,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    passes: Vec<Scheduled>,
    turns: u64,
    last_id: u64,
    /// The pass that is about to reach the newest revision. The feed begins no round until that pass has finished.
    /// Otherwise, members whose deliveries take several steps would never become synced while writes go on.
    holder: Option<u64>,
    /// The reader of the last pass that has ended. The next pass often begins at the same place, and then reuses
    /// what this reader has requested in advance.
    spare_reader: Reader,
}

impl CatchUp {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.passes.is_empty()
    }

    #[inline]
    pub fn holds_feed(&self) -> bool {
        self.holder.is_some()
    }

    pub fn passes(&self) -> impl Iterator<Item = &Pass> {
        self.passes.iter().map(|it| &it.pass)
    }

    pub fn pass_mut(&mut self, id: u64) -> &mut Pass {
        let found = self.passes.iter_mut().find(|it| it.pass.id == id);
        &mut found.expect("a pass outlasts its members").pass
    }

    pub fn take_turn(
        &mut self,
        at: &mut Surroundings<'_>,
        limits: Conditions,
        effort: &mut Effort,
    ) -> Turn {
        let (table, oldest) = (&mut *at.table, limits.compact_revision);
        // First cancel a watcher whose next revision has been compacted.
        let firsts =
            table.first_waiting(0).map(|(_, slot)| slot).into_iter().chain(table.first_apart());
        if let Some(slot) = firsts.into_iter().find(|slot| table.watcher(*slot).next < oldest) {
            at.recipients.on_compacted(table.cancel(slot, oldest, false));
            effort.spend(INDEXING);
            return Turn::Taken;
        }
        self.retire_empty(table);
        self.cover(table);
        self.begin_apart(table);
        let Some(chosen) = self.choose(limits.may_read) else {
            return if self.choose(true).is_some() { Turn::NeedsMemory } else { Turn::Idle };
        };
        self.turns += 1;
        let chosen = self.merge(chosen);
        let (next, newest) = (self.passes[chosen].pass.next(), table.revision);
        // Stop just before the next pass, so that the two can merge.
        let ahead = self.passes().filter(|it| it.is_open() && next < it.next());
        let to = ahead.map(|it| it.next() - 1).fold(newest, i64::min);
        let pass = &mut self.passes[chosen].pass;
        let result = pass.run(at, to, effort);
        let needs_hold = pass.final_revision().is_some_and(|last| at.feed_begun <= last);
        match self.holder {
            None if needs_hold && limits.may_hold_feed => self.holder = Some(pass.id),
            Some(id) if id == pass.id && !needs_hold => self.holder = None,
            _ => {}
        }
        self.passes[chosen].last_turn = self.turns;
        if !self.passes[chosen].is_covered {
            let read = 1 + self.passes[chosen].pass.next() - next;
            let waiting =
                self.passes.iter_mut().filter(|it| it.is_covered && next < it.pass.next());
            waiting.for_each(|it| it.patience -= read);
        }
        effort.spend((8 + 2 * self.passes.len() as u32) * VISIT);
        result.map_or_else(Turn::NeedsPage, |()| Turn::Taken)
    }

    /// Ends each pass without members, or moves it on to the next waiting watcher.
    fn retire_empty(&mut self, table: &Table) {
        for number in (0..self.passes.len()).rev() {
            if !self.passes[number].pass.members.is_empty() {
                continue;
            }
            let Scheduled { mut pass, patience, last_turn, .. } = self.passes.swap_remove(number);
            self.holder.take_if(|id| *id == pass.id);
            pass.reader.release();
            self.spare_reader = std::mem::take(&mut pass.reader);
            if let Some((next, _)) = table.first_waiting(pass.next()).filter(|_| !pass.is_apart())
                && self.open_within(pass.next()..next + 1).next().is_none()
            {
                let moved = self.begin_shared(next, table.revision);
                (moved.patience, moved.last_turn) = (patience.min(moved.patience), last_turn);
            }
        }
    }

    fn open_within(&self, revisions: Range<i64>) -> impl Iterator<Item = (usize, &Pass)> {
        let is_within = move |pass: &Pass| pass.is_open() && revisions.contains(&pass.next());
        self.passes().enumerate().filter(move |(_, pass)| is_within(pass))
    }

    /// Marks the passes that are covered, and begins one for each waiting watcher that is not.
    fn cover(&mut self, table: &Table) {
        self.passes.iter_mut().for_each(|it| it.is_covered = it.pass.is_open());
        let (end, mut from) = (table.revision + 1, 0);
        loop {
            let oldest = self.open_within(from..i64::MAX);
            let mut oldest = oldest
                .min_by_key(|(_, pass)| (pass.next(), Reverse(pass.members.len())))
                .map(|(number, pass)| (number, pass.next()));
            if let Some((next, _)) = table.first_waiting(from)
                && oldest.is_none_or(|(_, position)| next < position)
                && self.passes.len() < PASSES_MAX
                // Begin none if two passes lie within the next quarter of the distance. Otherwise each
                // watcher that starts a little earlier than the last would get a pass of its own.
                && self.open_within(next..next + (end - next) / 4).count() < 2
            {
                oldest = Some((self.passes.len(), next));
                self.begin_shared(next, table.revision);
            }
            let Some((number, position)) = oldest else { return };
            let leading = &mut self.passes[number];
            leading.is_covered = false;
            // A pass that waits for the disk covers only a quarter of its distance, because the watchers
            // beyond that may have their pages in memory.
            let distance = end - position;
            let uncovered =
                if leading.wait.is_some() { distance - distance / 4 } else { distance / COVER };
            from = (end - uncovered).max(position + 1);
        }
    }

    fn begin_shared(&mut self, next: i64, newest: i64) -> &mut Scheduled {
        self.last_id += 1;
        let pass = Pass::shared(self.last_id, next, std::mem::take(&mut self.spare_reader));
        self.schedule(pass, COVER.saturating_mul(newest + 1 - next))
    }

    /// Begins a pass for the watchers of a revision that is too large to share, unless such a pass is running.
    fn begin_apart(&mut self, table: &Table) {
        if self.passes.len() < PASSES_MAX
            && !self.passes.iter().any(|it| it.pass.is_apart() && it.wait.is_none())
            && let Some(pass) = Pass::apart(self.last_id + 1, table, &mut self.spare_reader)
        {
            self.last_id += 1;
            self.schedule(pass, 0);
        }
    }

    /// Adds a pass. Its first turn comes after the turns of the passes that are already waiting for one.
    fn schedule(&mut self, pass: Pass, patience: i64) -> &mut Scheduled {
        let last_turn = self.turns.saturating_sub(1);
        self.passes.push(Scheduled { pass, last_turn, is_covered: false, patience, wait: None });
        self.passes.last_mut().expect("it was just added")
    }

    /// The pass that takes the next turn. Unless `may_read`, no pass may begin a new slice.
    fn choose(&self, may_read: bool) -> Option<usize> {
        let running = || self.passes.iter().filter(|it| it.wait.is_none());
        let largest_bytes = running().map(|it| it.pass.size_bytes()).max().unwrap_or(0);
        let can_run = |Scheduled { pass, is_covered, patience, wait, .. }: &Scheduled| {
            let is_joined = |other: &Pass| other.is_dissolving() && other.next() == pass.next();
            // Only the pass with the most events may grow beyond two slices, which bounds the memory.
            let yields_memory =
                2 * SLICE_BYTES < pass.size_bytes() && pass.size_bytes() < largest_bytes;
            !pass.is_reading()
                || wait.is_none()
                    && !yields_memory
                    && (!pass.is_between_slices()
                        || may_read
                            && (!is_covered || *patience <= 0)
                            && !self.passes().any(is_joined))
        };
        let able = self.passes.iter().enumerate().filter(|(_, it)| can_run(it));
        // Give every second turn to the newest pass. With equal shares, several passes might all be slower than
        // the writers, and none would ever catch up.
        let favours_newest = self.turns.is_multiple_of(2);
        let rank = |it: &Scheduled| {
            let newest_first = Reverse(if favours_newest { it.pass.next() } else { 0 });
            (Some(it.pass.id) != self.holder, newest_first, it.last_turn)
        };
        able.min_by_key(|(_, it)| rank(it)).map(|(number, _)| number)
    }

    /// If a pass has reached another, the members of the smaller go over to the larger. Returns the pass
    /// that takes the turn.
    fn merge(&mut self, chosen: usize) -> usize {
        let pass = &self.passes[chosen].pass;
        let met = self
            .open_within(pass.next()..pass.next() + 1)
            .find(|(number, other)| *number != chosen && other.is_between_slices());
        let Some((number, other)) = met.filter(|_| pass.is_open() && pass.is_between_slices())
        else {
            return chosen;
        };
        let (smaller, larger) = if pass.members.len() < other.members.len() {
            (chosen, number)
        } else {
            (number, chosen)
        };
        self.passes[larger].patience =
            self.passes[larger].patience.min(self.passes[smaller].patience);
        self.passes[smaller].pass.dissolve();
        smaller
    }

    /// Lets the pass of the last turn wait for a page.
    pub fn await_page(&mut self, wait: PageWait) {
        let is_large = |it: &Scheduled| WAITING_BYTES < it.pass.size_bytes();
        let has_large = self.passes.iter().any(|it| it.wait.is_some() && is_large(it));
        let last = self.passes.iter_mut().find(|it| it.last_turn == self.turns);
        let last = last.expect("a pass has taken the last turn");
        if has_large && is_large(last) {
            last.pass.rewind();
        }
        if wait.is_lost {
            last.pass.stall();
        }
        last.wait = Some(wait);
    }

    pub fn on_pages(&mut self, pages: Range<u64>) {
        for it in &mut self.passes {
            it.wait.take_if(|wait| pages.contains(&wait.page));
        }
    }

    /// Ends the waits that have lasted too long. The watchers behind a lost page then share a new pass.
    pub fn end_overdue_waits(&mut self, now_us: u64) {
        for it in &mut self.passes {
            match it.wait.take_if(|wait| wait.retry_us <= now_us) {
                Some(PageWait { is_lost: true, .. }) => it.pass.dissolve(),
                Some(_) => it.pass.stall(),
                None => {}
            }
        }
    }

    /// Forgets all that refers to the store's pages.
    pub fn on_store_replaced(&mut self) {
        self.spare_reader = Reader::default();
        for it in &mut self.passes {
            (it.wait, it.pass.reader) = Default::default();
            it.pass.rewind();
        }
    }
}
