//! Tests that sending, receiving and opening a snapshot never wait for the disk on the core, when
//! few pages are in memory and the disk's reads are slow or fail.

use engine::page::map::{PageNumber, checksum};
use engine::page::meta::{Meta, choose_meta};
use net::peer::{Hello, PageRunRequest, PeerMessage, Purpose};
use shard::effect::PageReader;
use sim::member::{DiskOp, SimMember, keep_resident};

use super::group::{Group, id_of};
use super::scripted::{Scripted, hello_of};
use super::snapshots::puts;

/// A group with little memory and an idle store. Also returns the leader's slot and a follower's.
fn filled() -> (Group, [usize; 2]) {
    let mut group = Group::serving_with(3, |config| {
        keep_resident(config, 8);
        config.storage.log_tail_entries = 10;
    });
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 7);
    group.advance(2_000_000);
    (group, [leader, follower])
}

/// As `filled`, but the follower was cut off and needs a snapshot. Neither has a page cached.
fn with_one_behind() -> (Group, [usize; 2]) {
    let (mut group, [leader, follower]) = filled();
    group.isolate(follower, true);
    group.cut(follower);
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 7);
    group.advance(2_000_000);
    for slot in [leader, follower] {
        group.member(slot).drop_cache();
        group.member(slot).take_faults();
    }
    group.isolate(follower, false);
    (group, [leader, follower])
}

/// Runs until the snapshot is installed, and checks that it is opened only after a fetch.
fn catch_up(group: &mut Group, [leader, follower]: [usize; 2]) {
    let before = group.member(follower).store().durable_interval();
    group.member(follower).reads.hold_fetches(true);
    group.run_until("it is installed", |group| {
        before < newest_meta(group.member(follower)).interval
    });
    group.advance(500_000);
    let member = group.member(follower);
    // The snapshot has left the system tree as it was, so the copy did not bring it into the cache.
    let system = newest_meta(member).trees[2].root.0;
    assert!(member.reads.held_fetches().iter().any(|fetch| fetch.first == system));
    assert_eq!(member.store().durable_interval(), before);
    member.reads.hold_fetches(false);
    group.pump();
    assert!(before < group.member(follower).store().durable_interval());
    assert_eq!(group.member(follower).take_faults(), [0; 0]);
    group.run_until("it has caught up", |group| {
        let applied = [follower, leader].map(|slot| group.member(slot).raft_status().applied);
        group.member(follower).is_serving && applied[0] == applied[1]
    });
    let member = group.member(follower);
    assert_eq!(member.disk_ops.iter().filter(|op| **op == DiskOp::PagesInstall).count(), 1);
    assert!(!member.warnings.join(" ").contains("corrupt"), "{:?}", member.warnings);
}

fn newest_meta(member: &SimMember) -> Meta {
    let [first, second] = member.storage().pages.meta_slots();
    choose_meta(&first, &second).unwrap().unwrap()
}

/// Opens a snapshot connection to the member in `slot`, in the name of the process in `from`.
fn dial(group: &mut Group, slot: usize, from: usize) -> Scripted {
    let (to_member, birth_id) = (id_of(slot), group.configs[from].birth_id);
    let hello = Hello { to_member, birth_id, purpose: Purpose::Snapshot, ..hello_of(id_of(from)) };
    let process_id = xxhash_rust::xxh3::xxh3_64(&group.configs[from].seed.to_le_bytes());
    Scripted::dial(group.member(slot), &Hello { process_id, ..hello })
}

/// A request for pages as the member's disk has them now.
fn request(member: &SimMember, sequence: u64, pages: &[u64]) -> PeerMessage {
    let run = |page: &u64| {
        let bytes = member.storage().pages.read(PageNumber(*page), 1).unwrap();
        PageRunRequest { first: PageNumber(*page), count: 1, checksum: checksum(bytes) }
    };
    PeerMessage::PageRequest { sequence, pages: pages.iter().map(run).collect() }
}

/// The sequence number of each response, and which of its pages are present.
fn responses(group: &mut Group, slot: usize, peer: &mut Scripted) -> Vec<(u64, Vec<bool>)> {
    peer.flush(group.member(slot));
    group.advance(10_000);
    let summary = |message| match message {
        PeerMessage::Pages { sequence, pages } => {
            (sequence, pages.iter().map(|run| run.bytes.is_some()).collect())
        }
        other => panic!("unexpected message: {other:?}"),
    };
    peer.received_all(group.member(slot)).into_iter().map(summary).collect()
}

#[test]
fn a_snapshot_is_sent_past_the_cache() {
    let (mut group, [leader, follower]) = with_one_behind();
    group.member(leader).reads.hold_direct_reads(true);
    group.member(leader).reads.fetches.clear();
    group.run_until("the sender reads", |group| {
        let held = group.member(leader).reads.held_direct_reads();
        held.iter().any(|read| read.id.reader == PageReader::Sender)
    });
    group.advance(500_000);
    group.member(leader).reads.hold_direct_reads(false);
    catch_up(&mut group, [leader, follower]);
    let sender = group.member(leader);
    let reads = sender.reads.direct_reads.iter();
    let read: u32 =
        reads.filter(|read| read.id.reader == PageReader::Sender).map(|read| read.count).sum();
    let fetched: u32 = sender.reads.fetches.iter().map(|fetch| fetch.count).sum();
    assert!(50 < read && fetched < 10, "{read} pages were read, and {fetched} fetched");
    assert_eq!(sender.take_faults(), [0; 0]);
}

#[test]
fn adjacent_pages_share_a_read_and_responses_keep_their_order() {
    let (mut group, [leader, follower]) = filled();
    let mut peer = dial(&mut group, leader, follower);
    let member = group.member(leader);
    member.drop_cache();
    member.reads.hold_direct_reads(true);
    peer.send(&request(member, 1, &[12, 10, 11]));
    peer.send(&request(member, 2, &[20]));
    assert_eq!(responses(&mut group, leader, &mut peer), []);
    let held = group.member(leader).reads.held_direct_reads();
    let held: Vec<_> = held.iter().map(|read| (read.first, read.count)).collect();
    assert_eq!(held, [(10, 3), (20, 1)]);
    group.member(leader).reads.release_direct_read(20);
    assert_eq!(responses(&mut group, leader, &mut peer), []);
    // An unreadable page does not take its neighbours with it.
    group.member(leader).break_page(11);
    group.member(leader).reads.hold_direct_reads(false);
    let expected = [(1, vec![true, true, false]), (2, vec![true])];
    assert_eq!(responses(&mut group, leader, &mut peer), expected);
}

#[test]
fn a_cached_page_is_sent_although_the_disk_has_lost_it() {
    let (mut group, [leader, follower]) = filled();
    let mut peer = dial(&mut group, leader, follower);
    let member = group.member(leader);
    let page = (2..newest_meta(member).page_count).find(|page| member.is_cached(*page)).unwrap();
    let request = request(member, 1, &[page]);
    member.decay_page(page);
    peer.send(&request);
    assert_eq!(responses(&mut group, leader, &mut peer), [(1, vec![true])]);
    group.member(leader).drop_cache();
    peer.send(&request);
    assert_eq!(responses(&mut group, leader, &mut peer), [(1, vec![false])]);
}

#[test]
fn a_page_that_is_written_during_its_read_is_not_reported_as_gone() {
    let (mut group, [leader, follower]) = filled();
    let mut peer = dial(&mut group, follower, leader);
    group.hold(leader, follower, true);
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 1);
    group.hasten_checkpoint();
    group.advance(2_000_000);
    let meta = newest_meta(group.member(leader));
    let page = meta.trees[0].root.0;
    peer.send(&request(group.member(leader), 1, &[page]));
    group.member(follower).reads.hold_direct_reads(true);
    assert_eq!(responses(&mut group, follower, &mut peer), []);
    group.hold(leader, follower, false);
    group.run_until("the follower has it", |group| newest_meta(group.member(follower)) == meta);
    group.advance(10_000);
    group.member(follower).drop_cache();
    assert!(group.member(follower).reads.release_stale_direct_read(page));
    group.member(follower).reads.hold_direct_reads(false);
    assert_eq!(responses(&mut group, follower, &mut peer), [(1, vec![true])]);
}

#[test]
fn a_receiver_outwaits_its_own_slow_disk() {
    let (mut group, [leader, follower]) = with_one_behind();
    group.member(follower).reads.hold_direct_reads(true);
    let lookups = |group: &mut Group| {
        let held = group.member(follower).reads.held_direct_reads();
        held.iter().filter(|read| read.id.reader == PageReader::Receiver).count()
    };
    group.run_until("the receiver looks for its pages", |group| 0 < lookups(group));
    group.advance(100_000);
    let before = lookups(&mut group);
    group.advance(9_000_000);
    assert_eq!(lookups(&mut group), before, "another attempt would have repeated the lookups");
    group.member(follower).reads.hold_direct_reads(false);
    catch_up(&mut group, [leader, follower]);
}
