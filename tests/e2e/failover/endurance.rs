//! All recipes of docs/coordination.md run at full speed, and nothing that they leave behind keeps growing.

use std::process::Command;
use std::time::{Duration, Instant};

use corestone_client::{Error, ExtendedOp, Options, Retries, Session, ShardedClient};
use kit::process::Member;
use kit::scrape::Scrape;
use kit::tool::{Outcome, member};
use kit::wait::TIMEOUT;
use tokio::task::JoinSet;

use crate::recipes::{count_visit, is_allowed, lead, register, with_permit};
use crate::support::{options, run_within};

const MEMORY_LIMIT_MIB: f64 = 512.0;

async fn run_recipe(
    client: &ShardedClient,
    session: &Session,
    worker: usize,
    turn: usize,
) -> Result<(), Error> {
    let key = format!("keys/{worker}/{}", turn % 100);
    match worker % 8 {
        0 => count_visit(client).await.map(drop),
        1 => is_allowed(client, &format!("rate/{}", turn % 100)).await.map(drop),
        2 => {
            client.enqueue("{mail}", [7; 1_000]).await?;
            // The recipe never returns, so this is one of its turns.
            let job = session.consumer("{mail}", Retries::attempts(10)).take().await?;
            job.finish_with(vec![ExtendedOp::add("{mail}/sent", 1)]).await
        }
        3 => with_permit(session, async {}).await,
        4 => client.put_with_ttl(key, [7; 1_000], 86_400).await.map(drop),
        5 => {
            let lease = client.put_with_ttl(&key, "", 86_400).await?.id;
            client.delete(&key).await?;
            client.lease_revoke(lease).await.map(drop)
        }
        6 => {
            let keeper = register(client, &format!("services/{worker}/{turn}")).await?;
            client.lease_revoke(keeper.expect("the name is new").id()).await.map(drop)
        }
        _ => lead(client, &[key]).await,
    }
}

/// The leases, and the MiB of memory and of files.
fn sizes(member: &Member) -> [f64; 3] {
    let scrape = Scrape::of(&member.client_url());
    let leases = scrape.sum("etcd_debugging_lease_granted_total")
        - scrape.sum("etcd_debugging_lease_revoked_total");
    let du = Outcome::of(Command::new("du").arg("-sm").arg(member.data_directory()), "").stdout;
    let files = du.split_whitespace().next().unwrap().parse().unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.process_id())).unwrap();
    let heap = status.split("RssAnon:").nth(1).unwrap().split_whitespace().next().unwrap();
    [leases, heap.parse::<f64>().unwrap() / 1024.0, files]
}

/// `CORESTONE_TEST_LOAD_SECONDS` gives it the full quota, and the time to show that the sizes level off. Without
/// that, it runs until history has given way a few times.
#[test]
fn all_recipes_run_at_full_speed_within_a_quota() {
    let length = std::env::var("CORESTONE_TEST_LOAD_SECONDS")
        .ok()
        .map(|it| Duration::from_secs(it.parse().unwrap()));
    let quota = format!("--quota-backend-bytes={}MiB", length.map_or(16, |_| 256));
    // This is the budget of a member with that limit.
    let flags = [
        "--cores=1",
        "--pin=false",
        "--memory-budget-bytes=384MiB",
        "--auto-compaction-retention=1h",
        &quota,
    ];
    let member = member(&flags);
    run_within(length.unwrap_or_default() + 3 * TIMEOUT, async {
        let options = Options { request_timeout: TIMEOUT, ..options([&member]) };
        let (client, mut workers) =
            (options.in_order().connect_sharded().await.unwrap(), JoinSet::new());
        client.set_permits("exports", 4).await.unwrap();
        for worker in 0..64 {
            let (client, session) = (client.clone(), client.session(600).await.unwrap());
            workers.spawn(async move {
                for turn in 0.. {
                    run_recipe(&client, &session, worker, turn).await.unwrap();
                }
            });
        }
        let (began, mut samples) = (Instant::now(), Vec::new());
        let rounds = || Scrape::of(&member.client_url()).sum("corestone_early_compactions_total");
        while rounds() < 3.0 || length.is_some_and(|length| began.elapsed() < length) {
            let ended = tokio::time::timeout(Duration::from_secs(1), workers.join_next()).await;
            assert!(ended.is_err(), "{ended:?}");
            samples.push(sizes(&member));
        }
        workers.shutdown().await;
        let most =
            |part: &[[f64; 3]], which: usize| part.iter().map(|it| it[which]).fold(0.0, f64::max);
        assert!(most(&samples, 1) < MEMORY_LIMIT_MIB);
        let (early, late) = samples.split_at(samples.len() * 2 / 3);
        for (which, name) in ["leases", "memory", "files"].into_iter().enumerate() {
            let (early, late) = (most(early, which), most(late, which));
            println!(
                "{name}: at most {early:.0} in the first two thirds, and {late:.0} in the last"
            );
            assert!(length.is_none() || late <= 1.1 * early, "{name}");
        }
    });
}
