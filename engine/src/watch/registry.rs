//! Keeps the watchers of one store, and takes each revision to them: through the feed to the watchers that are
//! up to date (*synced*), and from history to the unsynced ones.
//!
//! The caller publishes each revision, and gives the registry turns, each with some [`Effort`], until no
//! work is left.
//!
//! Invariants:
//! - A watcher gets each of its events once and in order, unless it is canceled.
//! - No events are buffered for an unsynced watcher.
//! - Progress is never reported beyond an undelivered event, nor below one that was delivered.

use std::ops::Range;

use api::{EventList, KeyRange};

use super::catch_up::{CatchUp, Conditions};
pub use super::catch_up::{PASSES_MAX, PageWait, Turn};
use super::effort::{Effort, VISIT};
use super::feed::Feed;
pub use super::feed::Load;
use super::history::History;
use super::index::keys_bytes;
use super::pass::Surroundings;
use super::prev_kv::PrevKvKeys;
use super::table::Table;
use super::watcher::*;

/// The most watchers in one keyspace.
pub const WATCHERS_MAX: usize = 1 << 20;

/// Why a watcher is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchReject {
    /// The start revision is negative, which etcd treats as compacted.
    #[error("the start revision is negative")]
    NegativeStart,
    /// The range's end is not greater than its key.
    #[error("the watched range is empty")]
    EmptyRange,
    /// The watcher would exceed `WATCHERS_MAX`.
    #[error("there are too many watchers")]
    TooMany,
}

/// A watcher that is behind.
#[derive(Clone, Copy, Debug)]
pub struct UnsyncedWatcher<'a> {
    /// Its stream.
    pub owner: WatchOwner,
    /// Its key and range end.
    pub range: (&'a [u8], &'a [u8]),
    /// The number of revisions that it has yet to pass.
    pub revisions_behind: i64,
}

/// What the passes over history may hold.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// There is memory for more events.
    pub may_read: bool,
    /// Bytes that the events of one revision may take, unless there is only one.
    pub revision_bytes_max: usize,
}

/// The watchers of a keyspace.
#[derive(Debug)]
pub struct Registry {
    compact_revision: i64,
    /// While the feed's backlog exceeds this, the watchers that cause it read history instead.
    backlog_max: Load,
    table: Table,
    feed: Feed,
    catch_up: CatchUp,
    /// The slots that the periodic progress notification has yet to visit.
    periodic: Range<u32>,
}

impl Registry {
    /// An empty registry with a limit on its backlog. Call [`Registry::reset`] once the store is open.
    pub fn with_backlog_max(backlog_max: Load) -> Registry {
        let (table, feed, catch_up) = Default::default();
        Registry { compact_revision: 0, backlog_max, table, feed, catch_up, periodic: 0..0 }
    }

    /// An empty registry without a limit on its backlog, for a store at `revision` that is compacted up to
    /// `compact_revision`.
    pub fn new(revision: i64, compact_revision: i64) -> Registry {
        let mut registry = Registry::with_backlog_max(Load::MAX);
        registry.reset(revision, compact_revision);
        registry
    }

    /// The last revision published.
    #[inline]
    pub fn revision(&self) -> i64 {
        self.table.revision
    }

    /// The revision below which history is gone.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// How many watchers there are.
    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are no watchers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory of the watchers. A removed watcher's memory is kept for the next one, until no watcher is left.
    pub fn size_bytes(&self) -> usize {
        let members_bytes: usize =
            self.catch_up.passes().map(|pass| pass.members.size_bytes()).sum();
        self.table.size_bytes() + members_bytes
    }

    /// The memory of the events that are not delivered yet.
    pub fn events_size_bytes(&self) -> usize {
        let passes =
            self.catch_up.passes().map(|pass| pass.size_bytes() + pass.reader.size_bytes());
        self.feed.size_bytes() + passes.sum::<usize>()
    }

    /// About how much a watcher of a new range adds to [`Registry::size_bytes`].
    pub fn added_bytes(key: &[u8], range_end: &[u8]) -> usize {
        Table::SLOT_BYTES + keys_bytes((key, range_end))
    }

    /// How many watchers are behind.
    #[inline]
    pub fn unsynced_count(&self) -> usize {
        self.table.unsynced_count()
    }

    /// The watchers that are behind.
    pub fn unsynced(&self) -> impl Iterator<Item = UnsyncedWatcher<'_>> {
        let members = self.catch_up.passes().flat_map(|pass| {
            (0..pass.members.len()).map(|member| (pass.members.slot(member), pass.next()))
        });
        self.table.queued().map(|slot| (slot, 0)).chain(members).map(|(slot, next)| {
            let Watcher { owner, next: own_next, .. } = *self.table.watcher(slot);
            let revisions_behind = self.revision() + 1 - next.max(own_next);
            UnsyncedWatcher { owner, range: self.table.range(slot).bounds(), revisions_behind }
        })
    }

    /// Adds a watcher. It receives the revisions published from now on, and reads older ones from
    /// history. A start revision below the compact revision is accepted here and reported as
    /// compacted during catch-up.
    pub fn add(&mut self, spec: &WatcherSpec<'_>) -> Result<WatcherId, WatchReject> {
        if spec.start_revision < 0 {
            return Err(WatchReject::NegativeStart);
        }
        let is_bounded = !matches!(spec.range_end, [] | [0]);
        if is_bounded && spec.range_end <= spec.key {
            return Err(WatchReject::EmptyRange);
        }
        if WATCHERS_MAX <= self.len() {
            return Err(WatchReject::TooMany);
        }
        Ok(self.table.add(spec))
    }

    /// Lets a watcher read the next revision from history. Its first events were listed before the watcher
    /// came, so they may lack `prev_kv`.
    pub fn mark_late(&mut self, id: WatcherId) {
        assert!(self.table.find(id).is_some());
        self.table.watcher_mut(id.slot).late_revision = self.table.revision + 1;
    }

    /// Passes on to a store which keys' events need `prev_kv`. Returns whether that changed anything.
    #[inline]
    pub fn pass_on_prev_kv(&mut self, keys: &mut PrevKvKeys) -> bool {
        self.table.prev_kv.pass_on(keys)
    }

    /// Removes a watcher and returns whether it existed.
    pub fn remove(&mut self, id: WatcherId) -> bool {
        let Some(watcher) = self.table.find(id) else { return false };
        if let WatcherState::InPass { pass, .. } = watcher.state {
            self.catch_up.pass_mut(pass).members.remove(&mut self.table, id.slot);
        }
        self.table.remove(id.slot);
        self.forget_if_empty();
        true
    }

    /// Drops all work in progress if the last watcher has gone.
    fn forget_if_empty(&mut self) {
        if self.is_empty() {
            (self.feed, self.catch_up) = (Feed::at(self.revision()), CatchUp::default());
            self.periodic = 0..0;
        }
    }

    /// Publishes a revision, and may take its list. [`Registry::deliver`] then passes it to the synced
    /// watchers. If `effort` is spent, it may be joined with the next revisions.
    #[inline]
    pub fn publish(&mut self, revision: i64, events: &mut EventList, effort: &mut Effort) {
        assert!(self.revision() < revision);
        self.table.revision = revision;
        if self.is_empty() {
            self.feed.skip_to(revision);
        } else if self.feed.is_idle() && !self.catch_up.holds_feed() && !effort.is_spent() {
            self.feed.begin(&self.table, events, effort);
        } else if self.is_backlog_overflowing() {
            self.feed.push_unlisted(revision, None);
        } else {
            self.feed.push(&self.table, events, effort);
        }
    }

    /// Publishes the revisions up to this one without their events. Watchers that overlap `ranges`
    /// read them from history; `None` means all watchers.
    #[inline]
    pub fn publish_unlisted(&mut self, revision: i64, ranges: Option<&[KeyRange]>) {
        assert!(self.revision() < revision);
        self.table.revision = revision;
        if self.is_empty() {
            self.feed.skip_to(revision);
        } else {
            self.feed.push_unlisted(revision, ranges.filter(|_| !self.is_backlog_overflowing()));
        }
    }

    /// Whether the backlog takes twice its limit of memory, because the feed cannot even shed rounds as fast
    /// as they come. All watchers must then read further revisions from history, which takes no memory here.
    #[inline]
    fn is_backlog_overflowing(&self) -> bool {
        self.backlog_max.size_bytes < self.feed.backlog().size_bytes / 2
    }

    /// Call this after the store has skipped ahead. Watchers read the skipped revisions from history.
    pub fn skip_ahead(&mut self, revision: i64, compact_revision: i64) {
        self.compact(compact_revision);
        if self.revision() != revision {
            self.publish_unlisted(revision, None);
        }
    }

    /// Like [`Registry::skip_ahead`], for a store whose pages were replaced.
    pub fn reset(&mut self, revision: i64, compact_revision: i64) {
        self.catch_up.on_store_replaced();
        self.skip_ahead(revision, compact_revision);
    }

    /// Records that history below `compact_revision` is being removed.
    #[inline]
    pub fn compact(&mut self, compact_revision: i64) {
        assert!(self.compact_revision <= compact_revision);
        self.compact_revision = compact_revision;
    }

    /// Whether some published revision has not reached all synced watchers.
    #[inline]
    pub fn has_undelivered(&self) -> bool {
        !self.feed.is_idle()
    }

    /// The published revisions whose delivery has not begun.
    #[inline]
    pub fn backlog(&self) -> Load {
        self.feed.backlog()
    }

    /// The estimated effort that new revisions have added to catching up since the last call. It leaves out
    /// the watchers whose streams have no credit, which wait for their clients and not for the core.
    #[inline]
    pub fn take_added_catch_up_points(&mut self) -> u64 {
        self.feed.take_passed_points()
    }

    /// Delivers published revisions to the synced watchers, for one round at most. Returns false if there
    /// is nothing to do now. A watcher whose delivery is refused becomes unsynced.
    #[inline]
    pub fn deliver(&mut self, recipients: &mut dyn Recipients, effort: &mut Effort) -> bool {
        if self.feed.is_between_rounds() {
            // Progress can be reported only between rounds.
            let must_wait =
                self.catch_up.holds_feed() || self.table.owners.has_due(self.feed.delivered());
            if must_wait || !self.feed.begin_next(self.backlog_max) {
                return false;
            }
        }
        self.feed.deliver(&mut self.table, recipients, effort);
        true
    }

    /// Whether [`Registry::catch_up`] may have work.
    #[inline]
    pub fn is_catching_up(&self) -> bool {
        0 < self.unsynced_count() || !self.catch_up.is_empty()
    }

    /// Call this when a stream that has refused events takes them again.
    pub fn on_credit(&mut self, owner: WatchOwner) {
        self.table.on_credit(owner);
    }

    /// Lets some watchers whose streams have credit again catch up. Call it once in a step. Returns whether
    /// others may be left.
    pub fn unblock(&mut self, recipients: &dyn Recipients, effort: &mut Effort) -> bool {
        self.table.unblock(recipients, effort);
        self.table.may_unblock()
    }

    /// Gives one pass over history a turn. Watchers that need compacted history are removed.
    pub fn catch_up(
        &mut self,
        (history, limits): (&dyn History, ReadLimits),
        recipients: &mut dyn Recipients,
        effort: &mut Effort,
    ) -> Turn {
        let ReadLimits { may_read, revision_bytes_max } = limits;
        let may_hold_feed = self.feed.is_idle() || !self.feed.is_between_rounds();
        let conditions =
            Conditions { compact_revision: self.compact_revision, may_read, may_hold_feed };
        let (table, feed_begun) = (&mut self.table, self.feed.begun());
        let mut at = Surroundings { table, history, recipients, feed_begun, revision_bytes_max };
        let turn = self.catch_up.take_turn(&mut at, conditions, effort);
        self.forget_if_empty();
        turn
    }

    /// Call this after [`Turn::NeedsPage`].
    pub fn await_page(&mut self, wait: PageWait) {
        self.catch_up.await_page(wait);
    }

    /// Lets the passes that wait for one of `pages` continue.
    pub fn on_pages(&mut self, pages: Range<u64>) {
        self.catch_up.on_pages(pages);
    }

    /// Lets the passes that have waited too long for a page try again.
    pub fn end_overdue_waits(&mut self, now_us: u64) {
        self.catch_up.end_overdue_waits(now_us);
    }

    /// Whether `owner` has watchers, and none that is unsynced or starts in the future.
    pub fn is_current(&self, owner: WatchOwner) -> bool {
        self.table.owners.is_current(owner, self.revision())
    }

    /// Makes [`Registry::take_progress`] return `owner`, once it is current and has the events that were
    /// published by then.
    pub fn request_progress(&mut self, owner: WatchOwner) {
        self.table.owners.request_progress(owner, self.table.revision);
    }

    /// An owner that has requested its progress, and the revision up to which all its watchers have their
    /// events. Queue the notification after the earlier deliveries.
    #[inline]
    pub fn take_progress(&mut self) -> Option<(WatchOwner, i64)> {
        let delivered = self.feed.is_between_rounds().then_some(self.feed.delivered())?;
        self.table.owners.take_due(delivered).map(|owner| (owner, delivered))
    }

    /// The revision up to which a watcher has received its events, unless that is before its start.
    pub fn position(&self, id: WatcherId) -> Option<i64> {
        let watcher = self.table.find(id)?;
        let reached = match watcher.state {
            WatcherState::Synced => self.feed.delivered(),
            WatcherState::InPass { pass, .. } => {
                self.catch_up.passes().find(|it| it.id == pass)?.next() - 1
            }
            _ => 0,
        };
        let revision = reached.max(watcher.next - 1);
        (watcher.start_revision <= revision).then_some(revision)
    }

    /// Whether a watcher should be sent its position before its stream ends. Either it has asked for
    /// periodic progress, or its client would otherwise resume it at a compacted revision.
    pub fn needs_position(&self, id: WatcherId) -> bool {
        self.table.find(id).is_some_and(|watcher| {
            watcher.progress_notify == ProgressNotify::Periodic
                || watcher.resume_revision < self.compact_revision
        })
    }

    /// Begins the periodic progress notification, unless the last is unfinished.
    pub fn begin_periodic(&mut self) {
        if self.periodic.is_empty() {
            self.periodic = 0..self.table.slots_end();
        }
    }

    /// The owner, tag and position of the next watcher that has requested that notification, is synced, and
    /// had no events since the last. There may be more if `effort` is spent.
    pub fn next_periodic(&mut self, effort: &mut Effort) -> Option<(WatchOwner, i64, i64)> {
        while !effort.is_spent() {
            let slot = self.periodic.next()?;
            effort.spend(VISIT);
            let Some(watcher) = self.table.in_slot(slot) else { continue };
            let Watcher { generation, owner, tag, progress_notify, state, .. } = *watcher;
            if !std::mem::take(&mut watcher.had_events)
                && (progress_notify, state) == (ProgressNotify::Periodic, WatcherState::Synced)
                && let Some(revision) = self.position(WatcherId { slot, generation })
            {
                return Some((owner, tag, revision));
            }
        }
        None
    }

    /// A watcher's key and range end.
    pub fn range_of(&self, id: WatcherId) -> Option<(&[u8], &[u8])> {
        self.table.find(id).map(|_| self.table.range(id.slot).bounds())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_empty_registry_frees_its_slots_and_never_reuses_ids() {
        let mut registry = Registry::new(1, 0);
        let spec = WatcherSpec { key: b"k", ..WatcherSpec::default() };
        let mut ids = BTreeSet::new();
        for count in [1, 1_000, 1, 3] {
            let added: Vec<_> = (0..count).map(|_| registry.add(&spec).unwrap()).collect();
            for id in added {
                assert!(ids.insert(id) && registry.remove(id));
            }
            assert!(registry.is_empty());
            assert_eq!(registry.size_bytes(), 0);
        }
        let last = registry.add(&spec).unwrap();
        assert!(ids.insert(last) && registry.range_of(last).is_some());
        assert_eq!(ids.iter().filter(|id| registry.range_of(**id).is_some()).count(), 1);
    }
}
