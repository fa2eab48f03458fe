//! Tests watches on one simulated member, over corestone's own binary client protocol.

use api::wire::{Request, WatchCreateRequest};
use api::{DeleteRangeRequest, PutRequest};
use sim::clients::binary::{SimClient, WatchUpdate};
use sim::member::{SimMember, Storage, config};

fn started() -> (SimMember, SimClient) {
    let mut member =
        SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts");
    let client = SimClient::connect(&mut member);
    (member, client)
}

fn put(client: &mut SimClient, member: &mut SimMember, key: &str, value_size_bytes: usize) -> i64 {
    let value = vec![b'v'; value_size_bytes];
    let request = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
    client.call(member, &Request::Put(request)).expect("the put succeeds").0.revision
}

fn watch(client: &mut SimClient, member: &mut SimMember, start_revision: i64, credit: i64) -> u64 {
    let create = WatchCreateRequest {
        key: b"k",
        range_end: b"l",
        start_revision,
        credit_bytes: credit,
        ..WatchCreateRequest::default()
    };
    let id = client.send(&Request::WatchCreate(create));
    client.exchange(member);
    id
}

/// The revisions of the events that a watch received, in order of arrival.
fn revisions(client: &SimClient, watch: u64) -> Vec<i64> {
    let update = client.watch_updates.iter().filter(|(id, _)| *id == watch);
    update
        .flat_map(|(_, update)| match update {
            WatchUpdate::Events(events) => {
                events.iter().map(|(_, _, revision)| *revision).collect()
            }
            _ => Vec::new(),
        })
        .collect()
}

#[test]
fn a_watch_receives_past_and_new_events() {
    let (mut member, mut client) = started();
    for n in 0..5 {
        put(&mut client, &mut member, &format!("k{n}"), 10);
    }
    let live = watch(&mut client, &mut member, 0, 1 << 20);
    let old = watch(&mut client, &mut member, 3, 1 << 20);
    assert_eq!(client.watch_updates[0], (live, WatchUpdate::Created(6)));
    assert_eq!(revisions(&client, old), [3, 4, 5, 6]);
    put(&mut client, &mut member, "k9", 10);
    put(&mut client, &mut member, "other", 10);
    let gone = DeleteRangeRequest { key: b"k9", ..DeleteRangeRequest::default() };
    client.call(&mut member, &Request::DeleteRange(gone)).expect("deleted");
    assert_eq!(revisions(&client, live), [7, 9]);
    assert_eq!(revisions(&client, old), [3, 4, 5, 6, 7, 9]);
    let last =
        client.watch_updates.iter().rev().find(|(id, _)| *id == live).expect("it received events");
    assert_eq!(last.1, WatchUpdate::Events(vec![(true, b"k9".to_vec(), 9)]));
}

#[test]
fn a_slow_watch_misses_nothing_and_receives_progress_last() {
    let (mut member, mut client) = started();
    let slow = watch(&mut client, &mut member, 0, 1);
    for n in 0..3_000 {
        put(&mut client, &mut member, &format!("k{}", n % 100), 1_000);
    }
    let before = revisions(&client, slow).len();
    assert!(before < 3_000, "without credit not everything can have come");
    client.progress(slow);
    for _ in 0..200 {
        client.credit(slow, 1 << 20);
        client.exchange(&mut member);
        if revisions(&client, slow).len() == 3_000 {
            break;
        }
    }
    let expected: Vec<i64> = (2..3_002).collect();
    assert_eq!(revisions(&client, slow), expected, "in order, each once, none missing");
    assert_eq!(client.watch_updates.last(), Some(&(slow, WatchUpdate::Progress(3_001))));
}

#[test]
fn a_watch_that_is_not_read_ends_alone_and_resumes_without_taking_memory() {
    let mut config = config();
    config.clients.response_memory_bytes = 1 << 20;
    let mut member = SimMember::start(config, Storage::default(), 0).expect("the member starts");
    let mut client = SimClient::connect(&mut member);
    let [unread, read] = [1, 64 << 20].map(|credit| watch(&mut client, &mut member, 0, credit));
    let pass_ten_seconds = |client: &mut SimClient, member: &mut SimMember| {
        for _ in 0..100 {
            member.advance(100_000);
            client.exchange(member);
        }
    };
    let expected: Vec<_> = (0..40).map(|_| put(&mut client, &mut member, "k", 50_000)).collect();
    pass_ten_seconds(&mut client, &mut member);
    assert_eq!(revisions(&client, read), expected);
    let failure = client.outcome(unread).expect("it has ended").expect_err("with an error");
    assert_eq!(failure.code, api::status::Code::Unavailable as u32);

    let before = revisions(&client, unread);
    let resumed = watch(&mut client, &mut member, before[before.len() - 1] + 1, 0);
    pass_ten_seconds(&mut client, &mut member);
    assert_eq!(client.outcome(resumed), None, "it holds nothing, so it may stay");
    client.credit(resumed, 64 << 20);
    pass_ten_seconds(&mut client, &mut member);
    assert_eq!([before, revisions(&client, resumed)].concat(), expected);
}

#[test]
fn a_watch_without_credit_can_be_canceled() {
    let (mut member, mut client) = started();
    let unread = watch(&mut client, &mut member, 0, 1);
    (0..3).for_each(|_| _ = put(&mut client, &mut member, "k", 1_000));
    client.cancel(unread);
    client.exchange(&mut member);
    assert_eq!(
        client.watch_updates.last(),
        Some(&(unread, WatchUpdate::Canceled(0, String::new())))
    );
}

#[test]
fn a_watch_of_compacted_history_receives_the_compact_revision() {
    let (mut member, mut client) = started();
    for n in 0..10 {
        put(&mut client, &mut member, &format!("k{n}"), 10);
    }
    client.call(&mut member, &Request::Compact { revision: 8, physical: true }).expect("compacted");
    let gone = watch(&mut client, &mut member, 5, 1 << 20);
    assert_eq!(
        client.watch_updates.last(),
        Some(&(gone, WatchUpdate::Canceled(8, String::new()))),
        "created, then canceled with the compact revision"
    );
    let first = watch(&mut client, &mut member, 8, 1 << 20);
    assert_eq!(revisions(&client, first), [8, 9, 10, 11]);
}

#[test]
fn a_future_watch_is_silent_until_its_revision() {
    let (mut member, mut client) = started();
    let future = watch(&mut client, &mut member, 5, 1 << 20);
    client.progress(future);
    client.exchange(&mut member);
    for n in 0..6 {
        put(&mut client, &mut member, &format!("k{n}"), 10);
    }
    assert_eq!(revisions(&client, future), [5, 6, 7]);
}
