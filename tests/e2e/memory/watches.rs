//! Tests that watches stay within a member's memory budget for responses when an event goes to many
//! watches, a revision has many events, or clients stop reading.

use corestone_client::{DeleteRangeRequest, WatchRequest};
use kit::process::CommandHook;
use kit::runtime::block_on_within;
use net::etcd::proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchResponse};

use crate::capped::{Capped, GROWTH_BYTES_MAX, free_large_buffers, key};
use crate::grpc::{Call, Grpc};
use crate::{MIB, TEST_TIMEOUT, TIMEOUT, all};

fn watch_prefix() -> WatchCreateRequest {
    WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

/// The sizes of the values of the next `count` events.
async fn value_sizes(mut call: Call, count: usize) -> Vec<usize> {
    let mut sizes = Vec::new();
    while sizes.len() < count {
        let response: WatchResponse = call.next().await.unwrap();
        assert!(!response.canceled, "{}", response.cancel_reason);
        sizes.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().value.len()));
    }
    sizes
}

#[test]
fn streams_that_are_not_read_share_one_copy_of_an_event() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        let (slow, mut calls) = (Grpc::connect(&capped.address()).await, Vec::new());
        for _ in 0..200 {
            calls.push(slow.watch(watch_prefix()).await);
        }
        let reader = Grpc::connect(&capped.address()).await.watch(watch_prefix()).await;
        capped.cap();
        capped.client.put("k", vec![7; MIB]).await.unwrap();
        // With a copy per stream, the budget would be full before the last stream has its event.
        assert_eq!(value_sizes(reader, 1).await, [MIB]);
        assert_eq!(value_sizes(calls.pop().unwrap(), 1).await, [MIB]);
        assert_eq!(value_sizes(calls.swap_remove(0), 1).await, [MIB]);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn every_watch_gets_every_event_in_order_although_the_budget_holds_few() {
    fan_out(free_large_buffers, GROWTH_BYTES_MAX);
}

#[test]
fn what_the_allocator_keeps_of_freed_buffers_at_most_doubles_the_growth() {
    fan_out(|_| {}, 2 * GROWTH_BYTES_MAX);
}

/// Sends 170 MB of events to 120 watches of every kind.
fn fan_out(prepare: CommandHook, growth_bytes_max: usize) {
    const SIZES: [usize; 5] = [600_000, 1, 20_000, 600_001, 9_000];
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start_with(&["--cores=2"], prepare).await;
        let mut readers = Vec::new();
        for number in 0..60 {
            let grpc = Grpc::connect(&capped.address()).await;
            let (fragment, prev_kv) = (number % 2 == 0, number % 3 == 0);
            let call = grpc.watch(WatchCreateRequest { fragment, prev_kv, ..watch_prefix() }).await;
            readers.push(tokio::spawn(value_sizes(call, SIZES.len())));
            let mut binary = capped.client.watch(WatchRequest::key("k")).await.unwrap();
            readers.push(tokio::spawn(async move {
                let mut sizes = Vec::new();
                while sizes.len() < SIZES.len() {
                    let message = binary.next().await.unwrap().unwrap();
                    sizes.extend(message.events.iter().map(|event| event.kv.value.len()));
                }
                sizes
            }));
        }
        capped.cap();
        for size in SIZES {
            capped.client.put("k", vec![7; size]).await.unwrap();
        }
        for sizes in all(readers).await {
            assert_eq!(sizes.unwrap(), SIZES);
        }
        capped.assert_grew_at_most(growth_bytes_max).await;
    });
}

#[test]
fn watches_that_are_not_read_do_not_stop_those_that_are() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        let (stalled, mut calls) = (Grpc::connect(&capped.address()).await, Vec::new());
        for _ in 0..300 {
            calls
                .push(stalled.watch(WatchCreateRequest { fragment: true, ..watch_prefix() }).await);
        }
        let reader = Grpc::connect(&capped.address()).await.watch(watch_prefix()).await;
        capped.cap();
        capped.client.put("k", vec![7; MIB]).await.unwrap();
        assert_eq!(value_sizes(reader, 1).await, [MIB]);
        capped.member.log().wait_for("clients stopped reading", TIMEOUT).unwrap();
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn the_rust_client_resumes_a_watch_that_was_ended_for_being_unread() {
    block_on_within(TEST_TIMEOUT, async {
        let capped = Capped::start(&["--response-memory-bytes=1048576"]).await;
        let mut unread = capped.client.watch(WatchRequest::key("k")).await.unwrap();
        let mut expected = Vec::new();
        for _ in 0..60 {
            expected.push(capped.client.put("k", vec![7; 100_000]).await.unwrap().revision);
        }
        capped.member.log().wait_for("ended streams whose clients", TIMEOUT).unwrap();
        let mut revisions = Vec::new();
        while revisions.len() < expected.len() {
            let message = unread.next().await.unwrap().unwrap();
            revisions.extend(message.events.iter().map(|event| event.kv.mod_revision));
        }
        assert_eq!(revisions, expected);
    });
}

#[test]
fn a_revision_too_large_to_hold_cancels_only_the_watches_that_need_all_of_it() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(200).await;
        let grpc = Grpc::connect(&capped.address()).await;
        let with_values = WatchCreateRequest { prev_kv: true, ..watch_prefix() };
        let mut everything = grpc.watch(with_values.clone()).await;
        let keys_only = grpc.watch(watch_prefix()).await;
        let few = WatchCreateRequest { range_end: key(3).into(), ..with_values.clone() };
        let few = grpc.watch(few).await;
        let filters = vec![pb::watch_create_request::FilterType::Nodelete.into()];
        let puts_only = grpc.watch(WatchCreateRequest { filters, ..with_values }).await;
        let binary = WatchRequest { prev_kv: true, ..WatchRequest::prefix("k") };
        let mut binary = capped.client.watch(binary).await.unwrap();
        capped.cap();

        let delete = DeleteRangeRequest { key: b"k", range_end: b"l", prev_kv: false };
        let compact_revision = capped.client.delete_range(delete).await.unwrap().revision + 1;
        let canceled: WatchResponse = everything.next().await.unwrap();
        assert_eq!((canceled.canceled, canceled.compact_revision), (true, compact_revision));
        assert!(canceled.cancel_reason.contains("exceed the memory"), "{canceled:?}");
        // This client joins fragments.
        let joined = binary.next().await.unwrap().unwrap().events;
        assert_eq!(joined.iter().filter(|event| event.prev_kv.is_some()).count(), 200);
        assert_eq!(value_sizes(keys_only, 200).await, [0; 200]);
        assert_eq!(value_sizes(few, 3).await, [0; 3]);
        capped.client.put("k", "again").await.unwrap();
        assert_eq!(value_sizes(puts_only, 1).await, [5]);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}
