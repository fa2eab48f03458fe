//! Tests that a write reads the value that it replaces only for a watch that wants it.

use api::wire::Request;
use api::{PutRequest, RequestOp, TxnRequest};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use shard::metrics::Scalar;
use sim::member::keep_resident;

use super::filled::Filled;
use super::group::Group;
use super::slow_reader::SlowReader;

type Store = Filled<50>;
type Stream = SlowReader<WatchResponse>;

const VALUE_PAGES: u64 = Store::VALUE_BYTES as u64 / 4_096;

/// Members whose values are on the disk alone.
fn cold(members: usize) -> Store {
    let mut store = Store::new(Group::serving_with(members, |config| keep_resident(config, 200)));
    store.group.advance(3_000_000);
    for slot in store.group.slots() {
        store.group.member(slot).drop_cache();
    }
    // This brings in the keys' leaf.
    store.put(&[b'k', 49], 1);
    store.group.advance(200_000);
    store
}

fn watch(group: &mut Group, slot: usize, range: [&[u8]; 2], prev_kv: bool) -> Stream {
    let [key, range_end] = range.map(|bound| bound.to_vec().into());
    let create = WatchCreateRequest { key, range_end, prev_kv, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    Stream::open(group, slot, Method::Watch, &request)
}

/// The size of the previous value in each event that a stream has received.
fn previous_sizes(group: &mut Group, stream: &mut Stream) -> Vec<Option<usize>> {
    stream.drain(group);
    let events = stream.responses.iter().flat_map(|response| &response.events);
    events.map(|event| event.prev_kv.as_ref().map(|kv| kv.value.len())).collect()
}

#[test]
fn only_a_watch_on_the_key_with_prev_kv_makes_a_put_read_the_old_value() {
    let store = &mut cold(1);
    let reads_value = |store: &mut Store, key: u8| {
        let before = store.group.member(0).metric(Scalar::PagesFetched);
        store.put(&[b'k', key], 1);
        VALUE_PAGES <= store.group.member(0).metric(Scalar::PagesFetched) - before
    };
    let mut plain = watch(&mut store.group, 0, [b"k", b"l"], false);
    let mut wanting = watch(&mut store.group, 0, [b"k\x10", b"k\x20"], true);
    let mut second = watch(&mut store.group, 0, [b"k\x10", b"k\x20"], true);
    assert_eq!([0x0f, 0x10, 0x20].map(|key| reads_value(store, key)), [false, true, false]);
    assert_eq!(previous_sizes(&mut store.group, &mut plain), [None; 3]);

    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
    let cancel = WatchRequest { request_union: Some(cancel) };
    second.send(&mut store.group, &cancel);
    assert!(reads_value(store, 0x11));
    assert_eq!(previous_sizes(&mut store.group, &mut wanting), [Some(Store::VALUE_BYTES); 2]);
    wanting.send(&mut store.group, &cancel);
    assert!(!reads_value(store, 0x12));
}

#[test]
fn a_watch_that_begins_within_an_entry_gets_all_its_previous_values() {
    let mut group = cold(3).group;
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    // The follower lists the first event, and then waits for the old value of the second.
    let mut early = watch(&mut group, follower, [b"k\x02", b""], true);
    group.member(follower).reads.hold_fetches(true);
    let put = |key| RequestOp::Put(PutRequest { key, ..PutRequest::default() });
    let txn = TxnRequest { success: vec![put(b"k\x01"), put(b"k\x02")], ..TxnRequest::default() };
    let mut client = group.connect(leader);
    group.call(leader, &mut client, &Request::Txn(txn)).unwrap();
    group.advance(200_000);

    let mut late = watch(&mut group, follower, [b"k", b"l"], true);
    assert_eq!(previous_sizes(&mut group, &mut late), []);
    group.member(follower).reads.hold_fetches(false);
    group.advance(200_000);
    assert_eq!(previous_sizes(&mut group, &mut late), [Some(Store::VALUE_BYTES); 2]);
    assert_eq!(previous_sizes(&mut group, &mut early), [Some(Store::VALUE_BYTES)]);
}
