//! Takes a store with random contents from each number of shards to each other one.

use std::collections::{BTreeMap, BTreeSet};

use api::{PutRequest, RangeRequest};
use corestone_client::ShardedClient;
use kit::process::Release;
use kit::random::{Random, chance, for_this_run};
use kit::runtime::block_on_within;
use kit::tool::Tool;

use super::{Site, keys};
use crate::{TIMEOUT, run_in_pairs};

/// Each number is followed by each, once. At first there are fewer keys than shards.
const SHARDS: [u16; 26] =
    [8, 3, 1, 1, 2, 1, 3, 2, 2, 3, 3, 4, 1, 4, 2, 4, 3, 8, 1, 8, 2, 8, 4, 4, 8, 8];

/// The leases that were granted.
#[derive(Default)]
struct Leases {
    ttls: BTreeMap<i64, i64>,
    local: BTreeSet<i64>,
}

#[test]
fn a_random_store_keeps_everything_between_any_numbers_of_shards() {
    let (_guard, mut site) = (run_in_pairs(), Site::start());
    let (mut random, mut leases) = (for_this_run("resharding"), Leases::default());
    let released = Release::last().binary().map(|program| Tool {
        words: [&[program.display().to_string()], &site.root.words[1..]].concat(),
    });
    site.create("store", SHARDS[0]);
    site.protect_cluster();
    for (step, shards) in SHARDS[1..].iter().enumerate() {
        block_on_within(4 * TIMEOUT, async {
            let old = site.connect("store", "root", "secret").await;
            let session = old.session(600).await.unwrap();
            leases.ttls.insert(session.lease_id(), 600);
            let guard = session.lock("{t}lock").await.unwrap();
            let appended = old.append("{t}log/", "").await.unwrap().body;
            let newest = write(&old, step, &mut random, &mut leases).await;
            let (before, expected) =
                (revisions(&old).await, keys(&site.root.with("--keyspace=store")));

            let is_exact = chance(&mut random, 50);
            replace(&site, step, *shards, is_exact);
            if step % 8 == 0 {
                site.member.kill();
                site.member.restart();
            }
            let new = site.connect("store", "root", "secret").await;
            assert_eq!(new.shard_count(), *shards);
            assert_eq!(keys(&site.root.with("--keyspace=store")), expected, "step {step}");
            check_revisions(&new, &before, is_exact).await;
            check_leases(&new, &leases).await;
            check_access(&site.connect("store", "ann", "own").await).await;
            for (ctl, id) in released.iter().flat_map(|ctl| newest.map(|id| (ctl, id))) {
                let renewed = ctl.ok(&format!("--keyspace=store lease keep-alive --once {id:x}"));
                assert!(renewed.contains(&format!("TTL({})", leases.ttls[&id])), "{renewed}");
            }
            assert!(appended < new.append("{t}log/", "").await.unwrap().body);
            assert!(new.fenced(&guard).put("a/0", "stale").await.unwrap_err().is_fenced());
            new.lease_revoke(session.lease_id()).await.unwrap();
            leases.ttls.remove(&session.lease_id());
            let successor = new.session(600).await.unwrap();
            let next = successor.lock("{t}lock").await.unwrap();
            assert!(guard.fencing_token() < next.fencing_token());
            new.fenced(&next).put("a/0", "current").await.unwrap();
            successor.close().await.unwrap();
        });
    }
}

/// Ends with a deletion. Returns an ordinary lease, and a local one.
async fn write(
    client: &ShardedClient,
    step: usize,
    random: &mut Random,
    leases: &mut Leases,
) -> [i64; 2] {
    let ttl_s = 1_000 + step as i64;
    let ordinary = client.lease_grant(ttl_s).await.unwrap().id;
    let first = format!("b/{}", random.below(40));
    let own = client.put_with_ttl(&first, "", 2 * ttl_s).await.unwrap().id;
    leases.ttls.extend([(ordinary, ttl_s), (own, 2 * ttl_s)]);
    leases.local.insert(own);
    for _ in 0..random.below(4 * step as u64 + 1) {
        let (key, value) = (format!("b/{}", random.below(40)), vec![7; 1 << random.below(14)]);
        let lease = match random.below(4) {
            0 => ordinary,
            1 if client.shard_of(&key) == client.shard_of(&first) => own,
            _ => 0,
        };
        let put = PutRequest { key: key.as_bytes(), value: &value, lease, ..PutRequest::default() };
        client.put_with(put).await.unwrap();
    }
    client.put("{t}deleted", "").await.unwrap();
    client.delete("{t}deleted").await.unwrap();
    [ordinary, own]
}

fn replace(site: &Site, step: usize, shards: u16, is_exact: bool) {
    let backup = site.save("store", &step.to_string());
    site.root.ok("keyspace drop store --yes");
    let flag = if is_exact { " --bump-revision=0" } else { "" };
    site.root.ok(&format!("keyspace restore store {backup} --shards={shards}{flag}"));
}

fn everything_at(revision: i64) -> RangeRequest<'static> {
    RangeRequest { key: &[0], range_end: &[0], revision, count_only: true, ..Default::default() }
}

async fn revisions(client: &ShardedClient) -> Vec<i64> {
    let mut all = Vec::new();
    for shard in 0..client.shard_count() {
        all.push(client.shard(shard).range(everything_at(0)).await.unwrap().header.revision);
    }
    all
}

async fn check_revisions(client: &ShardedClient, before: &[i64], is_exact: bool) {
    let (after, highest) = (revisions(client).await, *before.iter().max().unwrap());
    for (shard, revision) in after.iter().enumerate() {
        let exact = if after.len() == before.len() { before[shard] } else { highest };
        assert!(
            if is_exact { exact == *revision } else { highest < *revision },
            "{before:?} {after:?}"
        );
        let earlier = client.shard(shard as u16).range(everything_at(revision - 1)).await;
        assert!(earlier.unwrap_err().to_string().contains("compacted"));
    }
}

async fn check_leases(client: &ShardedClient, leases: &Leases) {
    let mut copies = BTreeMap::<i64, u16>::new();
    for shard in 0..client.shard_count() {
        for id in client.shard(shard).leases().await.unwrap().body {
            *copies.entry(id).or_default() += 1;
        }
    }
    assert!(copies.keys().eq(leases.ttls.keys()));
    for (id, ttl_s) in &leases.ttls {
        assert_eq!(client.lease_keep_alive(*id).await.unwrap().ttl_s, *ttl_s);
        let is_single = copies[id] == 1 && leases.local.contains(id);
        assert!(is_single || copies[id] == client.shard_count(), "{id:x}: {copies:x?}");
    }
    let all = client.range(RangeRequest { count_only: false, ..everything_at(0) }).await.unwrap();
    for kv in all.kvs.iter().filter(|kv| kv.lease != 0) {
        let lease = client.shard(client.shard_of(kv.key)).lease_time_to_live(kv.lease).await;
        assert!(0 < lease.unwrap().ttl_s);
    }
}

async fn check_access(ann: &ShardedClient) {
    for shard in (0..ann.shard_count()).map(|shard| ann.shard(shard)) {
        shard
            .range(RangeRequest { key: b"a/", range_end: b"a0", ..everything_at(0) })
            .await
            .unwrap();
        let refusal = shard.range(everything_at(0)).await.unwrap_err();
        assert!(refusal.to_string().contains("permission denied"), "{refusal}");
    }
}
