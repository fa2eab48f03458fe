//! Jobs and permits come back when their holder dies or gives up, and never have two holders.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use corestone_client::{Client, Error, ExtendedOp, Options, Session, Txn};
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use kit::wait::TIMEOUT;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{
    connect, create, enable_auth, options, run, run_within, start, under, until, user,
};
use crate::trio::Trio;

/// Finishes most of its jobs, and drops, releases or cancels others. Now and then its session ends with a job.
async fn consume(client: Client, number: usize, is_done: Arc<AtomicBool>) -> Session {
    let mut session = client.session(600).await.unwrap();
    for turn in (number..).take_while(|_| !is_done.load(Relaxed)) {
        let patience = Duration::from_micros(if turn % 5 == 0 { 100 } else { 500_000 });
        let Ok(job) = timeout(patience, session.take("q")).await else { continue };
        let job = job.unwrap();
        let result = format!("done/{}", str::from_utf8(job.kv().value).unwrap());
        let count = vec![ExtendedOp::add(&result, 1)];
        match turn % 13 {
            0 => drop(job),
            1 => job.release().await.unwrap(),
            2 => drop(timeout(Duration::ZERO, job.finish_with(count)).await),
            3 => {
                session.close().await.unwrap();
                assert_eq!(job.finish_with(count).await, Err(Error::LeaseExpired));
                session = client.session(600).await.unwrap();
            }
            _ => job.finish_with(count).await.unwrap(),
        }
    }
    session
}

/// Counts itself among the holders while it has a permit.
async fn contend(client: Client, holders: Arc<AtomicUsize>, is_done: Arc<AtomicBool>) -> Session {
    let session = client.session(600).await.unwrap();
    for turn in (0..).take_while(|_| !is_done.load(Relaxed)) {
        let patience = Duration::from_micros(if turn % 3 == 0 { 100 } else { 500_000 });
        let Ok(permit) = timeout(patience, session.acquire("s")).await else { continue };
        let permit = permit.unwrap();
        assert!(holders.fetch_add(1, Relaxed) < 3);
        assert!(client.txn(&Txn::new().when(permit.comparison())).await.unwrap().succeeded);
        holders.fetch_sub(1, Relaxed);
    }
    session
}

#[test]
fn each_job_is_finished_once_and_no_permit_is_lost_through_kills_cancellations_and_compactions() {
    const JOBS_PER_ROUND: usize = 200;
    run_within(4 * TIMEOUT, async {
        let (mut trio, mut tasks) = (Trio::start().await, JoinSet::new());
        let (is_done, holders) = (Arc::<AtomicBool>::default(), Arc::default());
        let reader = connect(Options { request_timeout: TIMEOUT, ..trio.options(0) }).await;
        reader.set_permits("s", 3).await.unwrap();
        for number in 0..14 {
            let client =
                connect(Options { request_timeout: TIMEOUT, ..trio.options(number) }).await;
            match number {
                0..8 => tasks.spawn(consume(client, number, Arc::clone(&is_done))),
                _ => tasks.spawn(contend(client, Arc::clone(&holders), Arc::clone(&is_done))),
            };
        }
        for job in 0..4 * JOBS_PER_ROUND {
            let revision = reader.enqueue("q", job.to_string()).await.unwrap().header.revision;
            if job % 20 == 0 {
                reader.compact(revision).await.unwrap();
            }
            if job % JOBS_PER_ROUND == JOBS_PER_ROUND / 2 {
                let [leader, ..] = trio.roles(&reader).await;
                trio.members[leader].kill();
                trio.members[leader].restart();
            }
        }
        until(async || under(&reader, "q/jobs/").await.is_empty()).await;
        is_done.store(true, Relaxed);
        let sessions = tasks.join_all().await;
        let done = under(&reader, "done/").await;
        assert!(done.len() == 4 * JOBS_PER_ROUND && done.iter().all(|kv| kv.value == b"1"));
        for marks in ["q/claims/", "s/holders/"] {
            until(async || under(&reader, marks).await.is_empty()).await;
        }
        assert!(sessions.iter().all(|session| !session.is_expired()));
    });
}

#[test]
fn a_claim_without_a_response_is_taken_back_and_no_other_is() {
    run(async {
        let member = start(&[]);
        let (relay, direct) =
            (Relay::to(&binary_endpoint(&member)), connect(options([&member])).await);
        let request_timeout = Duration::from_secs(1);
        let client =
            connect(Options { request_timeout, ..Options::new([relay.address.to_string()]) }).await;
        let session = client.session(600).await.unwrap();
        for job in ["kept", "lost"] {
            direct.enqueue("q", job).await.unwrap();
        }
        let kept = session.take("q").await.unwrap();
        relay.with(|state| state.held = [0, ALL]);
        let unblock = async {
            until(async || under(&direct, "q/claims/").await.len() == 2).await;
            // The claim has timed out once a later call has.
            client.get("k").await.unwrap_err();
            relay.with(|state| state.held = [0, 0]);
        };
        let (again, ()) = tokio::join!(session.take("q"), unblock);
        assert_eq!(again.as_ref().unwrap().kv().value, b"lost");
        for job in [kept, again.unwrap()] {
            job.finish().await.unwrap();
        }
    });
}

#[test]
fn a_dead_holder_s_job_and_permit_wake_a_waiter_and_a_backlog_causes_no_empty_claim() {
    run(async {
        let member = start(&[]);
        let (client, relay) =
            (connect(options([&member])).await, Relay::to(&binary_endpoint(&member)));
        let dying = connect(Options::new([relay.address.to_string()])).await;
        let (session, doomed) =
            (client.session(600).await.unwrap(), dying.session(2).await.unwrap());
        assert!(session.acquire("s").await.is_err_and(|it| it.to_string().contains("no permits")));
        client.set_permits("s", 100).await.unwrap();
        client.set_permits("s", 1).await.unwrap();
        client.enqueue("q", "job").await.unwrap();
        std::mem::forget((doomed.take("q").await.unwrap(), doomed.acquire("s").await.unwrap()));
        let count = || kit::scrape::metric(&member.client_url(), "etcd_mvcc_txn_total");
        let before = count();
        relay.with(|state| state.held = [ALL; 2]);
        let (job, permit) = tokio::join!(session.take("q"), session.acquire("s"));
        until(async || under(&client, "s/waiters/").await.is_empty()).await;
        until(async || under(&client, "q/waiters/").await.is_empty()).await;
        // Each has claimed twice, and has joined and left its line.
        assert!(count() <= before + 8, "the waiters have polled");
        job.unwrap().finish().await.unwrap();
        permit.unwrap().release().await.unwrap();

        let mut consumers = JoinSet::new();
        for job in 0..640 {
            client.enqueue("q", job.to_string()).await.unwrap();
        }
        let before = count();
        for session in std::iter::repeat_n(session, 64) {
            consumers.spawn(async move {
                let mut keys = Vec::new();
                for _ in 0..10 {
                    let job = session.take("q").await.unwrap();
                    keys.push(job.kv().key.to_vec());
                    job.finish().await.unwrap();
                }
                keys
            });
        }
        assert_eq!(BTreeSet::from_iter(consumers.join_all().await.concat()).len(), 640);
        assert_eq!(count() - before, 2 * 640);
    });
}

#[test]
fn no_holder_from_before_a_forced_start_passes_a_fence() {
    run(async {
        let mut member = start(&[]);
        create(&member, "wide", 2).await;
        let wide =
            options([&member]).in_keyspace("wide").in_order().connect_sharded().await.unwrap();
        let session = wide.session(600).await.unwrap();
        let lock = session.lock("lock").await.unwrap();
        wide.fenced(&lock).raise().await.unwrap();

        member.kill();
        member.add_flag("--force-new-cluster");
        member.restart();
        until(async || wide.get("a").await.is_ok()).await;
        for key in ["a", "b", "c", "d"] {
            assert!(wide.fenced(&lock).put(key, "old").await.unwrap_err().is_fenced());
        }
        lock.release().await.unwrap();
        let lock = session.lock("lock").await.unwrap();
        wide.fenced(&lock).put("a", "new").await.unwrap();
    });
}

#[test]
fn a_restored_queue_keeps_its_marks() {
    run(async {
        let member = start(&[]);
        enable_auth(&Tool::ctl(&member));
        let client = connect(Options { credentials: user("ann"), ..options([&member]) }).await;
        for job in ["first", "second"] {
            client.enqueue("q", job).await.unwrap();
        }
        let job = client.session(600).await.unwrap().take("q").await.unwrap();
        Tool::ctl(&member).fails("--user=bob:secret queue work q true", 1, "permission denied");

        let (root, directory) =
            (Tool::ctl(&member).with("--user=root:secret"), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup").display().to_string();
        root.ok(&format!("snapshot save {backup}"));
        root.ok(&format!("keyspace restore copy {backup}"));
        let failed = root.with("--keyspace=copy queue work q -- sh -c").run_words(&["cat; false"]);
        assert_eq!(failed.stdout, "second");
        job.finish().await.unwrap();
    });
}
