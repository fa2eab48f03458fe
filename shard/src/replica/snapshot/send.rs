//! Sends pages of this member's on-disk store to members that are fetching a snapshot or repairing
//! a corrupt page.
//!
//! Invariants:
//! - A request names each page together with its expected checksum. If the local page has a
//!   different checksum, the response says that the page is gone.
//! - Pages are sent at a bounded rate, so that replication and client requests continue.
//! - Page requests wait in a bounded queue, and are dropped when the queue is full. The others get
//!   their responses in order.
//! - If a follower stops fetching its snapshot, the snapshot is reported to Raft as failed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use engine::engine::Engine;
use engine::page::checkpoint::PageBytes;
use engine::snapshot::RunRequest;
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use raft::{EntryId, Index, Message, RaftNode, ReplicaId, SnapshotOutcome, Term};

use super::reader::RunReader;
use crate::effect::{Effects, PageReader};
use crate::ids::ConnectionId;
use crate::peers::GroupPeers;
use crate::replica::checkpoint::Checkpoints;
use crate::replica::checkpoint::schedule::Schedule;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;

/// A snapshot has failed if its receiver is silent for this long.
const SILENCE_US: u64 = 3_000_000;
/// The same limit after the connection has closed, which the receiver also does when it has finished.
const CLOSED_US: u64 = 200_000;
/// The pages sent per millisecond to all receivers together: 64 MB/s. At a higher rate, puts wait for
/// the core.
const PAGES_PER_MS: u64 = 16;
/// The rate rises to this while clients change pages quickly. A snapshot of a store that changes as
/// fast as it is sent would never complete.
const PAGES_PER_MS_MAX: u64 = 32;
/// The rate while no client writes: 256 MB/s. Clients' reads go before these at the disk.
const PAGES_PER_MS_IDLE: u64 = 64;
/// The most requests that have no response yet, from all members together.
const REQUESTS_MAX: usize = 64;
/// The most pages in one request.
const REQUEST_PAGES_MAX: u64 = engine::page::limits::RUN_PAGES_MAX as u64;

#[derive(Debug, Default)]
pub(crate) struct Sender {
    /// The members whose snapshots Raft waits for, each with its deadline.
    awaited: BTreeMap<u64, u64>,
    /// The requests that wait for their turn, each with its member.
    requests: VecDeque<(u64, Request)>,
    /// The requests whose pages are being read.
    reader: RunReader<(u64, Request)>,
    /// The time up to which the rate is used up.
    paced_us: u64,
}

#[derive(Debug)]
pub(crate) struct Request {
    pub connection: ConnectionId,
    pub sequence: u64,
    pub pages: Vec<PageRunRequest>,
}

impl Request {
    fn page_count(&self) -> u64 {
        self.pages.iter().map(|run| u64::from(run.count)).sum()
    }
}

impl Sender {
    #[inline]
    fn is_idle(&self) -> bool {
        self.awaited.is_empty() && self.requests.is_empty() && self.reader.len() == 0
    }

    /// The memory of the pages that are being read.
    pub fn size_bytes(&self) -> u64 {
        self.reader.size_bytes()
    }

    #[inline]
    pub fn next_wake_us(&self) -> Option<u64> {
        if self.is_idle() { None } else { self.due_us() }
    }

    #[cold]
    #[inline(never)]
    fn due_us(&self) -> Option<u64> {
        let can_begin = !self.requests.is_empty() && self.reader.has_capacity();
        let pages_us = can_begin.then_some(self.paced_us + 1_000);
        self.awaited.values().copied().chain(pages_us).min()
    }

    fn on_activity(&mut self, member: u64, now_us: u64) {
        if let Some(until_us) = self.awaited.get_mut(&member) {
            *until_us = now_us + SILENCE_US;
        }
    }

    /// Sends Raft's snapshot message. It carries no pages: the follower fetches them.
    #[cold]
    #[inline(never)]
    pub fn offer(
        &mut self,
        raft: &mut RaftNode,
        now_us: u64,
        message: Message,
        peers: &mut GroupPeers<'_>,
    ) {
        let to = message.to;
        match peers.send(to.0, &PeerMessage::Raft(message)) {
            Ok(()) => {
                self.awaited.insert(to.0, now_us + SILENCE_US);
            }
            Err(_) => raft.report_snapshot(to, SnapshotOutcome::Failed),
        }
    }

    /// Sends a receiver the newest checkpoint's meta page, unless this store has diverged.
    #[cold]
    #[inline(never)]
    pub fn on_meta_request(
        &mut self,
        cx: &mut Context,
        member: u64,
        connection: ConnectionId,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.on_activity(member, cx.step.now_us());
        let is_diverged = cx.store.outage().is_some_and(|outage| outage.is_diverged());
        let Some((last, configuration, meta)) = cx.durable.newest().filter(|_| !is_diverged) else {
            return peers.close(connection, fx);
        };
        let last = EntryId { index: Index(last.index), term: Term(last.term) };
        let (configuration, meta) = (configuration.clone(), Bytes::copy_from_slice(meta));
        if peers.send_on(connection, &PeerMessage::Meta { last, configuration, meta }).is_err() {
            peers.close(connection, fx);
        }
        cx.raft.report_snapshot_renewed(ReplicaId(member));
    }

    /// Queues a request for pages.
    ///
    /// If the queue is full, the request is dropped. If its connection is used only for a snapshot,
    /// that connection is also closed.
    #[cold]
    #[inline(never)]
    pub fn on_page_request(
        &mut self,
        cx: &mut Context,
        member: u64,
        request: Request,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.on_activity(member, cx.step.now_us());
        let is_full = REQUESTS_MAX <= self.requests.len() + self.reader.len();
        if is_full && !peers.is_snapshot_link(request.connection) {
            // Raft uses this connection too. A member that repairs a page will repeat its request.
            return;
        }
        if is_full || REQUEST_PAGES_MAX < request.page_count() {
            return peers.close(request.connection, fx);
        }
        cx.counters.on_pages_requested(member, cx.durable.last().index, cx.step.now_us());
        self.requests.push_back((member, request));
    }

    /// A read of requested pages has ended.
    pub fn on_read(&mut self, number: u64, bytes: Option<PageBytes>) {
        self.reader.on_read(number, bytes);
    }

    /// A snapshot connection that the other member had dialed has closed.
    #[cold]
    #[inline(never)]
    pub fn on_closed(&mut self, member: u64, connection: Option<ConnectionId>, now_us: u64) {
        self.requests.retain(|(_, request)| Some(request.connection) != connection);
        self.reader.drop_if(|(_, request)| Some(request.connection) == connection);
        if let Some(until_us) = self.awaited.get_mut(&member) {
            *until_us = (now_us + CLOSED_US).min(*until_us);
        }
    }

    /// Serves requests at the allowed rate, and reports silent receivers to Raft.
    #[inline]
    pub fn run(
        &mut self,
        cx: &mut Context,
        checkpoints: &Checkpoints,
        schedule: &Schedule,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.is_idle() {
            self.paced_us = cx.step.now_us();
        } else {
            self.serve(cx, checkpoints, schedule, peers, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn serve(
        &mut self,
        cx: &mut Context,
        checkpoints: &Checkpoints,
        schedule: &Schedule,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let now_us = cx.step.now_us();
        self.awaited.retain(|member, until_us| {
            if *until_us <= now_us {
                cx.raft.report_snapshot(ReplicaId(*member), SnapshotOutcome::Failed);
            }
            now_us < *until_us
        });
        if cx.store.is_installing() {
            self.paced_us = now_us;
            return;
        }
        let pages_per_ms = match schedule.is_idle(now_us) {
            true => PAGES_PER_MS_IDLE,
            false => (2 * checkpoints.changed_pages_per_ms()).clamp(PAGES_PER_MS, PAGES_PER_MS_MAX),
        };
        let job = Job::SnapshotSend { pages_per_ms: pages_per_ms as u32 };
        let limits = (pages_per_ms, job.slice(&cx.step).into());
        self.begin_requests(&cx.engine, now_us, checkpoints, limits);
        self.reader.run(PageReader::Sender, cx.engine.store(), checkpoints.pages_in_flight(), fx);
        while let Some(((member, request), runs)) = self.reader.take_complete() {
            // The receiver was silent because it was waiting for this disk.
            self.on_activity(member, now_us);
            cx.step.on_job(job, runs.iter().map(|(run, _)| run.count).sum());
            let to_message = |(run, bytes): (RunRequest, _)| PageRun { first: run.first, bytes };
            let (sequence, pages) = (request.sequence, runs.into_iter().map(to_message).collect());
            if peers.send_on(request.connection, &PeerMessage::Pages { sequence, pages }).is_err() {
                // The receiver is not reading. It starts again when it is.
                peers.close(request.connection, fx);
            }
        }
    }

    /// Hands the reader as many requests as the rate allows.
    fn begin_requests(
        &mut self,
        engine: &Engine,
        now_us: u64,
        checkpoints: &Checkpoints,
        (pages_per_ms, pages_max): (u64, u64),
    ) {
        let elapsed_ms = now_us.saturating_sub(self.paced_us) / 1_000;
        if elapsed_ms == 0 || !self.reader.has_capacity() {
            return;
        }
        // A step stays short, however long ago the last one was.
        let pages_allowed = (elapsed_ms * pages_per_ms).min(pages_max);
        let mut pages_begun = 0;
        while pages_begun < pages_allowed
            && self.reader.has_capacity()
            && let Some((member, mut request)) = self.requests.pop_front()
        {
            pages_begun += request.page_count().max(1);
            let runs = std::mem::take(&mut request.pages).into_iter().map(|run| RunRequest {
                first: run.first,
                count: run.count,
                checksum: run.checksum,
            });
            let (store, writes) = (engine.store(), checkpoints.pages_in_flight());
            self.reader.submit((member, request), runs, store, writes);
        }
        // A request is served in full, and the excess is made up by a longer pause.
        let pages_owed = pages_begun.saturating_sub(pages_allowed);
        self.paced_us = now_us + pages_owed * 1_000 / pages_per_ms;
    }
}
