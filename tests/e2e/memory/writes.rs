//! Tests writes with large responses, such as a transaction that also reads ranges, or a write that
//! returns the previous values. The member must stay within its memory budget for responses. An
//! accepted write must be applied in full even if its response is too large to send.

use corestone_client::{DeleteRangeRequest, PutRequest, RequestOp, ResponseOp, Txn};
use kit::runtime::block_on_within;
use net::etcd::proto::etcdserverpb as pb;

use crate::TEST_TIMEOUT;
use crate::capped::{
    BUDGET_BYTES, Capped, GROWTH_BYTES_MAX, TOO_MANY, VALUE_BYTES, assert_fails, key, list,
};
use crate::grpc::Grpc;

const TXN_DONE: &str = "the transaction was applied";
const WRITE_DONE: &str = "the write was applied";

fn delete(range_end: &[u8]) -> DeleteRangeRequest<'_> {
    DeleteRangeRequest { key: b"k", range_end, prev_kv: true }
}

#[test]
fn ranges_before_between_and_after_writes_count_against_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(16).await;
        capped.cap();
        let (client, first) = (&capped.client, key(0));
        let get = corestone_client::RangeRequest { key: first.as_bytes(), ..Default::default() };
        for (round, range) in [list(0), get].into_iter().enumerate() {
            for place in 0..3 {
                let value = format!("{round} {place}");
                let put = |key| PutRequest { key, value: value.as_bytes(), ..Default::default() };
                let mut ops = vec![RequestOp::Put(put(b"a")), RequestOp::Put(put(b"b"))];
                ops.splice(place..place, vec![RequestOp::Range(range); 126]);
                assert_fails(
                    client.txn(&ops.into_iter().fold(Txn::new(), Txn::then)).await,
                    TXN_DONE,
                );
                for key in ["a", "b"] {
                    let written = client.get(key).await.unwrap();
                    assert_eq!(written.kvs.first().unwrap().value, value.as_bytes());
                }
            }
        }
        let fits = Txn::new().then_put("a", "").then(RequestOp::Range(list(0))).then_put("b", "");
        let response = client.txn(&fits).await.unwrap();
        assert!(
            matches!(&response.responses[1], ResponseOp::Range(range) if range.kvs.len() == 16)
        );
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn previous_key_values_count_against_the_budget() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(460).await;
        let client = capped.client.clone();
        let deleted = client.delete_range(delete(key(10).as_bytes())).await.unwrap();
        assert_eq!(
            deleted.prev_kvs.iter().map(|kv| kv.value.len()).sum::<usize>(),
            10 * VALUE_BYTES
        );

        // Each write is measured by itself, since checkpoints in between free memory.
        capped.cap();
        assert_fails(client.delete_range(delete(key(170).as_bytes())).await, WRITE_DONE);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
        assert_eq!(capped.count().await, 290);

        capped.cap();
        let end = key(332);
        let txn = Txn::new().then(RequestOp::DeleteRange(delete(end.as_bytes())));
        assert_fails(client.txn(&txn).await, TXN_DONE);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
        assert_eq!(capped.count().await, 128);

        capped.cap();
        let keys: Vec<_> = (332..460).map(key).collect();
        let puts = keys.iter().map(|key| {
            RequestOp::Put(PutRequest { key: key.as_bytes(), prev_kv: true, ..Default::default() })
        });
        assert_fails(client.txn(&puts.fold(Txn::new(), Txn::then)).await, TXN_DONE);
        let emptied = client.range(list(0)).await.unwrap();
        assert_eq!(emptied.kvs.iter().filter(|kv| kv.value.is_empty()).count(), 128);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn writes_whose_responses_are_not_read_hold_bounded_memory_and_lists_are_refused_first() {
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start(&[]).await;
        capped.fill(400).await;
        capped.cap();
        let stalled = Grpc::connect(&capped.address()).await;
        let mut calls = Vec::new();
        for number in 0..400 {
            let put =
                pb::PutRequest { key: key(number).into(), prev_kv: true, ..Default::default() };
            calls.push(stalled.send("KV/Put", &put).await);
        }
        // These responses alone fill the budget.
        calls[BUDGET_BYTES / VALUE_BYTES].begun().await.unwrap();
        assert_fails(capped.client.delete_range(delete(b"l")).await, TOO_MANY);
        assert_eq!(capped.count().await, 400, "the refused deletion was not applied");
        assert!(calls[399].next::<pb::PutResponse>().await.is_err());
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}
