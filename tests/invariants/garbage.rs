//! Tests that garbage stays while there is space for it, and that any member has it swept when there is not.

use api::PutRequest;
use api::wire::Request;
use engine::page::map::PAGE_SIZE_BYTES;
use shard::resource_plan::DISK_MARGIN_BYTES;
use sim::member::Storage;

use super::group::Group;

const KEYS: u64 = 4_000;
const VALUE_BYTES: u64 = 1_000;
/// A fifth of the values.
const GARBAGE_BYTES: u64 = KEYS / 5 * VALUE_BYTES;
const REQUESTED: &str = "so it is swept early";

/// Three members, of which `small` has the quota `quota_bytes`.
fn group_with(small: usize, quota_bytes: i64) -> Group {
    let mut group = Group::new(3);
    for (slot, config) in group.configs.iter_mut().enumerate() {
        config.storage.quota_backend_bytes = if slot == small { quota_bytes } else { -1 };
    }
    for slot in 0..3 {
        group.restore(slot, Storage { volume_bytes: Some(1 << 40), ..Storage::default() });
    }
    group.start_all();
    group
}

/// Puts every `stride`-th key through `slot`, and compacts physically.
fn write(group: &mut Group, slot: usize, stride: usize) {
    let (mut client, mut revision) = (group.connect(slot), 0);
    for number in (0..KEYS).step_by(stride) {
        let (key, value) = (&number.to_be_bytes()[..], &[7; VALUE_BYTES as usize]);
        let put = Request::Put(PutRequest { key, value, ..PutRequest::default() });
        revision = group.call(slot, &mut client, &put).unwrap().0.revision;
    }
    group.call(slot, &mut client, &Request::Compact { revision, physical: true }).unwrap();
}

fn in_use_bytes(group: &mut Group, slot: usize) -> u64 {
    group.member(slot).store().pages_in_use() * PAGE_SIZE_BYTES as u64
}

fn requests(group: &mut Group, slot: usize) -> usize {
    group.member(slot).log.iter().filter(|line| line.contains(REQUESTED)).count()
}

/// A store that has kept its garbage, and its size before it had any.
fn full_of_garbage() -> (Group, u64) {
    let mut group = group_with(0, -1);
    write(&mut group, 0, 1);
    let fresh_bytes = in_use_bytes(&mut group, 0);
    write(&mut group, 0, 5);
    group.advance(10_000_000);
    assert!(fresh_bytes + GARBAGE_BYTES <= in_use_bytes(&mut group, 0));
    assert_eq!([0, 1, 2].map(|slot| requests(&mut group, slot)), [0; 3]);
    (group, fresh_bytes)
}

/// Asserts that the garbage is gone from every member, and that no member goes on proposing.
fn assert_swept(group: &mut Group, fresh_bytes: u64) {
    group.advance(10_000_000);
    for slot in 0..3 {
        assert!(in_use_bytes(group, slot) < fresh_bytes + GARBAGE_BYTES / 8, "member {slot}");
    }
    let last = group.member(0).raft_status().last;
    group.advance(10_000_000);
    assert_eq!(group.member(0).raft_status().last, last);
}

#[test]
fn a_quota_that_is_lowered_over_garbage_has_it_swept_without_a_compaction() {
    // The second quota is below what the store takes with its garbage.
    for spare_bytes in [2 * GARBAGE_BYTES, GARBAGE_BYTES / 2] {
        let (mut group, fresh_bytes) = full_of_garbage();
        let small = group.follower();
        group.kill(small);
        group.configs[small].storage.quota_backend_bytes = (fresh_bytes + spare_bytes) as i64;
        group.start(small);
        assert_swept(&mut group, fresh_bytes);
        assert_eq!(requests(&mut group, small), 1);
        let (mut client, put) =
            (group.connect(small), PutRequest { key: b"k", ..Default::default() });
        group.call(small, &mut client, &Request::Put(put)).unwrap();
    }
}

#[test]
fn the_follower_with_the_smallest_disk_has_the_garbage_swept() {
    let (mut group, fresh_bytes) = full_of_garbage();
    let small = group.follower();
    group.member(small).set_free_disk_bytes(DISK_MARGIN_BYTES + 2 * GARBAGE_BYTES + VALUE_BYTES);
    group.advance(10_000_000);
    assert_eq!(requests(&mut group, small), 0, "the garbage takes just under half");
    group.member(small).set_free_disk_bytes(DISK_MARGIN_BYTES + GARBAGE_BYTES);
    assert_swept(&mut group, fresh_bytes);
    assert_eq!(requests(&mut group, small), 1);
}

#[test]
fn garbage_that_no_sweep_would_remove_is_asked_about_once() {
    let mut group = group_with(0, -1);
    write(&mut group, 0, 1);
    write(&mut group, 0, 25);
    let (small, size_bytes) = (group.follower(), in_use_bytes(&mut group, 0));
    group.member(small).set_free_disk_bytes(0);
    assert_swept(&mut group, size_bytes);
    assert_eq!((requests(&mut group, small), in_use_bytes(&mut group, 0)), (1, size_bytes));
}

#[test]
fn near_its_quota_a_physical_compaction_returns_when_the_garbage_is_gone() {
    let (_, fresh_bytes) = full_of_garbage();
    for small in 0..3 {
        let mut group = group_with(small, (fresh_bytes + 2 * GARBAGE_BYTES) as i64);
        write(&mut group, small, 1);
        write(&mut group, small, 5);
        assert!(
            in_use_bytes(&mut group, small) < fresh_bytes + GARBAGE_BYTES / 8,
            "member {small}"
        );
    }
}

#[test]
fn a_defragmentation_purges_what_a_lazy_sweep_has_left() {
    let (mut group, fresh_bytes) = full_of_garbage();
    let slot = group.follower();
    group.defragment(slot).unwrap();
    assert_swept(&mut group, fresh_bytes);
}
