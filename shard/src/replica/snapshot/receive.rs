//! The receiving side of a snapshot: fetches another member's checkpoint (its store as written to
//! disk) into a temporary file.
//!
//! The receiver walks the sender's B+trees, and requests only the pages whose checksums differ from
//! those of its own pages. Each try at fetching a snapshot is called an *attempt*.
//!
//! Invariants:
//! - At most one attempt is in progress.
//! - During an attempt the local store keeps serving, but begins no checkpoint of its own. A local
//!   page that was found equal to the sender's is therefore not overwritten.
//! - The number of pages that have been requested but are not yet durable is bounded.
//! - An attempt times out if the sender is slow, but not if the local disk is.
//! - The next attempt reuses the pages that a failed attempt fetched, unless the process has
//!   restarted.
//! - Raft learns of the snapshot only when all its pages, and the manifest that lists them, are
//!   durable.

use bytes::Bytes;
use engine::engine::Engine;
use engine::page::checkpoint::PageBytes;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::snapshot::RunRequest;
use engine::snapshot::manifest::Manifest;
use engine::snapshot::sink::{Sink, SinkError};
use engine::wal::record::EntryId;
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use raft::{Body, Configuration, Index, Message, RaftNode, ReplicaId, Role, Snapshot, Term};
use serde_json::json;

use super::reader::RunReader;
use super::staging::Staging;
use crate::effect::{Effect, Effects, PageReader};
use crate::ids::ConnectionId;
use crate::log_fields::hex_id;
use crate::peers::GroupPeers;
use crate::replica::checkpoint::Checkpoints;
use crate::replica::repair::opening::Opening;
use crate::replica::repair::{Repair, reseed};
use crate::replica::state::context::Context;
use crate::replica::state::counters::PendingCounters;
use crate::replica::state::members::Members;
use crate::replica::state::step::Step;
use crate::replica::state::store_state::StoreState;

/// The most pages in one request, or in one batch of lookups in the local store.
const REQUEST_PAGES_MAX: u32 = 32;
/// The most outstanding requests.
const REQUESTS_MAX: usize = 16;
/// No further request is sent while this many pages are outstanding. With the largest run on top they
/// still fit the sender's bulk lane.
const OUTSTANDING_PAGES_MAX: u32 = 1_024;
/// The most links that one step of the walk examines.
const WALK_LINKS_MAX: usize = 4_096;
/// An attempt without progress for this long is given up.
const SILENCE_US: u64 = 5_000_000;
/// The delay after an attempt that filled the disk. The next one fetches everything again.
const OUT_OF_SPACE_US: u64 = 60_000_000;

const CONNECTION_FULL: &str = "the connection's send buffer is full";

#[derive(Debug, Default)]
pub(crate) struct Receiver {
    /// A leader's offer that has not been acted on: the leader, and the snapshot's last index.
    offer: Option<(u64, u64)>,
    /// The member whose store is to replace this one, which cannot be repaired.
    store_source: Option<u64>,
    /// The member that was last chosen in rotation.
    last_source: u64,
    /// A member that lacked pages of its own checkpoint. The next attempt avoids it.
    lacking: Option<u64>,
    attempt: Option<Box<Attempt>>,
    sink: Sink,
    /// Looks for the sender's pages in the local store.
    lookups: RunReader<()>,
    staging: Staging,
    last_request: u64,
    is_out_of_space: bool,
    /// No attempt begins before this time.
    next_us: u64,
}

#[derive(Debug)]
struct Attempt {
    from: u64,
    connection: Option<ConnectionId>,
    phase: Phase,
    /// It is for a corrupt store rather than for a log that lags.
    replaces_store: bool,
    progress_us: u64,
    /// The first sync. When it completes, all earlier writes to the page file have completed too.
    barrier: Option<u64>,
    last: EntryId,
    configuration: Configuration,
    /// The outstanding requests, each with its sequence number and its count of pages.
    requests: Vec<(u64, u32)>,
    pages_received: u64,
    started_us: u64,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for the connection, or for the sender's meta page.
    Connecting,
    Fetching,
    /// Everything is written, and the sync with this number makes it durable.
    Syncing {
        number: u64,
        manifest: Box<Manifest>,
    },
    /// Everything is durable, and waits to be installed.
    Staged {
        manifest: Box<Manifest>,
    },
}

/// A snapshot that is ready to be installed.
pub(crate) struct Staged {
    pub from: u64,
    pub last: EntryId,
    pub replaces_store: bool,
}

impl Attempt {
    fn is_dialing(&self) -> bool {
        self.connection.is_none() && matches!(self.phase, Phase::Connecting)
    }

    /// Whether only the walk or the local disk keeps the attempt from going on.
    fn waits_for_itself(&self) -> bool {
        match self.phase {
            Phase::Fetching => self.requests.is_empty(),
            Phase::Syncing { .. } => true,
            Phase::Connecting | Phase::Staged { .. } => false,
        }
    }

    fn snapshot(&self) -> Snapshot {
        let last = raft::EntryId { index: Index(self.last.index), term: Term(self.last.term) };
        Snapshot { last, configuration: self.configuration.clone() }
    }
}

impl Receiver {
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.attempt.is_none() && self.offer.is_none() && self.store_source.is_none()
    }

    /// Whether the local pages must stay as they are.
    #[inline]
    pub fn holds_pages(&self) -> bool {
        self.attempt.is_some()
    }

    /// The memory of the table of received pages, and of the pages being read or written.
    pub fn size_bytes(&self) -> u64 {
        self.sink.size_bytes() + self.lookups.size_bytes() + self.staging.size_bytes()
    }

    /// Frees some of the memory of an earlier snapshot. Returns true if there is more.
    #[inline]
    pub fn free_some(&mut self) -> bool {
        self.sink.free_some()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        self.attempt.as_ref().map(|attempt| attempt.progress_us + SILENCE_US)
    }

    /// Whether this is the attempt's connection, or the dial for it.
    pub fn is_own(&self, member: u64, connection: Option<ConnectionId>) -> bool {
        let is_own = |attempt: &Attempt| {
            attempt.from == member && (attempt.is_dialing() || attempt.connection == connection)
        };
        self.attempt.as_deref().is_some_and(is_own)
    }

    /// Whether the snapshot's pages arrive on this connection.
    pub fn has(&self, connection: ConnectionId) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.connection == Some(connection))
    }

    /// A leader says that this member needs entries that it has discarded.
    pub fn on_offer(&mut self, store: &StoreState, leader: u64, snapshot: &Snapshot) {
        if self.attempt.is_none() && !store.is_installing() {
            self.offer = Some((leader, snapshot.last.index.0));
        }
    }

    /// Requests another member's store: the leader's if it is connected, or else each member's in turn.
    pub fn request_store(&mut self, cx: &Context) {
        match cx.leader().filter(|leader| cx.members.is_connected(*leader)) {
            Some(leader) => self.store_source = Some(leader),
            None => self.request_store_from(&cx.members.connected().collect::<Vec<_>>()),
        }
    }

    /// Requests the store of the next of `sources`, if there are any.
    pub fn request_store_from(&mut self, sources: &[u64]) {
        self.store_source = self.next_source(sources).or(self.store_source);
    }

    fn next_source(&mut self, sources: &[u64]) -> Option<u64> {
        self.last_source =
            *sources.iter().find(|source| self.last_source < **source).or(sources.first())?;
        Some(self.last_source)
    }

    /// Advances the attempt, or begins one. Returns the snapshot once it is staged.
    pub fn run(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) -> Option<Staged> {
        if self.is_out_of_space {
            self.end_out_of_space(cx, peers, fx);
            return None;
        }
        let Some(attempt) = &mut self.attempt else {
            self.begin_attempt(cx, checkpoints, peers, fx);
            return None;
        };
        if attempt.waits_for_itself() {
            attempt.progress_us = cx.step.now_us();
        }
        let Attempt { from, last, replaces_store, .. } = **attempt;
        let is_obsolete = match replaces_store {
            true => !is_store_needed(&cx.store, &cx.repair),
            false => last.index != 0 && last.index <= cx.raft.commit().0,
        };
        match attempt.phase {
            _ if attempt.progress_us + SILENCE_US <= cx.step.now_us() => {
                self.fail(cx, "the sender stopped responding", peers, fx);
            }
            _ if is_obsolete => self.drop_attempt(&mut cx.counters, peers, fx),
            Phase::Fetching if attempt.barrier.is_none() => self.fetch(cx, peers, fx),
            Phase::Staged { .. } => return Some(Staged { from, last, replaces_store }),
            Phase::Connecting | Phase::Fetching | Phase::Syncing { .. } => {}
        }
        None
    }

    fn begin_attempt(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let store_source = self
            .store_source
            .filter(|_| is_store_needed(&cx.store, &cx.repair))
            .map(|from| (from, 0));
        let Some((named, index)) = self.offer.or(store_source) else { return };
        let replaces_store = self.offer.is_none();
        // The page file's contents are known only when no write to it is in progress.
        if checkpoints.await_flight()
            || cx.repair.is_writing_pages()
            || cx.step.now_us() < self.next_us
        {
            return;
        }
        (self.offer, self.store_source) = (None, None);
        let from = self.choose_source(&cx.members, &cx.store, named);
        let is_obsolete = index <= cx.raft.commit().0 && !replaces_store;
        if cx.store.is_installing() || is_obsolete || !peers.dial_for_snapshot(from, fx) {
            return;
        }
        checkpoints.space.stop();
        self.sink.forget_local();
        cx.counters.on_receive_begun(from, cx.step.now_us());
        self.attempt = Some(Box::new(Attempt {
            from,
            connection: None,
            phase: Phase::Connecting,
            replaces_store,
            progress_us: cx.step.now_us(),
            barrier: Some(self.staging.sync(fx)),
            last: EntryId::default(),
            configuration: Configuration::default(),
            requests: Vec::new(),
            pages_received: 0,
            started_us: cx.step.now_us(),
        }));
        fx.info("fetching a snapshot from another member", vec![("from", hex_id(from))]);
    }

    /// Returns `named`, unless it lacked pages last time and there is another trusted member.
    fn choose_source(&mut self, members: &Members, store: &StoreState, named: u64) -> u64 {
        if self.lacking.take() != Some(named) {
            return named;
        }
        let is_trusted = |id: u64| store.outage().is_none_or(|outage| outage.trusts(id));
        let others: Vec<u64> =
            members.connected().filter(|id| *id != named && is_trusted(*id)).collect();
        self.next_source(&others).unwrap_or(named)
    }

    /// A snapshot connection is open. One that the other member dialed is for the sender's side.
    #[cold]
    #[inline(never)]
    pub fn on_opened(
        &mut self,
        cx: &mut Context,
        member: u64,
        connection: ConnectionId,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if !peers.is_dialed(connection) {
            return;
        }
        let Some(attempt) =
            self.attempt.as_mut().filter(|attempt| attempt.from == member && attempt.is_dialing())
        else {
            // The attempt ended before its dial did.
            return peers.close(connection, fx);
        };
        attempt.connection = Some(connection);
        attempt.progress_us = cx.step.now_us();
        if peers.send_on(connection, &PeerMessage::MetaRequest).is_err() {
            self.fail(cx, CONNECTION_FULL, peers, fx);
        }
    }

    /// The attempt's connection has closed.
    #[cold]
    #[inline(never)]
    pub fn on_closed(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let attempt = self.attempt.as_mut().expect("the caller checked");
        attempt.connection = None;
        if matches!(attempt.phase, Phase::Connecting | Phase::Fetching) {
            self.fail(cx, "the connection closed", peers, fx);
        }
    }

    /// The sender names its newest checkpoint, and sends its meta page.
    #[cold]
    #[inline(never)]
    pub fn on_meta(
        &mut self,
        cx: &mut Context,
        connection: ConnectionId,
        Snapshot { last, configuration }: Snapshot,
        page: &Bytes,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let Some(attempt) = &mut self.attempt else { return };
        if attempt.connection != Some(connection) || !matches!(attempt.phase, Phase::Connecting) {
            return;
        }
        if last.index <= cx.raft.commit() && !attempt.replaces_store {
            return self.drop_attempt(&mut cx.counters, peers, fx);
        }
        if last.index.0 <= attempt.last.index {
            self.lacking = Some(attempt.from);
            return self.fail(cx, "the sender lacks pages of its own checkpoint", peers, fx);
        }
        if cx.is_out_of_raft() && !reseed::can_continue_from(&cx.store, &cx.repair, last) {
            return self.fail(
                cx,
                "the snapshot does not cover what the local log has lost",
                peers,
                fx,
            );
        }
        // An installed checkpoint counts even if it could not be opened yet.
        let installed = cx.durable.newest_meta().map_or(0, |meta| meta.interval);
        let opened = cx.engine.store().durable_interval().max(installed);
        let own_interval = cx.store.opening().map_or(opened, Opening::interval);
        // In a corrupt store, an equal branch page does not prove that the pages below it are intact.
        let trusted_interval = if attempt.replaces_store { 0 } else { own_interval };
        let targeted = self.sink.set_target(page, cx.config.group, trusted_interval);
        let meta = self.sink.meta().filter(|meta| meta.applied_index == last.index.0);
        let (Ok(()), Some(meta), false) = (targeted, meta, configuration.voters.is_empty()) else {
            return self.fail(cx, "the sender's checkpoint is invalid", peers, fx);
        };
        if meta.interval <= own_interval || !cx.store.accepts_snapshot(last.index.0) {
            return self.fail(cx, "the sender's checkpoint is no newer", peers, fx);
        }
        attempt.progress_us = cx.step.now_us();
        attempt.last = EntryId { index: last.index.0, term: last.term.0 };
        attempt.configuration = configuration;
        attempt.requests.clear();
        attempt.phase = Phase::Fetching;
        self.lookups.drop_if(|()| true);
    }

    /// Requested pages have arrived.
    #[cold]
    #[inline(never)]
    pub fn on_pages(
        &mut self,
        cx: &mut Context,
        connection: ConnectionId,
        sequence: u64,
        pages: &[PageRun],
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let attempt = self.attempt.as_mut().expect("the caller checked");
        // A response to a request for an earlier checkpoint is ignored.
        let Some(slot) = attempt.requests.iter().position(|(known, _)| *known == sequence) else {
            return;
        };
        attempt.requests.swap_remove(slot);
        attempt.progress_us = cx.step.now_us();
        let (mut accepted, mut verdict) = (Vec::new(), Ok(()));
        for (first, bytes) in pages.iter().filter_map(|run| Some((run.first, run.bytes.as_ref()?)))
        {
            verdict = self.sink.receive(first, bytes);
            if verdict.is_err() {
                break;
            }
            attempt.pages_received += (bytes.len() / PAGE_SIZE_BYTES) as u64;
            accepted.push((first.0, &bytes[..]));
        }
        self.staging.write_runs(accepted, fx);
        if let Err(error) = verdict {
            return self.fail(cx, &format!("the received pages are invalid: {error}"), peers, fx);
        }
        if pages.iter().any(|run| run.bytes.is_none()) {
            // The sender has reused those pages, so the attempt moves on to its newest checkpoint.
            attempt.phase = Phase::Connecting;
            attempt.requests.clear();
            if peers.send_on(connection, &PeerMessage::MetaRequest).is_err() {
                self.fail(cx, CONNECTION_FULL, peers, fx);
            }
        }
    }

    /// A read of the local store has ended.
    pub fn on_read(&mut self, number: u64, bytes: Option<PageBytes>) {
        self.lookups.on_read(number, bytes);
    }

    /// A sync of the staging file has completed.
    pub fn on_synced(&mut self, number: u64, now_us: u64) {
        self.staging.on_sync_ended(number);
        let Some(attempt) = &mut self.attempt else { return };
        attempt.progress_us = now_us;
        attempt.barrier.take_if(|awaited| *awaited == number);
        attempt.phase = match std::mem::replace(&mut attempt.phase, Phase::Connecting) {
            Phase::Syncing { number: last, manifest } if last == number => {
                Phase::Staged { manifest }
            }
            other => other,
        };
    }

    /// A sync has reported that the disk had no space for an earlier write.
    #[cold]
    #[inline(never)]
    pub fn on_out_of_space(&mut self, number: u64) {
        self.staging.on_sync_ended(number);
        if let Some(attempt) = &self.attempt {
            // A sync before the attempt's first one belongs to an earlier attempt.
            self.is_out_of_space = attempt.barrier.is_none_or(|awaited| awaited <= number);
        }
    }

    /// Gives up the snapshot and its disk space. The member goes on voting.
    fn end_out_of_space(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        self.is_out_of_space = false;
        self.next_us = cx.step.now_us() + OUT_OF_SPACE_US;
        let message =
            "the disk has no space for a snapshot; free some, or this member cannot catch up";
        fx.warn(message, vec![("next-attempt-in-ms", json!(OUT_OF_SPACE_US / 1_000))]);
        self.fail(cx, "the disk is full", peers, fx);
        self.discard_staging(fx);
    }

    /// Walks further, and requests the missing pages.
    fn fetch(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        if let Err(error) =
            self.sink.walk(WALK_LINKS_MAX).and_then(|()| self.look_up(&cx.engine, &mut cx.step, fx))
        {
            return self.fail_invalid(cx, error, peers, fx);
        }
        self.staging.sync_if_due(fx);
        let attempt = self.attempt.as_mut().expect("the caller checked");
        let Some(connection) = attempt.connection else { return };
        while attempt.requests.len() < REQUESTS_MAX
            && attempt.requests.iter().map(|(_, pages)| pages).sum::<u32>() < OUTSTANDING_PAGES_MAX
            && self.staging.has_capacity()
        {
            let runs = self.sink.take_requests(REQUEST_PAGES_MAX);
            if runs.is_empty() {
                break;
            }
            let to_message = |run: &RunRequest| PageRunRequest {
                first: run.first,
                count: run.count,
                checksum: run.checksum,
            };
            self.last_request += 1;
            let (sequence, pages) = (self.last_request, runs.iter().map(to_message).collect());
            if peers.send_on(connection, &PeerMessage::PageRequest { sequence, pages }).is_err() {
                return self.fail(cx, CONNECTION_FULL, peers, fx);
            }
            attempt.requests.push((sequence, runs.iter().map(|run| run.count).sum()));
        }
        cx.step.run_again_if(self.sink.can_walk());
        if self.sink.is_complete() {
            self.finish_staging(cx.step.now_us(), peers, fx);
        }
    }

    /// Begins the lookups that the walk has asked for, and reports those that have ended.
    fn look_up(
        &mut self,
        engine: &Engine,
        step: &mut Step,
        fx: &mut Effects,
    ) -> Result<(), SinkError> {
        let store = engine.store();
        while self.lookups.has_capacity() {
            let runs = self.sink.take_lookups(REQUEST_PAGES_MAX);
            if runs.is_empty() {
                break;
            }
            self.lookups.submit((), runs.into_iter(), store, &[]);
        }
        self.lookups.run(PageReader::Receiver, store, &[], fx);
        while let Some(((), runs)) = self.lookups.take_complete() {
            step.run_again();
            for (run, bytes) in runs {
                self.sink.on_lookup(run, bytes.as_deref())?;
            }
        }
        Ok(())
    }

    /// All pages have arrived. Writes the manifest after them, and syncs the file.
    fn finish_staging(&mut self, now_us: u64, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let runs = self.sink.runs();
        let attempt = self.attempt.as_mut().expect("the caller checked");
        let meta_page = self.sink.meta_page().expect("a complete walk has a target").to_vec();
        let manifest = Box::new(Manifest { last: attempt.last, meta_page, runs });
        for (first, bytes) in manifest.encode() {
            self.staging.write(first, bytes, fx);
        }
        // Once the WAL records the install there is no way back, so the space is checked now.
        let checkpoint_pages = Some(manifest.meta().page_count);
        fx.push(Effect::CheckInstallSpace { runs: manifest.runs.clone(), checkpoint_pages });
        attempt.phase = Phase::Syncing { number: self.staging.sync(fx), manifest };
        let fields = vec![
            ("pages", json!(attempt.pages_received)),
            ("index", json!(attempt.last.index)),
            ("took-ms", json!((now_us - attempt.started_us) / 1_000)),
        ];
        fx.info("fetched a snapshot", fields);
        if let Some(connection) = attempt.connection.take() {
            peers.close(connection, fx);
        }
    }

    /// Gives Raft the staged snapshot in the name of the current leader, whichever member sent it.
    pub fn offer_to_raft(&mut self, cx: &mut Context) {
        let (soft, own) = (cx.raft.soft_state(), ReplicaId(cx.config.member_id));
        let Some(leader) =
            soft.leader.filter(|leader| soft.role == Role::Follower && *leader != own)
        else {
            return;
        };
        let attempt = self.attempt.as_mut().expect("a snapshot is staged");
        attempt.progress_us = cx.step.now_us();
        let body = Body::Snapshot { snapshot: attempt.snapshot() };
        // A member must not lead with a store that is being replaced.
        cx.disk.report(&mut cx.raft, true);
        if cx.raft.step(Message { from: leader, to: own, term: soft.term, body }).is_err() {
            // It contradicts this member's log. A later checkpoint may not.
            cx.counters.on_receive_failed();
            self.attempt = None;
            self.sink.clear();
        }
    }

    /// Drops a staged snapshot that Raft did not take, because the log has caught up with it.
    #[cold]
    #[inline(never)]
    pub fn drop_if_obsolete(
        &mut self,
        raft: &RaftNode,
        counters: &mut PendingCounters,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self
            .staged()
            .is_some_and(|staged| !staged.replaces_store && staged.last.index <= raft.commit().0)
        {
            self.drop_attempt(counters, peers, fx);
        }
    }

    pub fn staged(&self) -> Option<Staged> {
        let attempt = self
            .attempt
            .as_ref()
            .filter(|attempt| matches!(attempt.phase, Phase::Staged { .. }))?;
        let Attempt { from, last, replaces_store, .. } = **attempt;
        Some(Staged { from, last, replaces_store })
    }

    /// Ends the attempt, and returns its snapshot for the install.
    pub fn take_staged(&mut self) -> (Box<Manifest>, Snapshot) {
        let attempt = self.attempt.take().expect("a snapshot is staged");
        self.sink.clear();
        let snapshot = attempt.snapshot();
        let Phase::Staged { manifest } = attempt.phase else {
            unreachable!("a snapshot is staged")
        };
        (manifest, snapshot)
    }

    /// Deletes what an earlier attempt left in the staging file.
    pub fn discard_staging(&mut self, fx: &mut Effects) {
        assert!(self.attempt.is_none());
        if self.staging.discard(fx) {
            self.sink.clear();
        }
    }

    pub fn on_staging_discarded(&mut self) {
        self.staging.on_discarded();
        self.sink.clear();
    }

    /// Ends an attempt whose snapshot is no longer needed.
    fn drop_attempt(
        &mut self,
        counters: &mut PendingCounters,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        counters.on_receive_dropped();
        self.close(peers, fx);
        self.sink.clear();
        self.staging.discard(fx);
    }

    /// Ends an attempt whose pages do not form a checkpoint. None of them is kept.
    fn fail_invalid(
        &mut self,
        cx: &mut Context,
        error: SinkError,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.fail(cx, &format!("the received pages are invalid: {error}"), peers, fx);
        self.sink.clear();
    }

    /// Ends a failed attempt. The leader notices, and offers a snapshot again.
    fn fail(&mut self, cx: &mut Context, why: &str, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let Some(attempt) = &self.attempt else { return };
        let fields = vec![
            ("from", hex_id(attempt.from)),
            ("pages", json!(attempt.pages_received)),
            ("reason", json!(why)),
        ];
        cx.counters.on_receive_failed();
        fx.info("fetching a snapshot was interrupted; it will be retried", fields);
        self.close(peers, fx);
    }

    fn close(&mut self, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        self.lookups.drop_if(|()| true);
        if let Some(connection) = self.attempt.take().and_then(|attempt| attempt.connection) {
            peers.close(connection, fx);
        }
    }
}

/// Whether the local store, or the start, lacks something that another member's store would supply.
fn is_store_needed(store: &StoreState, repair: &Repair) -> bool {
    store.replay().is_some() || store.opening().is_some() || repair.is_fetching_entries()
}
