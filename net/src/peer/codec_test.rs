//! Tests the encoding of peer messages and handshakes.
//!
//! Every message must round-trip. Truncated, altered and oversized input must be refused without a
//! panic, and no message may have two encodings.

use bytes::Bytes;
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use proptest::prelude::*;
use raft::{Body, Configuration, EntryId, INDEX_MAX, Index, ReplicaId, TERM_MAX, Term};

use super::decode::decode;
use super::encode::{check_size_bytes, encode};
use super::error::PeerError;
use super::hello::{Hello, Purpose, Refusal, VERSION};
use super::kind::MessageKind;
use super::limits;
use super::message::{Lane, PageRun, PageRunRequest, PeerMessage};
use super::reader::Reader;
use super::sample::{FROM, Sample, TO, hello};

fn encoded(group: u64, message: &PeerMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(group, message, check_size_bytes(message).unwrap(), &mut bytes);
    bytes
}

fn decoded(bytes: &[u8]) -> Result<(u64, PeerMessage), PeerError> {
    let mut shared = None;
    let mut reader = Reader::new(bytes, &mut shared);
    let message = decode(&mut reader)?;
    reader.finish()?;
    Ok(message)
}

fn raft(term: u64, body: Body) -> PeerMessage {
    let (from, to) = (ReplicaId(FROM), ReplicaId(TO));
    PeerMessage::Raft(raft::Message { from, to, term: Term(term), body })
}

fn page_run(pages: usize) -> PageRun {
    let bytes = Some(Bytes::from(vec![7; pages * PAGE_SIZE_BYTES]));
    PageRun { first: PageNumber(9), bytes }
}

proptest! {
    #[test]
    fn messages_round_trip(seed: u64, group: u64) {
        for kind in MessageKind::ALL {
            let message = Sample::new(seed).message_of(*kind, seed);
            prop_assert_eq!(MessageKind::of(&message), *kind);
            let bytes = encoded(group, &message);
            prop_assert_eq!(decoded(&bytes), Ok((group, message)));
        }
    }

    #[test]
    fn a_message_cut_short_or_grown_is_refused(seed: u64, cut: u16) {
        let message = Sample::new(seed).message(1);
        let mut bytes = encoded(1, &message);
        let kept = usize::from(cut) % bytes.len();
        prop_assert!(decoded(&bytes[..kept]).is_err());
        // Adjusting the size field to the truncated length must not make it decode.
        if size_of::<u32>() <= kept {
            let mut lying = bytes[..kept].to_vec();
            lying[..4].copy_from_slice(&(kept as u32).to_le_bytes());
            prop_assert_ne!(decoded(&lying), Ok((1, message.clone())));
        }
        bytes.push(0);
        prop_assert_eq!(decoded(&bytes), Err(PeerError::Trailing));
    }

    /// A malicious member can send altered bytes with a valid checksum.
    #[test]
    fn altered_messages_are_refused_or_are_other_messages_in_their_only_form(seed: u64) {
        let mut sample = Sample::new(seed);
        for kind in MessageKind::ALL {
            let mut bytes = encoded(1, &sample.message_of(*kind, 1));
            for _ in 0..1 + sample.below(3) {
                let size = bytes.len();
                bytes[sample.below(size)] = sample.next() as u8;
            }
            if let Ok((group, message)) = decoded(&bytes) {
                prop_assert_eq!(encoded(group, &message), bytes);
            }
        }
    }

    #[test]
    fn garbage_is_refused_or_a_message_in_its_only_form(
        mut bytes in proptest::collection::vec(any::<u8>(), 16..400),
        slot in 0..MessageKind::ALL.len(),
    ) {
        let size = bytes.len() as u32;
        bytes[..4].copy_from_slice(&size.to_le_bytes());
        bytes[4] = MessageKind::ALL[slot] as u8;
        bytes[5..8].fill(0);
        if let Ok((group, message)) = decoded(&bytes) {
            prop_assert_eq!(&encoded(group, &message), &bytes);
        }
        let _ = Hello::decode(&bytes);
        let _ = Refusal::decode(&bytes);
    }
}

#[test]
fn a_count_larger_than_the_list_is_refused() {
    let append = raft(
        3,
        Body::Append { previous: EntryId::default(), commit: Index(0), entries: Vec::new() },
    );
    let counts = [
        (append, 16 + 24 + 24),
        (PeerMessage::Entries { sequence: 1, entries: Vec::new() }, 16 + 8),
        (PeerMessage::PageRequest { sequence: 1, pages: Vec::new() }, 16 + 8),
        (PeerMessage::Pages { sequence: 1, pages: Vec::new() }, 16 + 8),
    ];
    for (message, offset) in counts {
        let mut bytes = encoded(1, &message);
        for count in [1, u32::MAX] {
            bytes[offset..offset + 4].copy_from_slice(&count.to_le_bytes());
            assert_eq!(decoded(&bytes), Err(PeerError::Truncated), "{message:?}");
        }
    }
}

#[test]
fn indexes_and_terms_out_of_range_are_refused() {
    let heartbeat = |commit, term| {
        raft(
            term,
            Body::Heartbeat { commit: Index(commit), round: 0, disk: raft::DiskHealth::default() },
        )
    };
    let check = |message: &PeerMessage| decoded(&encoded(0, message)).map(|_| ());
    assert_eq!(check(&heartbeat(INDEX_MAX.0, TERM_MAX.0)), Ok(()));
    assert_eq!(check(&heartbeat(INDEX_MAX.0 + 1, 1)), Err(PeerError::Field("index")));
    assert_eq!(check(&heartbeat(1, TERM_MAX.0 + 1)), Err(PeerError::Field("term")));
}

#[test]
fn a_limit_that_falls_or_could_overflow_is_refused() {
    let (max, limit) = (super::StoreLimit::BYTES_MAX, super::StoreLimit::new);
    let check = |it| decoded(&encoded(0, &PeerMessage::Limit(it))).map(|_| ());
    assert_eq!(check(limit(-max, max)), Ok(()));
    for invalid in [limit(2, 1), limit(-max - 1, 0), limit(0, max + 1)] {
        assert_eq!(check(invalid), Err(PeerError::Field("limit of the store")), "{invalid:?}");
    }
}

#[test]
fn a_configuration_is_sorted_and_small() {
    let with = |ids: &[u64]| {
        let voters = ids.iter().map(|id| ReplicaId(*id)).collect();
        let configuration = Configuration { voters, ..Configuration::default() };
        let snapshot = raft::Snapshot { last: EntryId::default(), configuration };
        decoded(&encoded(0, &raft(1, Body::Snapshot { snapshot }))).map(|_| ())
    };
    let most: Vec<u64> = (1..=raft::MEMBERS_COUNT_MAX as u64).collect();
    assert_eq!(with(&most), Ok(()));
    let more: Vec<u64> = (1..=raft::MEMBERS_COUNT_MAX as u64 + 1).collect();
    for invalid in [&more[..], &[2, 1], &[1, 1], &[0, 1]] {
        assert_eq!(with(invalid), Err(PeerError::Field("configuration")), "{invalid:?}");
    }
}

#[test]
fn oversized_messages_are_not_encoded() {
    let wanted = PageRunRequest { first: PageNumber(2), count: 1, checksum: Checksum(3) };
    let request = |runs| PeerMessage::PageRequest { sequence: 1, pages: vec![wanted; runs] };
    assert!(decoded(&encoded(0, &request(limits::PAGE_RUNS_MAX))).is_ok());
    assert_eq!(check_size_bytes(&request(limits::PAGE_RUNS_MAX + 1)), None);

    let gone = PageRun { first: PageNumber(2), bytes: None };
    let pages = |runs| PeerMessage::Pages { sequence: 1, pages: vec![gone.clone(); runs] };
    assert!(decoded(&encoded(0, &pages(limits::PAGE_RUNS_MAX))).is_ok());
    assert_eq!(check_size_bytes(&pages(limits::PAGE_RUNS_MAX + 1)), None);

    let run = page_run(limits::PAGE_RUN_PAGES_MAX as usize);
    let largest = PeerMessage::Pages { sequence: 1, pages: vec![run.clone()] };
    assert!(check_size_bytes(&largest).is_some());
    let larger = PeerMessage::Pages { sequence: 1, pages: vec![run.clone(), run] };
    assert_eq!(check_size_bytes(&larger), None);
}

#[test]
fn partial_pages_and_oversized_runs_are_refused() {
    let message = PeerMessage::Pages { sequence: 1, pages: vec![page_run(2)] };
    let bytes = encoded(0, &message);
    let size_offset = 16 + 16 + 8;
    let mut odd = bytes[..bytes.len() - 1].to_vec();
    let (message_size, run_size) = (odd.len() as u32, 2 * PAGE_SIZE_BYTES as u32 - 1);
    odd[..4].copy_from_slice(&message_size.to_le_bytes());
    odd[size_offset..size_offset + 4].copy_from_slice(&run_size.to_le_bytes());
    assert_eq!(decoded(&odd), Err(PeerError::Field("pages")));

    let wanted = PageRunRequest { first: PageNumber(2), count: 1, checksum: Checksum(3) };
    let bytes = encoded(0, &PeerMessage::PageRequest { sequence: 1, pages: vec![wanted] });
    let count_offset = 16 + 16 + 16;
    for count in [0, limits::PAGE_RUN_PAGES_MAX + 1] {
        let mut invalid = bytes.clone();
        invalid[count_offset..count_offset + 4].copy_from_slice(&count.to_le_bytes());
        assert_eq!(decoded(&invalid), Err(PeerError::Field("pages")));
    }
}

/// The entries of a message share one copy of the frame.
#[test]
fn kept_bytes_are_slices_of_one_copy() {
    let mut sample = Sample::new(5);
    let entries = std::iter::repeat_with(|| sample.entries())
        .find(|entries| 2 < entries.len() && entries.iter().all(|entry| !entry.data.is_empty()));
    let bytes = encoded(0, &PeerMessage::Entries { sequence: 1, entries: entries.unwrap() });
    let mut shared = None;
    let (_, message) = decode(&mut Reader::new(&bytes, &mut shared)).unwrap();
    let shared = shared.unwrap();
    let PeerMessage::Entries { entries, .. } = message else {
        panic!("{message:?}");
    };
    for entry in &entries {
        let offset = entry.data.as_ptr() as usize - shared.as_ptr() as usize;
        assert_eq!(shared.slice(offset..offset + entry.data.len()), entry.data);
    }

    let bytes = encoded(0, &raft(1, Body::TimeoutNow));
    let mut shared = None;
    decode(&mut Reader::new(&bytes, &mut shared)).unwrap();
    assert_eq!(shared, None, "nothing to keep, nothing copied");
}

#[test]
fn only_the_numbers_of_kinds_are_known() {
    for number in 0..=u8::MAX {
        let kind = MessageKind::ALL.iter().find(|kind| **kind as u8 == number);
        assert_eq!(MessageKind::of_number(number), kind.copied().ok_or(PeerError::Kind));
    }
}

#[test]
fn every_kind_uses_the_expected_lane() {
    let mut sample = Sample::new(1);
    for kind in MessageKind::ALL {
        let expected = match kind {
            MessageKind::Append
            | MessageKind::Commit
            | MessageKind::CommitOffer
            | MessageKind::Snapshot
            | MessageKind::Propose
            | MessageKind::Meta
            | MessageKind::Pages
            | MessageKind::Entries => Lane::Bulk,
            // The lane depends on the response: a TTL response can carry many keys.
            MessageKind::LeaderResponse => continue,
            MessageKind::PreVoteRequest
            | MessageKind::PreVoteResponse
            | MessageKind::VoteRequest
            | MessageKind::VoteResponse
            | MessageKind::AppendResponse
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse
            | MessageKind::TimeoutNow
            | MessageKind::TransferRequest
            | MessageKind::ReadIndexRequest
            | MessageKind::CountedReadRequest
            | MessageKind::ReadIndexResponse
            | MessageKind::StaleTerm
            | MessageKind::NotAppended
            | MessageKind::CommitNoticeMode
            | MessageKind::LeaderRequest
            | MessageKind::MetaRequest
            | MessageKind::PageRequest
            | MessageKind::EntriesRequest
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
            | MessageKind::RecoveryReport => Lane::Control,
        };
        assert_eq!(sample.message_of(*kind, 1).lane(), expected, "{kind:?}");
    }
}

#[test]
fn hello_round_trips_and_ignores_trailing_bytes() {
    let mut mine = hello(1, 2);
    for purpose in [Purpose::Raft, Purpose::Snapshot, Purpose::Check] {
        mine.purpose = purpose;
        let mut body = Vec::new();
        mine.encode(&mut body);
        assert_eq!(Hello::decode(&body), Ok(mine.clone()));
        for size in 0..body.len() {
            assert_eq!(Hello::decode(&body[..size]), Err(PeerError::Truncated));
        }
        body.extend_from_slice(b"of a later version");
        assert_eq!(Hello::decode(&body), Ok(mine.clone()));
    }
}

#[test]
fn a_hello_must_include_the_version_of_this_build() {
    let mut body = Vec::new();
    hello(1, 2).encode(&mut body);
    let mut with = |min: u16, max: u16| {
        body[..2].copy_from_slice(&min.to_le_bytes());
        body[2..4].copy_from_slice(&max.to_le_bytes());
        Hello::decode(&body).map(drop)
    };
    for (min, max) in [(1, VERSION), (VERSION, VERSION), (VERSION, VERSION + 5)] {
        assert_eq!(with(min, max), Ok(()));
    }
    for (min, max) in [(1, VERSION - 1), (VERSION + 1, VERSION + 1)] {
        assert_eq!(with(min, max), Err(PeerError::Version { min, max }));
    }
    assert_eq!(with(2, 1), Err(PeerError::Field("version")));
}

#[test]
fn hello_is_bounded_whatever_the_names_are() {
    let mut mine = hello(1, 2);
    let long = "é".repeat(limits::TEXT_SIZE_BYTES_MAX);
    mine.name = format!("x{long}");
    let url = |slot: usize| format!("http://host-{slot}:2380");
    mine.peer_urls = (0..40).map(url).collect();
    mine.peer_urls[1] = long;
    let mut body = Vec::new();
    mine.encode(&mut body);
    assert!(body.len() <= limits::HELLO_SIZE_BYTES_MAX - limits::FRAME_HEADER_SIZE_BYTES);
    let theirs = Hello::decode(&body).unwrap();
    assert_eq!(theirs.name.len(), limits::TEXT_SIZE_BYTES_MAX - 1, "cut between characters");
    assert!(mine.name.starts_with(&theirs.name));
    let kept: Vec<String> = (0..17).filter(|slot| *slot != 1).map(url).collect();
    assert_eq!(theirs.peer_urls, kept);
}

#[test]
fn invalid_hello_fields_are_refused() {
    let mut body = Vec::new();
    hello(1, 2).encode(&mut body);
    let altered = |offset: usize, byte: u8| {
        let mut body = body.clone();
        body[offset] = byte;
        Hello::decode(&body).map(|_| ())
    };
    assert_eq!(altered(4, 0), Err(PeerError::Field("cores")));
    assert_eq!(altered(6, 3), Err(PeerError::Field("purpose")));
    assert_eq!(altered(7, 1), Err(PeerError::Reserved));
    assert_eq!(altered(24, 0), Err(PeerError::Field("from_member")));
    assert_eq!(altered(60, 0xff), Err(PeerError::Text));
    assert_eq!(altered(57, 0xff), Err(PeerError::Field("text size")));
    assert_eq!(altered(63, 1), Err(PeerError::Field("peer_urls")));
}

#[test]
fn refusals_round_trip_and_unknown_ones_fail() {
    let refusals = [
        Refusal::Cluster { cluster_id: 9 },
        Refusal::Epoch { epoch: 8 },
        Refusal::WrongMember { member_id: u64::MAX },
        Refusal::Removed,
        Refusal::DataDirectory,
        Refusal::Version { min: 2, max: u16::MAX },
        Refusal::Busy,
        Refusal::SelfConnection,
        Refusal::Copy,
    ];
    for (refusal, number) in refusals.into_iter().zip([1, 2, 3, 4, 5, 7, 8, 9, 10]) {
        let mut body = Vec::new();
        refusal.encode(&mut body);
        assert_eq!(body[0], number);
        assert_eq!(Refusal::decode(&body), Ok(refusal));
        for unknown in [0, 6, 11] {
            body[0] = unknown;
            assert_eq!(Refusal::decode(&body), Err(PeerError::Field("refusal")));
        }
        body.push(0);
        assert_eq!(Refusal::decode(&body), Err(PeerError::Trailing));
        assert_eq!(Refusal::decode(&body[..23]), Err(PeerError::Truncated));
    }
}

#[test]
fn hellos_are_compared_from_the_coarse_to_the_fine() {
    let mine = hello(1, 0);
    let good = hello(2, 1);
    assert_eq!(mine.check(&good), Ok(()));
    let mut theirs = Hello { to_member: 3, ..good };
    assert_eq!(mine.check(&theirs), Err(Refusal::WrongMember { member_id: 1 }));
    theirs.from_member = 1;
    assert_eq!(mine.check(&theirs), Err(Refusal::DataDirectory));
    theirs.birth_id = mine.birth_id;
    assert_eq!(mine.check(&theirs), Err(Refusal::SelfConnection));
    theirs.epoch = 1;
    assert_eq!(mine.check(&theirs), Err(Refusal::Epoch { epoch: 0 }));
    theirs.cluster_id = 1;
    assert_eq!(mine.check(&theirs), Err(Refusal::Cluster { cluster_id: 0xc1 }));
}
