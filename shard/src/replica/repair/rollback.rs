//! Detects that this member's data directory was replaced by an older copy (a rollback), and drives
//! the recovery.
//!
//! About once a second, this member sends each peer a *watermark*: a summary of its durable state,
//! including its term and a committed index. The peer stores the watermark and returns it when the
//! two next connect. If this member's state is older than that watermark, it may have forgotten
//! votes and entries. It then recovers by asking the other voters what it may have forgotten
//! (`raft/src/recovery.rs`).
//!
//! Invariants:
//! - The watermark that a peer returns is checked before any Raft message from that peer is
//!   handled.
//! - The WAL records that a recovery is in progress, so the recovery continues after a restart.
//! - A recovering member sends no watermarks, so its peers keep the watermark that proves the
//!   rollback.
//!
//! Source: docs/design/repair.md.

use std::collections::{BTreeMap, BTreeSet};

use api::random::Random;
use net::peer::{PeerMessage, Watermark};
use raft::{RaftNode, RecoveryStage};
use serde_json::json;

use crate::config::Config;
use crate::effect::{Effects, LogLevel};
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

/// A peer is sent a changed watermark this often.
const WATERMARK_INTERVAL_US: u64 = 1_000_000;
/// Reports are requested again this often.
const REQUEST_INTERVAL_US: u64 = 100_000;
/// A recovery that waits for reports logs their members this often.
const WARNING_INTERVAL_US: u64 = 5_000_000;

/// The rollback guard of one replica.
#[derive(Debug)]
pub(crate) struct Rollback {
    member_id: u64,
    /// The highest term and index that the data directory has held in this start.
    reached: Watermark,
    record: Record,
    /// The record as it was last written to the WAL.
    written: Record,
    /// Connected peers, each with the watermark that it was last sent.
    peers: BTreeMap<u64, Watermark>,
    /// The committed index in each connected peer's last watermark.
    committed: BTreeMap<u64, u64>,
    /// Peers that know this member with another data directory.
    rejected_by: BTreeSet<u64>,
    next_us: u64,
    next_warning_us: u64,
}

/// The WAL metadata record that is stored under the member's own ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Record {
    is_recovering: bool,
    /// The highest start that a recovery has accounted for: a watermark may still name it.
    recovered_incarnation: u64,
}

impl Record {
    fn encode(self) -> [u8; 9] {
        let mut bytes = [u8::from(self.is_recovering); 9];
        bytes[1..].copy_from_slice(&self.recovered_incarnation.to_le_bytes());
        bytes
    }

    /// A WAL that was copied from another member has a longer record here: that of a peer.
    fn decode(bytes: &[u8]) -> Option<Record> {
        let (flag, incarnation) = bytes.split_first()?;
        let recovered_incarnation = u64::from_le_bytes(incarnation.try_into().ok()?);
        Some(Record { is_recovering: *flag != 0, recovered_incarnation })
    }
}

impl Rollback {
    /// The guard of a start that has just opened `wal`.
    pub fn new(config: &Config, incarnation: u64, wal: &GroupWal<'_>) -> Rollback {
        let record = wal.metadata_records().find(|(key, _)| *key == config.member_id);
        let written = record.and_then(|(_, bytes)| Record::decode(bytes)).unwrap_or_default();
        // An operator who forces a new cluster accepts this directory as it is.
        let is_recovering = written.is_recovering && !config.raft.is_force_new_cluster;
        let start_id = Random::new(config.seed ^ 0x7374_6172).bits().max(1);
        let (term, index) = wal.term_and_last_index();
        Rollback {
            member_id: config.member_id,
            reached: Watermark { incarnation, start_id, term, index },
            record: Record { is_recovering, ..written },
            written,
            peers: BTreeMap::new(),
            committed: BTreeMap::new(),
            rejected_by: BTreeSet::new(),
            next_us: 0,
            next_warning_us: 0,
        }
    }

    /// Whether the member may have forgotten votes or entries.
    pub fn is_recovering(&self) -> bool {
        self.record.is_recovering
    }

    /// A connection with `member` is open.
    pub fn on_opened(&mut self, member: u64) {
        self.peers.insert(member, Watermark::default());
        self.rejected_by.remove(&member);
        self.next_us = 0;
    }

    /// The connection with `member` has ended.
    pub fn on_closed(&mut self, member: u64, raft: &mut RaftNode) {
        self.peers.remove(&member);
        self.committed.remove(&member);
        self.report_committed(raft);
    }

    /// `member` has sent its own watermark.
    pub fn on_watermark(&mut self, member: u64, watermark: Watermark, raft: &mut RaftNode) {
        self.committed.insert(member, watermark.index);
        self.report_committed(raft);
    }

    fn report_committed(&self, raft: &mut RaftNode) {
        let index = self.committed.values().copied().max().unwrap_or_default();
        raft.set_committed_elsewhere(raft::Index(index));
    }

    /// `member` has once seen this member at `witnessed`.
    pub fn on_witnessed(
        &mut self,
        member: u64,
        witnessed: Watermark,
        raft: &mut RaftNode,
        fx: &mut Effects,
    ) {
        if !self.is_behind(witnessed) {
            return;
        }
        let record = &mut self.record;
        record.recovered_incarnation = record.recovered_incarnation.max(witnessed.incarnation);
        if !self.record.is_recovering {
            raft.begin_recovery();
            self.begin(member, fx);
        }
    }

    fn is_behind(&self, witnessed: Watermark) -> bool {
        let own = self.reached;
        let is_twin = witnessed.incarnation == own.incarnation
            && ![0, own.start_id].contains(&witnessed.start_id);
        let is_later_start = (is_twin || own.incarnation < witnessed.incarnation)
            && self.record.recovered_incarnation < witnessed.incarnation;
        is_later_start || own.term < witnessed.term || own.index < witnessed.index
    }

    fn begin(&mut self, witness: u64, fx: &mut Effects) {
        self.record.is_recovering = true;
        (self.next_us, self.next_warning_us) = (0, 0);
        let message = "the data directory is older than a peer remembers, as if it was put back from a \
                       copy; this member does not vote until it has caught up";
        let fields = vec![("remote-peer-id", json!(format!("{witness:x}")))];
        fx.log(LogLevel::Warn, message.to_string(), fields);
    }

    /// Raft has handled a message of `member`, which may have shown that entries were lost here.
    #[inline]
    pub fn after_message(&mut self, member: u64, raft: &mut RaftNode, fx: &mut Effects) {
        if !self.record.is_recovering && raft.poll_recovery() == RecoveryStage::Collecting {
            self.begin(member, fx);
        }
    }

    /// Carries a recovery over to a Raft node that was made after it began. To be called before the node
    /// is stepped or ticked.
    #[inline]
    pub fn guard(&self, raft: &mut RaftNode) {
        if self.record.is_recovering && raft.poll_recovery() == RecoveryStage::NotBegun {
            raft.begin_recovery();
        }
    }

    /// `member` refused a connection because it knows this member with another data directory. Returns
    /// whether the remaining voters are too few for a quorum.
    pub fn on_directory_mismatch(&mut self, member: u64, raft: &RaftNode) -> bool {
        self.rejected_by.insert(member);
        let voters = &raft.configuration().voters;
        let remaining = voters.iter().filter(|id| !self.rejected_by.contains(&id.0));
        remaining.count() <= voters.len() / 2
    }

    /// Sends watermarks, or takes the recovery a step further.
    #[inline]
    pub fn run(
        &mut self,
        now_us: u64,
        raft: &mut RaftNode,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (term, index) = wal.term_and_last_index();
        self.reached.term = self.reached.term.max(term);
        self.reached.index = self.reached.index.max(index);
        if self.record.is_recovering {
            self.recover(now_us, raft, peers, fx);
        }
        if self.record != self.written {
            self.written = self.record;
            wal.append_metadata(self.member_id, &self.record.encode());
        }
        if self.next_us <= now_us && !self.record.is_recovering && wal.is_run_durable() {
            self.next_us = now_us + WATERMARK_INTERVAL_US;
            self.send_watermarks(raft, wal, peers);
        }
    }

    #[cold]
    fn send_watermarks(&mut self, raft: &RaftNode, wal: &GroupWal<'_>, peers: &mut GroupPeers<'_>) {
        let (term, index) = (raft.durable_term().0, raft.commit().0.min(wal.durable_index()));
        let watermark = Watermark { term, index, ..self.reached };
        for (member, sent) in self.peers.iter_mut().filter(|(_, sent)| **sent != watermark) {
            if peers.send(*member, &PeerMessage::Watermark(watermark)).is_ok() {
                *sent = watermark;
            }
        }
    }

    #[cold]
    fn recover(
        &mut self,
        now_us: u64,
        raft: &mut RaftNode,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.guard(raft);
        match raft.poll_recovery() {
            RecoveryStage::Done => {
                (self.record.is_recovering, self.next_us) = (false, 0);
                let message = "this member has caught up with the cluster and votes again";
                return fx.log(LogLevel::Info, message.to_string(), Vec::new());
            }
            // Without a leader a voter may have lost the unsynced entries that it reported.
            RecoveryStage::CatchingUp if raft.soft_state().leader.is_some() => return,
            _ if now_us < self.next_us => return,
            _ => self.next_us = now_us + REQUEST_INTERVAL_US,
        }
        for member in self.peers.keys() {
            // A lost request is repeated.
            let _ = peers.send(*member, &PeerMessage::RecoveryRequest);
        }
        if self.next_warning_us <= now_us {
            let is_first = self.next_warning_us == 0;
            self.next_warning_us = now_us + WARNING_INTERVAL_US;
            let missing = raft.missing_reports();
            if !is_first && !missing.is_empty() {
                let ids: Vec<_> = missing.iter().map(|id| format!("{:x}", id.0)).collect();
                let message = "recovery waits for every other voter; start these members with this \
                               release, or remove them from the cluster";
                let fields = vec![("member-ids", json!(format!("{}", ids.join(","))))];
                fx.log(LogLevel::Warn, message.to_string(), fields);
            }
        }
    }
}
