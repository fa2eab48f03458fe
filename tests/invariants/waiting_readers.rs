//! Tests that watches which catch up from history, and the loading of lease deadlines, wait for
//! their pages without blocking the core or holding up other clients.

use api::wire::{Answer, Request, WatchCreateRequest};
use api::{PutRequest, RangeRequest};
use sim::clients::binary::{SimClient, WatchUpdate};
use sim::member::keep_resident;

use super::group::Group;

const SECOND_US: u64 = 1_000_000;
const PUTS: i64 = 1_500;
const LEASES: i64 = 1_000;

/// Has the leader carry out the requests, and waits for the checkpoints that follow.
fn write_all(group: &mut Group, requests: &[Request<'_>]) {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    for some in requests.chunks(100) {
        let ids: Vec<_> = some.iter().map(|request| client.send(request)).collect();
        client.flush(group.member(leader));
        ids.iter().for_each(|id| drop(group.wait(leader, &mut client, *id).expect("it is done")));
    }
    group.advance(4 * SECOND_US);
}

fn put(key: &[u8]) -> Request<'_> {
    Request::Put(PutRequest { key, value: &[7; 200], ..PutRequest::default() })
}

/// A client with one watch of all keys.
struct Watcher {
    client: SimClient,
    id: u64,
    revisions: Vec<i64>,
}

impl Watcher {
    fn new(group: &mut Group, start_revision: i64) -> Watcher {
        let mut client = group.connect(0);
        let all = WatchCreateRequest { key: b"\0", range_end: b"\0", ..Default::default() };
        let create = Request::WatchCreate(WatchCreateRequest { start_revision, ..all });
        let id = group.send(0, &mut client, &create);
        Watcher { client, id, revisions: Vec::new() }
    }

    /// Receives events until that of `revision` has arrived, or for five seconds.
    fn receive_through(&mut self, group: &mut Group, revision: i64) {
        for _ in 0..500 {
            self.client.credit(self.id, 1 << 20);
            self.client.flush(group.member(0));
            group.advance(10_000);
            self.client.fetch(group.member(0));
            for (_, update) in self.client.watch_updates.drain(..) {
                if let WatchUpdate::Events(events) = update {
                    self.revisions.extend(events.into_iter().map(|(_, _, revision)| revision));
                }
            }
            if self.revisions.last() == Some(&revision) {
                return;
            }
        }
    }
}

#[test]
fn a_watch_that_waits_for_a_page_holds_up_no_other() {
    let mut group = Group::serving_with(1, |config| keep_resident(config, 32));
    let keys: Vec<_> = (0..PUTS).map(|number| format!("{:03}", number * 7 % 500)).collect();
    write_all(&mut group, &Vec::from_iter(keys.iter().map(|key| put(key.as_bytes()))));
    group.member(0).drop_cache();
    // This revision is in modified pages, which are always in memory.
    let (mut writer, last) = (group.connect(0), PUTS + 2);
    group.call(0, &mut writer, &put(b"new")).expect("it is written");
    group.member(0).take_faults();
    group.member(0).reads.hold_fetches(true);

    let mut old = Watcher::new(&mut group, 2);
    let mut recent = Watcher::new(&mut group, last);
    recent.receive_through(&mut group, last);
    assert_eq!(recent.revisions, [last]);
    old.receive_through(&mut group, last);
    assert!(old.revisions.is_empty() && !group.member(0).reads.held_fetches().is_empty());

    group.member(0).reads.hold_fetches(false);
    old.receive_through(&mut group, last);
    assert!(old.revisions.into_iter().eq(2..=last), "every event, in order and once");
    assert_eq!(group.member(0).take_faults(), Vec::<u64>::new());
    let warnings = &group.member(0).warnings;
    assert!(warnings.iter().all(|line| line.contains("the disk has stalled")), "{warnings:?}");
}

#[test]
fn a_new_leader_serves_reads_while_it_loads_the_leases_and_counts_no_time_for_that() {
    let mut group = Group::serving_with(3, |config| keep_resident(config, 8));
    let grants = (1..=LEASES).map(|id| Request::LeaseGrant { id, ttl_s: 60 });
    write_all(&mut group, &Vec::from_iter(grants));
    let old = group.leader().unwrap();
    group.kill(old);
    for slot in group.slots() {
        group.member(slot).drop_cache();
        group.member(slot).take_faults();
        group.member(slot).reads.hold_fetches(true);
    }
    let leader = group.next_leader(old);
    let mut client = group.connect(leader);
    let get = Request::Range(RangeRequest { key: b"absent", ..RangeRequest::default() });
    group.call(leader, &mut client, &get).expect("the read needs no lease");

    let list = group.send(leader, &mut client, &Request::Leases);
    let ttl = group.send(leader, &mut client, &Request::LeaseTimeToLive { id: 500, keys: false });
    group.advance(4 * SECOND_US);
    assert!([list, ttl].iter().all(|id| group.response(leader, &mut client, *id).is_none()));
    group.member(leader).reads.hold_fetches(false);
    let Ok((_, Answer::Leases(ids))) = group.wait(leader, &mut client, list) else { panic!() };
    assert_eq!(ids.len() as i64, LEASES);
    let Ok((_, Answer::LeaseTimeToLive(lease))) = group.wait(leader, &mut client, ttl) else {
        panic!()
    };
    assert!((54..60).contains(&lease.ttl_s), "{} s", lease.ttl_s);
    assert_eq!(group.member(leader).take_faults(), Vec::<u64>::new());
}
