//! Repairs a log with holes from the other members, before this member takes part in Raft.
//!
//! Two logs that have the same entry, by index and term, agree on everything before it. So a hole is
//! filled from any log that has the entry that follows the hole here, or that ended the log. All
//! connected members are consulted, because the local checkpoint may know none of the current ones.
//!
//! Invariants:
//! - Until the repair is durable, this replica neither votes nor acknowledges entries. It does serve
//!   the entries that it has to other members that repair their logs.
//! - The lost entries count as never committed only if every other voter has sent its entire log, none
//!   agrees, and the membership has not changed. Then the most complete of those logs replaces
//!   everything after the checkpoint.
//!
//! Source: Raft thesis, section 3.5; docs/design/repair.md.

use std::collections::{BTreeMap, VecDeque};

use engine::page::map::PageMap;
use engine::wal::record::EntryId as WalEntryId;
use net::peer::PeerMessage;
use raft::{Entry, EntryId, EntryKind, Index, RaftNode, Restored};
use serde_json::json;

use super::reseed::LogView;
use crate::effect::Effects;
use crate::peers::Peers;
use crate::replica::context::Context;
use crate::replica::snapshot::receive::Receiver;
use crate::replica::start::RecoveredGroup;
use crate::wal::ShardWal;

/// Bytes of entries in an answer, beside its first one.
pub(crate) const RESPONSE_SIZE_BYTES: usize = 1 << 20;
/// A question without an answer is asked again after this long.
const RETRY_US: u64 = 500_000;
/// That nothing moves on is said this often.
const WARNING_INTERVAL_US: u64 = 10_000_000;
/// No question has this number.
const NO_REQUEST: u64 = 0;
/// If nothing new was told for so long, the state of another member is asked for instead.
const STUCK_US: u64 = 3_000_000;

/// A log that is being mended.
#[derive(Debug)]
pub(crate) struct LogRepair {
    /// What Raft starts from in the end; its entries are those before the first hole.
    restored: Restored,
    raft_config: raft::Config,
    /// Entries behind the first hole.
    rest: BTreeMap<u64, Entry>,
    /// Index ranges that are lost.
    holes: Vec<(u64, u64)>,
    /// The end of the log, lost or not.
    last: EntryId,
    /// Other members and what they told: the voters of the checkpoint, and who was met since.
    peer_logs: BTreeMap<u64, PeerLog>,
    phase: Phase,
    next_sequence: u64,
    next_warning_us: u64,
    /// When the last news came, or when another member's state was asked for.
    progress_us: Option<u64>,
    has_progressed: bool,
}

/// What is being done about the holes.
#[derive(Debug)]
enum Phase {
    /// Looking for a log that agrees behind each hole.
    Fill,
    /// None does: reading all that the others hold behind the checkpoint.
    Replace,
    /// It is known what belongs there: it is being written.
    Write { raft: Box<RaftNode>, queue: VecDeque<Entry>, replaces: bool },
    /// All is written, not yet synced.
    Sync { raft: Box<RaftNode> },
}

/// One other member's log, as far as it was told.
#[derive(Debug, Default)]
struct PeerLog {
    /// The checkpoint names it as a voter.
    is_voter: bool,
    entries: Vec<Entry>,
    /// Number and time of the question under way.
    request: Option<(u64, u64)>,
    /// Everything in the range was told, or the log ends.
    is_complete: bool,
}

impl LogRepair {
    /// Takes the holes behind the checkpoint out of what recovery found; none is left if all of
    /// them lie in it. `restored` keeps the entries before the first hole.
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
            // What a hole interrupts cannot be kept for followers that lag.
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

    /// The indexes that are asked for.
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

    /// The entry that a log has to hold to agree with this one in a hole.
    fn anchor(&self, hole: (u64, u64)) -> EntryId {
        self.rest.get(&(hole.1 + 1)).map_or(self.last, Entry::id)
    }

    /// What is to be asked next of a log: its last known entry once more, since a log may be cut
    /// between two answers; if that entry is still there, so are all before it.
    fn next_of(&self, walk: &PeerLog) -> u64 {
        walk.entries.last().map_or(self.range().0, |entry| entry.index.0)
    }

    /// Takes an answer; it is dropped if nobody waits for it or if it makes no sense.
    fn on_entries(&mut self, member: u64, sequence: u64, entries: Vec<Entry>) {
        let (_, last) = self.range();
        let Some(walk) = self.peer_logs.get(&member) else { return };
        if walk.request.is_none_or(|(asked, _)| asked != sequence) {
            return;
        }
        let next = self.next_of(walk);
        let is_dense = entries.iter().zip(next..).all(|(entry, index)| entry.index.0 == index);
        let is_inside = entries.last().is_none_or(|entry| entry.index.0 <= last);
        let walk = self.peer_logs.get_mut(&member).expect("just looked at");
        let had = walk.entries.len();
        walk.request = None;
        if !is_dense || !is_inside {
            return;
        }
        let known = walk.entries.pop().map(|entry| entry.id());
        if known.is_some() && known != entries.first().map(Entry::id) {
            // It was cut meanwhile: it is told again.
            walk.entries.clear();
            return;
        }
        // Nothing but what was known, or nothing at all: the log ends there.
        walk.is_complete = entries.len() <= usize::from(known.is_some());
        walk.entries.extend(entries);
        walk.is_complete |= walk.entries.last().is_some_and(|entry| entry.index.0 == last);
        self.has_progressed |= had < walk.entries.len();
    }

    /// Fills holes by logs that agree behind them; true when none is left.
    fn fill(&mut self) -> Option<VecDeque<Entry>> {
        let (first, _) = self.range();
        let mut found = VecDeque::new();
        for hole in &self.holes {
            let anchor = self.anchor(*hole);
            let slot = (anchor.index.0 - first) as usize;
            let agrees = |walk: &&PeerLog| walk.entries.get(slot).map(Entry::id) == Some(anchor);
            let walk = self.peer_logs.values().find(agrees)?;
            let part = (hole.0 - first) as usize..=(hole.1 - first) as usize;
            found.extend(walk.entries[part].iter().cloned());
        }
        Some(found)
    }

    /// Asks everybody from the beginning, after a while.
    fn restart(&mut self, phase: Phase, now_us: u64) {
        self.phase = phase;
        for walk in self.peer_logs.values_mut() {
            let is_voter = walk.is_voter;
            *walk = PeerLog { is_voter, request: Some((NO_REQUEST, now_us)), ..PeerLog::default() };
        }
    }

    /// It is known what the log has to be: Raft is made of it, and it is written.
    fn begin_write(
        &mut self,
        queue: VecDeque<Entry>,
        replaces: bool,
        wal: &mut ShardWal,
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
            // What was told contradicts itself: it is told again.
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

    /// Whether members changed behind the checkpoint, as far as is known: then it is not known who
    /// all the others are.
    fn have_members_changed(&self) -> bool {
        let told = self.peer_logs.values().flat_map(|walk| &walk.entries);
        let own = self.restored.entries.iter().chain(self.rest.values());
        told.chain(own).any(|entry| entry.kind == EntryKind::ConfigChange)
    }

    /// The most complete log of the other voters; none where members changed meanwhile.
    fn best(&self) -> Option<VecDeque<Entry>> {
        if self.have_members_changed() {
            return None;
        }
        let end = |walk: &&PeerLog| walk.entries.last().map(|entry| (entry.term, entry.index));
        let best = self.peer_logs.values().filter(|walk| walk.is_voter).max_by_key(end)?;
        Some(best.entries.iter().cloned().collect())
    }

    /// Whether it is still not known what belongs into the holes.
    pub fn is_fetching(&self) -> bool {
        matches!(self.phase, Phase::Fill | Phase::Replace)
    }

    /// Whether nothing came for long; not again for as long.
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

    /// What the WAL holds, for a start from another state.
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

    /// Whether all other voters told everything; never where the checkpoint knows none.
    fn have_all_voters_responded(&self) -> bool {
        let mut voters = self.peer_logs.values().filter(|walk| walk.is_voter).peekable();
        voters.peek().is_some() && voters.all(|walk| walk.is_complete)
    }

    /// Who told everything may have more by now.
    fn reopen_requests(&mut self) {
        self.peer_logs.values_mut().for_each(|walk| walk.is_complete = false);
    }

    /// The number of the next question to a member, if it is time for one. One that was not answered
    /// keeps its number: over a slow connection the answer comes after the question was repeated.
    fn next_request(&mut self, member: u64, now_us: u64) -> Option<u64> {
        let is_filling = matches!(self.phase, Phase::Fill);
        let walk = self.peer_logs.entry(member).or_default();
        let is_waiting = walk.request.is_some_and(|(_, at_us)| now_us < at_us + RETRY_US);
        if walk.is_complete || is_waiting || !(is_filling || walk.is_voter) {
            return None;
        }
        let repeated = walk.request.map(|(sequence, _)| sequence).filter(|it| *it != NO_REQUEST);
        Some(repeated.unwrap_or_else(|| {
            self.next_sequence += 1;
            self.next_sequence
        }))
    }

    /// What this member can tell to another one that asks from `first` on; `None` where it does
    /// not know. One entry alone says that the log ends behind it, so none is told before a hole.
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

    fn send_requests<M: PageMap>(&mut self, cx: &Context<M>, peers: &mut Peers, fx: &mut Effects) {
        let (_, last) = self.range();
        for member in cx.members.connected() {
            let Some(sequence) = self.next_request(member, cx.now_us) else { continue };
            let first = Index(self.next_of(&self.peer_logs[&member]));
            let request = PeerMessage::EntriesRequest { sequence, first, last: Index(last) };
            if peers.send(member, &request).is_ok() {
                let log = self.peer_logs.get_mut(&member).expect("it was just added");
                log.request = Some((sequence, cx.now_us));
            }
        }
        fx.wake_at(cx.now_us + RETRY_US);
        if self.next_warning_us <= cx.now_us {
            self.next_warning_us = cx.now_us + WARNING_INTERVAL_US;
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
    /// From writing to waiting for the sync.
    fn written(&mut self) -> Phase {
        match std::mem::replace(self, Phase::Fill) {
            Phase::Write { raft, .. } => Phase::Sync { raft },
            _ => unreachable!("the caller looked at it"),
        }
    }
}

/// Takes a member's response to a request for entries.
#[cold]
pub(crate) fn on_entries<M>(cx: &mut Context<M>, member: u64, sequence: u64, entries: Vec<Entry>) {
    if let Some(repair) = cx.log_repair.as_mut().filter(|repair| repair.is_fetching()) {
        repair.on_entries(member, sequence, entries);
    }
}

/// Advances the repair, if there is one.
#[inline]
pub(crate) fn run<M: PageMap>(
    cx: &mut Context<M>,
    receiver: &mut Receiver,
    wal: &mut ShardWal,
    peers: &mut Peers,
    fx: &mut Effects,
) {
    if cx.log_repair.is_some() && !cx.store.is_installing() {
        advance(cx, receiver, wal, peers, fx);
    }
}

#[cold]
#[inline(never)]
fn advance<M: PageMap>(
    cx: &mut Context<M>,
    receiver: &mut Receiver,
    wal: &mut ShardWal,
    peers: &mut Peers,
    fx: &mut Effects,
) {
    let mut repair = cx.log_repair.take().expect("the caller checked");
    if repair.is_fetching() {
        repair.send_requests(cx, peers, fx);
    }
    if repair.is_stuck(cx.now_us) {
        repair.reopen_requests();
        receiver.request_store(cx);
    }
    let have_all_responded = repair.have_all_voters_responded();
    match &mut repair.phase {
        Phase::Fill => match repair.fill() {
            Some(queue) => repair.begin_write(queue, false, wal, cx.now_us),
            None if have_all_responded && !repair.have_members_changed() => {
                repair.restart(Phase::Replace, cx.now_us);
            }
            None => {}
        },
        Phase::Replace if have_all_responded => match repair.best() {
            Some(queue) => repair.begin_write(queue, true, wal, cx.now_us),
            None => {
                // The membership has changed. A snapshot names the members, or a new member has the entries.
                receiver.request_store(cx);
                repair.restart(Phase::Fill, cx.now_us);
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
            cx.needs_step = true;
            return fx.info("repaired the WAL", vec![("commit-index", json!(cx.raft.commit().0))]);
        }
        Phase::Sync { .. } => {}
    }
    cx.needs_step |= matches!(repair.phase, Phase::Write { .. }) && !wal.is_full();
    cx.log_repair = Some(repair);
}

#[cfg(test)]
#[path = "log_test.rs"]
mod tests;
