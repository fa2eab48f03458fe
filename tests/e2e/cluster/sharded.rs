//! Tests a sharded keyspace on real members, through `corestone-client` and `corestone ctl`.

use std::collections::BTreeMap;

use api::random::Random;
use corestone_client::{
    Client, DeleteRangeRequest, EventType, KeyspaceOptions, Options, PutRequest, RangeRequest,
    ShardedClient, ShardedWatch, SortOrder, Txn, WatchRequest,
};
use kit::process::Cluster;
use kit::runtime::{block_on, with_timeout};
use kit::tool::Outcome;

use crate::query::ctl;
use crate::{TIMEOUT, corestone, run_exclusively, run_in_pairs};

const SHARDS: u16 = 4;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

fn endpoints(cluster: &Cluster) -> Vec<String> {
    let addresses = cluster.members().iter().map(|member| member.binary_address());
    addresses.map(|(host, port)| format!("{host}:{port}")).collect()
}

fn all_keys() -> RangeRequest<'static> {
    RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() }
}

/// Makes random changes to the keyspace and the model, and compares ranges of the two.
async fn change_and_compare(client: &ShardedClient, model: &mut Contents, random: &mut Random) {
    for _ in 0..60 {
        let (number, value) = (random.below(30), random.below(1000).to_string());
        let (key, end) = (format!("k{number:02}"), format!("k{:02}", number + 4));
        let (first, range_end) = (key.as_bytes(), end.as_bytes());
        match random.below(8) {
            0 => {
                let delete = DeleteRangeRequest { key: first, range_end, prev_kv: true };
                let deleted = client.delete_range(delete).await.unwrap();
                let expected: Vec<_> = model
                    .keys()
                    .filter(|it| (first..range_end).contains(&&it[..]))
                    .cloned()
                    .collect();
                assert!(deleted.prev_kvs.iter().map(|kv| kv.key).eq(&expected), "{deleted:?}");
                model.retain(|key, _| !expected.contains(key));
            }
            1 => {
                let keys = [format!("{key}{{{number}}}a"), format!("z{{{number}}}")];
                let txn = Txn::new().then_put(&keys[0], &value).then_put(&keys[1], &value);
                client.txn(&txn).await.unwrap();
                model.extend(keys.map(|key| (key.into_bytes(), value.clone().into_bytes())));
            }
            2 => {
                let sort_order = SortOrder::Descend;
                let range = RangeRequest { range_end, limit: 5, sort_order, ..all_keys() };
                let range = client.range(range).await.unwrap();
                let expected = model.range(..range_end.to_vec());
                let count = expected.clone().count();
                assert_eq!((range.count, range.more), (count as i64, 5 < count));
                let expected = expected.rev().take(5).map(|(key, value)| (&key[..], &value[..]));
                assert!(range.kvs.iter().map(|kv| (kv.key, kv.value)).eq(expected), "{range:?}");
            }
            _ => {
                client.put(&key, &value).await.unwrap();
                model.insert(key.into_bytes(), value.into_bytes());
            }
        }
    }
}

/// Applies the watch's next message to a copy of the keyspace. An event that was missed or repeated
/// has another previous value than the copy.
async fn mirror_next(watch: &mut ShardedWatch, mirror: &mut Contents) {
    let (_, message) = with_timeout(watch.next()).await.unwrap().unwrap();
    for event in message.events.iter() {
        let previous = match event.event_type {
            EventType::Put => mirror.insert(event.kv.key.to_vec(), event.kv.value.to_vec()),
            EventType::Delete => mirror.remove(event.kv.key),
        };
        assert_eq!(previous.as_deref(), event.prev_kv.map(|kv| kv.value), "{event:?}");
    }
}

#[test]
fn a_sharded_keyspace_matches_a_model_through_a_killed_leader() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::start(&corestone(), 3, &["--cores=2"]);
    let options = Options { request_timeout: TIMEOUT, ..Options::new(endpoints(&cluster)) };
    block_on(async {
        let settings = KeyspaceOptions { shards: SHARDS, ..KeyspaceOptions::default() };
        let default = Client::connect_with(options.clone()).await.unwrap();
        default.keyspace_create("jobs", settings).await.unwrap();
        // A client passes over a member that does not know the leader of every shard yet.
        ctl(cluster.member(0)).ok("cluster check --wait=1m");
        let mut options = options.in_keyspace("jobs");

        // A client that knows one member finds each leader at its advertised URL.
        let mut one = options.clone();
        one.endpoints.truncate(1);
        let client = ShardedClient::connect(one).await.unwrap();
        let mut leaders = Vec::new();
        for shard in 0..SHARDS {
            leaders.push(with_timeout(until_direct(client.shard(shard))).await);
        }

        // The member that will be killed leads a shard, and comes first so that it has the watch.
        let members = default.member_list().await.unwrap();
        let name = &members.iter().find(|member| member.id == leaders[0]).unwrap().name;
        let victim = cluster.members().iter().position(|member| member.name() == name).unwrap();
        options.endpoints.rotate_left(victim);
        let client = options.clone().in_order().connect_sharded().await.unwrap();
        let request = WatchRequest { prev_kv: true, ..WatchRequest::prefix("") };
        let mut watch = client.watch(request.clone()).await.unwrap();
        let (mut model, mut mirror, mut random) =
            (Contents::new(), Contents::new(), Random::new(7));
        let lease = client.lease_grant(600).await.unwrap().id;
        for key in [b"l1", b"l2", b"l3", b"l4", b"l5"] {
            client.put_with(PutRequest { key, lease, ..PutRequest::default() }).await.unwrap();
        }
        change_and_compare(&client, &mut model, &mut random).await;
        for _ in 0..20 {
            mirror_next(&mut watch, &mut mirror).await;
        }
        let (before, model_before) = (client.range(all_keys()).await.unwrap(), model.clone());

        assert_eq!(watch.header().member_id, leaders[0]);
        cluster.member(victim).kill();
        for shard in 0..SHARDS {
            with_timeout(until_direct(client.shard(shard))).await;
        }
        change_and_compare(&client, &mut model, &mut random).await;
        assert_eq!(client.lease_keep_alive(lease).await.unwrap().ttl_s, 600);
        assert_eq!(client.lease_keys(lease).await.unwrap().keys.len(), 5);
        client.lease_revoke(lease).await.unwrap();
        for _ in 0..40 {
            mirror_next(&mut watch, &mut mirror).await;
        }

        // Another client continues from the text of the cursor.
        let client = ShardedClient::connect(options).await.unwrap();
        let cursor = watch.cursor().to_string().parse().unwrap();
        let mut watch = client.watch_after(request, &cursor).await.unwrap();
        let now = client.range(all_keys()).await.unwrap();
        while *watch.cursor() != now.cursor {
            mirror_next(&mut watch, &mut mirror).await;
        }
        assert_eq!(mirror, model);
        assert!(now.kvs.iter().map(|kv| kv.key).eq(model.keys()));

        let again = client.range_at(all_keys(), &before.cursor).await.unwrap();
        assert_eq!((&again.kvs, again.kvs.len()), (&before.kvs, model_before.len() + 5));
        client.compact(&now.cursor).await.unwrap();
        let compacted = client.range_at(all_keys(), &before.cursor).await.unwrap_err();
        assert_eq!(compacted.to_string(), api::status::COMPACTED.message);
    });
}

/// With two shards, both leases are in exactly one shard, so counting cannot distinguish them.
#[test]
fn a_lease_of_one_shard_is_alive_and_one_that_a_shard_has_lost_is_not() {
    let _guard = run_in_pairs();
    let cluster = Cluster::start(&corestone(), 1, &[]);
    let options = Options { request_timeout: TIMEOUT, ..Options::new(endpoints(&cluster)) };
    block_on(async {
        let settings = KeyspaceOptions { shards: 2, ..KeyspaceOptions::default() };
        let default = Client::connect_with(options.clone()).await.unwrap();
        default.keyspace_create("jobs", settings).await.unwrap();
        let options = options.in_keyspace("jobs");
        let holder = ShardedClient::connect(options.clone()).await.unwrap();
        let other = ShardedClient::connect(options).await.unwrap();
        let is_alive = async |id| {
            let left_s = other.lease_time_to_live(id).await.unwrap().ttl_s;
            [0 <= left_s, 0 < other.lease_keep_alive(id).await.unwrap().ttl_s]
        };
        for shard in 0..2 {
            let local = holder.shard(shard).lease_grant(600).await.unwrap().id;
            let everywhere = holder.lease_grant(600).await.unwrap().id;
            assert_eq!(is_alive(everywhere).await, [true; 2]);
            holder.shard(1 - shard).lease_revoke(everywhere).await.unwrap();
            assert_eq!(is_alive(everywhere).await, [false; 2]);
            assert_eq!(is_alive(local).await, [true; 2]);
            other.lease_revoke(local).await.unwrap();
            assert_eq!(is_alive(local).await, [false; 2]);
        }
    });
}

/// Waits until a shard's requests go straight to its leader, and returns the leader.
async fn until_direct(shard: &Client) -> u64 {
    loop {
        // A linearizable read waits for a leader.
        shard.range(RangeRequest { count_only: true, ..all_keys() }).await.unwrap();
        let status = shard.status().await.unwrap();
        if status.leader == status.header.member_id {
            return status.leader;
        }
    }
}

#[test]
fn ctl_administers_every_shard() {
    let _guard = run_in_pairs();
    let cluster = Cluster::start(&corestone(), 1, &["--bcrypt-cost=4"]);
    let run = |line: &str| {
        let mut command = ctl(&cluster.members()[0]).command(line.split(' '));
        Outcome::of(command.env("CORESTONE_KEYSPACE", "jobs"), "")
    };
    let prints = |line: &str| run(line).result().expect(line);
    let fails = |line: &str, text: &str| drop(run(line).fails_with(text));
    fails("get a", "no keyspace has this name");
    let flags = "--shards=3 --quota-backend-bytes=50000000 --auto-compaction-retention=90m";
    assert_eq!(prints(&format!("keyspace create jobs {flags}")), "Keyspace jobs created\n");
    assert!(prints("keyspace list").contains("jobs, 3, 50 MB, 1h30m0s, at run time, off\n"));
    assert_eq!(prints("endpoint status --cluster").lines().count(), 3);
    assert!(prints("endpoint health").contains("is healthy"));
    assert!(prints("lock job -- printenv ETCD_LOCK_KEY").starts_with("{job}/"));
    assert_eq!(prints("alarm list"), "");
    prints("defrag");

    // A change that reached only one shard is noticed, and is finished by repeating it.
    prints("user add root:secret --keyspace=jobs/0");
    fails("user list", "shard 1: its response differs");
    prints("user add root:secret");
    fails("user add root:secret", "user name already exists");
    prints("role add half --keyspace=jobs/2");
    fails("role get half", "shard 2: its response differs");
    prints("role delete half");
    fails("role get half", "role name not found");
    prints("auth enable");
    for shard in 0..3 {
        fails(&format!("get a z --keyspace=jobs/{shard}"), "user name is empty");
    }
    for key in ["c", "a", "d", "b"] {
        prints(&format!("put {key} 1 --user=root:secret"));
    }
    assert_eq!(prints("get a d --user=root:secret"), "a\n1\nb\n1\nc\n1\n");
    assert_eq!(prints("get a z --keyspace=default"), "");

    fails("keyspace drop jobs", "--yes");
    assert_eq!(prints("keyspace drop jobs --yes"), "Keyspace jobs dropped\n");
    assert!(!prints("keyspace list -w json").contains("jobs"));
}
