//! Tests how one event loop of a member shares its time and memory among requests. Long requests
//! must yield to other requests, and responses must stay within their memory budget. The next WAL
//! write must start before a long batch of entries is applied.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::config::ClientOptions;
use shard::input::ListenerKind;
use shard::io_policy::IoHint;
use shard::metrics::Scalar;
use sim::clients::binary::{Outcome, SimClient};
use sim::clients::grpc::slow_call::SlowCall;
use sim::member::{DiskOp, SimMember, Storage, config};

/// A member that holds `keys` keys, and a client connected to it.
fn filled(config: shard::config::Config, keys: usize, value: &[u8]) -> (SimMember, SimClient) {
    let mut member =
        SimMember::start(config, Storage::default(), 1_000_000).expect("the member starts");
    let mut client = SimClient::connect(&mut member);
    fill(&mut member, &mut client, keys, value);
    (member, client)
}

fn fill(member: &mut SimMember, client: &mut SimClient, keys: usize, value: &[u8]) {
    for first in (0..keys).step_by(100) {
        let names: Vec<String> =
            (first..keys.min(first + 100)).map(|number| format!("key-{number:06}")).collect();
        let ops = names.iter().map(|name| {
            RequestOp::Put(PutRequest { key: name.as_bytes(), value, ..PutRequest::default() })
        });
        let txn = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
        client.call(member, &Request::Txn(txn)).expect("the transaction succeeds");
    }
}

fn all() -> Request<'static> {
    Request::Range(RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() })
}

#[test]
fn a_long_range_does_not_block_other_requests() {
    let (mut member, mut client) = filled(config(), 24_000, &[7; 640]);
    let mut other = SimClient::connect(&mut member);
    let everything = RangeRequest {
        key: b"\0",
        range_end: b"\0",
        serializable: true,
        ..RangeRequest::default()
    };
    let list = client.send(&Request::Range(everything));
    client.flush(&mut member);
    member.step();
    client.fetch(&mut member);
    assert!(client.outcome(list).is_none(), "five thousand pages were read in one step");
    let status = other.send(&Request::Status);
    other.flush(&mut member);
    member.step();
    other.fetch(&mut member);
    assert!(other.outcome(status).is_some_and(|outcome| outcome.is_ok()), "it waits for the list");
    client.exchange(&mut member);
    let Some(Ok((_, Answer::Range(range)))) = client.outcome(list) else { panic!("no list") };
    assert_eq!(range.kvs.len(), 24_000);
}

/// Steps the member until the request with this ID completes.
fn step_until(member: &mut SimMember, client: &mut SimClient, id: u64) -> Outcome {
    loop {
        member.step();
        client.fetch(member);
        if let Some(outcome) = client.outcome(id) {
            return outcome;
        }
    }
}

#[test]
fn writes_overtake_the_long_ranges_of_a_transaction_but_compactions_wait() {
    let (mut member, mut client) = filled(config(), 24_000, &[7; 640]);
    let mut other = SimClient::connect(&mut member);
    let put = |value| PutRequest { key: b"key-000000", value, ..PutRequest::default() };
    let range = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let success = vec![RequestOp::Range(range), RequestOp::Put(put(b"first"))];
    let txn = client.send(&Request::Txn(TxnRequest { success, ..TxnRequest::default() }));
    client.flush(&mut member);
    member.step();
    let write = other.send(&Request::Put(put(b"second")));
    other.flush(&mut member);
    step_until(&mut member, &mut other, write).expect("it is written");
    client.fetch(&mut member);
    assert_eq!(client.outcome(txn), None, "the write waited for the ranges");
    let compact = Request::Compact { revision: 24_000 / 100 + 3, physical: true };
    let compact = other.send(&compact);
    other.flush(&mut member);
    step_until(&mut member, &mut other, compact).expect("it is compacted");
    client.fetch(&mut member);
    let Some(Ok((_, Answer::Txn(response)))) = client.outcome(txn) else {
        panic!("what the ranges see was compacted");
    };
    let [ResponseOp::Range(range), ResponseOp::Put(_)] = &response.responses[..] else {
        panic!("a range and a put");
    };
    assert_eq!(member.metric(Scalar::Puts), 24_002, "the put beside the long range is counted");
    let first = range.kvs.iter().next().expect("there are keys");
    assert_eq!((range.kvs.len(), first.value), (24_000, &[7; 640][..]));
}

#[test]
fn compaction_steps_share_the_wal_syncs_of_other_writes() {
    let (mut member, mut client) = filled(config(), 12_000, &[7; 100]);
    fill(&mut member, &mut client, 12_000, &[8; 100]);
    let mut other = SimClient::connect(&mut member);
    let compact = other.send(&Request::Compact { revision: 241, physical: true });
    other.flush(&mut member);
    member.disk_ops.clear();
    let mut puts = 0;
    while other.outcome(compact).is_none() {
        let put = PutRequest { key: b"key", value: b"value", ..PutRequest::default() };
        client.call(&mut member, &Request::Put(put)).expect("it is written");
        member.advance(500);
        other.fetch(&mut member);
        puts += 1;
    }
    let writes = member.disk_ops.iter().filter(|op| **op == DiskOp::WalWrite).count();
    assert!(10 < puts, "it was over after {puts} puts");
    assert!(writes <= puts + puts / 10 + 2, "{writes} writes for {puts} puts");
}

#[test]
fn a_backup_and_committed_writes_both_advance_in_each_step() {
    // The steps until the writes are applied, and until the backup's first piece.
    let steps = |txns: u64, has_backup: bool| {
        let (mut member, mut client) = filled(config(), 12_000, &[7; 100]);
        let keys: Vec<_> = (0..100).map(|key| [key]).collect();
        let put = |key| RequestOp::Put(PutRequest { key, ..PutRequest::default() });
        let txn =
            TxnRequest { success: keys.iter().map(|key| put(key)).collect(), ..Default::default() };
        member.hold_disk(true);
        for _ in 0..txns {
            client.send(&Request::Txn(txn.clone()));
        }
        client.exchange(&mut member);
        let (connection, mut call) =
            (member.connect(ListenerKind::Client), SlowCall::new(Method::Snapshot));
        if has_backup {
            call.send(&SnapshotRequest::default());
            member.receive(connection, call.read_on());
        }
        // The backup begins before the writes commit, so it does not wait for them.
        member.step();
        member.hold_disk(false);
        let puts = member.metric(Scalar::Puts) + 100 * txns;
        let (mut applied, mut first_piece) = (None, (!has_backup).then_some(0));
        let steps = (1..1_000).find_map(|step| {
            member.step();
            let sent = member.take_sent(connection);
            let pieces: Vec<SnapshotResponse> = Vec::from_iter(call.feed(&sent));
            first_piece =
                first_piece.or((!pieces.is_empty() || 4_096 < sent.len()).then_some(step));
            applied = applied.or((puts <= member.metric(Scalar::Puts)).then_some(step));
            applied.zip(first_piece)
        });
        steps.expect("both advance")
    };
    let ((writes_alone, _), (_, backup_alone)) = (steps(500, false), steps(0, true));
    let (writes, backup) = steps(500, true);
    assert!(writes <= writes_alone + 1, "the writes took {writes} steps, not {writes_alone}");
    assert!(backup <= backup_alone, "the backup took {backup} steps, not {backup_alone}");
}

#[test]
fn a_range_beyond_the_response_budget_is_refused() {
    let config = shard::config::Config {
        clients: ClientOptions { response_memory_bytes: 300_000, ..config().clients },
        ..config()
    };
    let (mut member, mut client) = filled(config, 1_000, &[7; 1_000]);
    let refused = client.call(&mut member, &all()).expect_err("a megabyte does not fit");
    assert_eq!(refused.code, 8, "RESOURCE_EXHAUSTED: {}", refused.message);
    let some = RangeRequest { key: b"\0", range_end: b"\0", limit: 200, ..RangeRequest::default() };
    let response = client.call(&mut member, &Request::Range(some)).expect("a part of it fits");
    let (_, Answer::Range(range)) = response else { panic!("not a range") };
    assert_eq!((range.kvs.len(), range.count), (200, 1_000));
}

#[test]
fn ranges_in_a_transaction_count_against_the_response_budget() {
    let config = shard::config::Config {
        clients: ClientOptions { response_memory_bytes: 3_000_000, ..config().clients },
        ..config()
    };
    let (mut member, mut client) = filled(config, 1_000, &[7; 1_000]);
    client.call(&mut member, &all()).expect("one of them fits");
    let everything = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let txn =
        TxnRequest { success: vec![RequestOp::Range(everything); 100], ..TxnRequest::default() };
    let list = client.send(&Request::Txn(txn));
    client.flush(&mut member);
    let mut steps = 0;
    let refused = loop {
        member.step();
        steps += 1;
        client.fetch(&mut member);
        if let Some(outcome) = client.outcome(list) {
            break outcome.expect_err("a hundred megabytes do not fit");
        }
    };
    assert_eq!(refused.code, 8, "RESOURCE_EXHAUSTED: {}", refused.message);
    assert!(steps < 10, "it was read for {steps} steps");
}

#[test]
fn unread_responses_leave_capacity_for_small_responses_only() {
    let config = shard::config::Config {
        clients: ClientOptions { response_memory_bytes: 1_000_000, ..config().clients },
        ..config()
    };
    let (mut member, mut client) = filled(config, 1_000, &[7; 1_000]);
    let list = |limit| {
        let request =
            RangeRequest { key: b"\0", range_end: b"\0", limit, ..RangeRequest::default() };
        Request::Range(request)
    };
    let mut stalled = SimClient::connect(&mut member);
    member.stall(stalled.connection);
    for _ in 0..3 {
        stalled.send(&list(300));
    }
    stalled.exchange(&mut member);
    let waiting = client.send(&list(300));
    client.exchange(&mut member);
    client.call(&mut member, &list(10)).expect("a small range fits");
    let put = PutRequest { key: b"key", value: b"value", ..PutRequest::default() };
    client.call(&mut member, &Request::Put(put)).expect("writes are taken");
    assert!(client.outcome(waiting).is_none(), "900,000 bytes are held");
    member.disconnect(stalled.connection);
    member.advance(10_000);
    client.exchange(&mut member);
    client.outcome(waiting).unwrap().expect("nothing is held any more");
}

#[test]
fn ranges_in_a_write_count_against_the_response_budget() {
    let config = shard::config::Config {
        clients: ClientOptions { response_memory_bytes: 1_000_000, ..config().clients },
        ..config()
    };
    let (mut member, mut client) = filled(config, 1_000, &[7; 1_000]);
    let txn = |key, lists, limit| {
        let put = RequestOp::Put(PutRequest { key, value: b"value", ..PutRequest::default() });
        let list = RangeRequest { key: b"key", range_end: b"l", limit, ..RangeRequest::default() };
        let success = [vec![put], vec![RequestOp::Range(list); lists]].concat();
        Request::Txn(TxnRequest { success, ..TxnRequest::default() })
    };
    let is_there = |member: &mut SimMember, client: &mut SimClient, key| {
        let get = Request::Range(RangeRequest { key, ..RangeRequest::default() });
        let (_, Answer::Range(range)) = client.call(member, &get).expect("it is read") else {
            panic!("not a range");
        };
        !range.kvs.is_empty()
    };
    // The response exceeds the budget, which is only known once the transaction has been applied.
    let lost = client.call(&mut member, &txn(b"a", 100, 0)).expect_err("a hundred megabytes");
    assert!(lost.message.contains("the transaction was applied"), "{}", lost.message);
    assert!(is_there(&mut member, &mut client, b"a"));
    let mut stalled = SimClient::connect(&mut member);
    member.stall(stalled.connection);
    for _ in 0..10 {
        stalled.send(&txn(b"b", 1, 300));
    }
    stalled.exchange(&mut member);
    assert!(is_there(&mut member, &mut client, b"b"));
    // While the budget is used up, a write whose ranges might not fit is refused before it is
    // applied.
    let refused = client.call(&mut member, &txn(b"c", 1, 300)).expect_err("900,000 bytes are held");
    assert_eq!(refused.message, "etcdserver: too many requests");
    assert!(!is_there(&mut member, &mut client, b"c"));
    client.call(&mut member, &txn(b"c", 1, 1)).expect("a single key fits");
    member.disconnect(stalled.connection);
    member.advance(250_000);
    client.call(&mut member, &txn(b"c", 1, 300)).expect("nothing is held any more");
}

/// A member that holds `leases` leases, and a client connected to it.
fn leased(config: shard::config::Config, leases: usize) -> (SimMember, SimClient) {
    let (mut member, mut client) = filled(config, 0, &[]);
    for _ in 0..leases / 1_000 {
        for _ in 0..1_000 {
            client.send(&Request::LeaseGrant { id: 0, ttl_s: 1_000 });
        }
        client.exchange(&mut member);
        assert!(client.outcomes.drain(..).all(|(_, outcome)| outcome.is_ok()));
    }
    (member, client)
}

#[test]
fn lease_lists_count_against_the_response_budget() {
    let config = shard::config::Config {
        clients: ClientOptions { response_memory_bytes: 1_000_000, ..config().clients },
        ..config()
    };
    let (mut member, mut client) = leased(config, 24_000);
    let mut stalled = SimClient::connect(&mut member);
    member.stall(stalled.connection);
    for _ in 0..20 {
        stalled.send(&Request::Leases);
    }
    stalled.flush(&mut member);
    member.step();
    let put = PutRequest { key: b"key", value: b"value", ..PutRequest::default() };
    let put = client.send(&Request::Put(put));
    client.flush(&mut member);
    let mut steps = 0;
    while client.outcome(put).is_none() {
        member.step();
        steps += 1;
        client.fetch(&mut member);
    }
    assert!(steps < 10, "a write waited for lists during {steps} steps");
    member.settle();
    let waiting = client.send(&Request::Leases);
    client.exchange(&mut member);
    assert!(client.outcome(waiting).is_none(), "a million bytes are held");
    member.disconnect(stalled.connection);
    member.advance(10_000);
    client.exchange(&mut member);
    let (_, response) = client.outcome(waiting).unwrap().expect("nothing is held any more");
    let Answer::Leases(ids) = response else { panic!("not a list of leases: {response:?}") };
    assert_eq!(ids.len(), 24_000);
}

/// The disk works while entries are applied, and no response is delayed by more than one step.
#[test]
fn the_next_wal_write_starts_before_a_long_apply() {
    let put = Request::Put(PutRequest { key: b"key", value: b"value", ..PutRequest::default() });
    for (batch, is_read_beside, hint) in [
        (63, false, None),
        (64, false, Some(IoHint::WriteFirst)),
        (64, true, Some(IoHint::WriteFirst)),
    ] {
        let (mut member, mut client) = filled(config(), 100, &[7; 10]);
        member.advance(1_000_000);
        member.hold_disk(true);
        let send = |member: &mut SimMember, client: &mut SimClient| {
            let ids: Vec<_> = (0..batch).map(|_| client.send(&put)).collect();
            client.flush(member);
            ids
        };
        let completed = |member: &mut SimMember, client: &mut SimClient, ids: &[u64]| {
            member.step();
            client.fetch(member);
            ids.iter().filter(|id| client.outcome(**id).is_some()).count()
        };
        if is_read_beside {
            client.send(&Request::Status);
        }
        let first = send(&mut member, &mut client);
        assert_eq!(completed(&mut member, &mut client, &first), 0);
        let second = send(&mut member, &mut client);
        assert!(member.sync_one());
        let at_once = completed(&mut member, &mut client, &first);
        assert_eq!(member.disk_ops.last(), Some(&DiskOp::WalWrite));
        let Some(hint) = hint else {
            assert_eq!(at_once, batch);
            continue;
        };
        assert_eq!((at_once, member.hint()), (0, hint));
        // The disk is already done and there is more to write, but apply is not deferred twice.
        send(&mut member, &mut client);
        assert!(member.sync_one());
        assert_eq!(completed(&mut member, &mut client, &[first, second].concat()), 2 * batch);
    }
}

#[test]
fn bulk_writes_are_coalesced_only_while_no_client_reads() {
    let (mut member, mut client) = filled(config(), 0, b"");
    let mut reader = SimClient::connect(&mut member);
    let put = Request::Put(PutRequest { key: b"key", value: b"value", ..PutRequest::default() });
    // Sends bursts of puts 5 ms apart, and returns whether the last one made the core coalesce.
    let mut write = |member: &mut SimMember, bursts: usize, puts: usize| {
        let mut hint = IoHint::Wait;
        for _ in 0..bursts {
            member.advance(5_000);
            for _ in 0..puts {
                let _ = client.send(&put);
            }
            client.flush(member);
            member.settle();
            hint = member.hint();
            client.exchange(member);
        }
        matches!(hint, IoHint::Coalesce { .. })
    };
    assert!(write(&mut member, 30, 128), "the client takes milliseconds per burst");
    reader.call(&mut member, &Request::Status).expect("the member serves");
    assert!(!write(&mut member, 10, 128), "the reader may send another request");
    assert!(write(&mut member, 20, 128));
    assert!(!write(&mut member, 10, 1), "the bulk writes are over");
}

#[test]
fn listing_the_keys_of_a_lease_does_not_block_other_requests() {
    let (mut member, mut client) = filled(config(), 0, b"");
    client.call(&mut member, &Request::LeaseGrant { id: 7, ttl_s: 600 }).expect("granted");
    for first in (0..30_000).step_by(100) {
        let names: Vec<String> = (first..first + 100).map(|n| format!("key-{n:06}")).collect();
        let ops = names.iter().map(|name| {
            let key = name.as_bytes();
            RequestOp::Put(PutRequest { key, lease: 7, ..PutRequest::default() })
        });
        let txn = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
        client.call(&mut member, &Request::Txn(txn)).expect("the transaction succeeds");
    }
    let lists: Vec<_> =
        (0..20).map(|_| client.send(&Request::LeaseTimeToLive { id: 7, keys: true })).collect();
    client.flush(&mut member);
    member.step();
    client.fetch(&mut member);
    let completed = lists.iter().filter(|id| client.outcome(**id).is_some()).count();
    assert!(completed < 5, "{completed} lists of 30,000 keys were made in one step");
    client.exchange(&mut member);
    assert_eq!(client.outcomes.len(), lists.len() - completed);
}
