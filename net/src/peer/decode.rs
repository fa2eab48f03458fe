//! Decodes peer messages from the body of a frame.
//!
//! The frame's checksum has been verified, but the peer may be faulty or malicious, so every size
//! and value is checked. Whether a message makes sense in the member's current state is for the
//! caller to decide.
//!
//! Invariants:
//! - No input causes a panic.
//! - A value that the encoder never writes is an error, so each message has exactly one encoding.
//!
//! Source: docs/format/peer.md.

use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use raft::{
    AppendOutcome, Body, CampaignCause, CommitNoticeMode, Configuration, DiskHealth, Entry,
    EntryId, EntryKind, Index, MEMBERS_COUNT_MAX, ReplicaId, Snapshot, Verdict,
};
use zerocopy::little_endian::{U16, U32, U64};

use super::error::PeerError;
use super::kind::MessageKind;
use super::layout::*;
use super::limits::{PAGE_RUN_PAGES_MAX, PAGE_RUNS_MAX, REACH_MEMBERS_MAX, SUMMARY_SIZE_BYTES_MAX};
use super::message::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PageRun,
    PageRunRequest, PeerMessage,
};
use super::reader::{Reader, check_index, check_reserved, check_term};
use super::watermark::Watermark;

/// Decodes the next message in a frame's body and returns it with its group ID.
pub(super) fn decode(body: &mut Reader<'_>) -> Result<(u64, PeerMessage), PeerError> {
    let fields: &MessageFields = body.fixed()?;
    check_reserved(&fields.reserved)?;
    let size = fields.size_bytes.get() as usize;
    let rest = size.checked_sub(size_of::<MessageFields>()).ok_or(PeerError::Count)?;
    let kind = MessageKind::of_number(fields.kind)?;
    let group = fields.group.get();
    let mut part = body.part(rest)?;
    let message = decode_kind(kind, rest, &mut part)?;
    part.finish()?;
    Ok((group, message))
}

fn decode_kind(
    kind: MessageKind,
    size_bytes: usize,
    part: &mut Reader<'_>,
) -> Result<PeerMessage, PeerError> {
    Ok(match kind {
        MessageKind::Propose => {
            let sequence = part.fixed::<U64>()?.get();
            let term = check_term(part.fixed::<U64>()?.get())?;
            let command = part.shared_bytes(size_bytes - 2 * size_of::<U64>())?;
            PeerMessage::Propose { sequence, term, command }
        }
        MessageKind::NotAppended => decode_not_appended(part)?,
        MessageKind::CommitNoticeMode => {
            let fields: &CommitNoticeModeFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            let mode = match fields.mode {
                NOTICE_IMMEDIATE => CommitNoticeMode::Immediate,
                NOTICE_PIGGYBACKED => CommitNoticeMode::Piggybacked,
                _ => return Err(PeerError::Field("mode")),
            };
            PeerMessage::CommitNoticeMode { mode }
        }
        MessageKind::LeaderRequest => decode_leader_request(part)?,
        MessageKind::LeaderResponse => decode_leader_response(part)?,
        MessageKind::MetaRequest => PeerMessage::MetaRequest,
        MessageKind::Meta => {
            let last = entry_id(part.fixed()?)?;
            let configuration = configuration(part)?;
            let meta = part.shared_bytes(PAGE_SIZE_BYTES)?;
            PeerMessage::Meta { last, configuration, meta }
        }
        MessageKind::PageRequest => decode_page_request(part)?,
        MessageKind::Pages => decode_pages(part)?,
        MessageKind::EntriesRequest => {
            let fields: &EntriesRequestFields = part.fixed()?;
            let (first, last) = (check_index(fields.first.get())?, check_index(fields.last.get())?);
            if first == Index(0) || last < first {
                return Err(PeerError::Field("entries"));
            }
            PeerMessage::EntriesRequest { sequence: fields.sequence.get(), first, last }
        }
        MessageKind::Entries => {
            let fields: &EntriesFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            let entries = entries(part, fields.count.get())?;
            PeerMessage::Entries { sequence: fields.sequence.get(), entries }
        }
        MessageKind::Watermark => PeerMessage::Watermark(Watermark::from_bytes(part.fixed()?)),
        MessageKind::SummaryRequest => {
            PeerMessage::SummaryRequest { sequence: part.fixed::<U64>()?.get() }
        }
        MessageKind::Summary if SUMMARY_SIZE_BYTES_MAX < size_bytes => {
            return Err(PeerError::Field("summary"));
        }
        MessageKind::Summary => {
            let sequence = part.fixed::<U64>()?.get();
            PeerMessage::Summary {
                sequence,
                summary: part.shared_bytes(size_bytes - size_of::<U64>())?,
            }
        }
        MessageKind::Hold => PeerMessage::Hold(super::HoldMessage::decode(part)?),
        MessageKind::Pin => PeerMessage::Pin(super::PinNotice::decode(part)?),
        MessageKind::Limit => PeerMessage::Limit(super::StoreLimit::decode(part)?),
        MessageKind::Renewal => PeerMessage::Renewal(super::Renewal::decode(part, size_bytes)?),
        MessageKind::Reach if REACH_MEMBERS_MAX * size_of::<U64>() < size_bytes => {
            return Err(PeerError::Field("reached members"));
        }
        MessageKind::Reach => {
            let ids = (0..size_bytes / size_of::<U64>()).map(|_| Ok(part.fixed::<U64>()?.get()));
            PeerMessage::Reach { members: ids.collect::<Result<_, PeerError>>()? }
        }
        MessageKind::Applied => {
            PeerMessage::Applied { index: check_index(part.fixed::<U64>()?.get())? }
        }
        MessageKind::RecoveryRequest => PeerMessage::RecoveryRequest,
        MessageKind::Hosted => PeerMessage::Hosted(super::HostedMessage::decode(part)?),
        MessageKind::RecoveryReport => {
            PeerMessage::RecoveryReport(Box::new(raft::RecoveryReport {
                term: check_term(part.fixed::<U64>()?.get())?,
                last: entry_id(part.fixed()?)?,
                applied: check_index(part.fixed::<U64>()?.get())?,
                configuration: configuration(part)?,
            }))
        }
        MessageKind::Checkpoint => {
            let last = entry_id(part.fixed()?)?;
            PeerMessage::Checkpoint { last, checksum: Checksum(part.fixed::<U64>()?.get()) }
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
        | MessageKind::CommitOffer => PeerMessage::Raft(decode_raft(kind, part)?),
    })
}

#[inline(never)]
fn decode_raft(kind: MessageKind, part: &mut Reader<'_>) -> Result<raft::Message, PeerError> {
    let fields: &RaftFields = part.fixed()?;
    let (from, to) = (ReplicaId(fields.from.get()), ReplicaId(fields.to.get()));
    let term = check_term(fields.term.get())?;
    let body = match kind {
        MessageKind::PreVoteRequest | MessageKind::VoteRequest => vote_request(kind, part)?,
        MessageKind::PreVoteResponse | MessageKind::VoteResponse => vote_response(kind, part)?,
        MessageKind::Append => {
            let fields: &AppendFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            Body::Append {
                previous: entry_id(&fields.previous)?,
                commit: check_index(fields.commit.get())?,
                entries: entries(part, fields.count.get())?,
            }
        }
        MessageKind::Commit => {
            let fields: &CommitFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            Body::Commit {
                previous: entry_id(&fields.previous)?,
                commit: check_index(fields.commit.get())?,
            }
        }
        MessageKind::AppendResponse => append_response(part.fixed()?)?,
        MessageKind::Heartbeat => {
            let fields: &HeartbeatFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            check_reserved(&[fields.unused])?;
            Body::Heartbeat {
                commit: check_index(fields.commit.get())?,
                round: fields.round.get(),
                disk: disk(fields.sync_age_us, fields.is_stuck, fields.is_slow)?,
            }
        }
        MessageKind::HeartbeatResponse => {
            let fields: &HeartbeatResponseFields = part.fixed()?;
            check_reserved(&fields.reserved)?;
            let disk = disk(fields.sync_age_us, fields.is_stuck, fields.is_slow)?;
            Body::HeartbeatResponse { round: fields.round.get(), disk }
        }
        MessageKind::Snapshot => {
            let last = entry_id(part.fixed()?)?;
            Body::Snapshot { snapshot: Snapshot { last, configuration: configuration(part)? } }
        }
        MessageKind::CommitOffer => {
            Body::CommitOffer { index: check_index(part.fixed::<U64>()?.get())? }
        }
        MessageKind::TimeoutNow => Body::TimeoutNow,
        MessageKind::StaleTerm => Body::StaleTerm,
        MessageKind::TransferRequest => {
            Body::TransferRequest { target: ReplicaId(part.fixed::<U64>()?.get()) }
        }
        MessageKind::ReadIndexRequest | MessageKind::CountedReadRequest => {
            let is_counted = kind == MessageKind::CountedReadRequest;
            Body::ReadIndexRequest { round: part.fixed::<U64>()?.get(), is_counted }
        }
        MessageKind::ReadIndexResponse => {
            let fields: &ReadIndexResponseFields = part.fixed()?;
            let index = check_index(fields.index.get())?;
            Body::ReadIndexResponse { round: fields.round.get(), index }
        }
        MessageKind::Propose
        | MessageKind::NotAppended
        | MessageKind::CommitNoticeMode
        | MessageKind::LeaderRequest
        | MessageKind::LeaderResponse
        | MessageKind::MetaRequest
        | MessageKind::Meta
        | MessageKind::PageRequest
        | MessageKind::Pages
        | MessageKind::EntriesRequest
        | MessageKind::Entries
        | MessageKind::Checkpoint
        | MessageKind::Watermark
        | MessageKind::Renewal
        | MessageKind::Hold
        | MessageKind::Reach
        | MessageKind::Applied
        | MessageKind::Pin
        | MessageKind::Limit
        | MessageKind::SummaryRequest
        | MessageKind::Summary
        | MessageKind::RecoveryRequest
        | MessageKind::Hosted
        | MessageKind::RecoveryReport => return Err(PeerError::Kind),
    };
    Ok(raft::Message { from, to, term, body })
}

#[cold]
#[inline(never)]
fn vote_request(kind: MessageKind, part: &mut Reader<'_>) -> Result<Body, PeerError> {
    let fields: &VoteRequestFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    let (last, committed) = (entry_id(&fields.last)?, entry_id(&fields.committed)?);
    match (kind, fields.cause) {
        (MessageKind::PreVoteRequest, CAUSE_NONE) => Ok(Body::PreVoteRequest { last, committed }),
        (MessageKind::VoteRequest, CAUSE_TIMEOUT) => {
            Ok(Body::VoteRequest { last, committed, cause: CampaignCause::Timeout })
        }
        (MessageKind::VoteRequest, CAUSE_TRANSFER) => {
            Ok(Body::VoteRequest { last, committed, cause: CampaignCause::Transfer })
        }
        _ => Err(PeerError::Field("cause")),
    }
}

#[cold]
#[inline(never)]
fn vote_response(kind: MessageKind, part: &mut Reader<'_>) -> Result<Body, PeerError> {
    let fields: &VoteResponseFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    let committed = entry_id(&fields.committed)?;
    let verdict = if flag(fields.verdict)? { Verdict::Granted } else { Verdict::Refused };
    Ok(if kind == MessageKind::PreVoteResponse {
        Body::PreVoteResponse { verdict, committed }
    } else {
        Body::VoteResponse { verdict, committed }
    })
}

fn append_response(fields: &AppendResponseFields) -> Result<Body, PeerError> {
    check_reserved(&fields.reserved)?;
    let index = check_index(fields.index.get())?;
    let hint = entry_id(&fields.hint)?;
    let has_hint = hint != EntryId::default();
    let outcome = match fields.outcome {
        OUTCOME_ACCEPTED if !has_hint => AppendOutcome::Accepted { matched: index },
        OUTCOME_REJECTED => AppendOutcome::Rejected { previous: index, hint },
        OUTCOME_UNINITIALIZED if !has_hint && index == Index(0) => AppendOutcome::Uninitialized,
        _ => return Err(PeerError::Field("outcome")),
    };
    Ok(Body::AppendResponse {
        outcome,
        disk: disk(fields.sync_age_us, fields.is_stuck, fields.is_slow)?,
    })
}

fn entries(part: &mut Reader<'_>, count: u32) -> Result<Vec<Entry>, PeerError> {
    let count = part.check_count(count, size_of::<EntryFields>())?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let fields: &EntryFields = part.fixed()?;
        check_reserved(&fields.reserved)?;
        let kind = match fields.kind {
            0 => EntryKind::Empty,
            1 => EntryKind::Command,
            2 => EntryKind::ConfigChange,
            _ => return Err(PeerError::Field("entry kind")),
        };
        let (term, index) = (check_term(fields.term.get())?, check_index(fields.index.get())?);
        let data = part.shared_bytes(fields.size_bytes.get() as usize)?;
        entries.push(Entry { term, index, kind, data });
    }
    Ok(entries)
}

#[cold]
#[inline(never)]
fn configuration(part: &mut Reader<'_>) -> Result<Configuration, PeerError> {
    let fields: &ConfigurationFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    Ok(Configuration {
        voters: members(part, fields.voters)?,
        voters_outgoing: members(part, fields.voters_outgoing)?,
        learners: members(part, fields.learners)?,
        learners_next: members(part, fields.learners_next)?,
        is_auto_leave: flag(fields.is_auto_leave)?,
    })
}

fn members(part: &mut Reader<'_>, count: U16) -> Result<Vec<ReplicaId>, PeerError> {
    if MEMBERS_COUNT_MAX < usize::from(count.get()) {
        return Err(PeerError::Field("configuration"));
    }
    let count = part.check_count(u32::from(count.get()), size_of::<U64>())?;
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        let id = ReplicaId(part.fixed::<U64>()?.get());
        if id == ReplicaId(0) || members.last().is_some_and(|last| id <= *last) {
            return Err(PeerError::Field("configuration"));
        }
        members.push(id);
    }
    Ok(members)
}

#[cold]
#[inline(never)]
fn decode_not_appended(part: &mut Reader<'_>) -> Result<PeerMessage, PeerError> {
    let fields: &NotAppendedFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    let leader = Some(ReplicaId(fields.leader.get())).filter(|leader| *leader != ReplicaId(0));
    let reason = match (fields.reason, leader) {
        (NOT_LEADER, leader) => NotAppended::NotLeader { leader },
        (TRANSFER_RUNNING, None) => NotAppended::TransferRunning,
        (FULL, None) => NotAppended::Full,
        (STOPPING, None) => NotAppended::Stopping,
        (LEARNER_NOT_READY, None) => NotAppended::LearnerNotReady,
        (CHANGE_REFUSED, None) => NotAppended::ChangeRefused,
        _ => return Err(PeerError::Field("reason")),
    };
    Ok(PeerMessage::NotAppended { sequence: fields.sequence.get(), reason })
}

#[cold]
#[inline(never)]
fn decode_leader_request(part: &mut Reader<'_>) -> Result<PeerMessage, PeerError> {
    let fields: &LeaderRequestFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    let subject = fields.subject.get();
    let id = subject as i64;
    let request = match (fields.request, fields.keys) {
        (REQUEST_KEEP_ALIVE, NO) => LeaderRequest::LeaseKeepAlive { id },
        (REQUEST_TIME_TO_LIVE, NO) => LeaderRequest::LeaseTimeToLive { id, keys: KeysWanted::No },
        (REQUEST_TIME_TO_LIVE, YES) => LeaderRequest::LeaseTimeToLive { id, keys: KeysWanted::Yes },
        (REQUEST_MOVE_LEADER, NO) => LeaderRequest::MoveLeader { target: ReplicaId(subject) },
        _ => return Err(PeerError::Field("request")),
    };
    Ok(PeerMessage::LeaderRequest { sequence: fields.sequence.get(), request })
}

#[cold]
#[inline(never)]
fn decode_leader_response(part: &mut Reader<'_>) -> Result<PeerMessage, PeerError> {
    let fields: &LeaderResponseFields = part.fixed()?;
    check_reserved(&fields.reserved)?;
    let (ttl_s, granted_ttl_s) = (fields.ttl_s.get(), fields.granted_ttl_s.get());
    let count = fields.count.get();
    let has_no_ttl = ttl_s == 0 && granted_ttl_s == 0 && count == 0;
    let response = match (fields.response, fields.failure) {
        (REQUEST_KEEP_ALIVE, FAILURE_NONE) if granted_ttl_s == 0 && count == 0 => {
            LeaderResponse::KeepAlive { ttl_s }
        }
        (REQUEST_TIME_TO_LIVE, FAILURE_NONE) => {
            LeaderResponse::TimeToLive { ttl_s, granted_ttl_s, keys: keys(part, count)? }
        }
        (REQUEST_MOVE_LEADER, FAILURE_NONE) if has_no_ttl => LeaderResponse::Moved,
        (REQUEST_FAILED, failure) if has_no_ttl => {
            LeaderResponse::Failed { reason: leader_request_error(failure)? }
        }
        _ => return Err(PeerError::Field("response")),
    };
    Ok(PeerMessage::LeaderResponse { sequence: fields.sequence.get(), response })
}

fn keys(part: &mut Reader<'_>, count: u32) -> Result<Vec<bytes::Bytes>, PeerError> {
    let count = part.check_count(count, size_of::<U32>())?;
    let mut keys = Vec::with_capacity(count);
    for _ in 0..count {
        let size = part.fixed::<U32>()?.get() as usize;
        keys.push(part.shared_bytes(size)?);
    }
    Ok(keys)
}

fn leader_request_error(number: u8) -> Result<LeaderRequestError, PeerError> {
    match number {
        FAILURE_NO_LEADER => Ok(LeaderRequestError::NoLeader),
        FAILURE_LEADER_CHANGED => Ok(LeaderRequestError::LeaderChanged),
        FAILURE_TIMED_OUT => Ok(LeaderRequestError::TimedOut),
        FAILURE_TOO_MANY => Ok(LeaderRequestError::TooMany),
        FAILURE_STOPPED => Ok(LeaderRequestError::Stopped),
        FAILURE_NOT_LEADER => Ok(LeaderRequestError::NotLeader),
        _ => Err(PeerError::Field("failure")),
    }
}

#[cold]
#[inline(never)]
fn decode_page_request(part: &mut Reader<'_>) -> Result<PeerMessage, PeerError> {
    let request: &PageRequestFields = part.fixed()?;
    check_reserved(&request.reserved)?;
    let count = part.check_count(request.count.get(), size_of::<PageRunRequestFields>())?;
    if PAGE_RUNS_MAX < count {
        return Err(PeerError::Field("pages"));
    }
    let mut pages = Vec::with_capacity(count);
    for _ in 0..count {
        let fields: &PageRunRequestFields = part.fixed()?;
        check_reserved(&fields.reserved)?;
        let run_pages = fields.count.get();
        if run_pages == 0 || PAGE_RUN_PAGES_MAX < run_pages {
            return Err(PeerError::Field("pages"));
        }
        let (first, checksum) = (PageNumber(fields.first.get()), Checksum(fields.checksum.get()));
        pages.push(PageRunRequest { first, count: run_pages, checksum });
    }
    Ok(PeerMessage::PageRequest { sequence: request.sequence.get(), pages })
}

#[cold]
#[inline(never)]
fn decode_pages(part: &mut Reader<'_>) -> Result<PeerMessage, PeerError> {
    let response: &PagesFields = part.fixed()?;
    check_reserved(&response.reserved)?;
    let count = part.check_count(response.count.get(), size_of::<PageRunFields>())?;
    if PAGE_RUNS_MAX < count {
        return Err(PeerError::Field("pages"));
    }
    let mut pages = Vec::with_capacity(count);
    for _ in 0..count {
        let fields: &PageRunFields = part.fixed()?;
        check_reserved(&fields.reserved)?;
        let size = fields.size_bytes.get() as usize;
        let bytes = match (fields.state, size) {
            (PAGES_GONE, 0) => None,
            (PAGES_HELD, size) if 0 < size && size.is_multiple_of(PAGE_SIZE_BYTES) => {
                Some(part.shared_bytes(size)?)
            }
            _ => return Err(PeerError::Field("pages")),
        };
        pages.push(PageRun { first: PageNumber(fields.first.get()), bytes });
    }
    Ok(PeerMessage::Pages { sequence: response.sequence.get(), pages })
}

fn entry_id(fields: &EntryIdFields) -> Result<EntryId, PeerError> {
    Ok(EntryId { index: check_index(fields.index.get())?, term: check_term(fields.term.get())? })
}

fn disk(sync_age_us: U32, is_stuck: u8, is_slow: u8) -> Result<DiskHealth, PeerError> {
    Ok(DiskHealth {
        sync_age_us: sync_age_us.get(),
        is_stuck: flag(is_stuck)?,
        is_slow_for_checkpoints: flag(is_slow)?,
    })
}

fn flag(number: u8) -> Result<bool, PeerError> {
    match number {
        NO => Ok(false),
        YES => Ok(true),
        _ => Err(PeerError::Field("flag")),
    }
}
