//! Tests of the sharded client against a fake cluster on loopback: routing, changes of leader,
//! merged ranges and watches, leases that fail in some shards, and logins.

// Test helpers may panic, like the tests themselves.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "shared with the tests of the ordinary client")]
mod fake;

use std::time::Duration;

use api::keyspace::shard_of;
use api::status::{NO_LEADER, NO_SPACE};
use corestone_client::{
    Client, Credentials, Cursor, DeleteRangeRequest, Error, Options, Pipeline, PutRequest,
    RangeRequest, Request, ScopedOptions, ShardedClient, ShardedWatch, SortOrder, SortTarget, Txn,
    WatchRequest,
};
use fake::cluster::{Arrival, FakeCluster, NO_SUCH_KEYSPACE, SHARDS};

/// Options that know only member 1.
fn options(cluster: &FakeCluster, keyspace: &str) -> ScopedOptions {
    let request_timeout = Duration::from_secs(20);
    Options { request_timeout, ..Options::new([&cluster.addresses[0]]) }.in_keyspace(keyspace)
}

async fn start() -> (FakeCluster, ShardedClient) {
    let cluster = FakeCluster::start().await;
    let client = ShardedClient::connect(options(&cluster, "jobs")).await.unwrap();
    (cluster, client)
}

fn key_in(shard: u16) -> String {
    let mut keys = (0..).map(|number| format!("k{number}"));
    keys.find(|key| shard_of(key.as_bytes(), SHARDS) == shard).unwrap()
}

/// Reads from a shard until a request arrives at the core of `member` that runs it.
async fn until_routed(cluster: &FakeCluster, client: &ShardedClient, shard: u16, member: u64) {
    let routed = async {
        let direct = Arrival { member, is_on_core: true };
        loop {
            client.get(key_in(shard)).await.unwrap();
            if cluster.change(|state| state.arrivals.pop()) == Some(direct) {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), routed).await.unwrap();
}

#[tokio::test]
async fn requests_reach_the_leaders_core_and_follow_an_election() {
    let (cluster, client) = start().await;
    for (shard, leader) in [(0, 1), (1, 2), (2, 2), (3, 2)] {
        until_routed(&cluster, &client, shard, leader).await;
        client.put(key_in(shard), "v").await.unwrap();
        assert_eq!(cluster.shard(shard, |store| store.history.len()), 1);
    }
    // Shards 1 and 3 share a core of member 2, and therefore a connection.
    let mut selections = cluster.change(|state| state.selections.clone());
    selections.retain(|(member, _)| *member == 2);
    assert_eq!(selections, [(2, 1), (2, 0)]);

    cluster.elect(1, 3);
    until_routed(&cluster, &client, 1, 3).await;
}

#[tokio::test]
async fn setting_the_same_values_keeps_the_routes() {
    let (cluster, client) = start().await;
    until_routed(&cluster, &client, 1, 2).await;
    client.set_endpoints([&cluster.addresses[0]]).unwrap();
    client.set_credentials(None);
    assert_eq!(client.get(key_in(1)).await.unwrap().header.member_id, 2);
}

#[tokio::test]
async fn calls_do_not_wait_for_a_leader_that_only_the_client_cannot_reach() {
    let cluster = FakeCluster::start().await;
    let mut options = options(&cluster, "jobs");
    options.keep_alive_timeout = Duration::from_secs(600);
    let client = ShardedClient::connect(options).await.unwrap();
    until_routed(&cluster, &client, 1, 2).await;
    cluster.change(|state| state.frozen.insert(2));
    let (read, write) = tokio::join!(client.get(key_in(1)), client.put(key_in(1), "v"));
    assert_eq!((read.unwrap().header.member_id, write), (1, Err(Error::Disconnected)));
}

#[tokio::test]
async fn a_failed_leader_fails_a_sent_write_and_nothing_else() {
    let (cluster, client) = start().await;
    until_routed(&cluster, &client, 1, 2).await;
    let before = cluster.shard(1, |store| {
        store.hold = true;
        store.requests
    });
    let (write, read, ()) =
        tokio::join!(client.put(key_in(1), "once"), client.get(key_in(1)), async {
            cluster.until(1, |store| store.requests == before + 2).await;
            cluster.change(|state| state.stopped.insert(2));
            cluster.shard(1, |store| store.hold = false);
        });
    assert_eq!(write.unwrap_err(), Error::Disconnected);
    assert_eq!(read.unwrap().kvs.len(), 1);
    // Until there is a new leader, another member takes the writes.
    client.put(key_in(1), "twice").await.unwrap();
    cluster.shard(1, |store| store.write_error = Some(NO_LEADER));
    assert!(client.put(key_in(1), "never").await.unwrap_err().is_outcome_unknown());
    assert_eq!(cluster.shard(1, |store| (store.history.len(), store.requests - before)), (2, 5));
    cluster.elect(1, 3);
    until_routed(&cluster, &client, 1, 3).await;
}

#[tokio::test]
async fn a_read_leaves_a_leader_that_has_fallen_silent() {
    let cluster = FakeCluster::start().await;
    let keep_alive_timeout = Duration::from_secs(3600);
    let options =
        Options { keep_alive_timeout, ..options(&cluster, "jobs").base }.in_keyspace("jobs");
    let client = ShardedClient::connect(options).await.unwrap();
    until_routed(&cluster, &client, 1, 2).await;
    cluster.change(|state| state.frozen.insert(2));
    cluster.elect(1, 3);
    until_routed(&cluster, &client, 1, 3).await;
}

#[tokio::test]
async fn an_advertised_url_that_leads_to_another_member_is_not_used() {
    let cluster = FakeCluster::start().await;
    cluster.shard(0, |store| store.members[1].binary_urls = store.members[2].binary_urls.clone());
    let client = ShardedClient::connect(options(&cluster, "jobs")).await.unwrap();
    client.put(key_in(1), "v").await.unwrap();
    assert_eq!(cluster.change(|state| state.selections.clone()), [(1, 0)]);
}

#[tokio::test]
async fn ranges_merge_and_transactions_stay_in_one_shard() {
    let (cluster, client) = start().await;
    for (key, value) in ('a'..='h').zip("31415926".chars()) {
        client.put(key.to_string(), value.to_string()).await.unwrap();
    }
    let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let read = async |range| {
        let range = client.range(range).await.unwrap();
        let text: Vec<u8> = range.kvs.iter().flat_map(|kv| [kv.key, kv.value].concat()).collect();
        (String::from_utf8(text).unwrap(), range.more, range.count)
    };
    assert_eq!(read(all).await, ("a3b1c4d1e5f9g2h6".to_owned(), false, 8));
    let last = RangeRequest { sort_order: SortOrder::Descend, limit: 2, ..all };
    assert_eq!(read(last).await, ("h6g2".to_owned(), true, 8));
    let by_value = RangeRequest { sort_target: SortTarget::Value, keys_only: true, ..all };
    assert_eq!(read(by_value).await, ("bdgacehf".to_owned(), false, 8));

    cluster.change(|state| state.arrivals.clear());
    for range in [
        RangeRequest { revision: 2, ..all },
        RangeRequest { min_mod_revision: 2, ..all },
        RangeRequest { sort_target: SortTarget::Create, ..all },
    ] {
        assert!(client.range(range).await.unwrap_err().to_string().contains("own revisions"));
    }
    assert!(client.range_at(all, &Cursor::new(3)).await.is_err());
    let (one, other) = (key_in(0), key_in(1));
    let refusal = client.txn(&Txn::new().then_put(&one, "").or_else_get(&other)).await.unwrap_err();
    assert!(refusal.to_string().contains("same tag") && !refusal.is_outcome_unknown());
    assert_eq!(cluster.change(|state| state.arrivals.len()), 0);
    client.txn(&Txn::new().then_put("{t}a", "").or_else_get("b{t}")).await.unwrap();
    client.range(RangeRequest { key: b"{t}a", range_end: b"{t}b", ..all }).await.unwrap();
    assert_eq!(cluster.change(|state| state.arrivals.len()), 2);
}

#[tokio::test]
async fn a_page_is_complete_if_one_shard_has_most_of_it() {
    let (_cluster, client) = start().await;
    let spread = (0..100).map(|number| format!("a{number:03}"));
    let keys = Vec::from_iter(spread.chain((0..100).map(|number| format!("{{t}}{number:03}"))));
    for key in &keys {
        client.put(key, "").await.unwrap();
    }
    let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
        let mut expected = Vec::from_iter(keys.iter().map(String::as_bytes));
        if sort_order == SortOrder::Descend {
            expected.reverse();
        }
        for limit in [80, 150, 199, 200, 201] {
            let page = client.range(RangeRequest { limit, sort_order, ..all }).await.unwrap();
            let found = Vec::from_iter(page.kvs.iter().map(|kv| kv.key));
            assert_eq!(found, expected[..keys.len().min(limit as usize)]);
            assert_eq!((page.more, page.count), (limit < 200, 200));
        }
    }
}

#[tokio::test]
async fn a_write_that_fails_in_one_shard_says_so() {
    let (cluster, client) = start().await;
    let all = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
    assert_eq!(client.delete_range(all).await.unwrap().deleted, 3 * i64::from(SHARDS));
    let lease = client.lease_grant(30).await.unwrap().id;
    let holders = || (0..SHARDS).map(|shard| cluster.shard(shard, |store| store.leases.len()));
    assert!(holders().eq([1; 4]));
    assert_eq!(client.lease_keep_alive(lease).await.unwrap().ttl_s, 30);

    cluster.shard(2, |store| store.write_error = Some(NO_SPACE));
    let partial = client.delete_range(all).await.unwrap_err();
    assert!(partial.is_outcome_unknown() && partial.to_string().contains("3 of 4"), "{partial}");
    assert_eq!(client.lease_grant(30).await.unwrap_err().to_string(), NO_SPACE.message);
    assert!(holders().eq([1; 4]), "a failed grant is taken back");
    assert!(client.lease_revoke(lease).await.unwrap_err().is_outcome_unknown());
    assert!(holders().eq([0, 0, 1, 0]));
    assert_eq!(client.lease_keep_alive(lease).await.unwrap().ttl_s, 0);
    assert_eq!(client.lease_time_to_live(lease).await.unwrap().ttl_s, -1);

    cluster.shard(2, |store| store.write_error = None);
    client.lease_revoke(lease).await.unwrap();
    assert!(matches!(client.lease_revoke(lease).await, Err(Error::Status { code: 5, .. })));
    client.compact(&"4,0,6,7".parse().unwrap()).await.unwrap();
    assert!((0..SHARDS).map(|it| cluster.shard(it, |it| it.compact_revision)).eq([4, 0, 6, 7]));
}

async fn next_value(watch: &mut ShardedWatch) -> String {
    let (_, message) = watch.next().await.unwrap().unwrap();
    String::from_utf8(message.events.event(0).kv.value.to_vec()).unwrap()
}

#[tokio::test]
async fn a_watch_resumes_from_its_cursor_without_gaps_or_repeats() {
    let (cluster, client) = start().await;
    client.put(key_in(0), "before").await.unwrap();
    let mut watch = client.watch(WatchRequest::prefix("k")).await.unwrap();
    assert_eq!(watch.cursor().to_string(), "2,1,1,1");
    for (shard, value) in [(0, "a"), (0, "b"), (1, "c"), (3, "d"), (3, "e")] {
        client.put(key_in(shard), value).await.unwrap();
    }
    let mut values = vec![next_value(&mut watch).await, next_value(&mut watch).await];
    let cursor = watch.cursor().to_string().parse().unwrap();
    let mut watch = client.watch_after(WatchRequest::prefix("k"), &cursor).await.unwrap();
    for _ in 0..3 {
        values.push(next_value(&mut watch).await);
    }
    values.sort();
    assert_eq!((values.concat(), watch.cursor().to_string()), ("abcde".into(), "4,2,1,3".into()));

    cluster.shard(3, |store| store.compact_revision = 9);
    let mut watch = client.watch_after(WatchRequest::prefix("k"), watch.cursor()).await.unwrap();
    assert_eq!(watch.next().await, Some(Err(Error::Compacted { compact_revision: 9 })));
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn a_connection_logs_in_once_to_each_shard_that_it_uses() {
    let cluster = FakeCluster::start().await;
    for (shard, password) in [(0, "right"), (1, "right"), (2, "other"), (3, "right")] {
        cluster.shard(shard, |store| store.password = Some(password.to_owned()));
    }
    let credentials = Some(Credentials { name: "ann".to_owned(), password: "right".to_owned() });
    let options = Options { credentials, ..options(&cluster, "jobs").base }.in_keyspace("jobs");
    let client = ShardedClient::connect(options).await.unwrap();
    let (key, logins) = (key_in(1), |shard| cluster.shard(shard, |store| store.logins));
    let mut watch = client.watch(WatchRequest::key(&key[..])).await.unwrap();
    until_routed(&cluster, &client, 1, 2).await;
    client.put(&key, "v").await.unwrap();
    assert_eq!(next_value(&mut watch).await, "v");
    assert_eq!([logins(1), logins(2), logins(3)], [2, 0, 0]);

    assert!(matches!(client.get(key_in(2)).await, Err(Error::LoginRefused { .. })));
    assert!(matches!(
        client.watch(WatchRequest::prefix("")).await,
        Err(Error::LoginRefused { .. })
    ));
    cluster.shard(2, |store| store.password = Some("right".to_owned()));
    client.get(key_in(2)).await.unwrap();
}

#[tokio::test]
async fn the_ordinary_client_takes_one_shard_of_one_keyspace() {
    let cluster = FakeCluster::start().await;
    let refusal = async |name| {
        Client::connect_scoped(options(&cluster, name)).await.err().unwrap().to_string()
    };
    assert!(refusal("jobs").await.contains("from jobs/0 to jobs/3"));
    assert_eq!(refusal("other").await, NO_SUCH_KEYSPACE.message);

    let client = Client::connect_scoped(options(&cluster, "jobs/2")).await.unwrap();
    client.put("k", "v").await.unwrap();
    assert_eq!(cluster.shard(2, |store| store.history.len()), 1);
    // A keyspace that was created again has other revisions, so the watch must not resume in it.
    let mut watch = client.watch(WatchRequest::key("k")).await.unwrap();
    cluster.change(|state| state.keyspace_id += 1);
    cluster.change(|state| state.cuts += 1);
    assert_eq!(watch.next().await.unwrap().unwrap_err().to_string(), NO_SUCH_KEYSPACE.message);
    assert_eq!(client.get("k").await.unwrap_err().to_string(), NO_SUCH_KEYSPACE.message);
}

#[tokio::test]
async fn a_pipeline_addresses_shards() {
    let cluster = FakeCluster::start().await;
    let connected = Pipeline::connect_to_shard(&cluster.addresses[1], "jobs", 1).await;
    let (mut pipeline, map) = connected.unwrap();
    assert_eq!(map.cores, [0, 1, 0, 1]);
    let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
    pipeline.submit_to(Some(3), &put, 77).unwrap();
    let mut done = Vec::new();
    pipeline
        .drive(&mut |completion| done.push((completion.token, completion.is_ok())))
        .await
        .unwrap();
    assert_eq!((done, cluster.shard(3, |store| store.history.len())), (vec![(77, true)], 1));
}
