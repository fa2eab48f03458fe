//! Keeps a stream to one watch while that watch receives a large revision in parts, which its client
//! sees as the fragments of one response.
//!
//! etcd's Go client joins fragments per stream, not per watch. It drops other watches' events that
//! come between two fragments, and drops the fragments if any watch is created or canceled.
//!
//! Invariants:
//! - A fragment is followed by the next one, or by the cancellation of its own watch.
//! - Meanwhile the stream's other watches fall behind, and its notices wait. The notices are sent in
//!   their order, before any further event.

use engine::watch::watcher::WatchOwner;

use super::Watches;
use super::streams::{Stream, Unfinished};
use crate::call::{Message, WatchNotice, WatchNoticeKind};
use crate::replica::state::step::Step;

/// The most notices that wait on a stream. One more cancels the watch that they wait for.
const WAITING_NOTICES_MAX: usize = 4_096;

/// A watch was sent a part of `revision` that is not the last.
pub(super) fn reserve(stream: &mut Stream, watch_id: i64, revision: i64) {
    let begun = || Box::new(Unfinished { watch_id, revision, notices: Vec::new() });
    stream.unfinished.get_or_insert_with(begun);
}

impl Watches {
    /// The stream's unfinished response, if it had one, has ended.
    pub(super) fn release_stream(&mut self, owner: WatchOwner, step: &mut Step) {
        if let Some(unfinished) = self.streams[owner].unfinished.take() {
            unfinished.notices.into_iter().for_each(|notice| send(notice, step));
            self.streams.on_changed(owner);
            self.registry.on_credit(owner);
        }
    }

    /// Sends a notice, or lets it wait for its stream's unfinished response.
    pub(super) fn send_notice(&mut self, notice: WatchNotice, step: &mut Step) {
        let Some(owner) = self.streams.find(notice.origin) else { return send(notice, step) };
        // A notice follows each creation and each end of a watch.
        self.streams.on_changed(owner);
        self.registry_charge.resize(self.registry.size_bytes());
        let stream = &mut self.streams[owner];
        let Some(unfinished) = &mut stream.unfinished else { return send(notice, step) };
        let Unfinished { watch_id, revision, .. } = **unfinished;
        let is_end = matches!(
            notice.kind,
            WatchNoticeKind::Canceled
                | WatchNoticeKind::Compacted { .. }
                | WatchNoticeKind::Revoked(_)
        );
        if is_end && notice.watch_id == watch_id {
            send(notice, step);
            return self.release_stream(owner, step);
        }
        let kind =
            WatchNoticeKind::Compacted { compact_revision: revision + 1, is_too_large: true };
        let cancellation = WatchNotice { watch_id, kind, ..notice };
        unfinished.notices.push(notice);
        // If the watch is gone already, its own notice is about to follow.
        if WAITING_NOTICES_MAX < unfinished.notices.len()
            && stream.watches.get(&watch_id).is_some_and(|watcher| self.registry.remove(*watcher))
        {
            stream.on_compacted(watch_id);
            send(cancellation, step);
            self.release_stream(owner, step);
        }
    }
}

pub(super) fn send(notice: WatchNotice, step: &mut Step) {
    step.send(notice.origin.core, Message::Watch(notice));
}
