//! A seeded test of the ordinary life of two queues, `a` and `b`, in a store that their backlog fills.
//!
//! The consumers of `a` pass each job on to `b`. Some jobs fail once and some always, consumers are stopped in
//! the middle of a job, and odd seeds kill the leader. A worker of the last release shares `b`. At the end, jobs
//! arrive one at a time while waiters are frozen.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corestone_client::{Client, ExtendedOp, Retries};
use kit::process::Release;
use kit::random::{Random, chance, fork, seeds_or};
use kit::tool::{Running, Tool, binary_endpoint};
use kit::wait::TIMEOUT;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::backlog::{COMPACTS, SMALL_STORE};
use crate::support::{connect, run_within, under, until};
use crate::trio::Trio;
use crate::waiters::{DELAY_MAX, await_line, freeze_waiters};

const JOBS: usize = 1_000;
const LATE_JOBS: usize = 8;
const CONSUMERS: usize = 4;
/// A job's value begins with its number, which the released worker prints.
const NUMBER_BYTES: usize = 6;

/// How many attempts at a job fail, of the two that it gets. The value has this after its number.
fn value_of(number: usize, failures: u8) -> Vec<u8> {
    [format!("{number:05}\n").as_bytes(), &[failures; 10_000]].concat()
}

fn number_in(text: &[u8]) -> usize {
    str::from_utf8(&text[..NUMBER_BYTES - 1]).unwrap().parse().unwrap()
}

async fn consume(client: Client, name: &'static str, mut random: Random, stops: Arc<AtomicBool>) {
    let retries = Retries::attempts(2).with_last_pause(Duration::from_secs(1));
    loop {
        let session = client.session(600).await.unwrap();
        let consumer = session.consumer(name, retries);
        loop {
            let job = consumer.take().await.unwrap();
            let value = job.kv().value.to_vec();
            if name == "a" && job.failures() < value[NUMBER_BYTES].into() {
                job.fail().await.unwrap();
                continue;
            }
            let counter = format!("done/{name}/{:05}", number_in(&value));
            let mut results = vec![ExtendedOp::add(&counter, 1)];
            results.extend((name == "a").then(|| ExtendedOp::append("b/jobs/", &value, 0)));
            // A stop counts as an attempt if it gets no response for 3 s, so jobs that fail are spared.
            if !(stops.load(Relaxed) && value[NUMBER_BYTES] == 0 && chance(&mut random, 3)) {
                job.finish_with(results).await.unwrap();
            } else if chance(&mut random, 50) {
                drop(timeout(Duration::ZERO, job.finish_with(results)).await);
                break session.close().await.unwrap();
            } else {
                break session.close().await.unwrap();
            }
        }
    }
}

/// The numbers of the jobs that the consumers of a queue have finished. Each must have been finished once.
async fn finished(client: &Client, name: &str) -> BTreeSet<usize> {
    let prefix = format!("done/{name}/");
    let counters = under(client, &prefix).await;
    assert!(counters.iter().all(|it| it.value == b"1"), "a job was finished twice");
    counters.iter().map(|it| number_in(&it.key[prefix.len()..])).collect()
}

async fn run_seed(seed: u64) {
    let mut random = Random::new(seed);
    let mut trio = Trio::start_with(&[SMALL_STORE[0], SMALL_STORE[1], COMPACTS]).await;
    let client = connect(trio.options(0)).await;
    let mut draw = || [2, 1, 1].get(random.below(200) as usize).copied().unwrap_or(0);
    let failures = Vec::from_iter((0..JOBS).map(|_| draw()));
    let add = async |number: usize| {
        let added = client.enqueue("a", value_of(number, failures[number])).await;
        added.inspect_err(|error| assert!(error.is_backlog(), "{error}")).is_ok()
    };
    let mut backlog = 0;
    while add(backlog).await {
        backlog += 1;
    }

    let (stops, mut consumers) = (Arc::new(AtomicBool::new(true)), JoinSet::new());
    for (number, name) in ["a"; CONSUMERS].into_iter().chain(["b"]).enumerate() {
        let client = connect(trio.options(number)).await;
        consumers.spawn(consume(client, name, fork(&mut random), Arc::clone(&stops)));
    }
    let [leader, follower, _] = trio.roles(&client).await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let _released = Release::last().binary().map(|binary| {
        let script = format!("head -c {NUMBER_BYTES} >>{}", log.path().display());
        let mut command = std::process::Command::new(binary);
        command.args(["ctl", "--endpoints", &binary_endpoint(&trio.members[follower])]);
        Running::start(command.args(["queue", "work", "b", "--", "sh", "-c", &script]))
    });
    let scenario = async {
        for number in backlog..JOBS {
            until(async || add(number).await).await;
            if seed % 2 == 1 && number == backlog + 50 {
                trio.members[leader].kill();
                trio.members[leader].restart();
            }
        }
        until(async || under(&client, "a/jobs/").await.is_empty()).await;
        stops.store(false, Relaxed);

        await_line(&client, "a", CONSUMERS).await;
        let _frozen =
            freeze_waiters(&trio.members[follower], "a", 1 + random.below(30) as usize).await;
        for number in JOBS..JOBS + LATE_JOBS {
            client.enqueue("a", value_of(number, 0)).await.unwrap();
            let is_taken = async || under(&client, "a/jobs/").await.is_empty();
            timeout(DELAY_MAX, until(is_taken)).await.expect("an idle consumer takes the job");
        }
        await_line(&client, "a", CONSUMERS).await;
        until(async || under(&client, "b/jobs/").await.is_empty()).await;
    };
    tokio::select! {
        () = scenario => {}
        ended = consumers.join_next() => panic!("a consumer has ended: {ended:?}"),
    }

    let (bad, good): (BTreeSet<_>, _) =
        (0..JOBS + LATE_JOBS).partition(|number| failures.get(*number) == Some(&2));
    let mut set_aside =
        Vec::from_iter(under(&client, "a/failed/jobs/").await.iter().map(|it| number_in(it.value)));
    set_aside.sort_unstable();
    assert_eq!(set_aside, Vec::from_iter(bad));
    assert_eq!(finished(&client, "a").await, good);
    let printed = std::fs::read(log.path()).unwrap();
    let mut in_b = finished(&client, "b").await;
    in_b.extend(printed.chunks(NUMBER_BYTES).map(number_in));
    assert_eq!(in_b, good);
    assert!(under(&client, "a/attempts/").await.is_empty());
    assert_eq!(Tool::ctl(&trio.members[follower]).ok("alarm list"), "");
}

#[test]
fn every_job_of_a_pipeline_is_finished_or_set_aside_once() {
    for seed in seeds_or(0..2) {
        println!("seed {seed}");
        run_within(4 * TIMEOUT, run_seed(seed));
    }
}
