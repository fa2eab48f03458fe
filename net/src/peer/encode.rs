//! Encodes the messages that members send to each other. Encoding copies the contents of log
//! entries and database pages only once.
//!
//! Invariants:
//! - `check_size_bytes` returns exactly the number of bytes that `encode` appends. This lets an
//!   oversized message be refused before any of it is copied, and lets the output buffer grow only
//!   once.
//!
//! Source: docs/format/peer.md.

use engine::page::map::PAGE_SIZE_BYTES;
use raft::{
    AppendOutcome, Body, CampaignCause, CommitNoticeMode, Configuration, DiskHealth, Entry,
    EntryId, Index, ReplicaId, Verdict,
};
use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::{Immutable, IntoBytes};

use super::kind::MessageKind;
use super::layout::*;
use super::limits::{
    MESSAGE_SIZE_BYTES_MAX, PAGE_RUN_PAGES_MAX, PAGE_RUNS_MAX, REACH_MEMBERS_MAX,
    TEXT_SIZE_BYTES_MAX,
};
use super::message::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PageRun,
    PageRunRequest, PeerMessage,
};

/// Returns the encoded size of a message, or `None` if it exceeds a limit of the protocol.
pub(super) fn check_size_bytes(message: &PeerMessage) -> Option<usize> {
    let runs_count = match message {
        PeerMessage::PageRequest { pages, .. } => pages.len(),
        PeerMessage::Pages { pages, .. } => pages.len(),
        PeerMessage::Reach { members } => (members.len() <= REACH_MEMBERS_MAX).then_some(0)?,
        PeerMessage::Renewal(renewal) => {
            (renewal.user.len() <= TEXT_SIZE_BYTES_MAX).then_some(0)?
        }
        PeerMessage::Raft(_)
        | PeerMessage::Propose { .. }
        | PeerMessage::NotAppended { .. }
        | PeerMessage::CommitNoticeMode { .. }
        | PeerMessage::LeaderRequest { .. }
        | PeerMessage::LeaderResponse { .. }
        | PeerMessage::MetaRequest
        | PeerMessage::Meta { .. }
        | PeerMessage::EntriesRequest { .. }
        | PeerMessage::Entries { .. }
        | PeerMessage::Checkpoint { .. }
        | PeerMessage::Watermark(_)
        | PeerMessage::Applied { .. }
        | PeerMessage::Pin(_)
        | PeerMessage::Limit(_)
        | PeerMessage::Hold(_)
        | PeerMessage::SummaryRequest { .. }
        | PeerMessage::Summary { .. }
        | PeerMessage::Hosted(_)
        | PeerMessage::RecoveryRequest
        | PeerMessage::RecoveryReport(_) => 0,
    };
    let size_bytes = size_bytes(message);
    (runs_count <= PAGE_RUNS_MAX && size_bytes <= MESSAGE_SIZE_BYTES_MAX).then_some(size_bytes)
}

fn size_bytes(message: &PeerMessage) -> usize {
    let body = match message {
        PeerMessage::Raft(message) => size_of::<RaftFields>() + raft_size_bytes(&message.body),
        PeerMessage::Propose { command, .. } => 2 * size_of::<U64>() + command.len(),
        PeerMessage::NotAppended { .. } => size_of::<NotAppendedFields>(),
        PeerMessage::CommitNoticeMode { .. } => size_of::<CommitNoticeModeFields>(),
        PeerMessage::LeaderRequest { .. } => size_of::<LeaderRequestFields>(),
        PeerMessage::LeaderResponse { response, .. } => {
            size_of::<LeaderResponseFields>() + keys_size_bytes(response)
        }
        PeerMessage::MetaRequest | PeerMessage::RecoveryRequest => 0,
        PeerMessage::Watermark(_) => super::Watermark::SIZE_BYTES,
        PeerMessage::SummaryRequest { .. } => size_of::<U64>(),
        PeerMessage::Summary { summary, .. } => size_of::<U64>() + summary.len(),
        PeerMessage::Hold(_) => super::HoldMessage::SIZE_BYTES,
        PeerMessage::Pin(_) => super::PinNotice::SIZE_BYTES,
        PeerMessage::Limit(_) => super::StoreLimit::SIZE_BYTES,
        PeerMessage::Renewal(renewal) => renewal.size_bytes(),
        PeerMessage::Reach { members } => members.len() * size_of::<U64>(),
        PeerMessage::Applied { .. } => size_of::<U64>(),
        PeerMessage::Hosted(_) => super::HostedMessage::SIZE_BYTES,
        PeerMessage::RecoveryReport(report) => {
            let configuration = configuration_size_bytes(&report.configuration);
            2 * size_of::<U64>() + size_of::<EntryIdFields>() + configuration
        }
        PeerMessage::Meta { configuration, meta, .. } => {
            size_of::<EntryIdFields>() + configuration_size_bytes(configuration) + meta.len()
        }
        PeerMessage::PageRequest { pages, .. } => {
            size_of::<PageRequestFields>() + pages.len() * size_of::<PageRunRequestFields>()
        }
        PeerMessage::Pages { pages, .. } => {
            let bytes = |run: &PageRun| run.bytes.as_ref().map_or(0, |bytes| bytes.len());
            let runs = pages.iter().map(|run| size_of::<PageRunFields>() + bytes(run));
            size_of::<PagesFields>() + runs.sum::<usize>()
        }
        PeerMessage::EntriesRequest { .. } => size_of::<EntriesRequestFields>(),
        PeerMessage::Checkpoint { .. } => size_of::<EntryIdFields>() + size_of::<U64>(),
        PeerMessage::Entries { entries, .. } => {
            size_of::<EntriesFields>() + entries_size_bytes(entries)
        }
    };
    size_of::<MessageFields>() + body
}

fn raft_size_bytes(body: &Body) -> usize {
    match body {
        Body::PreVoteRequest { .. } | Body::VoteRequest { .. } => size_of::<VoteRequestFields>(),
        Body::PreVoteResponse { .. } | Body::VoteResponse { .. } => size_of::<VoteResponseFields>(),
        Body::Append { entries, .. } => size_of::<AppendFields>() + entries_size_bytes(entries),
        Body::Commit { .. } => size_of::<CommitFields>(),
        Body::AppendResponse { .. } => size_of::<AppendResponseFields>(),
        Body::Heartbeat { .. } => size_of::<HeartbeatFields>(),
        Body::HeartbeatResponse { .. } => size_of::<HeartbeatResponseFields>(),
        Body::Snapshot { snapshot } => {
            size_of::<EntryIdFields>() + configuration_size_bytes(&snapshot.configuration)
        }
        Body::TimeoutNow | Body::StaleTerm => 0,
        Body::TransferRequest { .. } | Body::ReadIndexRequest { .. } | Body::CommitOffer { .. } => {
            size_of::<U64>()
        }
        Body::ReadIndexResponse { .. } => size_of::<ReadIndexResponseFields>(),
    }
}

fn entries_size_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| size_of::<EntryFields>() + entry.data.len()).sum()
}

fn configuration_size_bytes(configuration: &Configuration) -> usize {
    let ids = lists(configuration).iter().map(|list| list.len()).sum::<usize>();
    size_of::<ConfigurationFields>() + ids * size_of::<U64>()
}

fn keys_size_bytes(response: &LeaderResponse) -> usize {
    match response {
        LeaderResponse::TimeToLive { keys, .. } => {
            keys.iter().map(|key| size_of::<U32>() + key.len()).sum()
        }
        LeaderResponse::KeepAlive { .. }
        | LeaderResponse::Moved
        | LeaderResponse::Failed { .. } => 0,
    }
}

/// Appends a message. `size_bytes` is the result of [`check_size_bytes`] for it.
pub(super) fn encode(group: u64, message: &PeerMessage, size_bytes: usize, output: &mut Vec<u8>) {
    let start = output.len();
    output.reserve(size_bytes);
    let kind = MessageKind::of(message) as u8;
    let group = U64::new(group);
    push(output, &MessageFields { size_bytes: count(size_bytes), kind, reserved: [0; 3], group });
    match message {
        PeerMessage::Raft(message) => encode_raft(message, output),
        PeerMessage::Propose { sequence, term, command } => {
            push(output, &U64::new(*sequence));
            push(output, &U64::new(term.0));
            output.extend_from_slice(command);
        }
        PeerMessage::NotAppended { sequence, reason } => {
            encode_not_appended(*sequence, *reason, output);
        }
        PeerMessage::CommitNoticeMode { mode } => {
            let mode = match mode {
                CommitNoticeMode::Immediate => NOTICE_IMMEDIATE,
                CommitNoticeMode::Piggybacked => NOTICE_PIGGYBACKED,
            };
            push(output, &CommitNoticeModeFields { mode, reserved: [0; 7] });
        }
        PeerMessage::LeaderRequest { sequence, request } => {
            encode_leader_request(*sequence, *request, output)
        }
        PeerMessage::LeaderResponse { sequence, response } => {
            encode_leader_response(*sequence, response, output)
        }
        PeerMessage::MetaRequest => {}
        PeerMessage::Meta { last, configuration, meta } => {
            assert!(meta.len() == PAGE_SIZE_BYTES);
            push(output, &EntryIdFields::from(*last));
            encode_configuration(configuration, output);
            output.extend_from_slice(meta);
        }
        PeerMessage::PageRequest { sequence, pages } => {
            let (sequence, count) = (U64::new(*sequence), count(pages.len()));
            push(output, &PageRequestFields { sequence, count, reserved: [0; 4] });
            pages.iter().for_each(|wanted| encode_page_run_request(wanted, output));
        }
        PeerMessage::Pages { sequence, pages } => {
            let (sequence, count) = (U64::new(*sequence), count(pages.len()));
            push(output, &PagesFields { sequence, count, reserved: [0; 4] });
            pages.iter().for_each(|run| encode_page_run(run, output));
        }
        PeerMessage::EntriesRequest { sequence, first, last } => {
            assert!(Index(0) < *first && first <= last);
            let (first, last) = (U64::new(first.0), U64::new(last.0));
            push(output, &EntriesRequestFields { sequence: U64::new(*sequence), first, last });
        }
        PeerMessage::Entries { sequence, entries } => {
            let (sequence, count) = (U64::new(*sequence), count(entries.len()));
            push(output, &EntriesFields { sequence, count, reserved: [0; 4] });
            encode_entries(entries, output);
        }
        PeerMessage::Watermark(watermark) => output.extend_from_slice(&watermark.to_bytes()),
        PeerMessage::RecoveryRequest => {}
        PeerMessage::SummaryRequest { sequence } => push(output, &U64::new(*sequence)),
        PeerMessage::Summary { sequence, summary } => {
            push(output, &U64::new(*sequence));
            output.extend_from_slice(summary);
        }
        PeerMessage::Hold(hold) => hold.encode(output),
        PeerMessage::Pin(notice) => notice.encode(output),
        PeerMessage::Limit(limit) => limit.encode(output),
        PeerMessage::Renewal(renewal) => renewal.encode(output),
        PeerMessage::Reach { members } => {
            members.iter().for_each(|id| push(output, &U64::new(*id)))
        }
        PeerMessage::Applied { index } => push(output, &U64::new(index.0)),
        PeerMessage::Hosted(message) => message.encode(output),
        PeerMessage::RecoveryReport(report) => {
            push(output, &U64::new(report.term.0));
            push(output, &EntryIdFields::from(report.last));
            push(output, &U64::new(report.applied.0));
            encode_configuration(&report.configuration, output);
        }
        PeerMessage::Checkpoint { last, checksum } => {
            push(output, &EntryIdFields::from(*last));
            push(output, &U64::new(checksum.0));
        }
    }
    assert!(output.len() - start == size_bytes);
}

#[inline(never)]
fn encode_raft(message: &raft::Message, output: &mut Vec<u8>) {
    let (from, to) = (U64::new(message.from.0), U64::new(message.to.0));
    push(output, &RaftFields { from, to, term: U64::new(message.term.0) });
    match &message.body {
        Body::PreVoteRequest { last, committed } => {
            push(output, &vote_request(*last, *committed, CAUSE_NONE));
        }
        Body::VoteRequest { last, committed, cause } => {
            let cause = match cause {
                CampaignCause::Timeout => CAUSE_TIMEOUT,
                CampaignCause::Transfer => CAUSE_TRANSFER,
            };
            push(output, &vote_request(*last, *committed, cause));
        }
        Body::PreVoteResponse { verdict, committed }
        | Body::VoteResponse { verdict, committed } => {
            let verdict = match verdict {
                Verdict::Granted => YES,
                Verdict::Refused => NO,
            };
            let committed = (*committed).into();
            push(output, &VoteResponseFields { committed, verdict, reserved: [0; 7] });
        }
        Body::Append { previous, commit, entries } => {
            let fields = AppendFields {
                previous: (*previous).into(),
                commit: U64::new(commit.0),
                count: count(entries.len()),
                reserved: [0; 4],
            };
            push(output, &fields);
            encode_entries(entries, output);
        }
        Body::Commit { previous, commit } => {
            let fields = CommitFields {
                previous: (*previous).into(),
                commit: U64::new(commit.0),
                reserved: [0; 8],
            };
            push(output, &fields);
        }
        Body::AppendResponse { outcome, disk } => push(output, &append_response(*outcome, *disk)),
        Body::Heartbeat { commit, round, disk } => {
            let fields = HeartbeatFields {
                commit: U64::new(commit.0),
                round: U64::new(*round),
                sync_age_us: U32::new(disk.sync_age_us),
                unused: 0,
                is_stuck: disk.is_stuck.into(),
                is_slow: disk.is_slow_for_checkpoints.into(),
                reserved: [0; 1],
            };
            push(output, &fields);
        }
        Body::HeartbeatResponse { round, disk } => {
            let fields = HeartbeatResponseFields {
                round: U64::new(*round),
                sync_age_us: U32::new(disk.sync_age_us),
                is_stuck: disk.is_stuck.into(),
                is_slow: disk.is_slow_for_checkpoints.into(),
                reserved: [0; 2],
            };
            push(output, &fields);
        }
        Body::Snapshot { snapshot } => {
            push(output, &EntryIdFields::from(snapshot.last));
            encode_configuration(&snapshot.configuration, output);
        }
        Body::TimeoutNow | Body::StaleTerm => {}
        Body::CommitOffer { index } => push(output, &U64::new(index.0)),
        Body::TransferRequest { target } => push(output, &U64::new(target.0)),
        Body::ReadIndexRequest { round, .. } => push(output, &U64::new(*round)),
        Body::ReadIndexResponse { round, index } => {
            let (round, index) = (U64::new(*round), U64::new(index.0));
            push(output, &ReadIndexResponseFields { round, index });
        }
    }
}

fn vote_request(last: EntryId, committed: EntryId, cause: u8) -> VoteRequestFields {
    let (last, committed) = (last.into(), committed.into());
    VoteRequestFields { last, committed, cause, reserved: [0; 7] }
}

fn append_response(outcome: AppendOutcome, disk: DiskHealth) -> AppendResponseFields {
    let (outcome, index, hint) = match outcome {
        AppendOutcome::Accepted { matched } => (OUTCOME_ACCEPTED, matched.0, EntryId::default()),
        AppendOutcome::Rejected { previous, hint } => (OUTCOME_REJECTED, previous.0, hint),
        AppendOutcome::Uninitialized => (OUTCOME_UNINITIALIZED, 0, EntryId::default()),
    };
    AppendResponseFields {
        index: U64::new(index),
        hint: hint.into(),
        sync_age_us: U32::new(disk.sync_age_us),
        outcome,
        is_stuck: disk.is_stuck.into(),
        is_slow: disk.is_slow_for_checkpoints.into(),
        reserved: [0; 1],
    }
}

fn encode_entries(entries: &[Entry], output: &mut Vec<u8>) {
    for entry in entries {
        let fields = EntryFields {
            term: U64::new(entry.term.0),
            index: U64::new(entry.index.0),
            size_bytes: count(entry.data.len()),
            kind: entry_kind_number(entry.kind),
            reserved: [0; 3],
        };
        push(output, &fields);
        output.extend_from_slice(&entry.data);
    }
}

#[cold]
#[inline(never)]
fn encode_configuration(configuration: &Configuration, output: &mut Vec<u8>) {
    let counts = lists(configuration).map(|list| {
        U16::new(u16::try_from(list.len()).expect("a group has at most a few dozen members"))
    });
    let [voters, voters_outgoing, learners, learners_next] = counts;
    let is_auto_leave = configuration.is_auto_leave.into();
    let fields = ConfigurationFields {
        voters,
        voters_outgoing,
        learners,
        learners_next,
        is_auto_leave,
        reserved: [0; 7],
    };
    push(output, &fields);
    for list in lists(configuration) {
        list.iter().for_each(|id| push(output, &U64::new(id.0)));
    }
}

fn lists(configuration: &Configuration) -> [&[ReplicaId]; 4] {
    let Configuration { voters, voters_outgoing, learners, learners_next, is_auto_leave: _ } =
        configuration;
    [voters, voters_outgoing, learners, learners_next]
}

#[cold]
#[inline(never)]
fn encode_not_appended(sequence: u64, reason: NotAppended, output: &mut Vec<u8>) {
    let (reason, leader) = match reason {
        NotAppended::NotLeader { leader } => (NOT_LEADER, leader.map_or(0, |leader| leader.0)),
        NotAppended::TransferRunning => (TRANSFER_RUNNING, 0),
        NotAppended::Full => (FULL, 0),
        NotAppended::Stopping => (STOPPING, 0),
        NotAppended::LearnerNotReady => (LEARNER_NOT_READY, 0),
        NotAppended::ChangeRefused => (CHANGE_REFUSED, 0),
    };
    let (sequence, leader) = (U64::new(sequence), U64::new(leader));
    push(output, &NotAppendedFields { sequence, leader, reason, reserved: [0; 7] });
}

#[cold]
#[inline(never)]
fn encode_leader_request(sequence: u64, request: LeaderRequest, output: &mut Vec<u8>) {
    let (request, subject, keys) = match request {
        LeaderRequest::LeaseKeepAlive { id } => (REQUEST_KEEP_ALIVE, id as u64, NO),
        LeaderRequest::LeaseTimeToLive { id, keys: KeysWanted::Yes } => {
            (REQUEST_TIME_TO_LIVE, id as u64, YES)
        }
        LeaderRequest::LeaseTimeToLive { id, keys: KeysWanted::No } => {
            (REQUEST_TIME_TO_LIVE, id as u64, NO)
        }
        LeaderRequest::MoveLeader { target } => (REQUEST_MOVE_LEADER, target.0, NO),
    };
    let (sequence, subject) = (U64::new(sequence), U64::new(subject));
    push(output, &LeaderRequestFields { sequence, subject, request, keys, reserved: [0; 6] });
}

#[cold]
#[inline(never)]
fn encode_leader_response(sequence: u64, response: &LeaderResponse, output: &mut Vec<u8>) {
    let mut fields = LeaderResponseFields {
        sequence: U64::new(sequence),
        ttl_s: I64::ZERO,
        granted_ttl_s: I64::ZERO,
        count: U32::ZERO,
        response: 0,
        failure: FAILURE_NONE,
        reserved: [0; 2],
    };
    match response {
        LeaderResponse::KeepAlive { ttl_s } => {
            fields.response = REQUEST_KEEP_ALIVE;
            fields.ttl_s = I64::new(*ttl_s);
        }
        LeaderResponse::TimeToLive { ttl_s, granted_ttl_s, keys } => {
            fields.response = REQUEST_TIME_TO_LIVE;
            fields.ttl_s = I64::new(*ttl_s);
            fields.granted_ttl_s = I64::new(*granted_ttl_s);
            fields.count = count(keys.len());
        }
        LeaderResponse::Moved => fields.response = REQUEST_MOVE_LEADER,
        LeaderResponse::Failed { reason } => {
            fields.response = REQUEST_FAILED;
            fields.failure = failure_number(*reason);
        }
    }
    push(output, &fields);
    if let LeaderResponse::TimeToLive { keys, .. } = response {
        for key in keys {
            push(output, &count(key.len()));
            output.extend_from_slice(key);
        }
    }
}

fn failure_number(reason: LeaderRequestError) -> u8 {
    match reason {
        LeaderRequestError::NoLeader => FAILURE_NO_LEADER,
        LeaderRequestError::LeaderChanged => FAILURE_LEADER_CHANGED,
        LeaderRequestError::TimedOut => FAILURE_TIMED_OUT,
        LeaderRequestError::TooMany => FAILURE_TOO_MANY,
        LeaderRequestError::Stopped => FAILURE_STOPPED,
        LeaderRequestError::NotLeader => FAILURE_NOT_LEADER,
    }
}

fn encode_page_run_request(wanted: &PageRunRequest, output: &mut Vec<u8>) {
    assert!(0 < wanted.count && wanted.count <= PAGE_RUN_PAGES_MAX);
    let fields = PageRunRequestFields {
        first: U64::new(wanted.first.0),
        checksum: U64::new(wanted.checksum.0),
        count: U32::new(wanted.count),
        reserved: [0; 4],
    };
    push(output, &fields);
}

fn encode_page_run(run: &PageRun, output: &mut Vec<u8>) {
    let bytes = run.bytes.as_deref().unwrap_or_default();
    assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
    assert!(bytes.is_empty() == run.bytes.is_none());
    let fields = PageRunFields {
        first: U64::new(run.first.0),
        size_bytes: count(bytes.len()),
        state: if run.bytes.is_some() { PAGES_HELD } else { PAGES_GONE },
        reserved: [0; 3],
    };
    push(output, &fields);
    output.extend_from_slice(bytes);
}

/// Converts a count or size. The limit on message size ensures that it fits.
fn count(number: usize) -> U32 {
    U32::new(u32::try_from(number).expect("messages are bounded far below 4 GiB"))
}

fn push<T: IntoBytes + Immutable>(output: &mut Vec<u8>, fields: &T) {
    output.extend_from_slice(fields.as_bytes());
}
