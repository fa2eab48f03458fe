//! Fills holes in this member's Raft log (entries lost to disk corruption) with entries from other
//! members.
//!
//! Two logs that have the same entry, by index and term, agree on everything before it. So a peer
//! can fill a hole if it has the entry that follows the hole. If the lost entries turn out never to
//! have been committed, this member instead replaces its entries after its last checkpoint with
//! those of the most up-to-date other voter.
//!
//! Invariants:
//! - Until the repair is durable, this member neither votes nor acknowledges entries.
//! - Members that are repairing their logs still send their intact entries to each other.
//!
//! Source: Raft thesis, section 3.5; docs/design/repair.md.

use std::collections::{BTreeMap, VecDeque};

use engine::wal::record::EntryId as WalEntryId;
use net::peer::PeerMessage;
use raft::{Entry, EntryId, EntryKind, Index, RaftNode, Restored};
use serde_json::json;

use super::Repair;
use super::reseed::LogView;
use crate::effect::Effects;
use crate::peers::GroupPeers;
use crate::replica::snapshot::receive::Receiver;
use crate::replica::start::RecoveredGroup;
use crate::replica::state::context::Context;
use crate::replica::state::members::Members;
use crate::wal::GroupWal;

/// Maximum size of the entries in one response, not counting the first entry.
pub(crate) const RESPONSE_SIZE_BYTES: usize = 1 << 20;
/// A request without a response is repeated after this long.
const RETRY_US: u64 = 500_000;
/// A stalled repair logs a warning this often.
const WARNING_INTERVAL_US: u64 = 10_000_000;
/// A sequence number that no request has.
const NO_REQUEST: u64 = 0;
/// After this long without progress, the member fetches a snapshot instead.
const STUCK_US: u64 = 3_000_000;

/// The state of a log repair.
#[derive(Debug)]
pub(crate) struct LogRepair {
    /// The state that Raft will start from. Its entries are those before the first hole.
    restored: Restored,
    raft_config: raft::Config,
    /// The intact entries after the first hole.
    rest: BTreeMap<u64, Entry>,
    /// The lost index ranges.
    holes: Vec<(u64, u64)>,
    /// The last entry of the log, even if it is lost.
    last: EntryId,
    /// The logs of the checkpoint's voters, and of any other member that has connected.
    peer_logs: BTreeMap<u64, PeerLog>,
    phase: Phase,
    next_sequence: u64,
    next_warning_us: u64,
    /// When the last new entry arrived, or a snapshot was last requested.
    progress_us: Option<u64>,
    has_progressed: bool,
}

/// The phase of a log repair.
#[derive(Debug)]
enum Phase {
    /// Searching for a peer whose log matches the entry after each hole.
    Fill,
    /// No peer's log matches, so all of the peers' entries after the checkpoint are being fetched.
    ///
    /// This phase begins only if every other voter has sent all the requested entries that it has,
    /// and the membership has not changed. A hole that no peer can fill then proves that the lost
    /// entries were never committed.
    Replace,
    /// The repaired entries are being written to the WAL.
    Write { raft: Box<RaftNode>, queue: VecDeque<Entry>, replaces: bool },
    /// The entries are written and wait for the sync.
    Sync { raft: Box<RaftNode> },
}

/// The part of a peer's log that has been received.
#[derive(Debug, Default)]
struct PeerLog {
    /// The peer is a voter in the checkpoint.
    is_voter: bool,
    entries: Vec<Entry>,
    /// The sequence number and time of the pending request.
    request: Option<(u64, u64)>,
    /// The whole range was received, or the peer's log ends within it.
    is_complete: bool,
}

impl LogRepair {
    /// Starts a repair of the holes after the checkpoint, if there are any. `restored` keeps the
    /// entries before the first hole.
    pub fn begin(
        restored: &mut Restored,
        raft_config: &raft::Config,
        missing: &[(u64, u64)],
        last: EntryId,
    ) -> Option<LogRepair> {
        let applied = restored.applied.index.0;
        let holes: Vec<(u64, u64)> = missing
            .iter()
            .filter(|(_, last)| applied < *last)
            .map(|(first, last)| ((*first).max(applied + 1), *last))
            .collect();
        if !missing.is_empty() {
            // Entries before the checkpoint are kept for lagging followers only if they are
            // contiguous.
            restored.entries.retain(|entry| applied < entry.index.0);
            restored.log_base = restored.applied;
        }
        let (first, _) = *holes.first()?;
        let entries = std::mem::take(&mut restored.entries);
        let (before, behind): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| entry.index.0 < first);
        restored.entries = before;
        let own = raft_config.id;
        let voters = restored.configuration.voters.iter().filter(|id| **id != own);
        Some(LogRepair {
            restored: restored.clone(),
            raft_config: raft_config.clone(),
            rest: behind.into_iter().map(|entry| (entry.index.0, entry)).collect(),
            holes,
            last,
            peer_logs: voters
                .map(|id| (id.0, PeerLog { is_voter: true, ..PeerLog::default() }))
                .collect(),
            phase: Phase::Fill,
            next_sequence: NO_REQUEST,
            next_warning_us: 0,
            progress_us: None,
            has_progressed: false,
        })
    }

    /// The index range to request from peers.
    fn range(&self) -> (u64, u64) {
        let (first, _) = self.holes[0];
        match self.phase {
            Phase::Replace => (self.restored.applied.index.0 + 1, self.last.index.0),
            _ => {
                let (_, last) = *self.holes.last().expect("there is a hole");
                (first, (last + 1).min(self.last.index.0))
            }
        }
    }

    /// The entry that a peer's log must contain for its entries to fill `hole`.
    /// This is the entry after the hole. For a hole at the end of the log, it is the last lost
    /// entry, whose index and term are still known.
    fn anchor(&self, hole: (u64, u64)) -> EntryId {
        self.rest.get(&(hole.1 + 1)).map_or(self.last, Entry::id)
    }

    /// The first index of the next request. It repeats the last received entry, because the peer
    /// may truncate its log between two responses. If that entry still matches, so do all earlier
    /// ones.
    fn next_of(&self, peer: &PeerLog) -> u64 {
        peer.entries.last().map_or(self.range().0, |entry| entry.index.0)
    }

    /// Handles a response. An unexpected or malformed one is dropped.
    fn on_entries(&mut self, member: u64, sequence: u64, entries: Vec<Entry>) {
        let (_, last) = self.range();
        let Some(peer) = self.peer_logs.get(&member) else { return };
        if peer.request.is_none_or(|(pending, _)| pending != sequence) {
            return;
        }
        let next = self.next_of(peer);
        let is_dense = entries.iter().zip(next..).all(|(entry, index)| entry.index.0 == index);
        let is_inside = entries.last().is_none_or(|entry| entry.index.0 <= last);
        let peer = self.peer_logs.get_mut(&member).expect("just looked at");
        let had = peer.entries.len();
        peer.request = None;
        if !is_dense || !is_inside {
            return;
        }
        let known = peer.entries.pop().map(|entry| entry.id());
        if known.is_some() && known != entries.first().map(Entry::id) {
            // The peer truncated its log, so fetch it again from the start.
            peer.entries.clear();
            return;
        }
        // A response without a new entry means that the peer's log ends here.
        peer.is_complete = entries.len() <= usize::from(known.is_some());
        peer.entries.extend(entries);
        peer.is_complete |= peer.entries.last().is_some_and(|entry| entry.index.0 == last);
        self.has_progressed |= had < peer.entries.len();
    }

    /// Returns the entries of all holes, once each hole has a matching peer log.
    fn fill(&mut self) -> Option<VecDeque<Entry>> {
        let (first, _) = self.range();
        let mut found = VecDeque::new();
        for hole in &self.holes {
            let anchor = self.anchor(*hole);
            let slot = (anchor.index.0 - first) as usize;
            let agrees = |peer: &&PeerLog| peer.entries.get(slot).map(Entry::id) == Some(anchor);
            let peer = self.peer_logs.values().find(agrees)?;
            let part = (hole.0 - first) as usize..=(hole.1 - first) as usize;
            found.extend(peer.entries[part].iter().cloned());
        }
        Some(found)
    }

    /// Discards what was received, and requests it again from every peer after a delay.
    fn restart(&mut self, phase: Phase, now_us: u64) {
        self.phase = phase;
        for peer in self.peer_logs.values_mut() {
            let is_voter = peer.is_voter;
            *peer = PeerLog { is_voter, request: Some((NO_REQUEST, now_us)), ..PeerLog::default() };
        }
    }

    /// Creates the Raft node from the repaired log, and starts writing the entries.
    fn begin_write(
        &mut self,
        queue: VecDeque<Entry>,
        replaces: bool,
        wal: &mut GroupWal<'_>,
        now_us: u64,
    ) {
        let mut restored = self.restored.clone();
        if replaces {
            restored.entries = queue.iter().cloned().collect();
        } else {
            let mut rest = self.rest.clone();
            rest.extend(queue.iter().map(|entry| (entry.index.0, entry.clone())));
            restored.entries.extend(rest.into_values());
        }
        let last_term = restored.entries.last().map_or(restored.applied.term, |last| last.term);
        let is_newer = restored.hard_state.term < last_term;
        if is_newer {
            (restored.hard_state.term, restored.hard_state.vote) = (last_term, None);
        }
        let hard_state = restored.hard_state;
        let Ok(raft) = RaftNode::new(self.raft_config.clone(), restored) else {
            // The received entries are inconsistent, so fetch them again.
            return self.restart(Phase::Fill, now_us);
        };
        if is_newer {
            wal.append_hard_state(hard_state);
        }
        if let (true, Some(first), Some(last)) = (replaces, queue.front(), queue.back()) {
            let last = WalEntryId { index: last.index.0, term: last.term.0 };
            wal.mark_replacing(first.index.0, last);
        }
        self.phase = Phase::Write { raft: Box::new(raft), queue, replaces };
    }

    /// Whether a known entry after the checkpoint changes the membership. If so, the set of voters
    /// is unknown.
    fn have_members_changed(&self) -> bool {
        let received = self.peer_logs.values().flat_map(|peer| &peer.entries);
        let own = self.restored.entries.iter().chain(self.rest.values());
        received.chain(own).any(|entry| entry.kind == EntryKind::ConfigChange)
    }

    /// The most up-to-date log among the other voters, or `None` if the membership has changed.
    fn best(&self) -> Option<VecDeque<Entry>> {
        if self.have_members_changed() {
            return None;
        }
        let end = |peer: &&PeerLog| peer.entries.last().map(|entry| (entry.term, entry.index));
        let best = self.peer_logs.values().filter(|peer| peer.is_voter).max_by_key(end)?;
        Some(best.entries.iter().cloned().collect())
    }

    /// Whether the contents of the holes are still unknown.
    pub fn is_fetching(&self) -> bool {
        matches!(self.phase, Phase::Fill | Phase::Replace)
    }

    /// Whether the repair has made no progress for `STUCK_US`. Returns true once per such period.
    fn is_stuck(&mut self, now_us: u64) -> bool {
        let since_us = *self.progress_us.get_or_insert(now_us);
        let is_stuck = !self.has_progressed && since_us + STUCK_US <= now_us;
        if std::mem::take(&mut self.has_progressed) || is_stuck {
            self.progress_us = Some(now_us);
        }
        is_stuck && self.is_fetching()
    }

    /// What the log holds at an index.
    pub fn view(&self, index: Index) -> LogView {
        let before = &self.restored.entries;
        let base = self.restored.log_base;
        let term = |index: Index| match before.binary_search_by_key(&index, |entry| entry.index) {
            Ok(slot) => Some(before[slot].term),
            Err(_) if index == base.index => Some(base.term),
            Err(_) => self.rest.get(&index.0).map(|entry| entry.term),
        };
        LogView {
            base: self.restored.log_base.index,
            last: self.last,
            hard_state: self.restored.hard_state,
            terms: [term(index), term(index.next())],
        }
    }

    /// Returns the WAL's contents, for a start from a snapshot.
    pub fn into_group(self) -> (RecoveredGroup, u64) {
        let Restored { hard_state, mut entries, log_base, incarnation, .. } = self.restored;
        entries.extend(self.rest.into_values());
        let group = RecoveredGroup {
            hard_state,
            entries,
            missing: self.holes,
            older_index: log_base.index.0,
            log_base,
            last_index: self.last.index.0,
            last_term: self.last.term.0,
            install: None,
        };
        (group, incarnation)
    }

    /// Whether every other voter has sent its whole range. False if the checkpoint names no other
    /// voter.
    fn have_all_voters_responded(&self) -> bool {
        let mut voters = self.peer_logs.values().filter(|peer| peer.is_voter).peekable();
        voters.peek().is_some() && voters.all(|peer| peer.is_complete)
    }

    /// Requests more entries from peers that had sent everything, since their logs may have grown.
    fn reopen_requests(&mut self) {
        self.peer_logs.values_mut().for_each(|peer| peer.is_complete = false);
    }

    /// The sequence number of the next request to `member`, if one is due. A repeated request keeps
    /// its number, because on a slow link the response arrives after the repetition.
    fn next_request(&mut self, member: u64, now_us: u64) -> Option<u64> {
        let is_filling = matches!(self.phase, Phase::Fill);
        let peer = self.peer_logs.entry(member).or_default();
        let is_waiting = peer.request.is_some_and(|(_, at_us)| now_us < at_us + RETRY_US);
        if peer.is_complete || is_waiting || !(is_filling || peer.is_voter) {
            return None;
        }
        let repeated = peer.request.map(|(sequence, _)| sequence).filter(|it| *it != NO_REQUEST);
        Some(repeated.unwrap_or_else(|| {
            self.next_sequence += 1;
            self.next_sequence
        }))
    }

    /// Reads entries from `first` on for a peer's repair, or returns `None` if they are lost here
    /// too. A response of one entry means that the log ends there, so the last entry before a hole
    /// is never sent alone.
    pub(crate) fn read(&self, first: u64, out: &mut Vec<Entry>) -> Option<()> {
        let before = &self.restored.entries;
        let slot = before.partition_point(|entry| entry.index.0 < first);
        let held = before[slot..].iter().chain(self.rest.range(first..).map(|(_, entry)| entry));
        let mut size_bytes = 0;
        for (entry, index) in held.zip(first..) {
            let is_full = 1 < out.len() && RESPONSE_SIZE_BYTES < size_bytes + entry.size_bytes();
            if entry.index.0 != index || is_full {
                break;
            }
            size_bytes += entry.size_bytes();
            out.push(entry.clone());
        }
        let is_end = self.last.index.0 < first + out.len() as u64;
        (1 < out.len() || is_end).then_some(())
    }

    /// Sends the requests that are due. To fill a hole, all connected members are asked, because
    /// the local member list may be out of date.
    fn send_requests(
        &mut self,
        members: &Members,
        now_us: u64,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (_, last) = self.range();
        for member in members.connected() {
            let Some(sequence) = self.next_request(member, now_us) else { continue };
            let first = Index(self.next_of(&self.peer_logs[&member]));
            let request = PeerMessage::EntriesRequest { sequence, first, last: Index(last) };
            if peers.send(member, &request).is_ok() {
                let log = self.peer_logs.get_mut(&member).expect("it was just added");
                log.request = Some((sequence, now_us));
            }
        }
        fx.wake_at(now_us + RETRY_US);
        if self.next_warning_us <= now_us {
            self.next_warning_us = now_us + WARNING_INTERVAL_US;
            let (first, last) = self.holes[0];
            let fields = vec![("first-index", json!(first)), ("last-index", json!(last))];
            fx.warn(
                "the WAL is corrupt; fetching the lost entries from other members. Check this disk",
                fields,
            );
        }
    }
}

impl Phase {
    /// Moves from the `Write` phase to the `Sync` phase.
    fn written(&mut self) -> Phase {
        match std::mem::replace(self, Phase::Fill) {
            Phase::Write { raft, .. } => Phase::Sync { raft },
            _ => unreachable!("the caller checked the phase"),
        }
    }
}

/// Takes a member's response to a request for entries.
#[cold]
pub(crate) fn on_entries(repair: &mut Repair, member: u64, sequence: u64, entries: Vec<Entry>) {
    if let Some(repair) = repair.log.as_mut().filter(|repair| repair.is_fetching()) {
        repair.on_entries(member, sequence, entries);
    }
}

/// Advances the repair, if there is one.
#[inline]
pub(crate) fn run(
    cx: &mut Context,
    receiver: &mut Receiver,
    wal: &mut GroupWal<'_>,
    peers: &mut GroupPeers<'_>,
    fx: &mut Effects,
) {
    if cx.repair.log.is_some() && !cx.store.is_installing() {
        advance(cx, receiver, wal, peers, fx);
    }
}

#[cold]
#[inline(never)]
fn advance(
    cx: &mut Context,
    receiver: &mut Receiver,
    wal: &mut GroupWal<'_>,
    peers: &mut GroupPeers<'_>,
    fx: &mut Effects,
) {
    let mut repair = cx.repair.log.take().expect("the caller checked");
    if repair.is_fetching() {
        repair.send_requests(&cx.members, cx.step.now_us(), peers, fx);
    }
    if repair.is_stuck(cx.step.now_us()) {
        repair.reopen_requests();
        receiver.request_store(cx);
    }
    let have_all_responded = repair.have_all_voters_responded();
    match &mut repair.phase {
        Phase::Fill => match repair.fill() {
            Some(queue) => repair.begin_write(queue, false, wal, cx.step.now_us()),
            None if have_all_responded && !repair.have_members_changed() => {
                repair.restart(Phase::Replace, cx.step.now_us());
            }
            None => {}
        },
        Phase::Replace if have_all_responded => match repair.best() {
            Some(queue) => repair.begin_write(queue, true, wal, cx.step.now_us()),
            None => {
                // The membership has changed. A snapshot names the members, or a new member has the entries.
                receiver.request_store(cx);
                repair.restart(Phase::Fill, cx.step.now_us());
            }
        },
        Phase::Replace => {}
        Phase::Write { queue, replaces, .. } => {
            while !wal.is_full()
                && let Some(entry) = queue.pop_front()
            {
                wal.write_repaired_entry(&entry, *replaces);
            }
            if queue.is_empty() {
                wal.append_repaired();
                repair.phase = repair.phase.written();
            }
        }
        Phase::Sync { .. } if wal.is_idle() => {
            let Phase::Sync { raft } = repair.phase else { unreachable!("matched above") };
            assert!(raft.id() == cx.raft.id());
            cx.raft = *raft;
            cx.step.run_again();
            return fx.info("repaired the WAL", vec![("commit-index", json!(cx.raft.commit().0))]);
        }
        Phase::Sync { .. } => {}
    }
    cx.step.run_again_if(matches!(repair.phase, Phase::Write { .. }) && !wal.is_full());
    cx.repair.log = Some(repair);
}

#[cfg(test)]
#[path = "log_test.rs"]
mod tests;
