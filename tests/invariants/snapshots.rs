//! Tests Raft snapshots. A member that needs entries the leader has discarded receives the B+tree
//! pages of a checkpoint (the store as saved at one log index), and then the log after that index.
//! Also covers crashes and disk faults while the snapshot is installed.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::{check_meta, choose_meta};
use net::peer::{Hello, PeerMessage, Purpose};
use raft::{Body, Configuration, EntryId, Index, ReplicaId, Snapshot, Term};
use sim::clients::binary::SimClient;
use sim::member::{DiskOp, Storage};

use super::group::Group;
use super::scripted::{Scripted, acknowledges, append, hello_of, start};

/// Sends `hundreds` batches of a hundred puts, and waits until all succeed.
pub fn puts(group: &mut Group, slot: usize, client: &mut SimClient, hundreds: usize) {
    for hundred in 0..hundreds {
        let value = vec![hundred as u8; 200];
        for number in 0..100 {
            let key = format!("key-{:03}-{number:02}", hundred % 7);
            let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
            client.send(&Request::Put(put));
        }
        client.flush(group.member(slot));
        group.pump();
        client.fetch(group.member(slot));
        while client.outcomes.len() < 100 {
            group.advance(2_000);
            client.fetch(group.member(slot));
        }
        assert!(client.outcomes.drain(..).all(|(_, outcome)| outcome.is_ok()));
    }
}

/// A group whose follower has just restarted, after being down for so long that it needs a
/// snapshot. Also returns the slots of the leader and that follower, and a client of the leader.
fn with_one_behind() -> (Group, [usize; 2], SimClient) {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    group.kill(follower);
    puts(&mut group, leader, &mut client, 70);
    group.start(follower);
    (group, [leader, follower], client)
}

#[test]
fn a_lagging_member_receives_a_snapshot_and_then_the_entries_written_meanwhile() {
    let (mut group, [leader, follower], mut client) = with_one_behind();
    // Writes continue while the snapshot is sent.
    puts(&mut group, leader, &mut client, 10);
    let caught_up = |group: &mut Group| {
        group.member(follower).raft_status().applied == group.member(leader).raft_status().applied
    };
    group.run_until("it has caught up", caught_up);
    assert!(group.member(follower).disk_ops.contains(&DiskOp::PagesInstall), "by entries alone");
    puts(&mut group, leader, &mut client, 1);
    group.advance(6_000_000);
    group.run_until("it follows", caught_up);
    let metas = [leader, follower].map(|slot| group.member(slot).storage().pages.meta_slots());
    assert!(metas[0] == metas[1], "the same pages at the same checkpoints");
}

/// Without the record, a start would open the old store over pages of the new one.
#[test]
fn an_install_and_its_acknowledgement_wait_for_the_wal() {
    let (mut group, [leader, follower], _) = with_one_behind();
    let last = group.member(follower).raft_status().last.index;
    let is_copied = |it: &mut Group| it.member(follower).disk_ops.contains(&DiskOp::PagesInstall);
    let is_counted = |it: &mut Group| {
        it.member(leader).raft_status().peers.iter().all(|peer| last < peer.matched)
    };
    group.member(follower).hold_disk(true);
    group.run_until("Raft has the snapshot", |it| last < it.member(follower).raft_status().commit);
    group.advance(200_000);
    assert!(!is_copied(&mut group), "the pages wait for the record");
    assert!(!is_counted(&mut group), "the acknowledgement waits for the record");
    group.member(follower).hold_disk(false);
    group.run_until("it is installed", |group| is_copied(group) && is_counted(group));
}

#[test]
fn the_meta_page_from_before_an_install_is_never_chosen() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    // First let the follower write checkpoints of its own, in both meta slots.
    puts(&mut group, leader, &mut client, 20);
    group.kill(follower);
    puts(&mut group, leader, &mut client, 70);
    group.start(follower);
    group.run_until("it is installed", |group| {
        let disk_ops = &group.member(follower).disk_ops;
        let installed = disk_ops.iter().position(|op| *op == DiskOp::PagesInstall);
        installed.is_some_and(|at| matches!(disk_ops[at..], [_, DiskOp::MetaWrite { .. }, ..]))
    });
    group.kill(follower);
    let mut storage = group.stored(follower).clone();
    let [first, second] = storage.pages.meta_slots();
    let newest = choose_meta(&first, &second).unwrap().unwrap();
    let other = check_meta([&first, &second][1 - newest.slot() as usize], 1 - newest.slot());
    let other = other.expect("the other slot holds an own checkpoint, whose pages are gone");
    assert!(other.interval < newest.interval);
    let at = newest.slot() as usize * PAGE_SIZE_BYTES;
    storage.pages.bytes_mut()[at..at + PAGE_SIZE_BYTES].fill(0);
    group.restore(follower, storage);
    group.start(follower);
    // The follower receives a new snapshot instead of opening the older meta page.
    let caught_up = |group: &mut Group| {
        group.member(follower).raft_status().applied == group.member(leader).raft_status().applied
    };
    group.run_until("it has caught up", caught_up);
    let warnings = &group.member(follower).warnings;
    assert!(warnings[0].contains("the store is lost"), "{warnings:?}");
    assert!(warnings[0].contains("the WAL begins at entry"), "{warnings:?}");
}

#[test]
fn an_offer_of_an_already_committed_snapshot_is_acknowledged() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1, 1], 2));
    assert_eq!(member.raft_status().commit, Index(2));
    // If the member's acknowledgement was lost, the leader offers a snapshot that it does not need.
    let last = EntryId { index: Index(2), term: Term(1) };
    let configuration = Configuration::of_voters([1, 2, 3].map(ReplicaId));
    let offer = Body::Snapshot { snapshot: Snapshot { last, configuration } };
    let received = leader.send_raft(&mut member, 1, offer);
    assert!(received.iter().any(|body| acknowledges(body, 2)), "{received:?}");
}

#[test]
fn an_install_that_the_disk_lost_is_repeated() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 20);
    group.kill(follower);
    puts(&mut group, leader, &mut client, 70);
    group.start(follower);
    group.member(follower).lose_installs(1);
    let caught_up = |group: &mut Group| {
        group.member(follower).raft_status().applied == group.member(leader).raft_status().applied
    };
    group.run_until("it has caught up", caught_up);
    let member = group.member(follower);
    let installs = member.disk_ops.iter().filter(|op| **op == DiskOp::PagesInstall).count();
    assert_eq!((installs, member.has_exited), (2, false));
    assert!(member.warnings[0].contains("copying it again"), "{:?}", member.warnings);
}

/// A second install does not help if it is lost too, or if the first one overwrote a page that the
/// member kept from its own store.
#[test]
fn a_snapshot_still_corrupt_after_a_second_install_is_repaired_from_peers() {
    for is_misdirected in [true, false] {
        let mut group = Group::serving(3);
        let (leader, follower) = (group.leader().unwrap(), group.follower());
        let mut client = group.connect(leader);
        puts(&mut group, leader, &mut client, 20);
        group.kill(follower);
        let [first, second] = group.stored(follower).pages.meta_slots();
        // Puts without leases leave the system tree as it is.
        let kept = choose_meta(&first, &second).unwrap().unwrap().trees[2].root.0;
        puts(&mut group, leader, &mut client, 70);
        group.start(follower);
        match is_misdirected {
            true => group.member(follower).misdirect_install(kept),
            false => group.member(follower).lose_installs(2),
        }
        let caught_up = |group: &mut Group| {
            assert!(!group.member(follower).has_exited, "{:?}", group.member(follower).warnings);
            let applied = [follower, leader].map(|slot| group.member(slot).raft_status().applied);
            group.member(follower).is_serving && applied[0] == applied[1]
        };
        group.run_until("it has caught up", caught_up);
        puts(&mut group, leader, &mut client, 1);
        group.run_until("it follows", caught_up);
        let warnings = group.member(follower).warnings.join("\n");
        assert!(warnings.contains("repairing it from other members"), "{warnings}");
        let mut client = group.connect(follower);
        puts(&mut group, follower, &mut client, 1);
    }
}

/// The old store's dirty pages have nothing to do with the snapshot's pages of the same numbers.
#[test]
fn a_corrupt_page_of_a_snapshot_is_repaired_even_if_its_number_was_dirty() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    puts(&mut group, leader, &mut client, 2);
    group.advance(200_000);
    let store = group.member(follower).store();
    let dirty: Vec<u64> = (2..store.pages()).filter(|it| store.is_dirty(PageNumber(*it))).collect();
    group.isolate(follower, true);
    group.cut(follower);
    puts(&mut group, leader, &mut client, 70);
    let is_first_read_dirty = (0..100).any(|_| {
        puts(&mut group, leader, &mut client, 1);
        let [first, second] = group.member(leader).storage().pages.meta_slots();
        dirty.contains(&choose_meta(&first, &second).unwrap().unwrap().indexes[0].page().0)
    });
    assert!(is_first_read_dirty, "{dirty:?}");
    group.member(follower).lose_installs(2);
    group.isolate(follower, false);
    group.run_until("it has caught up", |group| {
        group.member(follower).raft_status().applied == group.member(leader).raft_status().applied
    });
    let warnings = group.member(follower).warnings.join("\n");
    assert!(warnings.contains("repairing it from other members"), "{warnings}");
    assert!(!warnings.contains("rebuilding it"), "{warnings}");
}

/// A page that is free in the old store may be in use in the snapshot.
#[test]
fn no_hole_is_punched_during_an_install() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    for n in 0..200 {
        let key = format!("large-{n:03}");
        let put = PutRequest { key: key.as_bytes(), value: &[7; 4_000], ..PutRequest::default() };
        group.call(leader, &mut client, &Request::Put(put)).expect("put");
    }
    let all = DeleteRangeRequest { key: b"large", range_end: b"largf", prev_kv: false };
    let (header, _) = group.call(leader, &mut client, &Request::DeleteRange(all)).expect("deleted");
    puts(&mut group, leader, &mut client, 1);
    let compact = Request::Compact { revision: header.revision + 1, physical: true };
    group.call(leader, &mut client, &compact).expect("compacted");
    // After the idle checkpoints, most of the store is free.
    group.advance(15_000_000);
    group.kill(follower);
    puts(&mut group, leader, &mut client, 70);
    group.start(follower);
    group.member(follower).stick_installs();
    group.run_until("it is being installed", |group| {
        group.member(follower).disk_ops.last() == Some(&DiskOp::PagesInstall)
    });
    let refusal = group.defragment(follower).unwrap_err();
    assert!(refusal.contains("its store is being repaired"), "{refusal}");
    let disk_ops = &group.member(follower).disk_ops;
    let begun = disk_ops.iter().rposition(|op| *op == DiskOp::PagesInstall).expect("checked above");
    let is_hole = |op: &DiskOp| matches!(op, DiskOp::PunchHole { .. });
    assert!(!disk_ops[begun..].iter().any(is_hole), "{:?}", &disk_ops[begun..]);
}

/// The member keeps running, and catches up once the disk has space again.
#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_is_fetched_again_later() {
    let (mut group, [leader, follower], _) = with_one_behind();
    group.member(follower).set_staging_full(true);
    group.advance(30_000_000);
    let is_reported = |line: &&String| line.contains("the disk has no space for a snapshot");
    let member = group.member(follower);
    assert!(!member.has_exited && !member.disk_ops.contains(&DiskOp::PagesInstall));
    assert_eq!(member.warnings.iter().filter(is_reported).count(), 1, "{:?}", member.warnings);
    member.set_staging_full(false);
    group.advance(35_000_000);
    let caught_up = |group: &mut Group| {
        group.member(follower).raft_status().applied == group.member(leader).raft_status().applied
    };
    group.run_until("it has caught up", caught_up);
}

#[test]
fn a_snapshot_connection_that_opens_too_late_is_closed() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    let last = EntryId { index: Index(9), term: Term(1) };
    let configuration = Configuration::of_voters([1, 2, 3].map(ReplicaId));
    leader.send_raft(&mut member, 1, Body::Snapshot { snapshot: Snapshot { last, configuration } });
    let url = &hello_of(2).peer_urls[0];
    assert!(member.dials.iter().any(|(_, dialed)| dialed == url), "{:?}", member.dials);
    member.advance(6_000_000);
    let late = Hello { purpose: Purpose::Snapshot, ..hello_of(2) };
    let late = Scripted::accept(&mut member, &late);
    assert!(!member.is_connected(late.connection));
}

/// Page repair shares its connection with Raft messages.
#[test]
fn a_page_repair_keeps_its_connection_while_snapshot_requests_are_at_their_limit() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut repairs = Scripted::join(&mut member, 2);
    let transfers = Hello { purpose: Purpose::Snapshot, ..hello_of(3) };
    let mut transfer = Scripted::dial(&mut member, &transfers);
    let request = |sequence| PeerMessage::PageRequest { sequence, pages: Vec::new() };
    (0..64).for_each(|sequence| transfer.send(&request(sequence)));
    transfer.flush(&mut member);
    repairs.send(&request(1));
    repairs.exchange(&mut member);
    assert!(member.is_connected(repairs.connection));
    assert!(member.is_connected(transfer.connection));
    (0..65).for_each(|sequence| transfer.send(&request(sequence)));
    transfer.exchange(&mut member);
    assert!(!member.is_connected(transfer.connection), "one of its own is cut off");
}
