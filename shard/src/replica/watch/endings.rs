//! The work that precedes or follows the end of many watches: a stream is about to be ended, a stream was
//! closed, or the store is out of service. It takes as many steps as it needs.
//!
//! Invariant: while all watches are being ended, the registry gets no revision and no new watch. The
//! next store may have a lower revision.

use std::collections::BTreeMap;

use engine::watch::effort::{Effort, INDEXING, RESPONSE, VISIT};
use engine::watch::registry::Registry;
use engine::watch::watcher::WatchOwner;

use super::{Watches, parts};
use crate::call::{Origin, Positions, WatchNotice, WatchNoticeKind};
use crate::replica::state::context::Context;

#[derive(Debug, Default)]
pub(super) struct Endings {
    /// The streams that are due the positions of their watches.
    positions: BTreeMap<Origin, DuePositions>,
    /// The closed streams that are still in the table.
    closed: Vec<WatchOwner>,
    all: Option<EndingAll>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DuePositions {
    pub which: Positions,
    /// The last watch that was visited.
    pub after: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct EndingAll {
    compact_revision: i64,
    /// The last stream that has no watches left.
    done: Option<Origin>,
}

impl Endings {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty() && self.closed.is_empty() && self.all.is_none()
    }

    #[inline]
    pub fn is_ending_all(&self) -> bool {
        self.all.is_some()
    }

    pub fn request_positions(&mut self, origin: Origin, which: Positions) {
        self.positions.insert(origin, DuePositions { which, after: None });
    }
}

impl Watches {
    /// A stream's only watch is removed at once, so that its place is free for the client's next.
    pub fn on_stream_closed(&mut self, cx: &mut Context, origin: Origin) {
        let Some(owner) = self.streams.find(origin) else { return };
        self.streams.close(owner);
        if !self.remove_next_watch(owner) {
            self.endings.closed.push(owner);
            cx.step.run_again();
        }
        self.registry_charge.resize(self.registry.size_bytes());
    }

    /// Ends every watch as if it were compacted, which makes its client read the current state
    /// again. The store is out of service.
    #[cold]
    pub fn cancel_all(&mut self, cx: &mut Context) {
        let compact_revision = self.registry.revision();
        self.endings.all.get_or_insert(EndingAll { compact_revision, done: None });
        self.continue_endings(cx, &mut self.pace.upkeep_effort(cx));
        cx.step.run_again();
    }

    #[cold]
    pub(super) fn continue_endings(&mut self, cx: &mut Context, effort: &mut Effort) {
        while !effort.is_spent() {
            if let Some((origin, due)) = self.endings.positions.pop_first() {
                let owner = self.streams.find(origin);
                let rest = owner.and_then(|owner| self.send_position(cx, owner, due, effort));
                self.endings.positions.extend(rest.map(|rest| (origin, rest)));
            } else if let Some(owner) = self.endings.closed.pop() {
                let is_gone = self.remove_next_watch(owner);
                self.endings.closed.extend((!is_gone).then_some(owner));
                effort.spend(INDEXING);
            } else if let Some(all) = self.endings.all {
                self.cancel_next_watch(cx, all);
                effort.spend(INDEXING);
            } else {
                break;
            }
            effort.spend(VISIT);
        }
        self.registry_charge.resize(self.registry.size_bytes());
    }

    /// Removes a watch of a closed stream, and with the last the stream. Returns whether that is gone.
    fn remove_next_watch(&mut self, owner: WatchOwner) -> bool {
        let watches = &mut self.streams[owner].watches;
        if let Some((_, watcher)) = watches.pop_last() {
            self.registry.remove(watcher);
        }
        let is_gone = watches.is_empty();
        if is_gone {
            self.streams.remove(owner);
        }
        is_gone
    }

    fn cancel_next_watch(&mut self, cx: &mut Context, all: EndingAll) {
        let Some((origin, owner)) = self.streams.next_after(all.done) else {
            assert!(self.registry.is_empty());
            self.endings.all = None;
            self.registry = Registry::with_backlog_max(self.overload.shedding);
            if cx.store.is_open() {
                self.reset(&cx.engine);
            }
            return;
        };
        let Some((watch_id, watcher)) = self.streams[owner].next_watch(None) else {
            return self.endings.all = Some(EndingAll { done: Some(origin), ..all });
        };
        self.registry.remove(watcher);
        self.streams[owner].on_compacted(watch_id);
        let compact_revision = all.compact_revision;
        let kind = WatchNoticeKind::Compacted { compact_revision, is_too_large: false };
        self.notify(cx, origin, watch_id, kind);
    }

    /// Visits the stream's next watch, and sends its position if that is due. A client resumes a watch after
    /// its last message, which for a quiet key may be compacted. Returns `None` if no watch was left.
    pub(super) fn send_position(
        &mut self,
        cx: &mut Context,
        owner: WatchOwner,
        DuePositions { which, after }: DuePositions,
        effort: &mut Effort,
    ) -> Option<DuePositions> {
        let (stream, kind) = (&self.streams[owner], WatchNoticeKind::Position);
        // Nothing may come between the fragments of a response.
        let (watch_id, watcher) =
            stream.next_watch(after).filter(|_| stream.unfinished.is_none())?;
        let is_due = which == Positions::All
            || stream.has_requested_progress
            || self.registry.needs_position(watcher);
        if is_due && let Some(revision) = self.registry.position(watcher) {
            let (origin, raft_term) = (stream.origin, cx.term());
            parts::send(WatchNotice { origin, watch_id, raft_term, revision, kind }, &mut cx.step);
        }
        effort.spend(2 * RESPONSE);
        Some(DuePositions { which, after: Some(watch_id) })
    }
}
