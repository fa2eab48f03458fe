//! Tests that gRPC writes survive when the member is killed while they are in progress. After a
//! restart, every acknowledged transaction must be present exactly once, and an unacknowledged one
//! must be either complete or absent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kit::fields::{list, number, text};
use kit::grpc::Client;
use kit::process::{Member, Program};
use kit::runtime::{block_on, with_timeout};

/// Runs several rounds of concurrent writes, each ended by a kill and a restart.
pub fn kill_under_load(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut acknowledged = vec![0; WRITERS];
    let mut revision = 1;
    for round in 0..ROUNDS {
        let url = member.client_url();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (progress, acknowledgements) = std::sync::mpsc::channel();
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (url, is_stopped) = (url.clone(), is_stopped.clone());
                let (first, progress) = (acknowledged[writer] + 1, progress.clone());
                std::thread::spawn(move || write(writer, first, &url, &is_stopped, &progress))
            })
            .collect();
        // Kill after a different number of writes in each round.
        for _ in 0..WRITES_BEFORE_KILL + 37 * round {
            acknowledgements.recv().unwrap();
        }
        member.kill();
        is_stopped.store(true, Ordering::Relaxed);
        let ends: Vec<(i64, i64)> = writers.into_iter().map(|one| one.join().unwrap()).collect();
        member.restart();
        for (writer, (number, at_revision)) in ends.into_iter().enumerate() {
            acknowledged[writer] = acknowledged[writer].max(number);
            revision = revision.max(at_revision);
        }
        revision = block_on(verify(&member.client_url(), &mut acknowledged, revision));
    }
}

/// Writes the numbers from `first` on until the member dies. Each transaction updates one key,
/// creates another, and adds padding. Returns the last acknowledged number and its revision.
fn write(
    writer: usize,
    first: i64,
    url: &str,
    is_stopped: &AtomicBool,
    progress: &std::sync::mpsc::Sender<()>,
) -> (i64, i64) {
    block_on(async {
        let client = Client::connect(url).await;
        let padding = "x".repeat(PADDING_BYTES);
        let mut last = (first - 1, 0);
        for number in first.. {
            let txn = format!(
                r#"success {{ request_put {{ key: "last/{writer}" value: "{number}" }} }}
                   success {{ request_put {{ key: "all/{writer}/{number:06}" value: "{number}" }} }}
                   success {{ request_put {{ key: "pad/{writer}" value: "{padding}" }} }}"#
            );
            match with_timeout(client.rpc("KV.Txn", &txn)).await {
                Ok(response) => last = (number, self::number(&response, "header.revision")),
                // The member was killed. This write may or may not have been applied.
                Err(_) => break,
            }
            if progress.send(()).is_err() || is_stopped.load(Ordering::Relaxed) {
                break;
            }
        }
        last
    })
}

/// Checks that each writer's keys run from 1 to n without gaps, that n covers every acknowledged
/// write, and that no transaction was applied in part. Raises `acknowledged` to n.
async fn verify(url: &str, acknowledged: &mut [i64], revision: i64) -> i64 {
    let client = Client::connect(url).await;
    let mut newest = 0;
    for (writer, acknowledged) in acknowledged.iter_mut().enumerate() {
        let last = client.rpc("KV.Range", &format!(r#"key: "last/{writer}""#)).await.unwrap();
        let all = format!(r#"key: "all/{writer}/" range_end: "all/{writer}0""#);
        let all = client.rpc("KV.Range", &all).await.unwrap();
        let last = &list(&last, "kvs")[0];
        let last_number: i64 = text(last, "value").parse().unwrap();
        assert!(*acknowledged <= last_number, "writer {writer} lost {acknowledged}");
        assert!(last_number <= *acknowledged + 1, "writer {writer} has a write that it never sent");
        let kvs = list(&all, "kvs");
        assert_eq!(kvs.len(), usize::try_from(last_number).unwrap(), "writer {writer}");
        for (index, kv) in kvs.iter().enumerate() {
            assert_eq!(text(kv, "value"), (index + 1).to_string());
            assert_eq!(number(kv, "version"), 1);
        }
        assert_eq!(
            number(last, "version"),
            last_number,
            "writer {writer}: a write was applied twice"
        );
        let of_pair = number(kvs.last().unwrap(), "mod_revision");
        assert_eq!(of_pair, number(last, "mod_revision"), "half a transaction");
        newest = newest.max(of_pair);
        *acknowledged = last_number;
    }
    let now = client.rpc("KV.Range", r#"key: "last/0""#).await.unwrap();
    let now = number(&now, "header.revision");
    assert!(revision <= now, "the store went back from revision {revision} to {now}");
    assert_eq!(now, newest, "a revision that no writer created");
    now
}

/// Large enough that the rounds together trigger a checkpoint in corestone.
const PADDING_BYTES: usize = 60_000;
const WRITERS: usize = 6;
const ROUNDS: usize = 4;
/// Counted over all writers.
const WRITES_BEFORE_KILL: usize = 250;
