//! Tests page repair: a member fetches an intact copy of a corrupt B+tree page from a peer. Reads,
//! writes, watches and compactions that need the page wait for the repair. Also covers pages that
//! no member can supply.

use std::collections::BTreeMap;

use api::wire::{Answer, ClusterRequest, Request, WatchCreateRequest};
use api::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use engine::engine::Engine;
use engine::page::heap::HeapPages;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use engine::wal::recovery::recover;
use shard::input::ListenerKind;
use sim::clients::binary::{SimClient, WatchUpdate};

use super::group::Group;

/// The number of keys in the store. One in fifty has a large value.
const KEYS: u32 = 700;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(number: u32) -> Vec<u8> {
    format!("key-{number:04}").into_bytes()
}

/// Sends requests, a hundred at a time, and waits for their responses.
fn write(group: &mut Group, slot: usize, client: &mut SimClient, requests: &[Request<'_>]) {
    for some in requests.chunks(100) {
        some.iter().for_each(|request| {
            client.send(request);
        });
        client.flush(group.member(slot));
        group.pump();
        client.fetch(group.member(slot));
        let begin_us = group.now_us;
        while client.outcomes.len() < some.len() {
            assert!(group.now_us < begin_us + 20_000_000, "no response arrived");
            group.advance(2_000);
            client.fetch(group.member(slot));
        }
        for (_, outcome) in client.outcomes.drain(..) {
            outcome.expect("it is done");
        }
    }
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// Puts every key, with a value filled with the byte `round`.
fn put_all(group: &mut Group, slot: usize, client: &mut SimClient, model: &mut Model, round: u8) {
    let pairs: Vec<_> = (0..KEYS)
        .map(|number| (key(number), vec![round; if number % 50 == 7 { 9_000 } else { 150 }]))
        .collect();
    let requests: Vec<_> = pairs.iter().map(|(key, value)| put(key, value)).collect();
    write(group, slot, client, &requests);
    model.extend(pairs);
}

/// An idle group whose members have checkpointed all writes to identical pages.
fn written(count: usize) -> (Group, Model) {
    written_to(Group::serving(count))
}

fn written_to(mut group: Group) -> (Group, Model) {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let mut model = Model::new();
    for round in 1..4 {
        put_all(&mut group, leader, &mut client, &mut model, round);
    }
    rest(&mut group);
    (group, model)
}

/// Waits until all members hold the same pages.
fn rest(group: &mut Group) {
    group.hasten_checkpoint();
    group.advance(6_000_000);
    group.run_until("all are equal", |group| {
        let metas = group.slots().into_iter().map(|slot| pages(group, slot).meta_slots());
        let metas: Vec<_> = metas.collect();
        metas.iter().all(|slots| *slots == metas[0])
    });
}

fn pages(group: &mut Group, slot: usize) -> HeapPages {
    group.member(slot).storage().pages.clone()
}

/// Kills a member and corrupts the given pages on its disk.
fn kill_and_alter(group: &mut Group, slot: usize, pages: &[u64]) {
    group.kill(slot);
    let mut storage = group.stored(slot).clone();
    for page in pages {
        storage.pages.bytes_mut()[*page as usize * PAGE_SIZE_BYTES + 2_000] ^= 1;
    }
    group.restore(slot, storage);
}

fn opened(pages: HeapPages) -> Option<Engine> {
    let [first, second] = pages.meta_slots();
    let meta = choose_meta(&first, &second).unwrap().unwrap();
    Engine::open(Box::new(pages), &meta).ok()
}

fn all() -> RangeRequest<'static> {
    RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() }
}

/// The pages whose corruption lets the store open but makes `concerns` true.
fn pages_that(pages: &HeapPages, concerns: impl Fn(&Engine) -> bool) -> Vec<u64> {
    let count = pages.bytes().len() / PAGE_SIZE_BYTES;
    let is_concerned = |page: &u64| {
        let mut altered = pages.clone();
        altered.bytes_mut()[*page as usize * PAGE_SIZE_BYTES + 2_000] ^= 1;
        opened(altered).is_some_and(|engine| concerns(&engine))
    };
    (2..count as u64).filter(is_concerned).collect()
}

fn breaks_reads(engine: &Engine) -> bool {
    engine.range(&all()).is_err()
}

/// Reads all keys from a member and compares them with the model.
fn assert_reads(group: &mut Group, slot: usize, model: &Model) {
    let mut client = group.connect(slot);
    let (_, response) = group.call(slot, &mut client, &Request::Range(all())).expect("it is read");
    let Answer::Range(range) = response else { panic!("{response:?}") };
    let read: Model = range.kvs.iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect();
    assert_eq!(range.count as usize, model.len());
    assert!(read == *model, "member {slot} reads something else");
}

fn repairs(group: &mut Group, slot: usize) -> usize {
    let warnings = &group.member(slot).warnings;
    warnings.iter().filter(|line| line.contains("repaired a corrupt page")).count()
}

/// Asserts that all members have the same meta pages, and that every page that reads need is
/// intact.
fn assert_equal_pages(group: &mut Group) {
    rest(group);
    for slot in group.slots() {
        let engine = opened(pages(group, slot)).expect("the checkpoint opens");
        assert!(!breaks_reads(&engine), "no page is corrupt");
    }
}

#[test]
fn a_read_waits_until_its_page_is_repaired_from_a_peer() {
    let (mut group, model) = written(3);
    for slot in 0..3 {
        let intact = pages(&mut group, slot);
        let concerned = pages_that(&intact, breaks_reads);
        assert!(20 < concerned.len(), "only {} pages", concerned.len());
        // These include leaves, branches and overflow pages.
        let corrupt: Vec<u64> = concerned.iter().step_by(9).copied().collect();
        corrupt.iter().for_each(|page| group.member(slot).alter_page(*page));
        assert_reads(&mut group, slot, &model);
        assert!(pages(&mut group, slot).bytes() == intact.bytes(), "repaired on the disk");
        let repaired = repairs(&mut group, slot);
        assert!(0 < repaired && repaired <= corrupt.len());
        assert_eq!(group.member(slot).warnings.len(), repaired, "one line a page");
        let written = group.member(slot).storage().staging.bytes().len();
        assert_eq!(written, 0, "nothing is left in the staging file");
    }
}

#[test]
fn an_entry_that_needs_a_corrupt_page_is_applied_after_the_repair() {
    let (mut group, mut model) = written(3);
    let leader = group.leader().unwrap();
    let follower = group.follower();
    let mut client = group.connect(leader);
    for (round, slot) in [(10, follower), (11, leader)] {
        rest(&mut group);
        // Write past the last checkpoint, so that there are entries to apply again.
        let last = key(KEYS - 1);
        let hundred: Vec<_> = (0..100).map(|_| put(&last, b"again")).collect();
        write(&mut group, leader, &mut client, &hundred);
        model.insert(last.clone(), b"again".to_vec());
        let intact = pages(&mut group, slot);
        let concerned = pages_that(&intact, breaks_reads);
        concerned.iter().step_by(3).for_each(|page| group.member(slot).alter_page(*page));
        // Too few writes to advance the other members by two checkpoint intervals.
        let some: Vec<_> =
            (0..KEYS).step_by(9).map(|number| (key(number), vec![round; 90])).collect();
        let requests: Vec<_> = some.iter().map(|(key, value)| put(key, value)).collect();
        write(&mut group, leader, &mut client, &requests);
        model.extend(some);
        let deletion =
            DeleteRangeRequest { key: b"key-0100", range_end: b"key-0300", prev_kv: false };
        write(&mut group, leader, &mut client, &[Request::DeleteRange(deletion)]);
        group.run_until("it is applied", |group| {
            let applied = [leader, slot].map(|slot| group.member(slot).raft_status().applied);
            applied[0] == applied[1]
        });
        model.retain(|key, _| !(b"key-0100".as_slice()..b"key-0300").contains(&key.as_slice()));
        // This member has served no read yet, so apply found the corrupt pages.
        assert!(0 < repairs(&mut group, slot));
        assert_reads(&mut group, slot, &model);
    }
    assert_equal_pages(&mut group);
}

/// Commits a transaction that puts two keys, and that fails on `follower` between them. Returns the keys.
fn fail_halfway(group: &mut Group, follower: usize) -> [Vec<u8>; 2] {
    let keys = [key(0), key(KEYS - 1)];
    let gets = keys.each_ref().map(|key| RangeRequest { key, ..RangeRequest::default() });
    let of_second_key = pages_that(&pages(group, follower), |engine| {
        engine.range(&gets[0]).is_ok() && engine.range(&gets[1]).is_err()
    });
    of_second_key.iter().for_each(|page| group.member(follower).alter_page(*page));

    let puts = keys.iter().map(|key| PutRequest { key, value: b"new", ..PutRequest::default() });
    let txn = TxnRequest { success: puts.map(RequestOp::Put).collect(), ..TxnRequest::default() };
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    write(group, leader, &mut client, &[Request::Txn(txn)]);
    keys
}

#[test]
fn an_entry_that_fails_halfway_is_applied_once() {
    let (mut group, mut model) = written(3);
    let follower = group.follower();
    let keys = fail_halfway(&mut group, follower);
    let mut client = group.connect(follower);
    for key in &keys {
        let get = RangeRequest { key, ..RangeRequest::default() };
        let (_, response) = group.call(follower, &mut client, &Request::Range(get)).unwrap();
        let Answer::Range(range) = response else { panic!("{response:?}") };
        assert_eq!(range.kvs.iter().map(|kv| kv.version).collect::<Vec<_>>(), [4]);
    }
    assert!(group.member(follower).log.iter().any(|line| line.contains("replaying")));
    model.extend(keys.map(|key| (key, b"new".to_vec())));
    assert_reads(&mut group, follower, &model);
    assert_equal_pages(&mut group);
}

/// A progress notification falls due, which only an open store can send.
#[test]
fn a_member_with_a_watch_does_not_spin_while_its_store_is_closed() {
    let (mut group, _) = written_to(Group::serving_with(3, |config| {
        config.clients.watch_progress_interval_us = 1_000_000;
    }));
    let follower = group.follower();
    let mut client = group.connect(follower);
    let watch = WatchCreateRequest { key: &key(0), ..WatchCreateRequest::default() };
    let id = group.send(follower, &mut client, &Request::WatchCreate(watch));
    client.credit(id, 1 << 20);
    client.flush(group.member(follower));
    let mut has_event = |group: &mut Group| {
        client.fetch(group.member(follower));
        client.watch_updates.iter().any(|(_, update)| matches!(update, WatchUpdate::Events(_)))
    };

    // Its request for the page reaches no peer.
    (0..3).for_each(|peer| group.hold(follower, peer, true));
    fail_halfway(&mut group, follower);
    group.advance(3_000_000);
    assert!(!has_event(&mut group), "the store is open");
    assert_ne!(group.member(follower).wakes_after_us(), Some(0), "the wait spins");

    (0..3).for_each(|peer| group.hold(follower, peer, false));
    group.advance(3_000_000);
    assert!(group.member(follower).log.iter().any(|line| line.contains("in service again")));
    assert!(has_event(&mut group));
}

#[test]
fn a_page_corrupt_on_all_members_is_refused_and_the_rest_is_served() {
    let (mut group, model) = written(3);
    let leader = group.leader().unwrap();
    let intact = pages(&mut group, leader);
    let concerned = pages_that(&intact, breaks_reads);
    let corrupt = concerned[concerned.len() / 2];
    // The same page is corrupt on all members.
    (0..3).for_each(|slot| group.member(slot).alter_page(corrupt));
    let mut client = group.connect(leader);
    let failure = group.call(leader, &mut client, &Request::Range(all())).unwrap_err();
    assert!(failure.message.contains("corrupt cluster"), "{failure:?}");
    let warnings = &group.member(leader).warnings;
    assert!(warnings.iter().any(|line| line.contains("no other member supplied")), "{warnings:?}");
    assert!(group.http_get(leader, ListenerKind::Client, "/health").contains("ALARM CORRUPT"));
    let one = RangeRequest { key: b"key-0000", ..RangeRequest::default() };
    group.call(leader, &mut client, &Request::Range(one)).expect("that is on another page");
    // One member's copy becomes valid again. The others fetch it when they retry.
    group.member(0).alter_page(corrupt);
    group.advance(11_000_000);
    for slot in 0..3 {
        assert_reads(&mut group, slot, &model);
        assert!(pages(&mut group, slot).bytes() == intact.bytes());
    }
    group.run_until("the alarm clears", |group| {
        group.http_get(leader, ListenerKind::Client, "/health").contains("\"health\":\"true\"")
    });
}

#[test]
fn a_page_that_an_unreachable_member_may_have_is_not_reported_lost() {
    let (mut group, model) = written(3);
    let follower = group.follower();
    let intact = pages(&mut group, follower);
    let concerned = pages_that(&intact, breaks_reads);
    let corrupt = concerned[concerned.len() / 2];
    group.isolate(follower, true);
    group.member(follower).alter_page(corrupt);
    let mut client = group.connect(follower);
    let read = Request::Range(RangeRequest { serializable: true, ..all() });
    // The first read is refused after waiting, and the second at once.
    for _ in 0..2 {
        let failure = group.call(follower, &mut client, &read).unwrap_err();
        assert!(failure.message.contains("timed out"), "{failure:?}");
    }
    group.isolate(follower, false);
    group.advance(11_000_000);
    assert_reads(&mut group, follower, &model);
    assert!(pages(&mut group, follower).bytes() == intact.bytes());
}

#[test]
fn a_start_that_needs_a_corrupt_page_joins_raft_only_after_the_repair() {
    let (mut group, model) = written(3);
    let intact = pages(&mut group, 0);
    let count = intact.bytes().len() / PAGE_SIZE_BYTES;
    let is_needed = |page: &u64| {
        let mut altered = intact.clone();
        altered.bytes_mut()[*page as usize * PAGE_SIZE_BYTES + 2_000] ^= 1;
        opened(altered).is_none()
    };
    let needed: Vec<u64> = (2..count as u64).filter(is_needed).collect();
    assert!(4 <= needed.len(), "roots and freelist: {needed:?}");
    let follower = group.follower();
    kill_and_alter(&mut group, follower, &needed);
    group.isolate(follower, true);
    group.start(follower);
    group.advance(4_000_000);
    let status = group.member(follower).raft_status();
    assert!(!group.member(follower).is_serving && status.commit.0 == 0, "it takes no part");
    let leader = group.leader().unwrap();
    group.isolate(follower, false);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    assert_eq!(repairs(&mut group, follower), needed.len());
    assert_eq!(group.leader(), Some(leader), "the leader did not change");
    assert_reads(&mut group, follower, &model);
    assert_equal_pages(&mut group);
}

#[test]
fn the_start_up_scrub_repairs_pages_that_no_request_reads() {
    let (mut group, _) = written(3);
    let follower = group.follower();
    let intact = pages(&mut group, follower);
    let concerned = pages_that(&intact, |engine| engine.verify().is_err());
    let corrupt: Vec<u64> = concerned.iter().step_by(11).copied().collect();
    kill_and_alter(&mut group, follower, &corrupt);
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    // No client reads or writes.
    group.advance(10_000_000);
    let repaired = repairs(&mut group, follower);
    assert!(10 < repaired && repaired <= corrupt.len(), "{repaired} of {}", corrupt.len());
    let engine = opened(pages(&mut group, follower)).expect("the checkpoint opens");
    engine.verify().expect("no page is corrupt");
}

#[test]
fn a_write_that_needs_a_corrupt_page_is_refused_before_it_is_proposed() {
    let (mut group, mut model) = written(1);
    let concerned = pages_that(&pages(&mut group, 0), breaks_reads);
    let corrupt = concerned[concerned.len() / 2];
    kill_and_alter(&mut group, 0, &[corrupt]);
    group.start(0);
    group.run_until("it serves", |group| group.member(0).is_serving);
    group.advance(5_000_000);
    let warnings = group.member(0).warnings.clone();
    let matching = warnings.iter().filter(|line| line.contains("could not be repaired"));
    assert_eq!(matching.count(), 1, "{warnings:?}");
    // A write that needs the page is refused before it is proposed. Once in the log, it would halt
    // the member.
    let mut client = group.connect(0);
    let mut refused = 0;
    for number in 0..KEYS {
        let (key, value) = (key(number), vec![9; 150]);
        match group.call(0, &mut client, &put(&key, &value)) {
            Ok(_) => drop(model.insert(key, value)),
            Err(failure) => {
                assert!(failure.message.contains("corrupt cluster"), "{failure:?}");
                refused += 1;
            }
        }
    }
    assert!(0 < refused && refused < KEYS / 4, "{refused} refused");
    // The page is intact at the next start, so the scrub finds nothing.
    kill_and_alter(&mut group, 0, &[corrupt]);
    group.start(0);
    group.run_until("it serves", |group| group.member(0).is_serving);
    group.advance(5_000_000);
    assert_reads(&mut group, 0, &model);
    assert_eq!(group.member(0).warnings, Vec::<String>::new());
}

#[test]
fn lost_peer_records_are_reported_and_written_again() {
    let mut group = Group::serving(3);
    let follower = group.follower();
    group.advance(100_000);
    group.kill(follower);
    let intact = group.stored(follower).clone();
    // Find a bit that corrupts the payload of a frame and leaves its header intact.
    let loses_notes = |offset: &usize| {
        let mut altered = intact.clone();
        altered.wal.flip(*offset as u64);
        recover(&altered.wal).is_ok_and(|recovered| {
            let is_damaged = recovered.groups.values().any(|group| group.state.is_corrupt);
            recovered.has_lost_metadata && !is_damaged
        })
    };
    let offset = (0..1 << 20).step_by(128).find(loses_notes).expect("notes are in some frame");
    let mut altered = intact.clone();
    altered.wal.flip(offset as u64);
    group.restore(follower, altered);
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    let warnings = group.member(follower).warnings.clone();
    assert!(warnings.iter().any(|line| line.contains("peers' data directories")), "{warnings:?}");
    group.advance(100_000);
    let noted = recover(&group.member(follower).storage().wal).unwrap().metadata;
    assert_eq!(noted.len(), 2, "each of the others is noted again");
}

/// Corrupts pages of a follower, and lets `write_much` advance the others by many checkpoints
/// before the follower can request those pages. Waits until the follower has caught up anyway, and
/// returns the slots of the leader and the follower.
fn left_without_pages(
    write_much: impl Fn(&mut Group, usize, &mut SimClient, &mut Model),
) -> (Group, Model, [usize; 2]) {
    let (mut group, mut model) = written(3);
    let leader = group.leader().unwrap();
    let follower = group.follower();
    let mut client = group.connect(leader);
    let last = key(KEYS - 1);
    let few: Vec<_> = (0..20).map(|_| put(&last, b"again")).collect();
    write(&mut group, leader, &mut client, &few);
    model.insert(last.clone(), b"again".to_vec());
    let intact = pages(&mut group, follower);
    let concerned = pages_that(&intact, breaks_reads);
    concerned.iter().step_by(2).for_each(|page| group.member(follower).alter_page(*page));
    let others = [leader, 3 - leader - follower];
    others.iter().for_each(|other| group.hold(follower, *other, true));
    write_much(&mut group, leader, &mut client, &mut model);
    others.iter().for_each(|other| group.hold(follower, *other, false));
    group.advance(4_000_000);
    group.run_until("it is where the others are", |group| caught_up(group, [leader, follower]));
    let warnings = &group.member(follower).warnings;
    assert!(warnings.iter().any(|line| line.contains("applying waits")), "{warnings:?}");
    assert_reads(&mut group, follower, &model);
    (group, model, [leader, follower])
}

fn caught_up(group: &mut Group, slots: [usize; 2]) -> bool {
    let [one, other] = slots.map(|slot| group.member(slot).raft_status());
    one.applied == other.applied
}

#[test]
fn pages_that_no_member_still_has_are_replaced_by_a_snapshot() {
    let (mut group, mut model, slots) = left_without_pages(|group, leader, client, model| {
        for round in 20..24 {
            put_all(group, leader, client, model, round);
        }
    });
    let [leader, follower] = slots;
    let mut client = group.connect(leader);
    put_all(&mut group, leader, &mut client, &mut model, 30);
    assert_equal_pages(&mut group);
    // The follower's log is intact, so it restarts from its own disk.
    group.kill(follower);
    group.start(follower);
    group.run_until("it is back", |group| caught_up(group, slots));
    assert_reads(&mut group, follower, &model);
}

#[test]
fn a_repair_snapshot_may_skip_unapplied_entries_and_a_membership_change() {
    // More bytes than Raft delivers for apply while apply is blocked.
    let long = vec![7; 120_000];
    let (mut group, mut model, slots) = left_without_pages(|group, leader, client, model| {
        let keys: Vec<_> = (0..200).map(key).collect();
        let puts: Vec<_> = keys.iter().map(|key| put(key, &long)).collect();
        puts.chunks(8).for_each(|few| write(group, leader, client, few));
        model.extend(keys.into_iter().map(|key| (key, long.clone())));
        let learner = "http://learner:2380";
        let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![learner] };
        group.call(leader, client, &add).expect("it is added");
        put_all(group, leader, client, model, 20);
    });
    let [leader, follower] = slots;
    for slot in slots {
        let configuration = group.member(slot).raft_status().configuration;
        assert_eq!((configuration.voters.len(), configuration.learners.len()), (3, 1));
    }
    // The cluster continues, also after a change of leader.
    let mut client = group.connect(leader);
    put_all(&mut group, leader, &mut client, &mut model, 21);
    group.kill(leader);
    let next = group.next_leader(leader);
    let mut client = group.connect(next);
    put_all(&mut group, next, &mut client, &mut model, 22);
    group.start(leader);
    group.run_until("it is back", |group| caught_up(group, slots));
    assert_reads(&mut group, follower, &model);
    assert_equal_pages(&mut group);
}

/// The pages that only older versions of keys need.
fn history_pages(pages: &HeapPages) -> Vec<u64> {
    pages_that(pages, |engine| !breaks_reads(engine) && engine.hash_kv(0).is_err())
}

/// Deletes some keys, waits until the group is idle, and returns the revision of the deletion.
fn deleted(group: &mut Group, client: &mut SimClient, slot: usize, model: &mut Model) -> i64 {
    let deletion = DeleteRangeRequest { key: b"key-0200", range_end: b"key-0600", prev_kv: false };
    let (header, _) = group.call(slot, client, &Request::DeleteRange(deletion)).expect("deleted");
    model.retain(|key, _| !(b"key-0200".as_slice()..b"key-0600").contains(&key.as_slice()));
    rest(group);
    header.revision
}

#[test]
fn a_compaction_over_corrupt_pages_finishes_after_the_repair() {
    let (mut group, mut model) = written(3);
    let leader = group.leader().unwrap();
    let follower = group.follower();
    let mut client = group.connect(leader);
    let revision = deleted(&mut group, &mut client, leader, &mut model);
    for slot in [leader, follower] {
        let concerned = history_pages(&pages(&mut group, slot));
        assert!(20 < concerned.len(), "only {} pages", concerned.len());
        concerned.iter().step_by(5).for_each(|page| group.member(slot).alter_page(*page));
    }
    let compact = Request::Compact { revision, physical: true };
    group.call(leader, &mut client, &compact).expect("it is removed");
    for slot in 0..3 {
        assert_reads(&mut group, slot, &model);
    }
    assert!(0 < repairs(&mut group, follower) && 0 < repairs(&mut group, leader));
    assert_equal_pages(&mut group);
}

#[test]
fn a_compaction_over_corrupt_pages_does_not_end_a_single_member() {
    let (mut group, mut model) = written(1);
    let mut client = group.connect(0);
    let revision = deleted(&mut group, &mut client, 0, &mut model);
    let concerned = history_pages(&pages(&mut group, 0));
    kill_and_alter(&mut group, 0, &concerned);
    group.start(0);
    group.run_until("it serves", |group| group.member(0).is_serving);
    let mut client = group.connect(0);
    let compact = Request::Compact { revision, physical: true };
    let asked = group.send(0, &mut client, &compact);
    group.advance(5_000_000);
    assert_eq!(group.response(0, &mut client, asked), None, "it waits for the removal");
    group.advance(5_000_000);
    let given_up = group.response(0, &mut client, asked).expect("but not for ever");
    let message = given_up.expect_err("nothing was removed").message;
    assert_eq!(message, "etcdserver: request timed out");
    group.advance(20_000_000);
    assert_reads(&mut group, 0, &model);
    let warnings = &group.member(0).warnings;
    let matching = warnings.iter().filter(|line| line.contains("compaction is paused")).count();
    assert!((2..=4).contains(&matching), "{warnings:?}");
    // The member also survives its next start.
    group.kill(0);
    group.start(0);
    group.advance(3_000_000);
    assert_reads(&mut group, 0, &model);
}

#[test]
fn a_watch_over_corrupt_history_is_served_after_the_repair() {
    for count in [3, 1] {
        let (mut group, _) = written(count);
        let slot = group.leader().unwrap();
        let concerned = history_pages(&pages(&mut group, slot));
        assert!(10 < concerned.len(), "only {} pages", concerned.len());
        concerned.iter().for_each(|page| group.member(slot).alter_page(*page));
        let mut client = group.connect(slot);
        let watch = WatchCreateRequest {
            key: b"\0",
            range_end: b"\0",
            start_revision: 2,
            ..WatchCreateRequest::default()
        };
        let id = group.send(slot, &mut client, &Request::WatchCreate(watch));
        let mut revisions = Vec::new();
        for _ in 0..3_000 {
            client.credit(id, 1 << 20);
            client.flush(group.member(slot));
            group.advance(10_000);
            client.fetch(group.member(slot));
            for (_, update) in client.watch_updates.drain(..) {
                if let WatchUpdate::Events(events) = update {
                    revisions.extend(events.into_iter().map(|(_, _, revision)| revision));
                }
            }
            if 3 * KEYS as usize <= revisions.len() {
                break;
            }
        }
        if count == 1 {
            // No other member has the pages, so the member logs a warning and keeps running.
            let warnings = &group.member(slot).warnings;
            assert!(
                warnings.iter().any(|line| line.contains("watches cannot catch up")),
                "{warnings:?}"
            );
            continue;
        }
        assert!(0 < repairs(&mut group, slot));
        assert_eq!(revisions.len(), 3 * KEYS as usize, "every put of the three rounds");
        assert!(revisions.windows(2).all(|pair| pair[0] < pair[1]), "in order, each once");
    }
}
