//! Generates random peer messages of every kind from a seed, for the tests of the peer protocol.

use api::random::Random;
use bytes::Bytes;
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use raft::{
    AppendOutcome, Body, CampaignCause, CommitNoticeMode, Configuration, DiskHealth, Entry,
    EntryId, EntryKind, Index, ReplicaId, Snapshot, Term, Verdict,
};

use super::hello::{Hello, Purpose};
use super::kind::MessageKind;
use super::message::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PageRun,
    PageRunRequest, PeerMessage,
};

/// The member IDs of the sender and the receiver in the tests.
/// One message of each type that hosted groups use.
pub(super) fn hosted_messages(seen: super::Watermark, last: EntryId) -> [super::HostedMessage; 4] {
    use super::HostedMessage::{Attach, Attached, Quiesce, Removed};
    let quiesce = Quiesce { term: last.term, commit: last.index };
    [Attach(seen), Attached(seen), Removed, quiesce]
}

pub(super) const FROM: u64 = 0xf00;
pub(super) const TO: u64 = 0x70;

/// A seeded generator of messages.
pub(super) struct Sample(Random);

impl Sample {
    pub(super) fn new(seed: u64) -> Sample {
        Sample(Random::new(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0.bits()
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    fn boolean(&mut self) -> bool {
        self.below(2) == 1
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns a valid index or term, usually a small one.
    fn number(&mut self) -> u64 {
        match self.below(4) {
            0 => 0,
            1 => self.next() >> 2,
            _ => self.below(1000) as u64,
        }
    }

    fn bytes(&mut self, size_max: usize) -> Bytes {
        let size = self.below(size_max);
        let first = self.next() as u8;
        (0..size).map(|slot| first.wrapping_add((slot * 7) as u8)).collect()
    }

    fn entry_id(&mut self) -> EntryId {
        EntryId { index: Index(self.number()), term: Term(self.number()) }
    }

    fn disk(&mut self) -> DiskHealth {
        DiskHealth {
            sync_age_us: self.next() as u32,
            is_stuck: self.boolean(),
            is_slow_for_checkpoints: self.boolean(),
        }
    }

    pub(super) fn entries(&mut self) -> Vec<Entry> {
        let kinds = [EntryKind::Empty, EntryKind::Command, EntryKind::ConfigChange];
        let size_max = self.pick(&[2, 300, 3000]);
        let count = self.below(6);
        let entry = |_| Entry {
            term: Term(self.number()),
            index: Index(self.number()),
            kind: self.pick(&kinds),
            data: self.bytes(size_max),
        };
        (0..count).map(entry).collect()
    }

    fn members(&mut self) -> Vec<ReplicaId> {
        let mut id = 0;
        let count = self.below(8);
        let member = |_| {
            id += 1 + self.below(1000) as u64;
            ReplicaId(id)
        };
        (0..count).map(member).collect()
    }

    fn configuration(&mut self) -> Configuration {
        Configuration {
            voters: self.members(),
            voters_outgoing: self.members(),
            learners: self.members(),
            learners_next: self.members(),
            is_auto_leave: self.boolean(),
        }
    }

    fn append_outcome(&mut self) -> AppendOutcome {
        match self.below(3) {
            0 => AppendOutcome::Accepted { matched: Index(self.number()) },
            1 => AppendOutcome::Rejected { previous: Index(self.number()), hint: self.entry_id() },
            _ => AppendOutcome::Uninitialized,
        }
    }

    fn not_appended(&mut self) -> NotAppended {
        let leader = Some(ReplicaId(7)).filter(|_| self.boolean());
        self.pick(&[
            NotAppended::NotLeader { leader },
            NotAppended::TransferRunning,
            NotAppended::Full,
            NotAppended::Stopping,
            NotAppended::LearnerNotReady,
            NotAppended::ChangeRefused,
        ])
    }

    fn leader_request(&mut self) -> LeaderRequest {
        let id = self.next() as i64;
        let keys = self.pick(&[KeysWanted::Yes, KeysWanted::No]);
        self.pick(&[
            LeaderRequest::LeaseKeepAlive { id },
            LeaderRequest::LeaseTimeToLive { id, keys },
            LeaderRequest::MoveLeader { target: ReplicaId(id.cast_unsigned()) },
        ])
    }

    fn leader_response(&mut self) -> LeaderResponse {
        let reasons = [
            LeaderRequestError::NoLeader,
            LeaderRequestError::LeaderChanged,
            LeaderRequestError::TimedOut,
            LeaderRequestError::TooMany,
            LeaderRequestError::Stopped,
            LeaderRequestError::NotLeader,
        ];
        match self.below(4) {
            0 => LeaderResponse::KeepAlive { ttl_s: self.next() as i64 },
            1 => LeaderResponse::TimeToLive {
                ttl_s: -1,
                granted_ttl_s: self.next() as i64,
                keys: (0..self.below(5)).map(|_| self.bytes(40)).collect(),
            },
            2 => LeaderResponse::Moved,
            _ => LeaderResponse::Failed { reason: self.pick(&reasons) },
        }
    }

    fn page_run(&mut self) -> PageRun {
        let size = (1 + self.below(3)) * PAGE_SIZE_BYTES;
        let byte = self.next() as u8;
        let bytes = self.boolean().then(|| Bytes::from(vec![byte; size]));
        PageRun { first: PageNumber(self.next()), bytes }
    }

    fn page_run_request(&mut self) -> PageRunRequest {
        PageRunRequest {
            first: PageNumber(self.next()),
            count: 1 + self.below(100) as u32,
            checksum: Checksum(self.next()),
        }
    }

    fn raft_body(&mut self, kind: MessageKind) -> Option<Body> {
        let (last, committed) = (self.entry_id(), self.entry_id());
        let verdict = self.pick(&[Verdict::Granted, Verdict::Refused]);
        let round = self.next();
        Some(match kind {
            MessageKind::PreVoteRequest => Body::PreVoteRequest { last, committed },
            MessageKind::PreVoteResponse => Body::PreVoteResponse { verdict, committed },
            MessageKind::VoteRequest => {
                let cause = self.pick(&[CampaignCause::Timeout, CampaignCause::Transfer]);
                Body::VoteRequest { last, committed, cause }
            }
            MessageKind::VoteResponse => Body::VoteResponse { verdict, committed },
            MessageKind::Append => {
                Body::Append { previous: last, commit: committed.index, entries: self.entries() }
            }
            MessageKind::Commit => Body::Commit { previous: last, commit: committed.index },
            MessageKind::AppendResponse => {
                Body::AppendResponse { outcome: self.append_outcome(), disk: self.disk() }
            }
            MessageKind::Heartbeat => {
                Body::Heartbeat { commit: committed.index, round, disk: self.disk() }
            }
            MessageKind::HeartbeatResponse => Body::HeartbeatResponse { round, disk: self.disk() },
            MessageKind::Snapshot => {
                Body::Snapshot { snapshot: Snapshot { last, configuration: self.configuration() } }
            }
            MessageKind::CommitOffer => Body::CommitOffer { index: last.index },
            MessageKind::TimeoutNow => Body::TimeoutNow,
            MessageKind::TransferRequest => {
                Body::TransferRequest { target: ReplicaId(self.next()) }
            }
            MessageKind::ReadIndexRequest => Body::ReadIndexRequest { round, is_counted: false },
            MessageKind::CountedReadRequest => Body::ReadIndexRequest { round, is_counted: true },
            MessageKind::ReadIndexResponse => Body::ReadIndexResponse { round, index: last.index },
            MessageKind::StaleTerm => Body::StaleTerm,
            _ => return None,
        })
    }

    /// Returns a message of `kind` from [`FROM`] to [`TO`]. A proposal gets the sequence number
    /// `proposal`.
    pub(super) fn message_of(&mut self, kind: MessageKind, proposal: u64) -> PeerMessage {
        if let Some(body) = self.raft_body(kind) {
            let (from, to) = (ReplicaId(FROM), ReplicaId(TO));
            return PeerMessage::Raft(raft::Message { from, to, term: Term(self.number()), body });
        }
        let sequence = self.next();
        match kind {
            MessageKind::Propose => {
                let term = Term(self.number());
                PeerMessage::Propose { sequence: proposal, term, command: self.bytes(500) }
            }
            MessageKind::CommitNoticeMode => {
                let all = [CommitNoticeMode::Immediate, CommitNoticeMode::Piggybacked];
                PeerMessage::CommitNoticeMode { mode: all[self.below(2)] }
            }
            MessageKind::NotAppended => {
                PeerMessage::NotAppended { sequence, reason: self.not_appended() }
            }
            MessageKind::LeaderRequest => {
                PeerMessage::LeaderRequest { sequence, request: self.leader_request() }
            }
            MessageKind::LeaderResponse => {
                PeerMessage::LeaderResponse { sequence, response: self.leader_response() }
            }
            MessageKind::MetaRequest => PeerMessage::MetaRequest,
            MessageKind::Meta => PeerMessage::Meta {
                last: self.entry_id(),
                configuration: self.configuration(),
                meta: Bytes::from(vec![sequence as u8; PAGE_SIZE_BYTES]),
            },
            MessageKind::PageRequest => {
                let pages = (0..self.below(5)).map(|_| self.page_run_request()).collect();
                PeerMessage::PageRequest { sequence, pages }
            }
            MessageKind::Pages => {
                let pages = (0..self.below(4)).map(|_| self.page_run()).collect();
                PeerMessage::Pages { sequence, pages }
            }
            MessageKind::EntriesRequest => {
                let first = 1 + self.number() / 2;
                let last = Index(first + self.number() / 2);
                PeerMessage::EntriesRequest { sequence, first: Index(first), last }
            }
            MessageKind::Entries => PeerMessage::Entries { sequence, entries: self.entries() },
            MessageKind::Watermark => {
                let (incarnation, start_id, term, index) = (3, sequence, 5, self.below(100) as u64);
                PeerMessage::Watermark(super::Watermark { incarnation, start_id, term, index })
            }
            MessageKind::SummaryRequest => PeerMessage::SummaryRequest { sequence },
            MessageKind::Summary => PeerMessage::Summary { sequence, summary: self.bytes(100) },
            MessageKind::Pin => PeerMessage::Pin(match sequence % 3 {
                0 => super::PinNotice::Released,
                1 => super::PinNotice::NeedsSpace,
                _ => super::PinNotice::Revision((sequence / 2) as i64),
            }),
            MessageKind::Hold => {
                let mark = raft::EntryId {
                    index: raft::Index(self.number() | 1),
                    term: raft::Term(self.number()),
                };
                PeerMessage::Hold(match sequence % 4 {
                    0 => super::HoldMessage::Begin { sequence },
                    1 => super::HoldMessage::End { sequence, mark },
                    kind => {
                        super::HoldMessage::Response { sequence, mark: (kind == 2).then_some(mark) }
                    }
                })
            }
            MessageKind::Renewal => PeerMessage::Renewal(super::Renewal {
                sequence,
                id: self.number().cast_signed(),
                auth_revision: self.number(),
                user: "é".repeat(self.below(4)),
            }),
            MessageKind::Reach => {
                PeerMessage::Reach { members: (0..self.below(5)).map(|_| self.number()).collect() }
            }
            MessageKind::Limit => {
                let soon_bytes = (sequence >> 8) as i64;
                PeerMessage::Limit(super::StoreLimit::new(soon_bytes - (1 << 30), soon_bytes))
            }
            MessageKind::Applied => PeerMessage::Applied { index: self.entry_id().index },
            MessageKind::RecoveryRequest => PeerMessage::RecoveryRequest,
            MessageKind::Hosted => {
                let last = self.entry_id();
                let seen = super::Watermark { start_id: sequence, ..Default::default() };
                let messages = hosted_messages(seen, last);
                PeerMessage::Hosted(messages[self.below(messages.len())])
            }
            MessageKind::RecoveryReport => {
                let (last, configuration) = (self.entry_id(), self.configuration());
                let (term, applied) = (last.term, last.index);
                let report = raft::RecoveryReport { term, last, applied, configuration };
                PeerMessage::RecoveryReport(Box::new(report))
            }
            MessageKind::Checkpoint => {
                let checksum = Checksum(sequence);
                PeerMessage::Checkpoint { last: self.entry_id(), checksum }
            }
            MessageKind::PreVoteRequest
            | MessageKind::PreVoteResponse
            | MessageKind::VoteRequest
            | MessageKind::VoteResponse
            | MessageKind::Append
            | MessageKind::AppendResponse
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse
            | MessageKind::Snapshot
            | MessageKind::TimeoutNow
            | MessageKind::TransferRequest
            | MessageKind::ReadIndexRequest
            | MessageKind::CountedReadRequest
            | MessageKind::ReadIndexResponse
            | MessageKind::StaleTerm
            | MessageKind::Commit
            | MessageKind::CommitOffer => unreachable!("raft_body generates {kind:?}"),
        }
    }

    /// A message of any kind.
    pub(super) fn message(&mut self, proposal: u64) -> PeerMessage {
        let kind = self.pick(MessageKind::ALL);
        self.message_of(kind, proposal)
    }
}

/// Returns a hello from member `from` to member `to`.
pub(super) fn hello(from: u64, to: u64) -> Hello {
    Hello {
        cluster_version_max: 2,
        leader_priority: 9,
        process_id: 0xabcd,
        witnessed: super::Watermark { incarnation: 1, start_id: 2, term: 3, index: 4 },
        cluster_id: 0xc1,
        epoch: 0,
        from_member: from,
        to_member: to,
        birth_id: from << 8,
        incarnation: 3,
        purpose: Purpose::Raft,
        cores: 2,
        name: "n1".to_owned(),
        peer_urls: vec!["http://127.0.0.1:2380".to_owned(), "http://[::1]:2380".to_owned()],
    }
}
