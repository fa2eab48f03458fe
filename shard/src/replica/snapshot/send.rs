//! State transfer, the sender's side: pages of durable checkpoints for members that lag.
//!
//! Invariants: what is sent has the content that was asked for, or is said to be gone; pages leave
//! at a rate, so that the group's own work goes on beside it; what waits to be answered is bounded,
//! and a transfer that asks for more than that is cut off; a transfer of which nothing is heard for a
//! while is over for Raft, which then looks again at what the member lacks.
//! Source: storage.md, State transfer; the contract in raft/src/lib.rs.

use std::collections::{BTreeMap, VecDeque};

use api::Command;
use bytes::Bytes;
use engine::page::map::PageMap;
use engine::snapshot::{RunRequest, source};
use net::peer::{PageRun, PageRunRequest, PeerMessage};
use raft::{EntryId, Index, Message, ReplicaId, SnapshotOutcome, Term};

use crate::effect::{Effects, LogLevel};
use crate::input::ConnectionId;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::replica::write::pending::Waiter;

/// A transfer of which nothing was heard for so long is over.
const SILENCE_US: u64 = 3_000_000;
/// After its connection ended it is over this much later: the receiver may just be done.
const CLOSED_US: u64 = 200_000;
/// Pages sent for each millisecond that passed, to all receivers together: 64 MB/s. Puts beside it
/// are what bounds it (bench/stream): more makes them wait for the core, and for the disk if the
/// receiver has the same one.
const PAGES_PER_MS: u64 = 16;
/// At most so many where clients replace pages quickly: a state that changes as fast as it is sent never arrives.
const PAGES_PER_MS_MAX: u64 = 32;
/// Pages that one step may send, however long ago the last one was.
const PAGES_PER_STEP_MAX: u64 = 32;
/// Requests that wait for their answer, of all who ask; a transfer that adds another is closed.
const REQUESTS_MAX: usize = 64;
/// Pages that one request may ask for.
const REQUEST_PAGES_MAX: u64 = engine::page::limits::RUN_PAGES_MAX as u64;

/// Transfers to others.
#[derive(Debug, Default)]
pub(crate) struct Sending {
    /// Members that Raft waits for, and until when.
    awaited: BTreeMap<u64, u64>,
    requests: VecDeque<Request>,
    paced_us: u64,
}

#[derive(Debug)]
struct Request {
    connection: ConnectionId,
    sequence: u64,
    pages: Vec<PageRunRequest>,
}

impl Sending {
    /// Whether nobody is sent anything.
    fn is_idle(&self) -> bool {
        self.awaited.is_empty() && self.requests.is_empty()
    }

    /// When something is to be done next.
    pub fn next_wake_us(&self) -> Option<u64> {
        if self.is_idle() { None } else { self.due_us() }
    }

    #[cold]
    #[inline(never)]
    fn due_us(&self) -> Option<u64> {
        let pages_us = (!self.requests.is_empty()).then_some(self.paced_us + 1_000);
        self.awaited.values().copied().chain(pages_us).min()
    }

    fn on_heard(&mut self, member: u64, now_us: u64) {
        if let Some(until_us) = self.awaited.get_mut(&member) {
            *until_us = now_us + SILENCE_US;
        }
    }
}

impl<M: PageMap> Replica<M> {
    /// Raft wants a member to have the newest checkpoint: it is told so and fetches it.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_snapshot_wanted(&mut self, message: Message, peers: &mut Peers) {
        let to = message.to;
        match peers.send(to.0, &PeerMessage::Raft(message)) {
            Ok(()) => {
                self.sending.awaited.insert(to.0, self.now_us + SILENCE_US);
            }
            Err(_) => self.raft.report_snapshot(to, SnapshotOutcome::Failed),
        }
    }

    /// A receiver asks which checkpoint there is.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_meta_request(
        &mut self,
        member: u64,
        connection: ConnectionId,
        peers: &mut Peers,
        fx: &mut Effects,
    ) {
        self.sending.on_heard(member, self.now_us);
        let is_diverged = self.outage.as_ref().is_some_and(|outage| outage.is_diverged());
        let Some((last, configuration, meta)) = self.checkpoint.newest().filter(|_| !is_diverged)
        else {
            return peers.close(connection, fx);
        };
        let last = EntryId { index: Index(last.index), term: Term(last.term) };
        let (configuration, meta) = (configuration.clone(), Bytes::copy_from_slice(meta));
        let message = PeerMessage::Meta { last, configuration, meta };
        if peers.send_on(connection, &message).is_err() {
            peers.close(connection, fx);
        }
    }

    /// A receiver asks for pages: they are sent when it is their turn.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_page_request(
        &mut self,
        member: u64,
        connection: ConnectionId,
        sequence: u64,
        pages: Vec<PageRunRequest>,
        peers: &mut Peers,
        fx: &mut Effects,
    ) {
        self.sending.on_heard(member, self.now_us);
        let count: u64 = pages.iter().map(|run| u64::from(run.count)).sum();
        let is_full = REQUESTS_MAX <= self.sending.requests.len();
        if is_full && !peers.is_snapshot_link(connection) {
            // Raft speaks here as well. Who repairs a page asks again, and another member first.
            return;
        }
        if is_full || REQUEST_PAGES_MAX < count {
            return peers.close(connection, fx);
        }
        let index = self.checkpoint.durable().index;
        self.figures.on_pages_requested(member, index, self.now_us);
        self.announce(&pages);
        self.sending.requests.push_back(Request { connection, sequence, pages });
    }

    /// What waits for its turn is fetched from the disk meanwhile, not when it is read: who reads a
    /// page that is not in memory holds up everything else of this core.
    fn announce(&self, pages: &[PageRunRequest]) {
        let map = self.engine.store().map();
        let mut rest = pages.iter().map(|run| (run.first.0, u64::from(run.count))).peekable();
        while let Some((first, mut count)) = rest.next() {
            while let Some((_, more)) =
                rest.next_if(|(next, _)| Some(*next) == first.checked_add(count))
            {
                count = count.saturating_add(more);
            }
            map.will_need(engine::page::map::PageNumber(first), count);
        }
    }

    /// A connection for transfers ended, and it was not this member that received by it.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_sending_closed(&mut self, member: u64, connection: Option<ConnectionId>) {
        self.sending.requests.retain(|request| Some(request.connection) != connection);
        if let Some(until_us) = self.sending.awaited.get_mut(&member) {
            *until_us = (self.now_us + CLOSED_US).min(*until_us);
        }
    }

    /// Answers requests at the rate that is allowed, and gives up transfers that went silent.
    pub(crate) fn run_sending(&mut self, peers: &mut Peers, fx: &mut Effects) {
        if self.sending.is_idle() {
            self.sending.paced_us = self.now_us;
        } else {
            self.send_on(peers, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn send_on(&mut self, peers: &mut Peers, fx: &mut Effects) {
        let now_us = self.now_us;
        let raft = &mut self.raft;
        self.sending.awaited.retain(|member, until_us| {
            let is_over = *until_us <= now_us;
            if is_over {
                raft.report_snapshot(ReplicaId(*member), SnapshotOutcome::Failed);
            }
            !is_over
        });
        if self.sending.requests.is_empty() || self.is_installing() {
            self.sending.paced_us = now_us;
            return;
        }
        let elapsed_ms = now_us.saturating_sub(self.sending.paced_us) / 1_000;
        if elapsed_ms == 0 {
            return;
        }
        let changed = self.checkpoint.changed_pages_per_ms();
        let pages_per_ms = (2 * changed).clamp(PAGES_PER_MS, PAGES_PER_MS_MAX);
        let pages_allowed = (elapsed_ms * pages_per_ms).min(PAGES_PER_STEP_MAX);
        let mut pages_sent = 0;
        while pages_sent < pages_allowed
            && let Some(request) = self.sending.requests.pop_front()
        {
            let count: u64 = request.pages.iter().map(|run| u64::from(run.count)).sum();
            pages_sent += count.max(1);
            self.answer_pages(request, peers, fx);
        }
        // A request is answered whole: what that was too much is waited for.
        let pages_owed = pages_sent.saturating_sub(pages_allowed);
        self.sending.paced_us = now_us + pages_owed * 1_000 / pages_per_ms;
    }

    fn answer_pages(&mut self, request: Request, peers: &mut Peers, fx: &mut Effects) {
        let Request { connection, sequence, pages } = request;
        let map = self.engine.store().map();
        let in_flight = self.checkpoint.pages_in_flight();
        let answered = pages.iter().map(|run| {
            let wanted = RunRequest { first: run.first, count: run.count, checksum: run.checksum };
            let bytes = source::read(map, &wanted, in_flight).map(Bytes::from);
            PageRun { first: run.first, bytes }
        });
        let message = PeerMessage::Pages { sequence, pages: answered.collect() };
        if peers.send_on(connection, &message).is_err() {
            // It does not take what it asked for: it begins again when it does.
            peers.close(connection, fx);
        }
    }

    /// A leader whose log does not go back to its checkpoint cannot help who lags: it makes another
    /// checkpoint. So does one that has none while a newborn member waits for it.
    pub(crate) fn checkpoint_for_others(&mut self, fx: &mut Effects) {
        if self.checkpoint.serves_newborn() || self.raft.configuration().members_count() <= 1 {
            return;
        }
        let needed = self.checkpoint.log_dropped_to().max(1);
        let lags = |peer: &raft::PeerStatus| peer.is_recently_active && peer.matched.0 < needed;
        if !self.raft.status().peers.iter().any(lags)
            || self.checkpoint.awaits_flight()
            || self.background.is_own_pending()
        {
            return;
        }
        let is_proposed = self.propose_own(&Command::Checkpoint, Waiter::Background);
        self.background.set_own_pending(is_proposed);
        if is_proposed {
            let message = "a checkpoint is made for a member that lags".to_string();
            fx.log(LogLevel::Info, message, Vec::new());
        }
    }
}
