//! A client repeats a write until it has a result, and the write is applied once.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::random::Random;
use corestone_client::{
    Client, Compare, Error, Options, PutRequest, RangeRequest, ShardedClient, Txn,
};
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use kit::wait::TIMEOUT;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::history::{restore, save};
use crate::support::{
    KEY, connect, create, enable_auth, options, patient, run, run_within, start, until, user,
};
use crate::trio::Trio;

/// Runs a write whose response is lost once `is_applied`.
async fn losing<T>(
    relay: &Relay,
    write: impl Future<Output = T>,
    is_applied: impl AsyncFnMut() -> bool,
) -> T {
    relay.with(|it| it.held = [0, ALL]);
    let breaking = async {
        until(is_applied).await;
        relay.reset();
    };
    tokio::join!(write, breaking).0
}

async fn version_of(client: &Client, key: &str) -> i64 {
    client.get(key).await.unwrap().kvs.first().map_or(0, |kv| kv.version)
}

#[test]
fn every_kind_of_write_gets_its_first_result() {
    run(async {
        let audit_log = tempfile::NamedTempFile::new().unwrap();
        let mut member = start(&[&format!("--audit-log={}", audit_log.path().display())]);
        let (relay, direct) =
            (Relay::to(&binary_endpoint(&member)), connect(options([&member])).await);
        let client = connect(patient([relay.address.clone()])).await;
        let has_version = async |version| version_of(&direct, KEY).await == version;
        let leases = async || direct.leases().await.unwrap().body;

        let create = Txn::new().when(Compare::version(KEY).equal(0)).then_put(KEY, "a");
        assert!(
            losing(&relay, client.txn(&create), async || has_version(1).await)
                .await
                .unwrap()
                .succeeded
        );
        let put = PutRequest { key: KEY.as_bytes(), prev_kv: true, ..PutRequest::default() };
        let replaced =
            losing(&relay, client.put_with(put), async || has_version(2).await).await.unwrap();
        assert_eq!(
            (replaced.header.revision, replaced.prev_kv.first().unwrap().value),
            (3, &b"a"[..])
        );

        let pipelined = async {
            let put =
                |client: Client| async move { client.put(KEY, "").await.unwrap().header.revision };
            let mut revisions =
                JoinSet::from_iter((0..100).map(|_| put(client.clone()))).join_all().await;
            revisions.sort_unstable();
            assert_eq!(revisions, Vec::from_iter(4..104));
        };
        losing(&relay, pipelined, async || has_version(102).await).await;
        assert!(has_version(102).await);
        assert_eq!(
            losing(&relay, client.delete(KEY), async || has_version(0).await)
                .await
                .unwrap()
                .deleted,
            1
        );

        let lease = losing(&relay, client.lease_grant(60), async || !leases().await.is_empty())
            .await
            .unwrap();
        assert_eq!(leases().await, [lease.id]);
        losing(&relay, client.lease_revoke(lease.id), async || leases().await.is_empty())
            .await
            .unwrap();

        member.terminate();
        let lines = std::fs::read_to_string(audit_log.path()).unwrap();
        let copies = lines.lines().filter(|line| line.contains(r#""copy":true"#)).count();
        assert_eq!((lines.lines().count(), copies), (210, 105));
    });
}

#[test]
fn a_computed_put_gets_its_first_result() {
    run(async {
        let member = start(&[]);
        let (relay, direct) =
            (Relay::to(&binary_endpoint(&member)), connect(options([&member])).await);
        let client = connect(patient([relay.address.clone()])).await;
        let revision = async || direct.get(KEY).await.unwrap().header.revision;
        let sum = losing(&relay, client.add_within("n", 1, 0..=1), async || revision().await == 2);
        assert_eq!(sum.await.unwrap().body, 1);
        let key = losing(&relay, client.append("q/", ""), async || revision().await == 3);
        assert_eq!(version_of(&direct, str::from_utf8(&key.await.unwrap()).unwrap()).await, 1);
        let put = client.put_with_ttl_if_absent(KEY, "", 600);
        let lease =
            losing(&relay, put, async || revision().await == 4).await.unwrap().body.unwrap();
        assert_eq!((direct.leases().await.unwrap().body, revision().await), (vec![lease.id], 4));
    });
}

#[test]
fn ctl_repeats_a_write() {
    run(async {
        let mut trio = Trio::start().await;
        let client = connect(trio.options(0)).await;
        let [leader, follower, other] = trio.roles(&client).await;
        // The follower takes the write, but cannot pass it on.
        trio.members[leader].pause();
        trio.members[other].pause();
        let relay = Relay::to(&binary_endpoint(&trio.members[follower]));
        let endpoints = format!("{},{}", relay.address, binary_endpoint(&trio.members[other]));
        let ctl = Tool::plain_ctl(&endpoints);
        let value = "v".repeat(10_000);
        let mut put = ctl.command(["--command-timeout=50s", "put", KEY, &value]).spawn().unwrap();
        until(async || value.len() < relay.with(|it| it.received_bytes[0])).await;
        relay.reset();
        trio.members[other].resume();
        trio.members[leader].kill();
        assert!(put.wait().unwrap().success());
        assert_eq!(version_of(&client, KEY).await, 1);
    });
}

#[test]
fn a_write_is_not_repeated_as_another_user() {
    run(async {
        let member = start(&[]);
        enable_auth(&Tool::ctl(&member));
        let relay = Relay::to(&binary_endpoint(&member));
        let direct = connect(Options { credentials: user("bob"), ..options([&member]) }).await;
        let client =
            connect(Options { credentials: user("ann"), ..patient([relay.address.clone()]) }).await;
        let changes_user = async || {
            let is_applied = version_of(&direct, KEY).await == 1;
            is_applied.then(|| client.set_credentials(user("root"))).is_some()
        };
        assert_eq!(
            losing(&relay, client.put(KEY, ""), changes_user).await,
            Err(Error::Disconnected)
        );
        assert_eq!(client.put(KEY, "").await.unwrap().header.revision, 3);
    });
}

#[test]
fn a_write_that_a_backup_holds_is_not_repeated_in_the_restored_cluster() {
    run(async {
        let mut member = start(&[]);
        let (relay, direct) =
            (Relay::to(&binary_endpoint(&member)), connect(options([&member])).await);
        let keep_alive_interval = TIMEOUT;
        let client =
            connect(Options { keep_alive_interval, ..patient([relay.address.clone()]) }).await;
        let restores = async || {
            until(async || version_of(&direct, KEY).await == 1).await;
            save(&member, "default");
            restore(&mut member, "etcd-cluster");
            true
        };
        assert!(
            losing(&relay, client.put(KEY, ""), restores).await.unwrap_err().is_outcome_unknown()
        );
        assert_eq!(version_of(&client, KEY).await, 1);
        assert_eq!(client.put(KEY, "").await.unwrap().header.revision, 3);
    });
}

#[test]
fn a_thousand_clients_of_a_large_member_write_through_its_restart() {
    run_within(3 * TIMEOUT, async {
        let mut member = start(&["--cores=64"]);
        create(&member, "wide", 64).await;
        let options = Options {
            request_timeout: 2 * TIMEOUT,
            backoff_max: Duration::from_secs(2),
            ..options([&member])
        };
        let (load, mut writers) = (Load::new(100_000), JoinSet::new());
        let mut clients = Vec::new();
        for key in (0..1_000).map(|number| format!("key/{number}")) {
            let shard = format!("wide/{}", api::keyspace::shard_of(key.as_bytes(), 64));
            clients.push((
                Client::connect_scoped(options.clone().in_keyspace(&shard)).await.unwrap(),
                key,
            ));
        }
        for (client, key) in clients {
            writers.spawn(write(client, key, Arc::clone(&load)));
        }
        until(async || 3_000 < load.done.load(Relaxed)).await;
        member.kill();
        load.allowed.close();
        member.restart();
        assert_eq!(writers.join_all().await, vec![Ok(()); 1_000]);
    });
}

#[test]
fn only_the_first_login_in_each_shard_costs_a_hash() {
    run(async {
        let mut member = start(&["--bcrypt-cost=11"]);
        Tool::ctl(&member).ok("user add root:secret");
        Tool::ctl(&member).ok("auth enable");
        Tool::ctl(&member).ok("keyspace create jobs --shards=3 --user=root:secret");
        let ticks_of = |member: &kit::process::Member| -> u64 {
            let stat =
                std::fs::read_to_string(format!("/proc/{}/stat", member.process_id())).unwrap();
            stat.split(' ').skip(13).take(2).map(|field| field.parse::<u64>().unwrap()).sum()
        };
        let (before, options) =
            (ticks_of(&member), Options { credentials: user("root"), ..options([&member]) });
        let client = ShardedClient::connect(options.in_keyspace("jobs")).await.unwrap();
        let everything = RangeRequest { range_end: b"\0", ..RangeRequest::default() };
        client.range(everything).await.unwrap();
        let first = ticks_of(&member) - before;
        member.kill();
        member.restart();
        let before = ticks_of(&member);
        client.range(everything).await.unwrap();
        let again = ticks_of(&member) - before;
        assert!(3 * again < first, "{again} ticks after {first}");
    });
}

/// The writers' common state. Their writes are rationed, or each restart would replay a longer log.
struct Load {
    allowed: Semaphore,
    done: AtomicU64,
}

impl Load {
    fn new(allowed: usize) -> Arc<Load> {
        Arc::new(Load { allowed: Semaphore::new(allowed), done: AtomicU64::new(0) })
    }
}

/// Raises a key's version until the semaphore is closed, and checks each response.
async fn write(client: Client, key: String, load: Arc<Load>) -> Result<(), Error> {
    let mut version = 0;
    while let Ok(permit) = load.allowed.acquire().await {
        permit.forget();
        let response = client.txn(&Txn::new().then_get(&key).then_put(&key, "")).await?;
        let api::ResponseOp::Range(before) = &response.responses[0] else { panic!("{response:?}") };
        assert_eq!(before.kvs.first().map_or(0, |kv| kv.version), version, "{key}");
        version += 1;
        load.done.fetch_add(1, Relaxed);
    }
    assert_eq!(version_of(&client, &key).await, version, "{key}");
    Ok(())
}

/// Half of the writers have a password, and the others a sharded keyspace. `CORESTONE_TEST_FAULTS` sets the length.
#[test]
fn writes_apply_exactly_once_through_kills_freezes_and_resets() {
    const WRITERS: u64 = 256;
    const ROUND: u64 = 3 * WRITERS;
    let faults = std::env::var("CORESTONE_TEST_FAULTS").map_or(6, |it| it.parse().unwrap());
    run_within(TIMEOUT * (1 + faults / 3), async {
        let (mut trio, mut random) = (Trio::start().await, Random::new(faults.into()));
        create(&trio.members[0], "jobs", 2).await;
        enable_auth(&Tool::ctl(&trio.members[0]));
        Tool::ctl(&trio.members[0]).ok("--user=root:secret keyspace update jobs --open");
        let relays = trio.members.each_ref().map(|it| Relay::to(&binary_endpoint(it)));
        let anonymous = patient(relays.iter().map(|it| it.address.clone()));
        let (load, mut writers) = (Load::new(0), JoinSet::new());
        for number in 0..4 {
            let plain =
                Client::connect_with(Options { credentials: user("ann"), ..anonymous.clone() })
                    .await
                    .unwrap();
            let sharded =
                ShardedClient::connect(anonymous.clone().in_keyspace("jobs")).await.unwrap();
            for key in (0..WRITERS / 8).map(|writer| format!("key/{number}/{writer}")) {
                for client in [&plain, sharded.shard(sharded.shard_of(&key))] {
                    writers.spawn(write(client.clone(), key.clone(), Arc::clone(&load)));
                }
            }
        }
        let operator = connect(Options { credentials: user("root"), ..trio.options(0) }).await;
        for fault in 0..faults {
            let total = u64::from(fault) * ROUND;
            let mut until_done = async |goal| {
                let has_failed = |ended| panic!("{ended:?}");
                until(async || {
                    goal <= load.done.load(Relaxed)
                        || writers.try_join_next().is_some_and(has_failed)
                })
                .await;
            };
            until_done(total).await;
            let leader = operator.status().await.unwrap().leader;
            let leader = trio.ids.iter().position(|id| *id == leader).filter(|_| fault % 2 == 0);
            let number = leader.unwrap_or(random.below(3) as usize);
            load.allowed.add_permits(ROUND as usize);
            until_done(total + 1).await;
            let member = &mut trio.members[number];
            match fault % 3 {
                0 => {
                    member.kill();
                    operator.put(KEY, "").await.unwrap();
                    member.restart();
                }
                1 => {
                    member.pause();
                    sleep(Duration::from_millis(random.below(3_000))).await;
                    member.resume();
                }
                _ => [&relays[number], &trio.relays[number]].into_iter().for_each(Relay::reset),
            }
        }
        load.allowed.close();
        assert_eq!(writers.join_all().await, vec![Ok(()); WRITERS as usize]);
        println!(
            "{faults} faults: {} writes, each applied once, and no error",
            load.done.load(Relaxed)
        );
    });
}
