//! Tests a member whose disk writes few pages per second, or starts with none in memory.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest, RangeRequest};
use shard::input::ListenerKind;
use shard::metrics::Scalar;
use sim::member::keep_resident;

use super::group::Group;
use super::long_intervals::{KEYS, Store, USUAL_PAGES};

const SECOND_US: u64 = 1_000_000;
/// 500 pages per second.
const PAGE_US: u64 = 2_000;
const LIMITS: &str = "the disk limits the rate of writes";

/// A store in whose file the free pages are scattered.
fn used(members: usize) -> Store {
    let mut store = Store::new(members);
    store.most_dirty_pages(KEYS, 30, 1_000);
    store.rest();
    store
}

/// Keeps every interval at its usual size, as little memory or disk space does.
fn slow_down(store: &mut Store, slots: &[usize]) {
    for slot in 0..store.group.slots().len() {
        let member = store.group.member(slot);
        member.extension_bytes_max = 0;
        member.page_write_us = if slots.contains(&slot) { PAGE_US } else { 0 };
    }
}

/// Writes as fast as the store allows for this long. Returns the longest wait.
fn flood(store: &mut Store, for_us: u64) -> u64 {
    let (end_us, mut longest_us) = (store.group.now_us + for_us, 0);
    while store.group.now_us < end_us {
        let began_us = store.group.now_us;
        store.scatter(KEYS, 20_000);
        longest_us = longest_us.max(store.group.now_us - began_us);
    }
    longest_us
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn get(key: &[u8]) -> Request<'_> {
    Request::Range(RangeRequest { key, ..RangeRequest::default() })
}

fn count_warnings(group: &mut Group, slot: usize) -> [usize; 2] {
    let warnings = &group.member(slot).warnings;
    [LIMITS, "the disk has stalled"].map(|it| warnings.iter().filter(|w| w.contains(it)).count())
}

/// Hangs the leader's page writes, and writes until a put is held. That put stays in progress.
fn hang_until_held(store: &mut Store) {
    let leader = store.leader;
    slow_down(store, &[]);
    store.group.member(leader).hold_page_syncs(true);
    while store.group.member(leader).store().may_end_interval() {
        store.scatter(KEYS, 1_000);
    }
    store.group.advance(60_000);
    let (mut client, value) = (store.group.connect(leader), vec![7; 40_000]);
    let is_held = |number: u8| {
        let id = store.group.send(leader, &mut client, &put(&[number], &value));
        store.group.advance(2_000);
        store.group.response(leader, &mut client, id).is_none()
    };
    assert!((0..50).any(is_held), "no put was held");
}

#[test]
fn writers_slow_down_evenly_and_the_log_names_the_disk() {
    for members in [1, 3] {
        let store = &mut used(members);
        slow_down(store, &[0, 1, 2]);
        // The first checkpoint shows that the disk is slow.
        flood(store, 3 * SECOND_US);
        let (leader, before) = (store.leader, store.puts);
        let longest_us = flood(store, 15 * SECOND_US);
        assert!(longest_us < USUAL_PAGES * PAGE_US / 2, "{longest_us} us");
        assert!(15 * 250 < store.puts - before, "{} puts", store.puts - before);
        assert_eq!(store.group.leader(), Some(leader));
        assert_eq!(count_warnings(&mut store.group, leader), [1, 0]);
    }
}

#[test]
fn a_fast_disk_holds_no_writer() {
    let store = &mut used(1);
    slow_down(store, &[]);
    store.group.member(0).page_write_us = 20;
    assert_eq!(flood(store, 2 * SECOND_US), 20_000);
    assert_eq!(store.group.member(0).warnings, Vec::<String>::new());
}

#[test]
fn a_slow_leader_hands_over_and_a_slow_follower_holds_no_writer() {
    let store = &mut used(3);
    let slow = store.leader;
    slow_down(store, &[slow]);
    let began_us = store.group.now_us;
    while store.group.leader() == Some(slow) {
        assert!(store.group.now_us < began_us + 8 * SECOND_US, "it still leads");
        store.scatter(KEYS, 0);
    }
    store.leader = store.group.next_leader(slow);
    assert!(flood(store, SECOND_US) <= 30_000);
    store.group.member(slow).page_write_us = 0;
    store.assert_identical();
}

#[test]
fn reads_renewals_and_probes_pass_the_writes_that_are_held() {
    let store = &mut used(3);
    let (leader, follower) = (store.leader, store.group.follower());
    let mut client = store.group.connect(follower);
    store.group.call(follower, &mut client, &Request::LeaseGrant { id: 9, ttl_s: 60 }).unwrap();
    hang_until_held(store);
    let group = &mut store.group;
    let delete = DeleteRangeRequest { key: b"k", range_end: b"", prev_kv: false };
    let writes = [put(b"k", b"v"), Request::DeleteRange(delete)];
    let ids = writes.map(|write| group.send(follower, &mut client, &write));
    let began_us = group.now_us;
    for slot in [leader, follower] {
        let mut other = group.connect(slot);
        group.call(slot, &mut other, &get(b"k")).unwrap();
        group.call(slot, &mut other, &Request::LeaseKeepAlive { id: 9 }).unwrap();
        assert!(group.http_get(slot, ListenerKind::Metrics, "/health").contains(" 200 "));
    }
    assert!(group.now_us < began_us + 100_000);
    assert!(group.response(follower, &mut client, ids[0]).is_none());

    // The disk is hung, so another member takes over, and the held writes go to it in their order.
    let keys = group.member(follower).metric(Scalar::Keys);
    group.next_leader(leader);
    assert!(group.now_us < began_us + 1_500_000);
    ids.into_iter().for_each(|id| drop(group.wait(follower, &mut client, id).unwrap()));
    group.advance(100_000);
    assert_eq!(group.member(follower).metric(Scalar::Keys), keys + 1, "only the first held put");
}

#[test]
fn the_leaders_own_held_writes_leave_the_followers_their_bound() {
    let store = &mut used(3);
    let (leader, follower) = (store.leader, store.group.follower());
    hang_until_held(store);
    let (group, value) = (&mut store.group, vec![7; 1 << 20]);
    let (mut own, mut client) = (group.connect(leader), group.connect(follower));
    for _ in 0..=group.configs[leader].storage.uncommitted_bytes_max() >> 20 {
        group.send(leader, &mut own, &put(b"large", &value));
    }
    let id = group.send(follower, &mut client, &put(b"k", b"v"));
    group.advance(100_000);
    assert_eq!(group.response(follower, &mut client, id), None, "it waits its turn");
}

#[test]
fn a_write_is_not_held_until_it_fails_while_the_interval_has_space() {
    let store = &mut used(1);
    hang_until_held(store);
    let (mut client, began_us) = (store.group.connect(0), store.group.now_us);
    store.group.call(0, &mut client, &put(b"k", b"v")).unwrap();
    assert!(4 * SECOND_US < store.group.now_us - began_us);
    assert_eq!(count_warnings(&mut store.group, 0)[1], 1);
}

#[test]
fn a_full_disk_holds_no_deletion() {
    let store = &mut used(1);
    hang_until_held(store);
    store.group.member(0).set_disk_full(true);
    let (mut client, began_us) = (store.group.connect(0), store.group.now_us);
    let delete = DeleteRangeRequest { key: &[0], range_end: b"", prev_kv: false };
    store.group.call(0, &mut client, &Request::DeleteRange(delete)).unwrap();
    assert!(store.group.now_us < began_us + 100_000);
}

#[test]
fn a_light_load_keeps_long_intervals_for_any_member_with_a_slow_disk() {
    for is_leader_slow in [true, false] {
        let store = &mut used(3);
        let leader = store.leader;
        assert!(store.most_dirty_pages(KEYS, 25, 600_000) <= USUAL_PAGES + 200);
        assert!(0 < store.group.member(leader).metric(Scalar::DueLightLoad));
        let slow = if is_leader_slow { leader } else { store.group.follower() };
        store.group.member(slow).page_write_us = PAGE_US;
        let most = store.most_dirty_pages(KEYS, 60, 600_000);
        assert!(2 * USUAL_PAGES < most, "{most} pages");
        assert_eq!(store.group.member(slow).metric(Scalar::PagesWrittenEarly), 0);
        assert_eq!(store.group.leader(), Some(leader));
    }
}

/// The fetches for readers and their pages, of a member that replays `txns` transactions with a cold cache.
fn replay(txns: u64, resident_pages: Option<u64>) -> (u64, u64, u64) {
    let store = &mut used(1);
    (0..txns).for_each(|_| store.scatter(KEYS, 1_000));
    resident_pages.into_iter().for_each(|pages| keep_resident(&mut store.group.configs[0], pages));
    let group = &mut store.group;
    group.restart_cold(0);
    group.member(0).reads.hold_fetches(true);
    let revision = group.member(0).metric(Scalar::Revision);
    while group.member(0).metric(Scalar::ProposalsApplied)
        < group.member(0).raft_status().last.index.0
    {
        release_readers(group);
        assert!(group.now_us < 100 * SECOND_US, "the replay is stuck after {revision}");
    }
    fetches_for_readers(group)
}

/// Lets some time pass, in which the survey gets no turn.
fn release_readers(group: &mut Group) {
    let reads = &mut group.member(0).reads;
    for fetch in reads.held_fetches().into_iter().filter(|it| !it.is_background) {
        reads.release_fetch(fetch.first);
    }
    group.advance(2_000);
}

/// The number of fetches that were made for readers, their pages, and the pages of the file.
fn fetches_for_readers(group: &mut Group) -> (u64, u64, u64) {
    let member = group.member(0);
    let fetches = member.reads.fetches.iter().filter(|it| !it.is_background);
    let pages = fetches.clone().map(|it| u64::from(it.count)).sum();
    (fetches.count() as u64, pages, member.store().pages())
}

#[test]
fn a_replay_reads_in_long_requests_only_if_it_needs_much_of_a_store_that_fits() {
    let (fetches, _, file_pages) = replay(30, None);
    assert!(fetches < file_pages / 64 + 200, "{fetches} requests for {file_pages} pages");
    for (txns, resident_pages) in [(1, None), (30, Some(2_000))] {
        let (fetches, pages, _) = replay(txns, resident_pages);
        assert!(0 < fetches && pages < 2 * fetches, "{fetches} requests for {pages} pages");
    }
}

/// The fetches for `gets` scattered gets and their pages, after the kernel has dropped the cache of a member
/// that had loaded its store. It does so again after every `period` gets.
fn read_after_drops(gets: u64, period: u64) -> (u64, u64, u64) {
    let group = &mut used(1).group;
    group.restart_cold(0);
    group.run_until("all is in memory", |it| it.member(0).store().pager().is_complete());
    group.advance(2 * SECOND_US);
    group.member(0).reads.hold_fetches(true);
    group.member(0).reads.fetches.clear();
    let mut client = group.connect(0);
    for get in 0..gets {
        if get % period == 0 {
            group.member(0).drop_cache();
        }
        let key = format!("{:08}", get * 101 % KEYS);
        let range = RangeRequest { key: key.as_bytes(), ..Default::default() };
        let id = group.send(0, &mut client, &Request::Range(range));
        let began_us = group.now_us;
        while group.response(0, &mut client, id).map(Result::unwrap).is_none() {
            release_readers(group);
            if began_us + 20_000 < group.now_us {
                // The survey has asked for this page first.
                group.member(0).reads.release_fetches();
            }
        }
    }
    fetches_for_readers(group)
}

#[test]
fn readers_fetch_in_long_requests_after_the_kernel_has_dropped_the_cache() {
    let (fetches, pages, file_pages) = read_after_drops(3_000, u64::MAX);
    assert!(4 * fetches < pages, "{fetches} requests for {pages} pages");
    assert!(fetches < file_pages / 32 + 200, "{fetches} requests for {file_pages} pages");
    let (fetches, pages, _) = read_after_drops(20, u64::MAX);
    assert!(0 < fetches && pages == fetches, "{fetches} requests for {pages} pages");
}

#[test]
fn long_requests_end_if_the_kernel_keeps_dropping_the_cache() {
    let (fetches, pages, file_pages) = read_after_drops(3_000, 100);
    let expected = 2 * file_pages..3 * file_pages + fetches;
    assert!(expected.contains(&pages), "{pages} pages of {file_pages}");
}

#[test]
fn a_survey_reads_across_free_pages() {
    let store = &mut used(1);
    store.group.restart_cold(0);
    store.group.run_until("all is in memory", |it| it.member(0).store().pager().is_complete());
    let member = store.group.member(0);
    let (fetches, pages) = (member.reads.fetches.len() as u64, member.store().pages());
    assert!(fetches < pages / 32, "{fetches} requests for {pages} pages");
}

#[test]
fn the_scrub_leaves_most_of_a_slow_disk_to_writers() {
    let batches = [false, true].map(|is_written| {
        let store = &mut used(1);
        store.group.restart_cold(0);
        store.group.member(0).reads.hold_direct_reads(true);
        store.rest();
        let (mut client, mut batches) = (store.group.connect(0), 0);
        for _ in 0..40 {
            if is_written {
                store.group.call(0, &mut client, &put(b"k", b"v")).unwrap();
            }
            store.group.advance(100_000);
            let reads = &mut store.group.member(0).reads;
            batches += u32::from(!reads.held_direct_reads().is_empty());
            reads.release_direct_reads();
        }
        batches
    });
    assert!(batches[0] == 40 && (2..=6).contains(&batches[1]), "{batches:?}");
}
