//! Tests re-seeding, in which a member discards its store and replaces it with a snapshot from a
//! peer. A member does this if it cannot start from its corrupt disk and also cannot fetch the lost
//! B+tree pages or log entries from any peer.

use engine::engine::Engine;
use engine::page::heap::HeapPages;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use engine::wal::recovery::recover;
use sim::clients::binary::SimClient;
use sim::member::{DiskOp, Storage};

use super::group::Group;
use super::snapshots::puts;

const GROUP: engine::wal::position::GroupId = engine::wal::position::GroupId(1);

/// A group with a killed follower that has entries after its checkpoint. Also returns the slots of
/// the leader and that follower, and a client of the leader.
fn written() -> (Group, [usize; 2], SimClient) {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 5);
    group.advance(6_000_000);
    puts(&mut group, leader, &mut client, 2);
    group.run_until("the follower has it", |group| has_caught_up(group, [leader, follower]));
    group.kill(follower);
    (group, [leader, follower], client)
}

fn has_caught_up(group: &mut Group, slots: [usize; 2]) -> bool {
    let [one, other] = slots.map(|slot| group.member(slot).raft_status());
    one.applied == other.applied
}

/// Flips a bit in a WAL frame, so that a known range of entries after the checkpoint is lost.
pub fn with_a_gap(intact: &Storage) -> Storage {
    with_a_gap_after(intact, applied_of(intact))
}

/// Like `with_a_gap`, but the lost range extends past the entry at `index`.
pub fn with_a_gap_after(intact: &Storage, index: u64) -> Storage {
    let mut altered = intact.clone();
    for offset in (0..1 << 20).step_by(512) {
        altered.wal.flip(offset);
        if has_gap_after(&altered, index) {
            return altered;
        }
        altered.wal.flip(offset);
    }
    panic!("entries are in some frame");
}

fn applied_of(storage: &Storage) -> u64 {
    let [first, second] = storage.pages.meta_slots();
    choose_meta(&first, &second).unwrap().unwrap().applied_index
}

fn has_gap_after(storage: &Storage, applied: u64) -> bool {
    let Ok(recovered) = recover(&storage.wal) else { return false };
    let group = &recovered.groups[&GROUP];
    group.missing.iter().any(|(_, last)| applied < *last) && !group.state.is_corrupt
}

/// Corrupts every page that the store needs in order to open.
fn without_roots(mut storage: Storage) -> Storage {
    let [first, second] = storage.pages.meta_slots();
    let meta = choose_meta(&first, &second).unwrap().unwrap();
    let count = storage.pages.bytes().len() / PAGE_SIZE_BYTES;
    for page in 2..count {
        let at = page * PAGE_SIZE_BYTES + 2_000;
        storage.pages.bytes_mut()[at] ^= 1;
        if Engine::open(Box::new(storage.pages.clone()), &meta).is_ok() {
            storage.pages.bytes_mut()[at] ^= 1;
        }
    }
    storage
}

/// The point at which the member is killed while it installs the snapshot.
#[derive(Clone, Copy)]
enum Crash {
    /// The install was requested, and no page has been copied.
    Copying,
    /// All pages have been copied.
    Copied,
    /// The disk has twice reported the install as complete without writing anything.
    PagesLost,
}

fn reseeds(storage: impl Fn(&Storage) -> Storage) {
    for crash in [Crash::Copying, Crash::Copied, Crash::PagesLost] {
        reseeds_after(&storage, crash);
    }
}

/// Restarts the follower with the disk that `storage` returns, after the others have discarded what
/// it lacks. Kills it during the install, and checks that it then recovers fully.
fn reseeds_after(storage: &impl Fn(&Storage) -> Storage, crash: Crash) {
    let (mut group, [leader, follower], _) = written();
    let altered = storage(group.stored(follower));
    group.restore(follower, altered);
    // Start a new term that the follower does not know either.
    group.kill(leader);
    group.start(leader);
    group.run_until("one of the two leads", |group| group.leader().is_some());
    let leader = group.leader().expect("checked above");
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 70);
    group.start(follower);
    match crash {
        Crash::Copying => group.member(follower).stick_installs(),
        Crash::Copied => {}
        Crash::PagesLost => group.member(follower).lose_installs(2),
    }
    group.run_until("its pages are being replaced", |group| {
        let member = group.member(follower);
        match crash {
            Crash::Copying | Crash::Copied => member.disk_ops.contains(&DiskOp::PagesInstall),
            Crash::PagesLost => member.warnings.iter().any(|line| line.contains("repairing it")),
        }
    });
    group.kill(follower);
    // The log grows meanwhile.
    puts(&mut group, leader, &mut client, 3);
    group.start(follower);
    let slots = [leader, follower];
    group.run_until("it serves what the others do", |group| {
        has_caught_up(group, slots) && group.member(follower).is_serving
    });
    puts(&mut group, leader, &mut client, 1);
    group.advance(6_000_000);
    group.run_until("it follows", |group| has_caught_up(group, slots));
    let metas = slots.map(|slot| group.member(slot).storage().pages.meta_slots());
    assert!(metas[0] == metas[1], "the same pages at the same checkpoints");
    // The follower's disk is now complete, so it restarts without warnings and accepts writes.
    group.kill(follower);
    group.start(follower);
    group.run_until("it is back", |group| has_caught_up(group, slots));
    let warnings = group.member(follower).warnings.clone();
    assert!(warnings.is_empty(), "{warnings:?}");
    group.deliver_held(follower);
    let mut client = group.connect(follower);
    puts(&mut group, follower, &mut client, 1);
}

#[test]
fn a_wal_gap_that_no_member_can_fill_is_replaced_by_a_snapshot() {
    reseeds(with_a_gap);
}

#[test]
fn a_member_with_corrupt_meta_pages_receives_a_snapshot() {
    reseeds(|storage| {
        let mut storage = storage.clone();
        for slot in 0..2 {
            storage.pages.bytes_mut()[slot * PAGE_SIZE_BYTES + 8] ^= 1;
        }
        storage
    });
}

#[test]
fn a_member_without_its_page_file_receives_a_snapshot() {
    reseeds(|storage| Storage { pages: HeapPages::default(), ..storage.clone() });
}

#[test]
fn a_member_is_reseeded_repeatedly_in_an_idle_cluster() {
    let (mut group, [leader, follower], _) = written();
    group.start(follower);
    let slots = [leader, follower];
    // The follower's log begins at the newest checkpoint, and has a few entries after it.
    for _ in 0..2 {
        group.advance(6_000_000);
        group.run_until("the follower has it", |group| has_caught_up(group, slots));
        group.kill(follower);
        let gone = Storage { pages: HeapPages::default(), ..group.stored(follower).clone() };
        group.restore(follower, gone);
        group.start(follower);
        group.run_until("it serves", |group| group.member(follower).is_serving);
        assert!(has_caught_up(&mut group, slots));
    }
}

#[test]
fn a_member_whose_root_pages_no_peer_still_has_receives_a_snapshot() {
    reseeds(|storage| without_roots(storage.clone()));
}
