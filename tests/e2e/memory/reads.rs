//! Tests that reads stay within a member's memory budget for responses: ranges, sorted ranges,
//! read-only transactions, and the key lists of leases.

use corestone_client::{
    PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, Txn, TxnRequest,
};
use kit::runtime::block_on_within;
use net::etcd::proto::etcdserverpb as pb;

use crate::capped::{
    BUDGET_BYTES, BUSY, Capped, GROWTH_BYTES_MAX, TOO_LARGE, VALUE_BYTES, assert_fails, connect,
    key, list,
};
use crate::grpc::{Call, Grpc};
use crate::{MIB, TEST_TIMEOUT, TIMEOUT, all};

fn by_value(limit: i64) -> RangeRequest<'static> {
    RangeRequest { sort_target: SortTarget::Value, sort_order: SortOrder::Descend, ..list(limit) }
}

#[test]
fn lists_beyond_the_budget_are_refused_and_their_pages_are_served() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(200).await;
        capped.cap();
        let client = &capped.client;
        assert_fails(client.range(list(0)).await, TOO_LARGE);
        assert_fails(client.range(by_value(0)).await, TOO_LARGE);
        assert_fails(
            client.range(RangeRequest { keys_only: true, ..by_value(0) }).await,
            TOO_LARGE,
        );
        let first = key(0);
        let gets = (0..128).fold(Txn::new(), |txn, _| txn.then_get(&first));
        assert_fails(client.txn(&gets).await, TOO_LARGE);
        assert_eq!(client.range(list(20)).await.unwrap().kvs.len(), 20);
        // Only the best rows are held, although all 50 MiB are compared.
        let best = client.range(by_value(3)).await.unwrap();
        assert_eq!(best.kvs.iter().map(|kv| kv.value[0]).collect::<Vec<_>>(), [199, 198, 197]);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn streamed_lists_may_exceed_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&["--cores=2"]).await;
        capped.fill(160).await;
        capped.cap();
        let request =
            pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let mut calls = Vec::new();
        for _ in 0..3 {
            let grpc = Grpc::connect(&capped.address()).await;
            calls.push(grpc.send("KV/RangeStream", &request).await);
        }
        // Each value fills a chunk.
        for number in 0..160 {
            for call in &mut calls {
                let message: pb::RangeStreamResponse = call.next().await.unwrap();
                let pb::RangeResponse { kvs, count, .. } = message.range_response.unwrap();
                assert!(
                    kvs[0].key == key(number) && kvs[0].value == vec![number as u8; VALUE_BYTES]
                );
                assert_eq!((kvs.len(), count), (1, if number == 159 { 160 } else { 0 }));
            }
        }
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn many_lists_at_once_share_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&["--cores=2"]).await;
        capped.fill(16).await;
        capped.cap();
        let mut calls = Vec::new();
        for _ in 0..10 {
            let grpc = Grpc::connect(&capped.address()).await;
            for _ in 0..10 {
                let request = pb::RangeRequest {
                    key: "k".into(),
                    range_end: "l".into(),
                    ..Default::default()
                };
                calls.push(grpc.send("KV/Range", &request).await);
            }
        }
        // The budget holds one list. A slow machine may not serve all of them in the time for a request.
        let read = |mut call: Call| async move {
            call.next::<pb::RangeResponse>().await.map(|it| it.count)
        };
        let (served, refused): (Vec<_>, _) =
            all(calls.into_iter().map(read)).await.into_iter().partition(Result::is_ok);
        assert!(5 <= served.len(), "{}", served.len());
        refused.into_iter().for_each(|refusal| assert_fails(refusal, BUSY));
        assert_eq!(capped.client.get(key(0)).await.unwrap().kvs.len(), 1);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn gets_of_a_value_larger_than_the_budget_take_turns() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&["--response-memory-bytes=1048576"]).await;
        let size_bytes = 1_500_000;
        capped.client.put("k", vec![7; size_bytes]).await.unwrap();
        capped.cap();
        let grpc = Grpc::connect(&capped.address()).await;
        let gets = (0..50).map(|_| {
            let (grpc, client) = (grpc.clone(), capped.client.clone());
            async move {
                let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
                let mut call = grpc.send("KV/Range", &request).await;
                let by_grpc = call.next::<pb::RangeResponse>().await.unwrap().kvs[0].value.len();
                (by_grpc, client.get("k").await.unwrap().kvs.first().unwrap().value.len())
            }
        });
        assert_eq!(all(gets).await, [(size_bytes, size_bytes); 50]);
        capped.assert_grew_at_most(14 * MIB).await;
    });
}

#[test]
fn a_client_that_stops_reading_loses_its_calls_and_others_are_served() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&["--election-timeout=5000"]).await;
        capped.client.put("k", vec![7; MIB]).await.unwrap();
        capped.cap();
        let stalled = Grpc::connect(&capped.address()).await;
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let mut calls = Vec::new();
        for _ in 0..500 {
            calls.push(stalled.send("KV/Range", &request).await);
        }
        calls[0].begun().await.unwrap();
        assert_eq!(capped.client.get("k").await.unwrap().kvs.first().unwrap().value.len(), MIB);
        capped.member.log().wait_for("clients stopped reading", TIMEOUT).unwrap();
        assert!(calls[499].next::<pb::RangeResponse>().await.is_err());
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn the_keys_of_a_lease_count_against_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        let client = capped.client.clone();
        let mut leases = Vec::new();
        for count in [8, BUDGET_BYTES / VALUE_BYTES + 1] {
            let lease = client.lease_grant(1_000).await.unwrap().id;
            for number in 0..count {
                let key = format!("{lease}{}{}", key(number), "x".repeat(VALUE_BYTES));
                let put = PutRequest { key: key.as_bytes(), lease, ..PutRequest::default() };
                client.put_with(put).await.unwrap();
            }
            leases.push(lease);
        }
        capped.cap();
        assert_fails(client.lease_keys(leases[1]).await, TOO_LARGE);
        assert_eq!(client.lease_keys(leases[0]).await.unwrap().keys.len(), 8);
        let grpc = Grpc::connect(&capped.address()).await;
        let request = pb::LeaseTimeToLiveRequest { id: leases[0], keys: true };
        let mut calls = Vec::new();
        for _ in 0..100 {
            calls.push(grpc.send("Lease/LeaseTimeToLive", &request).await);
        }
        // The lists wait for memory that their own client holds, until they are refused.
        assert!(calls[99].begun().await.is_err());
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

/// The member's CPU time, which a busy machine does not stretch.
fn cpu_ms(capped: &Capped) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", capped.member.process_id()));
    let stat = stat.unwrap();
    let times = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    // Linux reports them in ticks of 10 ms.
    times.map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum()
}

#[test]
fn gets_are_served_while_a_range_is_sorted() {
    const KEYS: usize = 200_000;
    block_on_within(TEST_TIMEOUT, async {
        let capped = Capped::start(&["--response-memory-bytes=67108864"]).await;
        let keys: Vec<_> = (0..KEYS).map(key).collect();
        let values: Vec<_> =
            (0..KEYS as u32).map(|n| n.wrapping_mul(0x9e37_79b1).to_be_bytes()).collect();
        let puts = keys.iter().zip(&values).map(|(key, value)| {
            RequestOp::Put(PutRequest { key: key.as_bytes(), value, ..PutRequest::default() })
        });
        for puts in puts.collect::<Vec<_>>().chunks(3_600) {
            let nested = puts.chunks(60).map(|puts| {
                RequestOp::Txn(TxnRequest { success: puts.to_vec(), ..TxnRequest::default() })
            });
            let txn = nested.fold(Txn::new(), Txn::then);
            capped.client.txn(&txn).await.unwrap();
        }
        let (sorter, begun_ms) = (connect(&capped.member).await, cpu_ms(&capped));
        let sorted = tokio::spawn(async move { sorter.range(by_value(0)).await.unwrap() });
        let mut waits_ms = Vec::new();
        while !sorted.is_finished() {
            let before_ms = cpu_ms(&capped);
            capped.client.get("other").await.unwrap();
            waits_ms.push(cpu_ms(&capped) - before_ms);
        }
        let total_ms = cpu_ms(&capped) - begun_ms;
        let sorted = sorted.await.unwrap();
        assert_eq!(sorted.kvs.len(), KEYS);
        assert!(sorted.kvs.iter().is_sorted_by(|one, next| next.value < one.value));
        let longest_ms = *waits_ms.iter().max().unwrap();
        println!("{} gets in {total_ms} ms, the slowest took {longest_ms} ms", waits_ms.len());
        assert!(longest_ms < 100, "a get waited {longest_ms} ms of the sort's {total_ms}");
    });
}
