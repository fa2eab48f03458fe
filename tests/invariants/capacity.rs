//! Tests that space is freed before a write is refused, and that writes wait for it on every member.

use api::status::TOO_MANY_REQUESTS;
use api::wire::Request;
use api::{
    DeleteRangeRequest, ExtendedOp, ExtendedTxn, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use shard::config::{AutoCompaction, Config};
use shard::metrics::Scalar;
use shard::resource_plan::DISK_MARGIN_BYTES;
use sim::clients::binary::SimClient;
use sim::member::Storage;

use super::group::Group;

const MIB: u64 = 1 << 20;
const HOUR: AutoCompaction = AutoCompaction::Periodic { retention_us: 3_600_000_000 };
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const WAITED: &str = "writes wait while space is being freed";
/// Values of this size are packed, so they leave garbage. Those of the other size have pages of their own.
const PACKED: &[u8] = &[7; 9_000];
const LARGE: &[u8] = &[7; 128 << 10];

/// Members without a quota, whose stores allocate in runs from 4 MiB on.
fn start(members: usize, configure: impl Fn(usize, &mut Config)) -> Group {
    let mut group = Group::new(members);
    for slot in 0..members {
        let config = &mut group.configs[slot];
        (config.storage.quota_backend_bytes, config.storage.space_reserve_bytes) = (-1, 32 * MIB);
        (config.storage.interval_pages_max, config.storage.interval_bytes_max) = (1_024, 4 * MIB);
        config.clients.max_request_bytes = 200_000;
        configure(slot, config);
        group.restore(slot, Storage { volume_bytes: Some(64 * MIB), ..Storage::default() });
    }
    group.start_all();
    group
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// Puts the keys through `slot`, 64 at a time. Returns the last revision, or the first refusal.
fn write(
    group: &mut Group,
    slot: usize,
    keys: impl Iterator<Item = u32>,
    value: &[u8],
) -> Result<i64, String> {
    let (mut client, mut revision) = (group.connect(slot), 0);
    for burst in Vec::from_iter(keys).chunks(64) {
        let ids =
            Vec::from_iter(burst.iter().map(|key| client.send(&put(&key.to_be_bytes(), value))));
        client.flush(group.member(slot));
        for id in ids {
            revision = group.wait(slot, &mut client, id).map_err(|it| it.message)?.0.revision;
        }
    }
    Ok(revision)
}

/// `count` of the first `keys` keys, in no order.
fn scattered(keys: u32, count: u32) -> impl Iterator<Item = u32> {
    let mut random = api::random::Random::new(count.into());
    (0..count).map(move |_| random.below(keys.into()) as u32)
}

fn compact(group: &mut Group, revision: i64) {
    let mut client = group.connect(0);
    group.call(0, &mut client, &Request::Compact { revision, physical: true }).unwrap();
}

fn has_logged(group: &mut Group, text: &str) -> bool {
    group.slots().into_iter().any(|slot| group.member(slot).log.iter().any(|it| it.contains(text)))
}

#[test]
fn updates_wait_for_the_history_to_go_whichever_member_has_the_quota() {
    for (small, through) in [(0, 0), (0, 1), (1, 2)] {
        let group = &mut start(3, |slot, config| {
            config.storage.auto_compaction = HOUR;
            config.storage.quota_backend_bytes = if slot == small { 12 << 20 } else { -1 };
        });
        write(group, through, (0..600).chain(scattered(600, 2_000)), PACKED).unwrap();
        assert!(!has_logged(group, "alarm raised"), "member {small}");
    }
}

#[test]
fn an_import_waits_for_the_sweep_of_the_garbage() {
    let group = &mut start(1, |_, config| config.storage.quota_backend_bytes = 32 << 20);
    let revision = write(group, 0, (0..2_000).chain((0..2_000).step_by(4)), PACKED).unwrap();
    compact(group, revision);
    assert!(21 * MIB < group.member(0).store().pages_in_use() * 4_096, "the sweep is lazy");
    write(group, 0, 10_000..10_100, LARGE).unwrap();
    assert!(!has_logged(group, "alarm raised"));
}

#[test]
fn updates_fit_on_one_followers_short_disk() {
    let group = &mut start(3, |_, _| {});
    let (leader, small) = (group.leader().unwrap(), group.follower());
    write(group, leader, 0..3_000, PACKED).unwrap();
    group.advance(5_000_000);
    assert!(group.member(leader).store().allocates_in_runs());
    assert!(!has_logged(group, WAITED));
    let member = group.member(small);
    // The follower takes longer for a page than the leader takes for a put.
    (member.capacity.size_bytes, member.page_write_us) = (Some(72 * MIB), 200);
    for round in 0..8 {
        let revision = write(group, leader, scattered(3_000, 500 + round), PACKED).unwrap();
        compact(group, revision);
    }
    group.advance(5_000_000);
    assert!(!group.member(leader).store().allocates_in_runs());
    assert!(!has_logged(group, "alarm raised") && !has_logged(group, "the disk is full"));
}

/// Three members. The disk of the returned follower has no space until 8 MiB of freed pages return, and it
/// finishes no checkpoint.
fn with_stuck_pages(configure: impl Fn(usize, &mut Config)) -> (Group, usize) {
    let mut group = start(3, configure);
    let small = group.follower();
    write(&mut group, 0, 0..64, LARGE).unwrap();
    group.advance(5_000_000);
    let mut client = group.connect(0);
    let all = DeleteRangeRequest { key: b"\0", range_end: b"\x01", prev_kv: false };
    let revision = group.call(0, &mut client, &Request::DeleteRange(all)).unwrap().0.revision;
    group.member(small).hold_page_syncs(true);
    compact(&mut group, revision);
    group.member(small).set_free_disk_bytes(DISK_MARGIN_BYTES - MIB);
    group.advance(2_100_000);
    (group, small)
}

fn is_waiting(group: &mut Group, slot: usize, client: &mut SimClient, id: u64) -> bool {
    group.advance(100_000);
    group.response(slot, client, id).is_none()
}

#[test]
fn only_writes_that_add_data_wait_and_they_keep_their_order() {
    let (group, small) = &mut with_stuck_pages(|_, _| {});
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let delete = |key| Request::DeleteRange(DeleteRangeRequest { key, ..Default::default() });
    let waiting = [put(b"a", LARGE), put(b"b", b""), delete(b"a")];
    let ids = waiting.map(|request| group.send(leader, &mut client, &request));
    let mut gone = group.connect(leader);
    group.send(leader, &mut gone, &put(b"c", b""));
    group.member(leader).disconnect(gone.connection);

    let all = Request::Range(RangeRequest { key: b"a", range_end: b"z", ..Default::default() });
    let grant = Request::LeaseGrant { id: 5, ttl_s: 60 };
    for request in [all, delete(b"x"), grant, Request::LeaseRevoke { id: 5 }] {
        group.call(leader, &mut client, &request).unwrap();
    }
    let added = group.http_post(leader, "/v3/auth/role/add", r#"{"name":"r"}"#);
    assert!(added.starts_with("HTTP/1.1 200 "), "{added}");
    assert!(ids.iter().all(|id| is_waiting(group, leader, &mut client, *id)));

    group.member(*small).set_free_disk_bytes(1 << 30);
    let revisions = ids.map(|id| group.wait(leader, &mut client, id).unwrap().0.revision);
    assert_eq!(revisions.map(|it| it - revisions[0]), [0, 1, 2]);
    group.advance(100_000);
    assert_eq!(group.member(leader).metric(Scalar::Keys), 1, "the client that left wrote nothing");
    assert!(has_logged(group, WAITED));
}

#[test]
fn a_deletion_waits_only_if_it_covers_a_waiting_put_of_its_connection() {
    let (group, small) = &mut with_stuck_pages(|_, _| {});
    let leader = group.leader().unwrap();
    let (mut client, mut other) = (group.connect(leader), group.connect(leader));
    let delete = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
    let txn = |success| Request::Txn(TxnRequest { success, ..Default::default() });
    let puts = [b"b/1", b"d/1"].map(|key| RequestOp::Put(PutRequest { key, ..Default::default() }));
    let waiting = [
        put(b"a/1", LARGE),
        txn(puts.to_vec()),
        Request::DeleteRange(delete(b"a/", b"a0")),
        txn(vec![RequestOp::DeleteRange(delete(b"d/1", b""))]),
    ];
    let ids = waiting.map(|request| group.send(leader, &mut client, &request));
    group.call(leader, &mut client, &Request::DeleteRange(delete(b"c/", b"d/1"))).unwrap();
    group.call(leader, &mut other, &Request::DeleteRange(delete(b"a/", b"\0"))).unwrap();
    assert!(ids.iter().all(|id| is_waiting(group, leader, &mut client, *id)));

    group.member(*small).set_free_disk_bytes(1 << 30);
    let revisions = ids.map(|id| group.wait(leader, &mut client, id).unwrap().0.revision);
    assert_eq!(revisions.map(|it| it - revisions[0]), [0, 1, 2, 3]);
    group.advance(100_000);
    assert_eq!(group.member(leader).metric(Scalar::Keys), 1);
}

#[test]
fn an_append_that_waits_holds_up_no_other_write() {
    let (group, small) = &mut with_stuck_pages(|_, it| it.clients.max_request_bytes = 1 << 20);
    let leader = group.leader().unwrap();
    // An append must leave 2 MiB, which is two of the largest requests.
    group.member(*small).set_free_disk_bytes(DISK_MARGIN_BYTES + 3 * MIB / 2);
    group.advance(200_000);
    let mut client = SimClient::connect_with(group.member(leader), u64::MAX);
    let append = ExtendedTxn::from(ExtendedOp::append("jobs/", "", 0));
    let append = group.send(leader, &mut client, &append);
    let lock = group.send(leader, &mut client, &put(b"lock", b""));
    assert!(is_waiting(group, leader, &mut client, append));
    group.response(leader, &mut client, lock).expect("the put does not wait").unwrap();
    group.member(*small).set_free_disk_bytes(1 << 30);
    group.wait(leader, &mut client, append).unwrap();
}

#[test]
fn waiting_writes_leave_half_of_the_memory_for_calls() {
    // Calls get an eighth of the budget.
    let (group, _) = &mut with_stuck_pages(|_, it| it.storage.memory_budget_bytes = 128 * MIB);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let ids = [(); 100].map(|()| group.send(leader, &mut client, &put(b"a", LARGE)));
    group.advance(100_000);
    let outcomes = ids.map(|id| group.response(leader, &mut client, id));
    let waiting_bytes = outcomes.iter().filter(|it| it.is_none()).count() * LARGE.len();
    assert!((6 << 20..=8 << 20).contains(&waiting_bytes), "{waiting_bytes}");
    for outcome in outcomes.into_iter().flatten() {
        assert_eq!(outcome.unwrap_err().message, TOO_MANY_REQUESTS.message);
    }
    let delete = DeleteRangeRequest { key: &[1; 100_000], ..Default::default() };
    group.call(leader, &mut client, &Request::DeleteRange(delete)).unwrap();
}

#[test]
fn a_follower_that_returns_no_pages_delays_writes_once_and_less_if_it_is_cut_off() {
    // Of the request timeout of 7 s, 2.1 s have passed without a page when the writes begin.
    for (is_cut_off, delays_us) in [(false, 4_800_000..5_000_000), (true, 0..3_000_000)] {
        let (group, small) = &mut with_stuck_pages(|_, _| {});
        let (leader, began_us) = (group.leader().unwrap(), group.now_us);
        group.isolate(*small, is_cut_off);
        write(group, leader, 0..200, PACKED).unwrap();
        assert!(delays_us.contains(&(group.now_us - began_us)), "{}", group.now_us - began_us);
        assert!(!has_logged(group, "alarm raised"));
    }
}

#[test]
fn the_alarm_is_raised_at_once_if_nothing_can_be_freed_and_after_a_timeout_if_nothing_returns() {
    // The follower expects the history to go, but the leader does not compact.
    for (keys, delays_us) in [(u32::MAX, 0..10_000), (1, 7_000_000..7_100_000)] {
        let group = &mut start(3, |_, config| config.storage.quota_backend_bytes = 4 << 20);
        let follower = group.follower();
        group.kill(follower);
        group.configs[follower].storage.auto_compaction = HOUR;
        group.start(follower);
        group.run_until("it serves", |group| group.member(follower).is_serving);
        let refusal = (0..40).find_map(|number| {
            let began_us = group.now_us;
            let refusal = write(group, follower, [number % keys].into_iter(), LARGE).err();
            refusal.map(|message| (message, group.now_us - began_us))
        });
        let (message, delay_us) = refusal.unwrap();
        assert!(message == NO_SPACE && delays_us.contains(&delay_us), "{message} after {delay_us}");
    }
}

#[test]
fn a_short_disk_costs_history_only_if_that_frees_enough() {
    // The history has 10 MiB. The reserve of a full disk needs more.
    for (free_bytes, is_full, is_dropped) in
        [(100 * MIB, false, false), (DISK_MARGIN_BYTES, false, true), (0, true, false)]
    {
        let group = &mut start(3, |_, config| config.storage.auto_compaction = HOUR);
        write(group, 0, (0..160).map(|number| number % 80), LARGE).unwrap();
        group.advance(5_000_000);
        let (leader, small) = (group.leader().unwrap(), group.follower());
        group.member(small).set_free_disk_bytes(free_bytes);
        if is_full {
            group.member(small).set_disk_full(true);
        }
        group.advance(2_000_000);
        let rounds = group.member(leader).metric(Scalar::EarlyCompactions);
        assert_eq!(0 < rounds, is_dropped, "{free_bytes} bytes are free");
    }
}
