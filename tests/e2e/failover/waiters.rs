//! Waiters stand in line: a job wakes one of them, turns are fair, and frozen ones delay nothing for long.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use corestone_client::{Client, Options};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::binary_endpoint;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{connect, options, run, start, under, until};

pub const DELAY_MAX: Duration = Duration::from_secs(10);

pub async fn await_line(client: &Client, name: &str, length: usize) {
    until(async || under(client, &format!("{name}/waiters/")).await.len() == length).await;
}

/// Waiters that stand in line, and then neither receive nor send anything for as long as this exists.
pub struct Frozen {
    _relay: Relay,
    _tasks: JoinSet<()>,
}

pub async fn freeze_waiters(member: &Member, name: &'static str, count: usize) -> Frozen {
    let (relay, mut tasks) = (Relay::to(&binary_endpoint(member)), JoinSet::new());
    let (direct, mut leases) = (connect(options([member])).await, Vec::new());
    let client = connect(Options::new([relay.address.clone()])).await;
    for _ in 0..count {
        let session = client.session(600).await.unwrap();
        leases.push(session.lease_id());
        tasks.spawn(async move {
            match name {
                "semaphore" => drop(session.acquire(name).await),
                _ => drop(session.take(name).await),
            }
        });
    }
    until(async || {
        let line = under(&direct, &format!("{name}/waiters/")).await;
        line.iter().filter(|it| leases.contains(&it.lease)).count() == count
    })
    .await;
    relay.with(|state| state.held = [ALL; 2]);
    Frozen { _relay: relay, _tasks: tasks }
}

fn entries(member: &Member) -> u64 {
    kit::scrape::metric(&member.client_url(), "etcd_server_proposals_applied_total")
}

#[test]
fn the_first_waiter_yields_to_one_that_rejoins_before_it() {
    run(async {
        let member = start(&[]);
        let client = connect(options([&member])).await;
        let session = client.session(600).await.unwrap();
        let rejoin = async {
            await_line(&client, "q", 1).await;
            client.put(format!("q/waiters/{:019}-0-0", 0), "").await.unwrap();
            let began = Instant::now();
            client.enqueue("q", "job").await.unwrap();
            began
        };
        let (job, began) = tokio::join!(session.take("q"), rejoin);
        assert!(Duration::from_millis(500) <= began.elapsed(), "the other's turn comes first");
        job.unwrap().finish().await.unwrap();
    });
}

#[test]
fn each_job_wakes_the_oldest_waiter_alone() {
    const WAITERS: usize = 100;
    run(async {
        let member = start(&[]);
        let client = connect(options([&member])).await;
        let (session, mut tasks) = (client.session(600).await.unwrap(), JoinSet::new());
        for number in 0..WAITERS {
            let session = session.clone();
            tasks.spawn(async move {
                session.take("q").await.unwrap().finish().await.unwrap();
                number
            });
            await_line(&client, "q", number + 1).await;
        }
        let before = entries(&member);
        for number in 0..10 {
            client.enqueue("q", "").await.unwrap();
            assert_eq!(tasks.join_next().await.unwrap().unwrap(), number);
        }
        // The append, the claim, leaving the line, finishing, and the next waiter's claim. The rest is for
        // checkpoints and the leases' clock.
        let used = entries(&member) - before;
        assert!(used <= 10 * 5 + 5, "{used}");
        tasks.shutdown().await;
        await_line(&client, "q", 0).await;
    });
}

#[test]
fn waiters_that_are_further_away_get_their_turns_at_a_semaphore() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        relay.with(|state| state.latency = Duration::from_micros(500));
        let groups = [options([&member]), Options::new([relay.address.clone()])];
        let (turns, mut tasks) = (Arc::new([0, 0].map(AtomicUsize::new)), JoinSet::new());
        let client = connect(options([&member])).await;
        client.set_permits("s", 1).await.unwrap();
        let first = client.session(600).await.unwrap().acquire("s").await.unwrap();
        for group in [0, 1].repeat(4) {
            let session = connect(groups[group].clone()).await.session(600).await.unwrap();
            let turns = Arc::clone(&turns);
            tasks.spawn(async move {
                while turns.iter().map(|it| it.load(Relaxed)).sum::<usize>() < 200 {
                    let permit = session.acquire("s").await.unwrap();
                    turns[group].fetch_add(1, Relaxed);
                    permit.release().await.unwrap();
                }
            });
        }
        await_line(&client, "s", 8).await;
        first.release().await.unwrap();
        tasks.join_all().await;
        let [near, far] = [0, 1].map(|group| turns[group].load(Relaxed));
        assert!(near + far <= 3 * near.min(far), "{near} and {far}");
    });
}

#[test]
fn frozen_waiters_delay_one_job_and_the_living_keep_their_order() {
    run(async {
        let member = start(&[]);
        let client = connect(options([&member])).await;
        let (session, mut frozen) = (client.session(600).await.unwrap(), Vec::new());
        let (done, mut numbers) = unbounded_channel();
        for number in 0..4 {
            frozen.push(freeze_waiters(&member, "q", 20).await);
            let (session, done) = (session.clone(), done.clone());
            tokio::spawn(async move {
                session.take("q").await.unwrap().finish().await.unwrap();
                done.send(number).unwrap();
            });
            await_line(&client, "q", 21 * (number + 1)).await;
        }
        let revision = client.enqueue("q", "").await.unwrap().header.revision;
        let first = timeout(DELAY_MAX, numbers.recv()).await.unwrap().unwrap();
        await_line(&client, "q", 3).await;
        assert!(under(&client, "q/waiters/").await.iter().all(|it| revision < it.create_revision));
        let began_at = Instant::now();
        for number in (0..4).filter(|number| *number != first) {
            client.enqueue("q", "").await.unwrap();
            assert_eq!(numbers.recv().await, Some(number));
        }
        assert!(began_at.elapsed() < DELAY_MAX / 2, "a second job was delayed");
    });
}

#[test]
fn dead_waiters_that_leave_one_by_one_delay_a_job_no_longer() {
    run(async {
        let member = start(&[]);
        let client = connect(options([&member])).await;
        let _frozen = freeze_waiters(&member, "q", 150).await;
        let (session, dead) =
            (client.session(600).await.unwrap(), under(&client, "q/waiters/").await);
        let expire = async {
            await_line(&client, "q", 151).await;
            client.enqueue("q", "").await.unwrap();
            let mut pace = tokio::time::interval(Duration::from_millis(100));
            for waiter in dead.iter() {
                pace.tick().await;
                client.lease_revoke(waiter.lease).await.unwrap();
            }
        };
        tokio::select! {
            job = session.take("q") => drop(job.unwrap()),
            () = expire => panic!("the job has waited for all dead waiters"),
        }
    });
}

#[test]
fn calls_that_are_shorter_than_a_turn_pass_a_frozen_waiter_also_beside_a_removed_permit() {
    run(async {
        let member = start(&[]);
        let client = connect(options([&member])).await;
        let session = client.session(600).await.unwrap();
        client.set_permits("semaphore", 3).await.unwrap();
        let kept = session.acquire("semaphore").await.unwrap();
        let _removed = (session.acquire("semaphore").await, session.acquire("semaphore").await);
        client.set_permits("semaphore", 1).await.unwrap();
        let _frozen = freeze_waiters(&member, "semaphore", 3).await;
        kept.release().await.unwrap();
        let brief =
            async || timeout(Duration::from_millis(200), session.acquire("semaphore")).await;
        timeout(DELAY_MAX, until(async || brief().await.is_ok_and(|it| it.is_ok()))).await.unwrap();
    });
}
