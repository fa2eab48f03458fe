//! Tests that watches which catch up from history, and the loading of lease deadlines, wait for
//! their pages without blocking the core or holding up other clients.

use api::PutRequest;
use api::wire::{Request, WatchCreateRequest};
use tests::sim::clients::binary::{SimClient, WatchUpdate};
use tests::sim::member::keep_resident;

use super::group::Group;

const SECOND_US: u64 = 1_000_000;
const PUTS: i64 = 1_500;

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
    assert_eq!(group.member(0).warnings, Vec::<String>::new());
}
