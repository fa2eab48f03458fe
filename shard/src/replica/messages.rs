//! What peers bring, and what Raft wants to tell them.
//!
//! Invariants: what waits for the disk leaves only when its Ready is durable here, and is forgotten
//! in a crash; an entry is replicated with the bytes that its proposal laid out; a message that
//! cannot be sent is lost, which Raft is told.
//! Source: the contract in raft/src/lib.rs; replication.md, "What leaves when".

use std::collections::VecDeque;

use engine::page::map::PageMap;
use net::peer::{PeerMessage, SendError};
use raft::{Body, CommitNoticeMode, Message, ReadyNumber, ReplicaId, StepError};
use serde_json::json;

use super::Replica;
use super::write::add_gate::PeerProposal;
use crate::effect::{Effect, Effects, LogLevel};
use crate::peers::{PeerEvent, Peers};

/// Raft's messages between a Ready and the wire.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// Each waits for its Ready to be durable.
    held: VecDeque<(ReadyNumber, Message)>,
    /// Durable, to be sent in this step.
    released: Vec<Message>,
}

impl Messages {
    /// Holds what waits for a Ready.
    pub fn hold(&mut self, number: ReadyNumber, messages: &mut Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        assert!(self.held.back().is_none_or(|(last, _)| *last <= number));
        for message in messages.drain(..) {
            self.held.push_back((number, message));
        }
    }

    /// A Ready and all before it are durable.
    pub fn release(&mut self, number: ReadyNumber) {
        while self.held.front().is_some_and(|(waits_for, _)| *waits_for <= number) {
            let (_, message) = self.held.pop_front().expect("just looked at");
            self.released.push(message);
        }
    }

    /// Whether something is to be sent.
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}

impl<M: PageMap> Replica<M> {
    /// Something came from a peer, or happened to a connection with one.
    #[inline(never)]
    pub fn on_peer_event(&mut self, event: PeerEvent, peers: &mut Peers, fx: &mut Effects) {
        match event {
            PeerEvent::Witnessed { member, watermark } => {
                self.rollback.on_witnessed(member, watermark, &mut self.raft, fx);
            }
            PeerEvent::DataDirectoryMismatch { member } => self.on_disowned(member, fx),
            PeerEvent::Opened { member, cluster_version_max } => {
                self.versions.on_opened(member, cluster_version_max);
                self.rollback.on_opened(member);
                self.connected_since_us.insert(member, self.now_us);
                self.tell_checkpoints(member, peers);
            }
            PeerEvent::Closed { member } => {
                self.connected_since_us.remove(&member);
                self.versions.on_closed(member);
                self.rollback.on_closed(member, &mut self.raft);
                self.raft.report_closed(ReplicaId(member));
                self.forwarding.on_closed(member);
                self.thrifty.on_peer_closed(member);
                self.raft.set_commit_notice_mode(ReplicaId(member), CommitNoticeMode::Immediate);
            }
            PeerEvent::Removed => {
                self.is_removal_known_here_only = false;
                self.on_removed(fx);
            }
            PeerEvent::Gone { member } => self.raft.peer_unreachable_hint(ReplicaId(member)),
            PeerEvent::Message { member, connection, message } => match message {
                // For Raft, who mends its log is a member that is down.
                PeerMessage::Raft(_)
                | PeerMessage::RecoveryRequest
                | PeerMessage::RecoveryReport(_)
                    if self.is_mending() => {}
                PeerMessage::Watermark(watermark) => {
                    self.rollback.on_watermark(member, watermark, &mut self.raft);
                    peers.on_watermark(member, watermark);
                }
                PeerMessage::RecoveryRequest => {
                    let report = Box::new(self.raft.recovery_report(ReplicaId(member)));
                    // If it is lost, the member asks again.
                    let _ = peers.send_on(connection, &PeerMessage::RecoveryReport(report));
                }
                PeerMessage::RecoveryReport(report) => {
                    self.raft.on_recovery_report(ReplicaId(member), *report);
                }
                PeerMessage::Raft(Message { from, body: Body::Snapshot { snapshot }, .. })
                    if self.raft.commit() < snapshot.last.index =>
                {
                    self.on_snapshot_notice(from.0, &snapshot);
                }
                // What is known here already needs no pages: Raft says so to who offers it, and did
                // so before if that was lost.
                PeerMessage::Raft(message) => {
                    if let Body::HeartbeatResponse { round, .. } = message.body {
                        peers.on_heartbeat_response(member, round);
                    }
                    self.on_raft_message(message, fx);
                }
                PeerMessage::Propose { sequence, term, command } => {
                    let proposer = PeerProposal { member, connection, sequence, term };
                    self.on_remote_proposal(proposer, command, peers);
                }
                PeerMessage::CommitNoticeMode { mode: news } => {
                    self.raft.set_commit_notice_mode(ReplicaId(member), news);
                }
                PeerMessage::NotAppended { sequence, reason } => {
                    self.on_not_appended(member, sequence, reason);
                }
                PeerMessage::LeaderRequest { sequence, request: question } => {
                    self.on_remote_question(connection, sequence, question);
                }
                PeerMessage::LeaderResponse { sequence, response: answer } => {
                    self.on_reply(sequence, answer)
                }
                PeerMessage::MetaRequest => self.on_meta_request(member, connection, peers, fx),
                PeerMessage::Meta { last, configuration, meta } => {
                    self.on_meta(connection, last, configuration, &meta, peers, fx);
                }
                PeerMessage::PageRequest { sequence, pages } => {
                    self.on_page_request(member, connection, sequence, pages, peers, fx);
                }
                PeerMessage::Pages { sequence, pages } if self.receiving.has(connection) => {
                    self.on_pages(connection, sequence, &pages, peers, fx);
                }
                PeerMessage::Pages { sequence, pages } => {
                    self.on_repair_pages(member, sequence, &pages);
                }
                PeerMessage::EntriesRequest { sequence, first, last } => {
                    self.on_entries_request(connection, sequence, [first, last], peers);
                }
                PeerMessage::Entries { sequence, entries } => {
                    self.on_entries(member, sequence, entries);
                }
                PeerMessage::Checkpoint { last, checksum } => {
                    self.on_checkpoint_told(member, last, checksum, fx);
                }
            },
            PeerEvent::SnapshotLinkOpened { member, connection } => {
                self.on_receiving_opened(member, connection, peers, fx);
            }
            PeerEvent::SnapshotLinkClosed { member, connection } => {
                if self.receiving.is_own(member, connection) {
                    self.on_receiving_closed(peers, fx);
                } else {
                    self.on_sending_closed(member, connection);
                }
            }
        }
    }

    fn on_raft_message(&mut self, message: Message, fx: &mut Effects) {
        let from = message.from;
        self.rollback.guard(&mut self.raft);
        let stepped = self.raft.step(message);
        self.rollback.after_message(from.0, &mut self.raft, fx);
        match stepped {
            Ok(()) => {}
            Err(StepError::CommittedConflict { index }) => {
                let reason = format!(
                    "log entry {} is committed here, but the leader {:x} has another one: the other \
                     members went on from older copies of their data directories. To keep this member's \
                     history, stop them and start it with --force-new-cluster. To keep theirs, remove \
                     this member, add it again and start it on an empty directory",
                    index.0, from.0
                );
                fx.push(Effect::Fail { reason });
            }
            Err(error) => complain(from, &error, fx),
        }
    }

    /// A peer knows this member's id with another data directory. The member cannot know what it once
    /// promised, so it ends, unless it has data and a quorum that accepts it.
    #[cold]
    fn on_disowned(&mut self, member: u64, fx: &mut Effects) {
        let lacks_quorum = self.rollback.on_directory_mismatch(member, &self.raft);
        let is_empty = self.members.is_empty() && !self.is_store_away();
        if lacks_quorum || is_empty {
            let own = self.config.member_id;
            let reason = format!(
                "member {member:x} knows member {own:x} with another data directory: this one was \
                 emptied or replaced. Put the original directory back, or run `etcdctl member remove \
                 {own:x}` and `etcdctl member add`, then start this member on an empty directory with \
                 --initial-cluster-state=existing"
            );
            fx.push(Effect::Fail { reason });
        }
    }

    /// Sends what no longer waits for the disk.
    pub(crate) fn send_released(&mut self, peers: &mut Peers) {
        if !self.messages.has_released() {
            return;
        }
        let mut released = std::mem::take(&mut self.messages.released);
        self.send_all(&mut released, peers);
        self.messages.released = released;
    }

    /// Sends messages of Raft's.
    pub(crate) fn send_all(&mut self, messages: &mut Vec<Message>, peers: &mut Peers) {
        for message in messages.drain(..) {
            let to = message.to;
            if let Body::Snapshot { .. } = message.body {
                self.on_snapshot_wanted(message, peers);
                continue;
            }
            if let Body::Heartbeat { round, .. } = message.body {
                peers.on_heartbeat_sent(to.0, round);
                self.figures.on_heartbeat(
                    to.0,
                    self.now_us,
                    self.config.raft.heartbeat_interval_us,
                );
            }
            match peers.send(to.0, &PeerMessage::Raft(message)) {
                Ok(()) | Err(SendError::NotOpen) => {}
                Err(_) => self.raft.report_unreachable(to),
            }
        }
    }
}

#[cold]
#[inline(never)]
fn complain(from: ReplicaId, error: &StepError, fx: &mut Effects) {
    let fields = vec![
        ("remote-peer-id", json!(format!("{:x}", from.0))),
        ("error", json!(error.to_string())),
    ];
    let message = "dropped a message of a peer".to_string();
    fx.log(LogLevel::Warn, message, fields);
}
