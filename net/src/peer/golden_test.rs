//! Compares the encoding of every peer message with the golden file in `net/testdata`.
//!
//! A change to these bytes would break clusters whose members run different releases.

use std::collections::BTreeSet;
use std::fmt::Write;

use bytes::Bytes;
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use raft::{
    AppendOutcome, Body, CampaignCause, CommitNoticeMode, Configuration, DiskHealth, Entry,
    EntryId, EntryKind, Index, ReplicaId, Snapshot, Term, Verdict,
};

use super::connection::PeerConnection;
use super::encode::{check_size_bytes, encode};
use super::hello::Refusal;
use super::kind::MessageKind;
use super::message::PeerMessage;
use super::sample::{FROM, TO, hello};
use super::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PageRun,
    PageRunRequest, PinNotice,
};

/// Each line is the name of a message or handshake, followed by its bytes in hex.
const GOLDEN: &str = include_str!("../../testdata/peer-v11.txt");

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

fn configuration() -> Configuration {
    Configuration {
        voters: vec![ReplicaId(1), ReplicaId(2)],
        voters_outgoing: vec![ReplicaId(3)],
        learners: vec![ReplicaId(4)],
        learners_next: vec![ReplicaId(3)],
        is_auto_leave: true,
    }
}

fn entries() -> Vec<Entry> {
    let entry = |index, kind, data| Entry {
        term: Term(5),
        index: Index(index),
        kind,
        data: Bytes::from_static(data),
    };
    vec![
        entry(8, EntryKind::Empty, b""),
        entry(9, EntryKind::Command, b"command"),
        entry(10, EntryKind::ConfigChange, b"change"),
    ]
}

fn raft_bodies() -> Vec<Body> {
    let disk =
        DiskHealth { sync_age_us: 0x0102_0304, is_stuck: true, is_slow_for_checkpoints: false };
    let (last, committed) = (id(7, 4), id(6, 3));
    let configuration = configuration();
    vec![
        Body::PreVoteRequest { last, committed },
        Body::PreVoteResponse { verdict: Verdict::Granted, committed },
        Body::VoteRequest { last, committed, cause: CampaignCause::Timeout },
        Body::VoteRequest { last, committed, cause: CampaignCause::Transfer },
        Body::VoteResponse { verdict: Verdict::Refused, committed },
        Body::Append { previous: last, commit: Index(6), entries: entries() },
        Body::AppendResponse { outcome: AppendOutcome::Accepted { matched: Index(9) }, disk },
        Body::AppendResponse {
            outcome: AppendOutcome::Rejected { previous: Index(9), hint: last },
            disk: DiskHealth::default(),
        },
        Body::AppendResponse { outcome: AppendOutcome::Uninitialized, disk },
        Body::Heartbeat { commit: Index(6), round: 11, disk },
        Body::HeartbeatResponse { round: 11, disk },
        Body::Snapshot { snapshot: Snapshot { last, configuration } },
        Body::TimeoutNow,
        Body::TransferRequest { target: ReplicaId(2) },
        Body::ReadIndexRequest { round: 12, is_counted: false },
        Body::ReadIndexRequest { round: 12, is_counted: true },
        Body::ReadIndexResponse { round: 12, index: Index(6) },
        Body::StaleTerm,
        Body::CommitOffer { index: Index(7) },
        Body::Commit { previous: last, commit: Index(6) },
    ]
}

fn leader_requests_and_responses() -> Vec<PeerMessage> {
    let request = |request| PeerMessage::LeaderRequest { sequence: 21, request };
    let response = |response| PeerMessage::LeaderResponse { sequence: 21, response };
    let keys = vec![Bytes::from_static(b"k1"), Bytes::from_static(b"key2")];
    vec![
        request(LeaderRequest::LeaseKeepAlive { id: 77 }),
        request(LeaderRequest::LeaseTimeToLive { id: 77, keys: KeysWanted::Yes }),
        request(LeaderRequest::MoveLeader { target: ReplicaId(2) }),
        response(LeaderResponse::KeepAlive { ttl_s: 60 }),
        response(LeaderResponse::TimeToLive { ttl_s: -1, granted_ttl_s: 60, keys }),
        response(LeaderResponse::Moved),
        response(LeaderResponse::Failed { reason: LeaderRequestError::NoLeader }),
        response(LeaderResponse::Failed { reason: LeaderRequestError::NotLeader }),
    ]
}

fn messages() -> Vec<PeerMessage> {
    let raft = |body| {
        let (from, to) = (ReplicaId(FROM), ReplicaId(TO));
        PeerMessage::Raft(raft::Message { from, to, term: Term(5), body })
    };
    let mut messages: Vec<PeerMessage> = raft_bodies().into_iter().map(raft).collect();
    let command = Bytes::from_static(b"command");
    messages.push(PeerMessage::Propose { sequence: 1, term: Term(5), command });
    let leader = Some(ReplicaId(3));
    for reason in [
        NotAppended::NotLeader { leader },
        NotAppended::NotLeader { leader: None },
        NotAppended::TransferRunning,
        NotAppended::Full,
        NotAppended::Stopping,
    ] {
        messages.push(PeerMessage::NotAppended { sequence: 1, reason });
    }
    messages.extend(leader_requests_and_responses());
    for mode in [CommitNoticeMode::Immediate, CommitNoticeMode::Piggybacked] {
        messages.push(PeerMessage::CommitNoticeMode { mode });
    }
    messages.push(PeerMessage::MetaRequest);
    let page = Bytes::from(vec![0; PAGE_SIZE_BYTES]);
    let meta = page.clone();
    messages.push(PeerMessage::Meta { last: id(7, 4), configuration: configuration(), meta });
    let wanted = PageRunRequest { first: PageNumber(30), count: 1, checksum: Checksum(0xabcd) };
    messages.push(PeerMessage::PageRequest { sequence: 22, pages: vec![wanted] });
    let held = PageRun { first: PageNumber(30), bytes: Some(page) };
    let gone = PageRun { first: PageNumber(31), bytes: None };
    messages.push(PeerMessage::Pages { sequence: 22, pages: vec![held, gone] });
    let (first, last) = (Index(8), Index(10));
    messages.push(PeerMessage::EntriesRequest { sequence: 23, first, last });
    messages.push(PeerMessage::Entries { sequence: 23, entries: entries() });
    messages.push(PeerMessage::Checkpoint { last: id(7, 4), checksum: Checksum(0xabcd) });
    let watermark = super::Watermark { incarnation: 3, start_id: 0xabcd, term: 5, index: 7 };
    let (term, last, applied) = (Term(5), id(7, 4), Index(6));
    let report = raft::RecoveryReport { term, last, applied, configuration: configuration() };
    messages.push(PeerMessage::Watermark(watermark));
    messages.push(PeerMessage::RecoveryRequest);
    messages.push(PeerMessage::RecoveryReport(Box::new(report)));
    messages.extend(super::sample::hosted_messages(watermark, last).map(PeerMessage::Hosted));
    let pins = [PinNotice::Revision(7), PinNotice::Released, PinNotice::NeedsSpace];
    messages.extend(pins.map(PeerMessage::Pin));
    let renewal = super::Renewal { sequence: 24, id: -2, auth_revision: 6, user: "ann".to_owned() };
    messages.push(PeerMessage::Renewal(renewal));
    let holds = [
        super::HoldMessage::Begin { sequence: 9 },
        super::HoldMessage::End { sequence: 9, mark: last },
        super::HoldMessage::Response { sequence: 9, mark: Some(last) },
        super::HoldMessage::Response { sequence: 9, mark: None },
    ];
    messages.extend(holds.map(PeerMessage::Hold));
    messages.push(PeerMessage::Reach { members: vec![1, 0xabcd] });
    messages.push(PeerMessage::Applied { index: Index(7) });
    messages.push(PeerMessage::SummaryRequest { sequence: 9 });
    messages.push(PeerMessage::Summary { sequence: 9, summary: Bytes::from_static(&[8, 1]) });
    messages.push(PeerMessage::Limit(super::StoreLimit::new(-2, 0xabcd)));
    messages
}

fn line(text: &mut String, name: &str, bytes: &[u8]) {
    // Abbreviate a page of zeros.
    let zeros = "00".repeat(PAGE_SIZE_BYTES);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    writeln!(text, "{name} {}", hex.replace(&zeros, "(4096 zeros)")).unwrap();
}

/// Appends the lines for a hello, a refusal and a frame.
fn frames(text: &mut String) {
    let mut dialer = PeerConnection::dialer(&hello(TO, FROM));
    let first = dialer.take_frame(Vec::new()).unwrap();
    line(text, "hello", &first);
    let mut acceptor = PeerConnection::acceptor();
    acceptor.receive(&first, &mut Vec::new()).unwrap();
    acceptor.refuse(Refusal::Epoch { epoch: 4 });
    line(text, "refusal", &acceptor.take_frame(Vec::new()).unwrap());

    let mut acceptor = PeerConnection::acceptor();
    acceptor.receive(&first, &mut Vec::new()).unwrap();
    acceptor.accept(&hello(FROM, TO));
    acceptor.take_frame(Vec::new()).unwrap();
    acceptor.send(1, &PeerMessage::MetaRequest).unwrap();
    acceptor.send(2, &PeerMessage::MetaRequest).unwrap();
    line(text, "frame", &acceptor.take_frame(Vec::new()).unwrap());
}

/// Each message that can report a disk which is too slow for its checkpoints.
fn slow_disk_reports() -> [PeerMessage; 3] {
    let disk = DiskHealth { sync_age_us: 7, is_stuck: false, is_slow_for_checkpoints: true };
    let bodies = [
        Body::AppendResponse { outcome: AppendOutcome::Accepted { matched: Index(7) }, disk },
        Body::Heartbeat { commit: Index(6), round: 9, disk },
        Body::HeartbeatResponse { round: 9, disk },
    ];
    let (from, to, term) = (ReplicaId(FROM), ReplicaId(TO), Term(5));
    bodies.map(|body| PeerMessage::Raft(raft::Message { from, to, term, body }))
}

#[test]
fn the_bytes_stay_as_they_are() {
    let (messages, mut text) = (messages(), String::new());
    frames(&mut text);
    for message in messages.iter().chain(&slow_disk_reports()) {
        let mut bytes = Vec::new();
        encode(1, message, check_size_bytes(message).unwrap(), &mut bytes);
        line(&mut text, &format!("{:?}", MessageKind::of(message)), &bytes);
    }
    let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(sorted(&text), sorted(GOLDEN), "now they are:\n{text}");
    for kind in MessageKind::ALL {
        assert!(messages.iter().any(|message| MessageKind::of(message) == *kind), "{kind:?}");
    }
}
