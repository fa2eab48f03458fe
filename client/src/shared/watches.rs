//! Connects the client's table of watches with its connections.

use tokio::time::{Instant, timeout};

use super::{Shared, State};
use crate::watch::WatchRequest;
use crate::watch_table::OpenedWatch;

impl Shared {
    pub(crate) fn open_watch(&self, shard: Option<u16>, request: WatchRequest) -> OpenedWatch {
        let mut state = self.lock();
        self.begin_call(&mut state);
        let opened = state.watches.open(shard, request);
        self.attach_watches(&mut state);
        opened
    }

    pub(crate) fn close_watch(&self, key: u64) {
        let mut state = self.lock();
        if let Some(attachment) = state.watches.remove(key) {
            state.cancel_watch(attachment);
        }
    }

    pub(crate) fn require_leader(&self, key: u64) {
        self.lock().watches.require_leader(key);
    }

    pub(crate) fn on_watch_read(&self, key: u64, cost_bytes: i64) {
        let mut state = self.lock();
        if let Some((generation, id)) = state.watches.on_read(key, cost_bytes)
            && let Some(connection) = state.connection(generation)
        {
            connection.session.watch_credit(id, cost_bytes);
            connection.outgoing.notify_one();
        }
    }

    pub(crate) fn request_watch_progress(&self, key: u64) {
        let mut state = self.lock();
        if let Some((generation, id)) = state.watches.on_progress_requested(key)
            && let Some(connection) = state.connection(generation)
        {
            connection.session.watch_progress(id);
            connection.outgoing.notify_one();
        }
    }

    /// Waits briefly until the watches know how far they are on the connections that they will leave.
    pub(crate) async fn refresh_watches(&self) {
        if let State { current: Some(current), watches, .. } = &mut *self.lock() {
            current.refresh_all_watches(watches);
        }
        let is_pending = |state: &State| {
            state.current.iter().chain(&state.retired).any(|it| it.refresh.is_pending())
        };
        let refreshed = async {
            loop {
                let changed = self.changed.notified();
                if !is_pending(&self.lock()) {
                    return;
                }
                changed.await;
            }
        };
        // The others resume after their last messages.
        let _ = timeout(self.options.tick() / 2, refreshed).await;
    }

    /// A search has found no member that serves every shard.
    pub(super) fn on_unserved(&self, state: &mut State) {
        if state.unserved_since.get_or_insert_with(Instant::now).elapsed()
            < self.options.keep_alive_interval
        {
            return;
        }
        let is_unserved =
            |shard| state.current.as_ref().is_none_or(|current| current.health.fails(shard));
        for attachment in state.watches.end_leaderless(is_unserved) {
            state.cancel_watch(attachment);
        }
    }

    /// Starts a task for each shard whose history the current member must be asked about. If the
    /// connection is still current at its end, all its calls went there.
    pub(super) fn inquire_about_histories(&self, state: &mut State) {
        let Some(current) = &state.current else { return };
        let generation = current.generation;
        for (shard, history) in state.watches.begin_inquiries() {
            let shared = self.for_task();
            tokio::spawn(async move {
                let outcome = history.inquire(&shared, shard).await;
                let state = &mut *shared.lock();
                if state.current.as_ref().is_some_and(|current| current.generation == generation) {
                    state.watches.on_evidence(shard, outcome);
                    shared.attach_watches(state);
                }
            });
        }
    }

    pub(super) fn attach_watches(&self, state: &mut State) {
        if let Some(connection) = &mut state.current {
            // A watch over all shards has one window, of which each shard gets a part.
            let shards = state.destination.shard_map.as_ref().map_or(1, |map| map.cores.len());
            let window_bytes = self.options.watch_window_bytes.div_ceil(shards);
            let window_bytes = i64::try_from(window_bytes).unwrap_or(i64::MAX);
            connection.attach_watches(
                &mut state.watches,
                window_bytes,
                state.destination.may_find_voter(),
            );
        }
    }
}

impl State {
    fn cancel_watch(&mut self, (generation, id): (u64, u64)) {
        if let Some(connection) = self.connection(generation) {
            connection.watch_keys.remove(&id);
            connection.session.watch_cancel(id);
            connection.outgoing.notify_one();
        }
    }
}
