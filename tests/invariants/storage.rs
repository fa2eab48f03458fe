//! Tests how a running member uses its disk: the order of its disk operations, checkpoints, the
//! size of the WAL, the release of free space, and full disks.

use api::wire::{Answer, Request};
use api::{DeleteRangeRequest, PutRequest, RangeRequest};
use engine::wal::position::{GroupId, LogId, RunNumber, SegmentId};
use engine::wal::record::{EntryId, EntryRecord};
use engine::wal::source::SegmentSource;
use engine::wal::writer::{SegmentSizes, Start, Writer};
use shard::StartError;
use shard::config::{AutoCompaction, Config, StorageOptions};
use sim::clients::binary::SimClient;
use sim::member::{DiskOp, SimMember, Storage, config};

use super::group::Group;

fn started(storage: Storage) -> (SimMember, SimClient) {
    let mut member = SimMember::start(config(), storage, 1_000_000).expect("the member starts");
    let client = SimClient::connect(&mut member);
    (member, client)
}

fn puts(member: &mut SimMember, client: &mut SimClient, count: usize, size_bytes: usize) {
    let value = vec![5; size_bytes];
    for number in 0..count {
        let key = format!("key-{number:06}");
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        client.call(member, &Request::Put(put)).expect("the put succeeds");
    }
}

fn count(member: &SimMember, wanted: impl Fn(&DiskOp) -> bool) -> usize {
    member.disk_ops.iter().filter(|op| wanted(op)).count()
}

#[test]
fn the_last_frame_is_covered_after_ten_milliseconds_and_then_writes_stop() {
    let (mut member, mut client) = started(Storage::default());
    // Wait until the member is idle and no more checkpoints are due.
    member.advance(5_000_000);
    for _ in 0..1_000 {
        member.advance(10_000);
    }
    puts(&mut member, &mut client, 1, 10);
    member.disk_ops.clear();
    for _ in 0..9 {
        member.advance(1_000);
    }
    let writes = |member: &SimMember| count(member, |op| *op == DiskOp::WalWrite);
    assert_eq!(writes(&member), 0);
    member.advance(2_000);
    assert_eq!(writes(&member), 1, "a cover frame follows the acknowledged write");
    for _ in 0..40 {
        member.advance(10_000);
    }
    assert_eq!(writes(&member), 1, "a cover needs none, although it has the commit index");
}

#[test]
fn a_gap_between_checkpoint_and_wal_prevents_a_start() {
    let (mut member, mut client) = started(Storage::default());
    puts(&mut member, &mut client, 400, 900);
    member.advance(3_000_000);
    let mut storage = member.kill();
    // The page file is emptied, while the WAL has already dropped its first entries.
    storage.pages = Default::default();
    let refused = SimMember::start(config(), storage, 9_000_000).err().expect("pages are missing");
    let is_named = matches!(refused, StartError::PagesLost | StartError::WalGap { .. });
    assert!(is_named, "{refused}");
}

/// A member releases segments only between two writes, so this test drives the writer itself.
#[test]
fn a_segment_is_kept_until_the_frame_that_frees_it_is_synced() {
    let sync_all = |writer: &mut Writer| {
        while let Some(write) = writer.finish_frame() {
            writer.synced(write.end);
        }
    };
    let (mut writer, group) = (Writer::new(Start::fresh(LogId(1), RunNumber(1))), GroupId(1));
    writer.segment_ready(SegmentId(1));
    writer.append_entry(EntryRecord { group, index: 1, term: 1, kind: 0, data: b"entry" });
    sync_all(&mut writer);
    writer.segment_ready(SegmentId(2));
    writer.end_segment();
    sync_all(&mut writer);
    writer.append_checkpoint(group, EntryId { index: 1, term: 1 });
    let write = writer.finish_frame().unwrap();
    assert_eq!(writer.release(), None, "a power cut may still lose the checkpoint record");
    writer.synced(write.end);
    assert_eq!(writer.release().map(|file| file.id), Some(SegmentId(1)));
}

#[test]
fn a_clean_stop_writes_no_checkpoint() {
    let (mut member, mut client) = started(Storage::default());
    puts(&mut member, &mut client, 5, 100);
    member.disk_ops.clear();
    member.shut_down();
    member.settle();
    for _ in 0..500 {
        member.advance(10_000);
    }
    assert!(member.is_stopped);
    let pages = count(&member, |op| !matches!(op, DiskOp::WalWrite | DiskOp::WalSynced));
    assert_eq!(pages, 0, "it would be a boundary of one member: {:?}", member.disk_ops);
    let (mut member, mut client) = started(member.kill());
    let (_, response) = client.call(&mut member, &all_keys()).expect("the deletion succeeds");
    let api::wire::Answer::DeleteRange(deleted) = response else { panic!("{response:?}") };
    assert_eq!(deleted.deleted, 5, "everything is in the log");
}

#[test]
fn pages_are_synced_before_the_meta_page_and_meta_slots_alternate() {
    let (mut member, mut client) = started(Storage::default());
    puts(&mut member, &mut client, 600, 900);
    member.advance(1_000_000);
    let disk_ops =
        member.disk_ops.iter().filter(|d| !matches!(d, DiskOp::WalWrite | DiskOp::WalSynced));
    let (mut unsynced, mut metas) = (0, Vec::new());
    for op in disk_ops {
        match op {
            DiskOp::PageWrite => unsynced += 1,
            DiskOp::PageSync => unsynced = 0,
            DiskOp::MetaWrite { slot } => {
                assert_eq!(unsynced, 0, "it would name pages that a power cut loses");
                metas.push(*slot);
            }
            _ => {}
        }
    }
    assert!(5 < metas.len(), "only {} checkpoints", metas.len());
    assert!(metas.windows(2).all(|pair| pair[0] != pair[1]), "{metas:?}");
}

#[test]
fn a_torn_first_meta_page_loses_nothing_while_the_wal_is_complete() {
    let (mut member, mut client) = started(Storage::default());
    let mut written = 0;
    while count(&member, |op| matches!(op, DiskOp::MetaWrite { .. })) == 0 {
        let (key, value) = (format!("key-{written}"), [5; 2_000]);
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        client.call(&mut member, &Request::Put(put)).expect("the put succeeds");
        written += 1;
    }
    let mut storage = member.kill();
    let slots = storage.pages.meta_slots();
    assert!(slots[0].iter().all(|byte| *byte == 0), "one checkpoint, in slot 1");
    // Simulate a power cut during the write: only the first sectors of the meta page exist.
    storage.pages.bytes_mut()[4_096 + 1_024..8_192].fill(0);
    let (mut member, mut client) = started(storage.clone());
    let (_, response) = client.call(&mut member, &all_keys()).expect("the deletion succeeds");
    let api::wire::Answer::DeleteRange(deleted) = response else { panic!("{response:?}") };
    assert_eq!(deleted.deleted, written, "everything is in the log");
    // Without the WAL, the contents of the checkpoint are lost.
    storage.wal = Default::default();
    let refused = SimMember::start(config(), storage, 9_000_000).err().expect("all is lost");
    assert!(matches!(refused, StartError::Wal(_) | StartError::Meta(_)), "{refused}");
}

#[test]
fn idle_checkpoints_depend_only_on_applied_entries() {
    let mut group = Group::serving(3);
    group.advance(5_000_000);
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    let mut client = group.connect(follower);
    let metas = |group: &mut Group, slot: usize| {
        count(group.member(slot), |op| matches!(op, DiskOp::MetaWrite { .. }))
    };
    let put = PutRequest { key: b"key", value: b"v", ..PutRequest::default() };
    let before = metas(&mut group, leader);
    for _ in 0..300 {
        group.call(follower, &mut client, &Request::Put(put)).expect("put");
        group.advance(20_000);
    }
    assert_eq!(metas(&mut group, leader), before, "writes by a follower keep a store from rest");
    // The entries of an interval that has changed much leave the WAL after three checkpoints.
    for checkpoints in [1, 2, 3, 3] {
        group.call(follower, &mut client, &Request::Put(put)).expect("put");
        group.advance(2_000_000);
        assert_eq!(metas(&mut group, leader), before + checkpoints);
    }
    group.advance(30_000_000);
    let at_rest: Vec<usize> = (0..3).map(|slot| metas(&mut group, slot)).collect();
    assert_eq!(at_rest[leader], before + 4, "the last put gets one");
    // A new leader knows that the store is idle, and writes no more checkpoints.
    group.isolate(leader, true);
    group.next_leader(leader);
    group.advance(5_000_000);
    for slot in (0..3).filter(|slot| *slot != leader) {
        assert_eq!(metas(&mut group, slot), at_rest[slot], "member {slot}");
    }
}

fn all_keys() -> Request<'static> {
    Request::DeleteRange(DeleteRangeRequest { key: b"key-", range_end: b"key.", prev_kv: false })
}

#[test]
fn every_member_releases_freed_space_when_idle() {
    let mut group = Group::serving(3);
    let leader = group.leader().expect("it serves");
    let mut client = group.connect(leader);
    for n in 0..600 {
        let key = format!("key-{n:03}");
        let put = PutRequest { key: key.as_bytes(), value: &[7; 4_000], ..PutRequest::default() };
        group.call(leader, &mut client, &Request::Put(put)).expect("put");
    }
    let everything = DeleteRangeRequest { key: b"key-", range_end: b"key.", prev_kv: false };
    group.call(leader, &mut client, &Request::DeleteRange(everything)).expect("deleted");
    // The events of the compact revision itself are kept, so compact at a later revision.
    let mark = PutRequest { key: b"mark", ..PutRequest::default() };
    let (header, _) = group.call(leader, &mut client, &Request::Put(mark)).expect("put");
    let compact = Request::Compact { revision: header.revision, physical: true };
    group.call(leader, &mut client, &compact).expect("compacted");
    for slot in 0..3 {
        group.member(slot).disk_ops.clear();
    }
    group.advance(15_000_000);
    for slot in 0..3 {
        let given_back = group.member(slot).disk_ops.iter().map(|op| match op {
            DiskOp::PunchHole { pages } => *pages,
            _ => 0,
        });
        let pages: u64 = given_back.sum();
        assert!(500 < pages, "member {slot} gave {pages} pages back");
    }
}

#[test]
fn a_nearly_full_disk_on_any_member_stops_writes_on_all() {
    let mut group = Group::serving(3);
    let leader = group.leader().expect("it serves");
    let follower = (leader + 1) % 3;
    let put = Request::Put(PutRequest { key: b"key-1", value: b"v", ..PutRequest::default() });
    let mut clients: Vec<_> = (0..3).map(|slot| group.connect(slot)).collect();
    group.call(follower, &mut clients[follower], &put).expect("the disk has space");
    group.member(follower).set_disk_full(true);
    group.advance(100_000);
    for (slot, client) in clients.iter_mut().enumerate() {
        let refused = group.call(slot, client, &put).expect_err("no disk space");
        assert_eq!(refused.message, "etcdserver: mvcc: database space exceeded");
        group.call(slot, client, &all_keys()).expect("deletions are still accepted");
    }
    group.member(follower).set_disk_full(false);
    group.advance(100_000);
    group.call(leader, &mut clients[leader], &put).expect_err("the space may not last");
    group.advance(2_000_000);
    group.call(leader, &mut clients[leader], &put).expect("the alarm has ended");
}

/// Three members with production-sized checkpoint intervals and small WAL segments.
fn with_small_segments() -> Group {
    let mut group = Group::new(3);
    for config in &mut group.configs {
        config.storage.interval_bytes_max = 64 << 20;
        config.storage.interval_pages_max = 24_576;
        config.storage.wal_segment_sizes =
            SegmentSizes { first_bytes: 256 << 10, other_bytes: 256 << 10 };
    }
    (0..3).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    group
}

/// The highest number of WAL segments that any member has.
fn most_segments(group: &mut Group) -> usize {
    let kept = (0..3).map(|slot| group.member(slot).storage().wal.segments().len());
    kept.max().expect("three members")
}

/// An unbatched write takes at least one WAL block, however small it is. A checkpoint interval full
/// of such writes would need more segments than the WAL may keep.
#[test]
fn small_unbatched_writes_do_not_fill_the_wal() {
    let mut group = with_small_segments();
    let leader = group.leader().expect("it serves");
    let mut client = group.connect(leader);
    let put = PutRequest { key: b"key", value: b"v", ..PutRequest::default() };
    let mut most = 0;
    for _ in 0..4_500 {
        group.call(leader, &mut client, &Request::Put(put)).expect("the WAL is not full");
        group.advance(24_000);
        most = most.max(most_segments(&mut group));
    }
    assert!((16..64).contains(&most), "{most} segments were kept");
}

/// Filling a new segment writes as many bytes as its records will.
#[test]
fn slow_writes_fill_no_segment_early_and_then_recycle_all() {
    const SEGMENT_PUTS: usize = 64;
    let sizes = SegmentSizes { first_bytes: 32 << 10, other_bytes: SEGMENT_PUTS as u64 * 4096 };
    let mut config = config();
    (config.storage.interval_bytes_max, config.storage.interval_pages_max) = (64 << 20, 24_576);
    config.storage.wal_segment_sizes = sizes;
    let mut member = SimMember::start(config, Storage::default(), 1_000_000).expect("it starts");
    let mut client = SimClient::connect(&mut member);
    // These reach the second segment, and the idle checkpoints release the first.
    puts(&mut member, &mut client, 6, 1);
    member.advance(5_000_000);
    assert_eq!(member.filled_bytes, sizes.first_bytes + sizes.other_bytes);
    let mut filled_by_interval = || {
        member.filled_bytes = 0;
        for _ in 0..16 * SEGMENT_PUTS {
            puts(&mut member, &mut client, 1, 1);
            member.advance(5_000);
        }
        member.filled_bytes / sizes.other_bytes
    };
    let filled = [(); 5].map(|()| filled_by_interval());
    assert!(15 <= filled[0] && filled[3] + filled[4] <= 2, "{filled:?} new segments");
}

/// The other members have no limit, so a follower must propose the checkpoints that it needs.
#[test]
fn a_wal_keeps_to_its_share_of_a_small_volume() {
    const SHARE_BYTES: u64 = 1 << 20;
    for (leader, small) in [(0, 0), (0, 1)] {
        let mut group = Group::new(3);
        for config in &mut group.configs {
            (config.storage.interval_bytes_max, config.storage.interval_pages_max) =
                (64 << 20, 24_576);
            config.storage.wal_segment_sizes =
                SegmentSizes { first_bytes: 256 << 10, other_bytes: 4 << 20 };
        }
        group.configs[leader].raft.leader_priority = 1;
        group.restore(small, Storage { volume_bytes: Some(4 * SHARE_BYTES), ..Storage::default() });
        group.start_all();
        group.run_until("the preferred member leads", |group| group.leader() == Some(leader));
        let mut client = group.connect(leader);
        let put = PutRequest { key: b"key", value: &[7; 6_000], ..PutRequest::default() };
        for _ in 0..300 {
            group.call(leader, &mut client, &Request::Put(put)).expect("no write is refused");
            group.advance(24_000);
            let files = group.member(small).storage().wal.segments();
            assert!(files.iter().map(|it| it.size_bytes).sum::<u64>() <= SHARE_BYTES, "{files:?}");
        }
    }
}

/// Writes refused for lack of space are still logged, and the disk's reserve holds only a few
/// segments.
#[test]
fn refused_writes_do_not_fill_the_wal_of_a_full_disk() {
    let mut group = with_small_segments();
    let leader = group.leader().expect("it serves");
    let mut client = group.connect(leader);
    let put = Request::Put(PutRequest { key: b"key", value: b"v", ..PutRequest::default() });
    for _ in 0..100 {
        group.call(leader, &mut client, &put).expect("the disk has space");
        group.advance(24_000);
    }
    let before = most_segments(&mut group);
    group.member((leader + 1) % 3).set_disk_full(true);
    group.advance(100_000);
    let mut most = 0;
    for _ in 0..1_500 {
        group.call(leader, &mut client, &put).expect_err("no disk space");
        group.advance(24_000);
        most = most.max(most_segments(&mut group));
    }
    assert!(most <= before + 5, "{before} segments were kept, then {most}");
}

/// Each start begins a segment, and a member without a quorum writes no checkpoint that would
/// release one.
#[test]
fn restarts_without_a_quorum_do_not_fill_the_wal() {
    let mut group = Group::serving(3);
    let leader = group.leader().expect("it serves");
    let mut client = group.connect(leader);
    for value in 0..40 {
        let put = PutRequest { key: b"key", value: &[value; 900], ..PutRequest::default() };
        group.call(leader, &mut client, &Request::Put(put)).expect("put");
    }
    group.advance(100_000);
    (0..3).for_each(|slot| group.kill(slot));
    let mut most = 0;
    for _ in 0..300 {
        group.start(0);
        group.advance(30_000);
        group.kill(0);
        most = most.max(group.stored(0).wal.segments().len());
    }
    assert!(most < 48, "{most} segments were kept");
    (0..3).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    let mut client = group.connect(0);
    let range = RangeRequest { key: b"key", ..RangeRequest::default() };
    let (_, response) = group.call(0, &mut client, &Request::Range(range)).expect("a range");
    let Answer::Range(found) = response else { panic!("{response:?}") };
    assert_eq!(found.kvs.iter().next().expect("it was put").version, 40);
}

/// A member's `dbSize` and `dbSizeInUse`.
fn sizes(group: &mut Group, slot: usize) -> (u64, u64) {
    let status = group.http_post(slot, "/v3/maintenance/status", "{}");
    let field = |name: &str| {
        let (_, rest) =
            status.split_once(&format!("\"{name}\":\"")).expect("it is in the response");
        rest.split('"').next().expect("a number").parse::<u64>().expect("a number")
    };
    (field("dbSize"), field("dbSizeInUse"))
}

#[test]
fn defragmentation_releases_space_of_a_busy_store() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    let mut fill = |group: &mut Group, count: usize, value: &[u8]| {
        let mut revision = 0;
        for n in 0..count {
            let key = format!("key-{n:03}");
            let put = PutRequest { key: key.as_bytes(), value, ..PutRequest::default() };
            let (header, _) = group.call(0, &mut client, &Request::Put(put)).expect("put");
            revision = header.revision;
        }
        let compact = Request::Compact { revision, physical: true };
        group.call(0, &mut client, &compact).expect("compacted");
    };
    fill(&mut group, 600, &[7; 4_000]);
    // Write enough that the older checkpoints no longer reference the freed pages.
    for _ in 0..5 {
        fill(&mut group, 600, &[7; 200]);
    }
    let (before, in_use) = sizes(&mut group, 0);
    assert!(3 * in_use < before, "{in_use} of {before} bytes are in use");
    group.defragment(0).unwrap();
    let (after, _) = sizes(&mut group, 0);
    assert!(2 * after < before, "{after} bytes are left of {before}");
}

#[test]
fn defragmentation_releases_single_pages() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    let keys = (0..4_000).map(|n| format!("key-{n:04}")).collect::<Vec<_>>();
    for key in &keys {
        let put = PutRequest { key: key.as_bytes(), value: &[7; 1_900], ..PutRequest::default() };
        group.call(0, &mut client, &Request::Put(put)).expect("put");
    }
    let mut revision = 0;
    for (n, key) in keys.iter().enumerate() {
        // Keep every eighth key, so that the free pages are scattered.
        if n % 8 != 0 {
            let delete =
                DeleteRangeRequest { key: key.as_bytes(), ..DeleteRangeRequest::default() };
            let (header, _) =
                group.call(0, &mut client, &Request::DeleteRange(delete)).expect("deleted");
            revision = header.revision;
        }
    }
    group.call(0, &mut client, &Request::Compact { revision, physical: true }).expect("compacted");
    group.defragment(0).unwrap();
    let (size, in_use) = sizes(&mut group, 0);
    assert!(size < in_use + in_use / 4, "{in_use} of {size} bytes are in use");
}

/// Whether a revision can still be read.
fn is_readable(member: &mut SimMember, client: &mut SimClient, revision: i64) -> bool {
    let read = RangeRequest { key: b"key", revision, ..RangeRequest::default() };
    match client.call(member, &Request::Range(read)) {
        Ok(_) => true,
        Err(refused) => {
            let text = "etcdserver: mvcc: required revision has been compacted";
            assert_eq!(refused.message, text);
            false
        }
    }
}

#[test]
fn history_of_a_day_is_kept_for_a_day_and_an_hour() {
    const MINUTE_US: u64 = 60_000_000;
    let retention_us = 24 * 60 * MINUTE_US;
    let config = Config {
        storage: StorageOptions {
            auto_compaction: AutoCompaction::Periodic { retention_us },
            ..config().storage
        },
        ..config()
    };
    let mut member = SimMember::start(config, Storage::default(), 1_000_000).expect("it starts");
    let mut client = SimClient::connect(&mut member);
    let mut revisions = Vec::new();
    for _ in 0..30 * 60 {
        let put = PutRequest { key: b"key", value: b"v", ..PutRequest::default() };
        let (header, _) = client.call(&mut member, &Request::Put(put)).expect("put");
        revisions.push(header.revision);
        member.advance(MINUTE_US);
    }
    // Compaction runs once an hour, to the revision of a day earlier, give or take one sampling
    // interval.
    let hours_ago = |hours: usize| revisions[revisions.len() - 60 * hours];
    assert!(is_readable(&mut member, &mut client, hours_ago(24)));
    assert!(!is_readable(&mut member, &mut client, hours_ago(26)));
}
