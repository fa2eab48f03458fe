//! A fence keeps out every earlier holder of its lock, however its writes are delayed and whatever a restore
//! brings back.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::keyspace::shard_of;
use api::random::Random;
use corestone_client::{
    Error, ExtendedOp, ExtendedTxn, Fenced, LockGuard, Options, RangeRequest, ShardedClient, Txn,
    prefix_end,
};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use kit::wait::TIMEOUT;
use tokio::sync::{RwLock, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::history::{restore_with, save};
use crate::support::{create, options, patient, run, run_within, start, until};

const SEEDS: Range<u64> = 0..2;
const SHARDS: u16 = 8;
const HOLDERS: usize = 3;
const FAULTS: usize = 30;
const LOCK: &str = "leader";

/// A prefix in each shard.
fn prefixes() -> Vec<String> {
    let all = || (0..).map(|number| format!("{{{number}}}/"));
    let of_shard = |shard| all().find(|it| shard_of(it.as_bytes(), SHARDS) == shard).unwrap();
    (0..SHARDS).map(of_shard).collect()
}

async fn connect_to(options: Options, keyspace: &str) -> ShardedClient {
    options.in_keyspace(keyspace).in_order().connect_sharded().await.unwrap()
}

/// The latest holder that has got the lock.
#[derive(Clone, Copy, Default)]
struct Tenure {
    holder: usize,
    token: i64,
    lease: i64,
    calls: u64,
}

#[derive(Default)]
struct Record {
    /// The shard, the revision and the token of each fenced read.
    reads: Vec<(usize, i64, i64)>,
    refusals: usize,
}

struct Holder {
    number: usize,
    client: ShardedClient,
    /// It is frozen while another task has this.
    running: Arc<RwLock<()>>,
    tenure: watch::Sender<Tenure>,
    record: Arc<Mutex<Record>>,
}

impl Holder {
    async fn run(self, mut random: Random) {
        loop {
            // A session that was partitioned may end before it has the lock.
            let Ok(session) = self.client.session(2).await else { continue };
            let Ok(guard) = session.lock(LOCK).await else { continue };
            let (token, lease) = (guard.fencing_token(), session.lease_id());
            let tenure = Tenure { holder: self.number, token, lease, calls: 0 };
            self.tenure.send_modify(|it| *it = if it.token < token { tenure } else { *it });
            // It never looks at its guard, and goes on until each shard has refused it. No later holder
            // may have used a shard, so its late writes are limited.
            let (fenced, mut open) =
                (self.client.fenced(&guard), Vec::from_iter(prefixes().into_iter().enumerate()));
            let mut late_writes = 0;
            while !open.is_empty() && late_writes < 3 * SHARDS {
                drop(self.running.read().await);
                let slot = random.below(open.len() as u64) as usize;
                let has_lost = token < self.tenure.borrow().token;
                late_writes += u16::from(has_lost);
                let is_read = !has_lost && random.below(3) == 0;
                match self.call(&fenced, &open[slot], token, is_read).await {
                    Ok(()) => {
                        self.tenure.send_modify(|it| it.calls += u64::from(it.token == token))
                    }
                    Err(error) => {
                        assert!(error.is_fenced(), "{error}");
                        self.record.lock().unwrap().refusals += 1;
                        open.swap_remove(slot);
                    }
                }
            }
        }
    }

    async fn call(
        &self,
        fenced: &Fenced,
        (shard, prefix): &(usize, String),
        token: i64,
        is_read: bool,
    ) -> Result<(), Error> {
        if is_read {
            let revision = fenced.get(prefix).await?.header.revision;
            self.record.lock().unwrap().reads.push((*shard, revision, token));
            return Ok(());
        }
        let value = token.to_string();
        fenced
            .extended_txn(&ExtendedTxn::new().then(ExtendedOp::append(prefix, &value, 0)))
            .await
            .map(drop)
    }
}

async fn run_seed(seed: u64) {
    let member = start(&[]);
    create(&member, "wide", SHARDS).await;
    let (direct, mut random) = (connect_to(options([&member]), "wide").await, Random::new(seed));
    let (tenure, record) = (watch::Sender::<Tenure>::default(), Arc::<Mutex<Record>>::default());
    let (mut holders, mut tasks) = (Vec::new(), JoinSet::new());
    for number in 0..HOLDERS {
        let (relay, running) = (Relay::to(&binary_endpoint(&member)), Arc::<RwLock<()>>::default());
        let client = connect_to(patient([relay.address.clone()]), "wide").await;
        let (tenure, record) = (tenure.clone(), Arc::clone(&record));
        let holder = Holder { number, client, running: Arc::clone(&running), tenure, record };
        tasks.spawn(holder.run(Random::new(random.bits())));
        holders.push((relay, running));
    }
    let (mut tenures, mut last_token) = (tenure.subscribe(), 0);
    for fault in 0..FAULTS {
        let calls = random.below(24);
        let is_due = |it: &Tenure| last_token < it.token && calls <= it.calls;
        let victim = *tenures.wait_for(is_due).await.unwrap();
        // This spreads the faults over the steps that raise a fence.
        sleep(Duration::from_micros(random.below(3_000))).await;
        let ((relay, running), kind) = (&holders[victim.holder], random.below(3));
        relay.with(|it| it.held = [ALL, if kind == 0 { 0 } else { ALL }]);
        let frozen = if kind == 1 { Some(running.write().await) } else { None };
        // Only the first lease is left to expire, because that takes seconds.
        if 0 < fault {
            let _ = direct.lease_revoke(victim.lease).await;
        }
        let calls = random.below(24);
        tenures.wait_for(|it| victim.token < it.token && calls <= it.calls).await.unwrap();
        match kind {
            2 => relay.reset(),
            _ => relay.with(|it| it.held = [0, 0]),
        }
        drop(frozen);
        if random.below(8) == 0 {
            direct.remove_fences("").await.unwrap();
        }
        last_token = victim.token;
        assert!(tasks.try_join_next().is_none(), "a holder has failed");
    }
    tasks.shutdown().await;
    let record = std::mem::take(&mut *record.lock().unwrap());
    let mut count = 0;
    for (shard, prefix) in prefixes().iter().enumerate() {
        let (key, range_end) = (prefix.as_bytes(), &prefix_end(prefix.as_bytes()));
        let log =
            direct.range(RangeRequest { key, range_end, ..Default::default() }).await.unwrap();
        let token_of = |value| str::from_utf8(value).unwrap().parse::<i64>().unwrap();
        let writes = log.body.kvs.iter().map(|kv| (kv.mod_revision, false, token_of(kv.value)));
        let reads = record.reads.iter().filter(|it| it.0 == shard).map(|it| (it.1, true, it.2));
        let (mut calls, mut newest) = (Vec::from_iter(writes.chain(reads)), 0);
        calls.sort_unstable();
        for (revision, is_read, token) in calls {
            assert!(
                is_read || newest <= token,
                "seed {seed}: {token} passed {newest} at {revision} of {shard}"
            );
            newest = newest.max(token);
        }
        count += log.body.count;
    }
    println!(
        "seed {seed}: {count} writes, {} reads, {} refusals",
        record.reads.len(),
        record.refusals
    );
    assert!(FAULTS < record.refusals && FAULTS < record.reads.len() && FAULTS < count as usize);
}

#[test]
fn no_write_of_a_frozen_or_partitioned_holder_passes_a_fence() {
    let seeds = std::env::var("CORESTONE_TEST_SEEDS").map_or(SEEDS, |text| {
        let (first, end) = text.split_once("..").expect("CORESTONE_TEST_SEEDS is a range");
        first.parse().unwrap()..end.parse().unwrap()
    });
    assert!(!seeds.is_empty(), "CORESTONE_TEST_SEEDS does not include its end");
    seeds.for_each(|seed| run_within(2 * TIMEOUT, run_seed(seed)));
}

async fn lock(client: &ShardedClient) -> LockGuard {
    client.session(600).await.unwrap().lock(LOCK).await.unwrap()
}

/// The number of prefixes under which the holder can write.
async fn writable(client: &ShardedClient, holder: &LockGuard) -> usize {
    let (fenced, mut count) = (client.fenced(holder), 0);
    for key in prefixes() {
        match fenced.put(key, "").await {
            Ok(_) => count += 1,
            Err(error) => assert!(error.is_fenced(), "{error}"),
        }
    }
    count
}

async fn depose(client: &ShardedClient, holder: &LockGuard) {
    client.lease_revoke(holder.holder().kv().lease).await.unwrap();
}

#[test]
fn a_restore_with_an_older_shard_for_the_lock_admits_only_new_holders() {
    run(async {
        let (member, backups) = (start(&[]), tempfile::tempdir().unwrap());
        let (ctl, [older, newer]) =
            (Tool::ctl(&member), ["older", "newer"].map(|it| backups.path().join(it)));
        create(&member, "wide", SHARDS).await;
        let client = connect_to(options([&member]), "wide").await;
        let first = lock(&client).await;
        assert_eq!(writable(&client, &first).await, 8);
        ctl.ok(&format!("--keyspace=wide snapshot save {}", older.display()));
        depose(&client, &first).await;
        for _ in 0..20 {
            client.put(format!("{{{LOCK}}}-other"), "").await.unwrap();
        }
        let second = lock(&client).await;
        assert_eq!([writable(&client, &second).await, writable(&client, &first).await], [8, 0]);
        ctl.ok(&format!("--keyspace=wide snapshot save {}", newer.display()));

        let file = format!("shard-{}.db", shard_of(LOCK.as_bytes(), SHARDS));
        std::fs::copy(older.join(&file), newer.join(&file)).unwrap();
        std::fs::remove_file(newer.join("manifest.json")).unwrap();
        // At the exact revision, the lock's tokens go back, and the fences must hold without them.
        ctl.ok(&format!("keyspace restore copy {} --bump-revision=0", newer.display()));
        let copy = connect_to(options([&member]), "copy").await;
        let holds = copy.txn(&Txn::new().when(first.comparison())).await.unwrap().succeeded;
        assert!(holds, "the restore has brought back the first holder's key");
        assert_eq!([writable(&copy, &first).await, writable(&copy, &second).await], [0, 0]);
        depose(&copy, &first).await;
        let third = lock(&copy).await;
        assert!(third.fencing_token() < second.fencing_token());
        assert_eq!([writable(&copy, &third).await, writable(&copy, &second).await], [8, 0]);
    });
}

#[test]
fn a_restored_cluster_and_a_promoted_standby_admit_only_new_holders() {
    run(async {
        let mut source = start(&[]);
        let client = connect_to(options([&source]), "default").await;
        let first = lock(&client).await;
        assert_eq!(writable(&client, &first).await, 8);
        let standby = start(&[&format!("--follow={}", source.client_url())]);
        Tool::ctl(&standby).wait_for(&format!("ls {LOCK}"), LOCK);
        Tool::ctl(&standby).ok("follow promote --fence=false");
        save(&source, "default");
        admits_only_new_holders(&standby, &first).await;
        for flags in ["--initial-cluster-token=etcd-cluster", "--bump-revision=0"] {
            restore_with(&mut source, flags);
            admits_only_new_holders(&source, &first).await;
        }
    });
}

async fn admits_only_new_holders(member: &Member, copied: &LockGuard) {
    let client = connect_to(options([member]), "default").await;
    assert!(client.txn(&Txn::new().when(copied.comparison())).await.unwrap().succeeded);
    assert_eq!(writable(&client, copied).await, 0);
    depose(&client, copied).await;
    assert_eq!(writable(&client, &lock(&client).await).await, 8);
}

#[test]
fn a_fence_outlasts_deletions_and_a_crash_and_its_removal_admits_no_earlier_holder() {
    run(async {
        let mut member = start(&[]);
        create(&member, "wide", SHARDS).await;
        let (client, ctl) = (connect_to(options([&member]), "wide").await, Tool::ctl(&member));
        let (first, keys) = (lock(&client).await, prefixes());
        let earlier = client.fenced(&first);
        earlier.raise().await.unwrap();
        depose(&client, &first).await;
        let second = lock(&client).await;
        let later = client.fenced(&second);
        later.get(&keys[0]).await.unwrap();
        assert!(earlier.put(&keys[0], "").await.unwrap_err().is_fenced());
        earlier.put(&keys[1], "the later holder has not been here").await.unwrap();

        assert_eq!(client.remove_fences(format!("{{{LOCK}}}")).await.unwrap(), 8);
        assert!(earlier.put(&keys[1], "").await.unwrap_err().is_fenced());
        later.put(&keys[0], "").await.unwrap();

        ctl.ok("--keyspace=wide del --from-key !");
        member.kill();
        member.restart();
        until(async || client.get(&keys[0]).await.is_ok()).await;
        // Its key is gone, so only the stored fence can admit it.
        later.put(&keys[0], "").await.unwrap();
        assert!(earlier.put(&keys[0], "").await.unwrap_err().is_fenced());
    });
}
