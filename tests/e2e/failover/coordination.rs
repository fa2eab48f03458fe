//! The client's calls for counters, queues, keys with a TTL, listings and fences, with and without shards.

use api::status::NOT_A_NUMBER;
use corestone_client::{
    Compare, Computed, Cursor, DeleteRangeRequest, ExtendedOp, ExtendedResponse, ExtendedTxn,
    LeaseState, ListRequest, RangeRequest, ResponseOp, ShardedClient, Txn, is_folder, next_start,
};

use crate::support::{create, options, run, start};

const SHARDS: u16 = 4;

#[test]
fn every_call_works_with_and_without_shards() {
    run(async {
        let member = start(&[]);
        create(&member, "wide", SHARDS).await;
        for options in [options([&member]).into(), options([&member]).in_keyspace("wide")] {
            let client = ShardedClient::connect(options).await.unwrap();
            Box::pin(lists_in_pages(&client)).await;
            Box::pin(counts_and_appends(&client)).await;
            Box::pin(puts_with_a_ttl(&client)).await;
            Box::pin(fences(&client)).await;
        }
    });
}

async fn lists_in_pages(client: &ShardedClient) {
    let in_folders = (0..16).flat_map(|it| [format!("a/{it}"), format!("c/{it}/x")]);
    for key in in_folders.chain(["b", "d", "e", "{t}/f", "{t}/g/1"].map(String::from)) {
        client.put(key, "v").await.unwrap();
    }
    let (mut start, mut cursor) = (Vec::new(), Cursor::new(client.shard_count()));
    let mut pages = Vec::new();
    loop {
        let request = ListRequest { start: &start, limit: 2, ..ListRequest::default() };
        let page = client.list_at(request, &cursor).await.unwrap();
        assert!(page.kvs.iter().all(|kv| is_folder(&kv) == kv.key.ends_with(b"/")));
        pages.push(page.kvs.iter().map(|kv| kv.key.escape_ascii().to_string()).collect::<String>());
        if !page.more {
            break;
        }
        (start, cursor) = (next_start(&page.kvs.iter().last().unwrap()), page.cursor);
        // Later pages see neither change.
        client.delete("d").await.unwrap();
        client.put("cc", "v").await.unwrap();
    }
    assert_eq!(pages, ["a/b", "c/d", "e{t}/"]);

    let revision = client.delete("{t}/f").await.unwrap().header.revision - 1;
    let tagged = ListRequest { prefix: b"{t}/", revision, ..ListRequest::default() };
    let page = client.list(tagged).await.unwrap();
    assert!(page.kvs.iter().map(|kv| kv.key).eq([&b"{t}/f"[..], b"{t}/g/"]));
    assert_eq!(page.cursor.revisions().iter().filter(|it| **it != 0).count(), 1);
    let everywhere = client.list(ListRequest { prefix: b"", ..tagged }).await;
    assert_eq!(everywhere.is_err(), 1 < client.shard_count());
}

async fn counts_and_appends(client: &ShardedClient) {
    assert_eq!(client.add("{q}n", 5).await.unwrap().body, 5);
    assert_eq!(client.add_within("{q}n", -4, 0..=9).await.unwrap().body, 1);
    assert!(client.add_within("{q}n", -2, 0..=9).await.unwrap_err().is_out_of_bounds());
    assert!(!client.add("{q}n", i64::MAX).await.unwrap_err().is_out_of_bounds());
    assert_eq!(client.add("b", 1).await.unwrap_err().to_string(), NOT_A_NUMBER.message);

    let first = client.append("{q}/", "1").await.unwrap().body;
    assert_eq!(client.append("q/", "").await.is_err(), 1 < client.shard_count());
    let txn = ExtendedTxn::new()
        .when(Compare::value_equal("{q}n", "1"))
        .then(ExtendedOp::add("{q}n", 1))
        .then(ExtendedOp::append("{q}/", "2", 0))
        .or_else_get("{q}n");
    let response = client.extended_txn(&txn).await.unwrap();
    let [Computed::Sum(2), Computed::Key(second)] = &response.computed[..] else {
        panic!("{response:?}")
    };
    assert!(first < *second);
    assert_eq!(client.get(second).await.unwrap().kvs.first().unwrap().value, b"2");
    let ExtendedResponse { txn, computed, .. } = client.extended_txn(&txn).await.unwrap().body;
    assert!(computed.is_empty() && matches!(txn.responses[..], [ResponseOp::Range(_)]));
}

async fn puts_with_a_ttl(client: &ShardedClient) {
    let unset = ExtendedTxn::new().then(ExtendedOp::put_with_ttl("up", "1", 0));
    for refusal in
        [client.extended_txn(&unset).await.err(), client.put_with_ttl("up", "1", -1).await.err()]
    {
        assert!(refusal.expect("a refusal").to_string().contains("at least 1 second"));
    }
    let lease = client.put_with_ttl("up", "1", 600).await.unwrap().body;
    assert_eq!(client.put_with_ttl_if_absent("up", "2", 600).await.unwrap().body, None);
    assert_eq!(client.leases().await.unwrap().body, [lease.id]);
    assert_eq!(client.lease_keep_alive(lease.id).await.unwrap().body, lease);
    assert!(0 < client.lease_time_to_live(lease.id).await.unwrap().ttl_s);
    assert_eq!(client.lease_keys(lease.id).await.unwrap().keys, [b"up"]);
    let mut keeper = client.keep_lease(lease.id, lease.ttl_s);
    assert_eq!(keeper.changed().await, Some(LeaseState::Alive { ttl_s: 600 }));
    client.lease_revoke(lease.id).await.unwrap();
    assert!(client.put_with_ttl_if_absent("up", "2", 600).await.unwrap().is_some());
}

async fn fences(client: &ShardedClient) {
    let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
    let (fenced, shards) = (client.fenced(&guard), u64::from(client.shard_count()));
    let put = fenced.put("x", "1").await.unwrap();
    assert_eq!(fenced.get("x").await.unwrap().kvs.first().unwrap().mod_revision, put.revision);
    assert_eq!(client.remove_fences("").await, Ok(1));
    assert!(fenced.txn(&Txn::new().then_put("x", "2")).await.unwrap().succeeded);
    let all = RangeRequest { key: b"x", range_end: b"y", ..RangeRequest::default() };
    assert_eq!(fenced.range(all).await.unwrap().count, 1);
    assert_eq!(fenced.delete("x").await.unwrap().deleted, 1);
    let spanning = DeleteRangeRequest { key: b"x", range_end: b"y", prev_kv: false };
    assert_eq!(fenced.delete_range(spanning).await.is_err(), 1 < shards);

    guard.release().await.unwrap();
    assert_eq!(client.remove_fences("other").await, Ok(0));
    assert_eq!(
        client.remove_fences(if shards == 1 { "lock/" } else { "{lock}/" }).await,
        Ok(shards)
    );
    let error = fenced.put("x", "3").await.unwrap_err();
    assert!(error.is_fenced() && !error.is_outcome_unknown(), "{error}");
}
