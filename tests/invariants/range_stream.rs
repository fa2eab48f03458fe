//! Tests that a `RangeStream` returns one revision in bounded memory, whatever happens while its client
//! reads.

use api::DeleteRangeRequest;
use api::policy::Limit;
use api::wire::limits::RANGE_STREAMS_MAX;
use api::wire::{Answer, RangeStreamRequest, Request};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::range_request::SortTarget;
use net::etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use shard::config::Config;
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;
use sim::clients::grpc::slow_call::SlowCall;
use sim::member::{DiskOp, keep_resident};

use super::auth::{call_now, login};
use super::filled::Filled;
use super::group::Group;
use super::slow_reader::SlowReader;

type Fixture = Filled<KEYS>;
type Reader = SlowReader<RangeStreamResponse>;

/// Five values fill a chunk.
const KEYS: u8 = 40;
const SECOND_US: u64 = 1_000_000;
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

/// Half of what the keys take.
fn little_memory(config: &mut Config) {
    config.clients.response_memory_bytes = 1 << 20;
}

impl Fixture {
    /// Makes a revision, and compacts all earlier ones.
    fn compact(&mut self) {
        self.put(b"other", 1);
        self.call(&Request::Compact { revision: self.revision, physical: true });
    }

    fn metric(&mut self, scalar: Scalar) -> u64 {
        self.group.advance(SECOND_US / 2);
        self.group.member(0).metric(scalar)
    }

    /// Whether compacted events remain. Each revision must have one.
    fn is_pinned(&mut self) -> bool {
        2 + (self.metric(Scalar::CompactedEvents) as i64) < self.revision
    }

    fn open(&mut self, slot: usize, request: &RangeRequest) -> Reader {
        Reader::open(&mut self.group, slot, Method::RangeStream, request)
    }

    fn range(&mut self, slot: usize, request: &RangeRequest) -> RangeResponse {
        let mut reader = SlowReader::open(&mut self.group, slot, Method::Range, request);
        reader.drain(&mut self.group);
        reader.responses.pop().unwrap()
    }

    /// Reads the rest of a stream, and merges its chunks.
    fn finish(&mut self, mut reader: Reader) -> Result<RangeResponse, String> {
        reader.drain(&mut self.group);
        reader.call.end.expect("the stream has ended")?;
        let mut chunks = reader.responses.into_iter().map(|it| it.range_response.unwrap());
        let (last, mut kvs) = (chunks.next_back().unwrap(), Vec::new());
        for chunk in chunks {
            assert!(chunk.header.is_none() && chunk.count == 0 && !chunk.more);
            assert!(!chunk.kvs.is_empty());
            kvs.extend(chunk.kvs);
        }
        Ok(RangeResponse { kvs: [kvs, last.kvs].concat(), ..last })
    }

    /// Checks that a stream returns what `new` wrote.
    #[track_caller]
    fn assert_completes(&mut self, reader: Reader) {
        let merged = self.finish(reader).unwrap();
        assert_eq!((merged.count, merged.kvs.len()), (KEYS.into(), KEYS.into()));
        for (key, kv) in (0..KEYS).zip(merged.kvs) {
            assert!(kv.key[..] == [b'k', key] && kv.value[..] == [key + 2; Self::VALUE_BYTES]);
        }
    }

    #[track_caller]
    fn assert_fails(&mut self, reader: Reader, message: &str) {
        assert_eq!(self.finish(reader).map(drop), Err(message.to_owned()));
    }
}

#[test]
fn the_merged_chunks_equal_the_range() {
    let mut it = Fixture::new(Group::serving(1));
    for (key, size_bytes) in [(12, 600_000), (13, 0), (KEYS, 600_000), (20, 1)] {
        it.put(&[b'k', key], size_bytes);
    }
    (0..6).for_each(|key| it.put(&[&[b'k', 30, key][..], &[7; 100_000]].concat(), 1));
    let limits = [-1, 0, 1, 5, 6, 10, 13, 46, 47, 48].map(|limit| RangeRequest { limit, ..all() });
    for request in limits.into_iter().chain([
        RangeRequest { revision: 30, limit: 17, ..all() },
        RangeRequest { keys_only: true, ..all() },
        RangeRequest { count_only: true, ..all() },
        RangeRequest { sort_target: SortTarget::Mod.into(), ..all() },
        RangeRequest { key: vec![b'k', 12].into(), ..RangeRequest::default() },
        RangeRequest { key: "z".into(), ..all() },
    ]) {
        let reader = it.open(0, &request);
        assert!(it.finish(reader).unwrap() == it.range(0, &request), "{request:?}");
    }
}

#[test]
fn a_stream_from_any_member_outlasts_deletions_and_compactions() {
    let mut it = Fixture::new(Group::serving_with(3, |config| {
        config.storage.range_tombstone_keys_min = 10;
    }));
    for (slot, limit) in [(0, 0), (1, 22), (2, 33)] {
        let request = RangeRequest { limit, ..all() };
        let (expected, reader) = (it.range(slot, &request), it.open(slot, &request));
        it.put(b"knew", 1);
        let delete = DeleteRangeRequest { key: b"k", range_end: b"l", prev_kv: false };
        it.call(&Request::DeleteRange(delete));
        it.revision += 1;
        it.compact();
        if slot == 0 {
            it.overwrite();
            it.compact();
        }
        it.group.advance(SECOND_US);
        assert!(it.finish(reader).unwrap() == expected);
        it.overwrite();
    }
}

#[test]
fn an_unread_stream_holds_one_chunk_and_every_end_releases_it() {
    for end in ["read", "reset", "disconnect", "deadline"] {
        let mut it = Fixture::new(Group::serving_with(1, little_memory));
        let call = SlowCall::with_metadata(Method::RangeStream, &[("grpc-timeout", "9S".into())]);
        let mut reader = Reader::begin(&mut it.group, 0, call, &all());
        it.compact();
        assert!(it.is_pinned());
        assert!((100_000..300_000).contains(&it.metric(Scalar::MemoryResponses)));
        match end {
            "read" => it.assert_completes(reader),
            "reset" => {
                reader.call.reset();
                reader.read(&mut it.group);
            }
            "disconnect" => it.group.member(0).disconnect(reader.connection),
            _ => {
                it.group.advance(9 * SECOND_US);
                it.assert_fails(reader, "context deadline exceeded");
            }
        }
        assert!(!it.is_pinned(), "{end}");
        assert_eq!([Scalar::MemoryResponses, Scalar::OpenReads].map(|of| it.metric(of)), [0, 0]);
    }
}

#[test]
fn pins_are_bounded_in_number_and_time() {
    let mut it = Fixture::new(Group::serving(1));
    let mut pinned: Vec<_> = (0..64).map(|_| it.open(0, &all())).collect();
    it.group.advance(300 * SECOND_US);
    let [undisturbed, unpinned] = [0; 2].map(|_| it.open(0, &all()));
    it.assert_completes(undisturbed);
    // Reading does not extend a pin.
    (0..8).for_each(|_| assert!(pinned[0].read(&mut it.group)));
    it.compact();
    assert!(it.is_pinned());
    it.group.advance(301 * SECOND_US);
    assert!(!it.is_pinned());
    it.assert_fails(unpinned, COMPACTED);
    it.assert_fails(pinned.remove(0), COMPACTED);
}

#[test]
fn streams_that_exceed_the_memory_together_take_turns() {
    let mut it = Fixture::new(Group::serving_with(1, |config| {
        little_memory(config);
        keep_resident(config, 100);
    }));
    it.group.advance(3 * SECOND_US);
    it.group.member(0).drop_cache();
    it.group.member(0).take_faults();
    let mut readers: Vec<_> = (0..12).map(|_| it.open(0, &all())).collect();
    assert!(0 < it.metric(Scalar::OpenReads), "some wait for memory");
    while readers.iter().any(|reader| reader.call.end.is_none()) {
        readers.iter_mut().for_each(|reader| _ = reader.read(&mut it.group));
        assert!(it.group.member(0).metric(Scalar::MemoryResponses) < 2 << 20);
    }
    readers.into_iter().for_each(|reader| it.assert_completes(reader));
    assert_eq!(it.group.member(0).take_faults(), [0_u64; 0]);
}

#[test]
fn stalled_streams_give_way_to_other_calls() {
    let mut it = Fixture::new(Group::serving_with(1, little_memory));
    let mut reader = it.open(0, &all());
    let mut stalled: Vec<_> = (0..8).map(|_| it.open(0, &all())).collect();
    reader.drain(&mut it.group);
    assert_eq!(reader.call.end, None);
    it.put(b"other", 1);
    assert_eq!(it.range(0, &RangeRequest { limit: 2, ..all() }).kvs.len(), 2);
    it.group.advance(5 * SECOND_US);
    assert!(it.group.member(0).is_connected(stalled[0].connection));
    it.assert_fails(stalled.remove(0), "reset, code 2");
    it.assert_completes(reader);
}

#[test]
fn a_stream_that_waits_for_response_memory_holds_none() {
    let mut it = Fixture::new(Group::serving_with(1, little_memory));
    // Its cursor alone is larger than the budget.
    let reader = it.open(0, &RangeRequest { range_end: vec![b'l'; 600_000].into(), ..all() });
    it.assert_completes(reader);
}

#[test]
fn a_stream_outlives_its_token_but_not_its_permission() {
    let mut it = Fixture::new(Group::serving_with(1, |config| {
        config.clients.auth_token_ttl_us = 2 * SECOND_US;
    }));
    let anonymous = it.open(0, &all());
    for (call, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"pw"}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
        ("auth/role/grant", r#"{"name":"r","perm":{"key":"aw==","range_end":"bA=="}}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"r"}"#),
        ("auth/enable", "{}"),
    ] {
        call_now(&mut it.group, 0, "", call, body);
    }
    it.assert_fails(anonymous, "etcdserver: user name is empty");
    let token = [("token", login(&mut it.group, 0, "ann"))];
    let [first, second, late] = [0, 0, 4].map(|pause_s| {
        it.group.advance(pause_s * SECOND_US);
        let call = SlowCall::with_metadata(Method::RangeStream, &token);
        Reader::begin(&mut it.group, 0, call, &all())
    });
    it.assert_fails(late, "etcdserver: invalid auth token");
    it.assert_completes(first);
    let root = login(&mut it.group, 0, "root");
    call_now(&mut it.group, 0, &root, "auth/user/revoke", r#"{"name":"ann","role":"r"}"#);
    it.assert_fails(second, "etcdserver: permission denied");
}

#[test]
fn a_stream_counts_as_one_read() {
    let mut it = Fixture::new(Group::serving(1));
    super::limits::set(&mut it.group, "", Limit::Reads, 1);
    let [first, second] = [0; 2].map(|_| it.open(0, &all()));
    it.assert_completes(first);
    it.assert_fails(second, "etcdserver: too many requests");
    assert_eq!(it.metric(Scalar::Ranges), 1);
}

#[test]
fn a_stream_continues_without_a_quorum_and_after_a_snapshot_that_has_its_revision() {
    for is_removed in [false, true] {
        let mut it = Fixture::new(Group::serving(3));
        let (leader, follower) = (it.group.leader().unwrap(), it.group.follower());
        let [first, second] = [0; 2].map(|_| it.open(follower, &all()));
        it.group.isolate(follower, true);
        it.assert_completes(first);
        it.overwrite();
        it.compact();
        // The leader forgets the pin of a silent member.
        it.group.advance(if is_removed { 32 } else { 5 } * SECOND_US);
        let mut client = it.group.connect(leader);
        super::snapshots::puts(&mut it.group, leader, &mut client, 70);
        it.group.cut(follower);
        it.group.isolate(follower, false);
        it.group.run_until("it has caught up", |group| {
            group.member(follower).raft_status().applied
                == group.member(leader).raft_status().applied
        });
        assert!(it.group.member(follower).disk_ops.contains(&DiskOp::PagesInstall));
        match is_removed {
            true => it.assert_fails(second, COMPACTED),
            false => it.assert_completes(second),
        }
    }
}

#[test]
fn a_stream_from_a_store_that_has_diverged_does_not_continue_on_its_replacement() {
    let mut it = Fixture::new(Group::serving(3));
    let group = &mut it.group;
    group.advance(6 * SECOND_US);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    group.kill(follower);
    group.restore(follower, super::divergence::with_another_key(group.stored(follower)));
    group.configs[follower].storage.has_initial_corrupt_check = false;
    // The follower serves its wrong store until the third member's checksum makes a majority.
    let third = 3 - leader - follower;
    group.hold(third, follower, true);
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    let reader = it.open(follower, &RangeRequest { serializable: true, ..all() });
    it.group.hold(third, follower, false);
    it.group.advance(12 * SECOND_US);
    assert_eq!(it.group.member(follower).metric(Scalar::Reseeds), 1);
    it.assert_fails(reader, "etcdserver: request timed out");
    let again = it.open(follower, &all());
    it.assert_completes(again);
}

#[test]
fn a_stopping_member_serves_streams_for_a_second() {
    let mut it = Fixture::new(Group::serving(1));
    let [quick, mut stalled] = [0; 2].map(|_| it.open(0, &all()));
    it.group.member(0).shut_down();
    it.assert_completes(quick);
    it.group.advance(SECOND_US);
    stalled.drain(&mut it.group);
    assert!(!it.group.member(0).is_connected(stalled.connection));
    assert_eq!(stalled.call.end, None);
}

impl Fixture {
    /// Starts streams of the binary protocol that have no credit. Their IDs begin at 1.
    fn open_binary(&mut self, range: api::RangeRequest<'_>, count: usize) -> SimClient {
        let mut client = SimClient::connect_with(self.group.member(0), u64::MAX);
        (0..count).for_each(|_| _ = client.send(&RangeStreamRequest { range, credit_bytes: 0 }));
        client.exchange(self.group.member(0));
        client
    }
}

fn all_binary() -> api::RangeRequest<'static> {
    api::RangeRequest { key: b"k", range_end: b"l", ..Default::default() }
}

#[test]
fn a_binary_stream_equals_the_range_with_any_options() {
    let mut it = Fixture::new(Group::serving(1));
    [12, KEYS].into_iter().for_each(|key| it.put(&[b'k', key], 600_000));
    for (range, parts) in [
        (all_binary(), 11),
        (api::RangeRequest { revision: 30, limit: 17, ..all_binary() }, 4),
        (api::RangeRequest { min_mod_revision: 20, max_mod_revision: 31, ..all_binary() }, 3),
        (api::RangeRequest { sort_order: api::SortOrder::Descend, ..all_binary() }, 1),
        (api::RangeRequest { key: b"k\x01", ..Default::default() }, 1),
    ] {
        let mut client = it.open_binary(range, 1);
        let (_, whole) = client.call(it.group.member(0), &Request::Range(range)).unwrap();
        let mut merged = api::RangeResponse::default();
        for _ in 0..parts {
            assert_eq!(client.outcomes.len(), 1, "the next chunk waits for credit");
            let Some(Ok((_, Answer::Range(part)))) = client.outcome(1) else { panic!("{range:?}") };
            client.session.range_credit(1, part.kvs.size_bytes() as i64 + 1);
            client.exchange(it.group.member(0));
            merged = api::RangeResponse {
                kvs: merged.kvs.iter().chain(part.kvs.iter()).collect(),
                ..part
            };
        }
        assert!(Answer::Range(merged) == whole && client.outcomes.is_empty(), "{range:?}");
    }
}

#[test]
fn a_binary_stream_without_credit_holds_only_its_pin_and_every_end_releases_it() {
    for (end, messages) in [("read", 8), ("cancel", 2), ("disconnect", 1)] {
        let mut it = Fixture::new(Group::serving_with(1, little_memory));
        let mut client = it.open_binary(all_binary(), 1);
        it.compact();
        assert!(it.is_pinned() && it.metric(Scalar::MemoryResponses) == 0);
        if end == "disconnect" {
            it.group.member(0).disconnect(client.connection);
        } else {
            (0..2).for_each(|_| client.session.range_credit(1, i64::MAX));
            if end == "cancel" {
                client.session.cancel(1);
            }
            client.exchange(it.group.member(0));
        }
        assert_eq!((it.is_pinned(), client.outcomes.len()), (false, messages), "{end}");
        assert_eq!([Scalar::MemoryResponses, Scalar::OpenReads].map(|of| it.metric(of)), [0, 0]);
    }
}

#[test]
fn waiting_binary_streams_are_bounded_and_let_other_requests_pass() {
    let mut it = Fixture::new(Group::serving(1));
    it.put(b"x1", 1);
    it.put(b"x2", 300_000);
    let range = api::RangeRequest { key: b"x", range_end: b"y", ..Default::default() };
    let mut client = it.open_binary(range, RANGE_STREAMS_MAX + 1);
    assert_eq!(client.outcome(RANGE_STREAMS_MAX as u64 + 1).unwrap().unwrap_err().code, 8);
    client.session.cancel(1);
    let id = client.send(&RangeStreamRequest { range, credit_bytes: 0 });
    client.call(it.group.member(0), &Request::Status).unwrap();
    assert!(client.outcome(id).unwrap().is_ok());
}

#[test]
fn the_binary_streams_of_a_connection_take_turns() {
    let mut it = Fixture::new(Group::serving(1));
    let mut client = it.open_binary(all_binary(), 10);
    (1..=10).for_each(|id| client.session.range_credit(id, i64::MAX));
    client.exchange(it.group.member(0));
    let ids: Vec<_> = client
        .outcomes
        .iter()
        .map(|(id, outcome)| outcome.as_ref().map(|_| *id).unwrap())
        .collect();
    assert_eq!(ids.len(), 80);
    assert!(ids.chunks(20).all(|part| (1..=10).all(|id| part.contains(&id))), "{ids:?}");
}
