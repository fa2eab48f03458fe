//! Tests that members detect when their stores differ, which they do by comparing the checksums of
//! their checkpoints. A member whose store differs from the majority's replaces it with a snapshot
//! from a peer. If no majority agrees, the CORRUPT alarm stops all writes.

use api::wire::{Answer, Request, WatchCreateRequest};
use api::{KeyValue, PutRequest, RangeRequest};
use engine::engine::Engine;
use engine::mvcc::version::Position;
use engine::page::meta::choose_meta;
use shard::input::ListenerKind;
use shard::metrics::Scalar;
use sim::clients::binary::WatchUpdate;
use sim::member::{DiskOp, Storage};

use super::group::Group;
use super::snapshots::puts;

/// An idle group of three, and the slot of a follower that has been killed.
fn without_one() -> (Group, usize) {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let put = PutRequest { key: b"a", value: b"1", ..PutRequest::default() };
    group.call(leader, &mut client, &Request::Put(put)).unwrap();
    // Wait for the idle checkpoints, so that no later checkpoint follows.
    group.advance(6_000_000);
    let follower = group.follower();
    group.kill(follower);
    (group, follower)
}

/// A copy of the store with one more key, at the same applied index and with valid checksums.
pub fn with_another_key(storage: &Storage) -> Storage {
    let mut storage = storage.clone();
    let [first, second] = storage.pages.meta_slots();
    let meta = choose_meta(&first, &second).unwrap().unwrap();
    let mut engine = Engine::open(Box::new(storage.pages.clone()), &meta).unwrap();
    let revision = engine.revision() + 1;
    let kv = KeyValue {
        key: b"b",
        value: b"2",
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: 0,
    };
    engine.load(Position::first_of(revision), kv, false).unwrap();
    let plan = engine.end_interval();
    assert!(plan.applied_index == meta.applied_index);
    storage.pages.write_plan(&plan);
    storage
}

fn put(group: &mut Group, slot: usize, key: &[u8]) -> Result<(), String> {
    let mut client = group.connect(slot);
    let put = Request::Put(PutRequest { key, ..PutRequest::default() });
    group.call(slot, &mut client, &put).map(drop).map_err(|failure| failure.message)
}

/// Whether a member has the key that only an altered store has.
fn has_other_key(group: &mut Group, slot: usize) -> Result<bool, String> {
    let mut client = group.connect(slot);
    let get = RangeRequest { key: b"b", serializable: true, ..RangeRequest::default() };
    match group.call(slot, &mut client, &Request::Range(get)) {
        Ok((_, Answer::Range(range))) => Ok(range.count == 1),
        other => Err(other.unwrap_err().message),
    }
}

fn is_alarmed(group: &mut Group, slot: usize) -> bool {
    group.http_get(slot, ListenerKind::Client, "/health").contains("ALARM CORRUPT")
}

/// Asserts that the member re-seeds once, that no other member does, that all end up with the same
/// pages, and that the member then restarts without warnings.
fn assert_reseeds(group: &mut Group, slot: usize) {
    group.run_until("it has another store", |group| !is_alarmed(group, slot));
    put(group, slot, b"after").unwrap();
    group.hasten_checkpoint();
    group.advance(12_000_000);
    for other in group.slots() {
        assert_eq!(group.member(other).metric(Scalar::Reseeds), u64::from(other == slot));
        assert!(!is_alarmed(group, other));
        let metas = [slot, other].map(|slot| group.member(slot).storage().pages.meta_slots());
        assert!(metas[0] == metas[1]);
    }
    group.kill(slot);
    group.start(slot);
    group.run_until("it serves", |group| group.member(slot).is_serving);
    assert_eq!(group.member(slot).warnings, Vec::<String>::new());
}

#[test]
fn a_follower_that_differs_from_the_majority_reseeds_itself_while_the_others_serve() {
    let (mut group, follower) = without_one();
    let leader = group.leader().unwrap();
    group.restore(follower, with_another_key(group.stored(follower)));
    group.configs[follower].storage.has_initial_corrupt_check = false;
    // The follower serves its wrong store until the third member's checksum makes a majority.
    let third = 3 - leader - follower;
    group.hold(third, follower, true);
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    assert_eq!(has_other_key(&mut group, follower), Ok(true));
    let mut watcher = group.connect(follower);
    let watch = WatchCreateRequest { key: b"b", ..WatchCreateRequest::default() };
    group.send(follower, &mut watcher, &Request::WatchCreate(watch));
    group.hold(third, follower, false);
    group.run_until("it knows", |group| group.member(follower).metric(Scalar::Reseeds) == 1);
    assert!(is_alarmed(&mut group, follower) && !is_alarmed(&mut group, leader));
    assert_eq!(has_other_key(&mut group, follower), Err("etcdserver: server stopped".to_string()));
    watcher.fetch(group.member(follower));
    assert!(matches!(watcher.watch_updates.last(), Some((_, WatchUpdate::Canceled(..)))));
    // No write happens meanwhile, so the new store has a lower revision than the old one.
    assert_reseeds(&mut group, follower);
    assert_eq!(has_other_key(&mut group, follower), Ok(false));
}

#[test]
fn a_leader_that_differs_from_the_majority_hands_over_and_reseeds_itself() {
    let (mut group, follower) = without_one();
    let leader = group.leader().unwrap();
    let others = [follower, 3 - leader - follower];
    group.kill(others[1]);
    for slot in others {
        group.restore(slot, with_another_key(group.stored(slot)));
        group.start(slot);
    }
    group.run_until("it knows", |group| group.member(leader).metric(Scalar::Reseeds) == 1);
    group.run_until("another leads", |group| group.leader().is_some_and(|slot| slot != leader));
    assert!(is_alarmed(&mut group, leader), "it does not wait for its new store to hand over");
    put(&mut group, follower, b"meanwhile").unwrap();
    assert_reseeds(&mut group, leader);
    assert_eq!(has_other_key(&mut group, leader), Ok(true));
}

#[test]
fn stores_that_differ_without_a_majority_raise_the_alarm() {
    let (mut group, follower) = without_one();
    let leader = group.leader().unwrap();
    // A restart makes the leader forget the other members' checksums, and one of them stays down.
    group.kill(3 - leader - follower);
    group.kill(leader);
    group.restore(follower, with_another_key(group.stored(follower)));
    for slot in [leader, follower] {
        group.configs[slot].storage.has_initial_corrupt_check = false;
        group.start(slot);
    }
    group.advance(5_000_000);
    assert!(!is_alarmed(&mut group, leader), "the third member may still decide");
    group.run_until("the alarm is up", |group| is_alarmed(group, leader));
    assert_eq!(put(&mut group, leader, b"c"), Err("etcdserver: corrupt cluster".to_string()));
    assert_eq!(has_other_key(&mut group, leader), Ok(false), "reads go on");
    assert_eq!([leader, follower].map(|slot| group.member(slot).metric(Scalar::Reseeds)), [0, 0]);
}

/// An idle group in which only the leader runs, and the slots of that leader, of a member that lags so
/// far that it needs a snapshot, and of the third.
fn with_one_far_behind() -> (Group, [usize; 3]) {
    let (mut group, behind) = without_one();
    let leader = group.leader().unwrap();
    let third = 3 - leader - behind;
    let mut client = group.connect(leader);
    // The log is kept from the older of two checkpoints on.
    for hundreds in [70, 1] {
        puts(&mut group, leader, &mut client, hundreds);
        group.advance(12_000_000);
    }
    group.kill(third);
    for slot in 0..3 {
        group.configs[slot].storage.has_initial_corrupt_check = false;
    }
    (group, [leader, behind, third])
}

fn start_from_snapshot(group: &mut Group, slot: usize) {
    group.start(slot);
    group.run_until("it installs", |it| it.member(slot).disk_ops.contains(&DiskOp::PagesInstall));
    group.advance(1_000_000);
}

fn restart(group: &mut Group, slots: &[usize]) {
    slots.iter().for_each(|slot| group.kill(*slot));
    slots.iter().for_each(|slot| group.start(*slot));
}

#[test]
fn a_snapshot_of_a_wrong_store_does_not_outvote_the_right_one() {
    for is_restarted in [false, true] {
        let (mut group, [wrong, copy, right]) = with_one_far_behind();
        group.kill(wrong);
        group.restore(wrong, with_another_key(group.stored(wrong)));
        group.start(wrong);
        start_from_snapshot(&mut group, copy);
        assert_eq!(has_other_key(&mut group, copy), Ok(true));
        if is_restarted {
            restart(&mut group, &[copy]);
        }
        group.start(right);
        group.advance(15_000_000);
        assert_eq!([0, 1, 2].map(|slot| group.member(slot).metric(Scalar::Reseeds)), [0; 3]);
        assert_eq!(has_other_key(&mut group, right), Ok(false));
        assert_eq!(put(&mut group, right, b"c"), Err("etcdserver: corrupt cluster".to_string()));
    }
}

#[test]
fn a_store_from_a_snapshot_votes_once_it_is_confirmed() {
    let (mut group, [leader, copy, third]) = with_one_far_behind();
    start_from_snapshot(&mut group, copy);
    group.start(third);
    group.advance(12_000_000);
    assert!(group.slots().into_iter().all(|slot| !is_alarmed(&mut group, slot)));
    // The restart shows that the confirmation is durable.
    group.kill(third);
    restart(&mut group, &[leader, copy]);
    group.restore(third, with_another_key(group.stored(third)));
    group.start(third);
    group.run_until("it knows", |group| group.member(third).metric(Scalar::Reseeds) == 1);
    assert_reseeds(&mut group, third);
    assert_eq!(has_other_key(&mut group, third), Ok(false));
}

#[test]
fn a_member_that_is_compared_first_does_not_serve_a_store_that_differs() {
    let (mut group, follower) = without_one();
    group.restore(follower, with_another_key(group.stored(follower)));
    group.start(follower);
    group.run_until("it serves", |group| group.member(follower).is_serving);
    assert_eq!(has_other_key(&mut group, follower), Ok(false));
    assert_reseeds(&mut group, follower);
}
