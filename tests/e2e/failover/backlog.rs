//! A backlog stops the producers of a queue, and never its consumers.

use corestone_client::{Client, Error, ExtendedOp, RangeRequest, Retries};
use kit::process::{IoDriver, Member, Mount, Program, Release};
use kit::tool::{Running, Tool, binary_endpoint};
use kit::wait::TIMEOUT;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{connect, options, run, start, under, until};
use crate::waiters::await_line;

pub const SMALL_STORE: [&str; 2] = ["--quota-backend-bytes=8388608", "--max-request-bytes=100000"];
pub const COMPACTS: &str = "--auto-compaction-retention=1h";
const VALUE: &[u8] = &[7; 10_000];

async fn fill(client: &Client) -> (usize, Error) {
    for added in 0.. {
        if let Err(error) = client.enqueue("a", VALUE).await {
            assert!(error.is_backlog(), "{error}");
            return (added, error);
        }
    }
    unreachable!("the store has a bound")
}

/// Waits in line, and passes a job through a second queue.
async fn assert_consumers_work(member: &Member, client: &Client) {
    let session = client.session(600).await.unwrap();
    let pass_on = async {
        await_line(client, "b", 1).await;
        let job = session.consumer("a", Retries::attempts(2)).take().await.unwrap();
        job.finish_with(vec![ExtendedOp::append("b/jobs/", VALUE, 0)]).await.unwrap();
    };
    tokio::join!(session.take("b"), pass_on).0.unwrap().finish().await.unwrap();
    assert_eq!(Tool::ctl(member).ok("alarm list"), "");
    assert!(0 < refusals(member));
}

fn refusals(member: &Member) -> u64 {
    kit::scrape::metric(&member.client_url(), "corestone_appends_refused_total")
}

#[test]
fn without_automatic_compaction_the_refusal_says_to_compact() {
    run(async {
        let member = start(&SMALL_STORE);
        let client = connect(options([&member])).await;
        let (_, error) = fill(&client).await;
        assert!(error.to_string().contains("corestone ctl compaction"), "{error}");
        assert!(member.log().wait_for("refused an append", TIMEOUT).is_some());
        assert_consumers_work(&member, &client).await;
        client.put("other writes", VALUE).await.unwrap();
    });
}

#[test]
fn a_backlog_that_fills_the_disk_is_emptied_by_a_worker_of_the_last_release() {
    run(async {
        let mut member =
            Member::unstarted(&Program::Corestone(IoDriver::Auto), &["--cores=1", COMPACTS]);
        std::fs::create_dir(member.data_directory()).unwrap();
        let Some(_mount) = Mount::tmpfs("80m", &member.data_directory()) else { return };
        member.restart();
        let client = connect(options([&member])).await;
        // With the reserve, the margin and two WAL segments, this leaves about 3 MiB for jobs.
        for number in 0..33 {
            client.put(format!("other/{number}"), vec![7; 1_000_000]).await.unwrap();
        }
        let (added, _) = fill(&client).await;
        assert!(100 < added, "{added}");
        assert_consumers_work(&member, &client).await;
        let Some(release) = Release::last().binary() else { return };
        let mut command = std::process::Command::new(release);
        command.args(["ctl", "--endpoints", &binary_endpoint(&member), "queue", "work", "a"]);
        let _worker = Running::start(command.args(["--", "sh", "-c", "cat >/dev/null"]));
        let jobs = RangeRequest {
            key: b"a/jobs/",
            range_end: b"a/jobs0",
            count_only: true,
            ..Default::default()
        };
        until(async || client.range(jobs).await.unwrap().count < added as i64 - 20).await;
        assert!(!member.log().contains("alarm raised"));
    });
}

#[test]
fn history_alone_stops_no_producer() {
    run(async {
        let member = start(&[SMALL_STORE[0], SMALL_STORE[1], COMPACTS]);
        let client = connect(options([&member])).await;
        let session = client.session(600).await.unwrap();
        for _ in 0..2_000 {
            client.enqueue("a", VALUE).await.unwrap();
            session.take("a").await.unwrap().finish().await.unwrap();
        }
        assert_eq!(refusals(&member), 0);
    });
}

#[test]
fn at_a_limit_on_keys_every_job_can_be_held_and_a_refused_consumer_says_so() {
    run(async {
        let member = start(&[]);
        let (ctl, client) = (Tool::ctl(&member), connect(options([&member])).await);
        ctl.ok("keyspace update default --max-keys=100");
        let (added, error) = fill(&client).await;
        assert!(added == 90 && error.to_string().contains("--max-keys"), "{added} {error}");

        let session = client.session(600).await.unwrap();
        let mut jobs = session.take_up_to("a", 89).await.unwrap();
        assert_eq!(jobs.len(), 89);
        let last = session.consumer("a", Retries::attempts(1)).take().await.unwrap();
        timeout(TIMEOUT, last.fail()).await.unwrap().unwrap();
        // This waiter gets no place in the line.
        let finish = jobs.pop().unwrap().finish_with(vec![ExtendedOp::append("b/jobs/", "", 0)]);
        let (job, finished) = tokio::join!(session.take("b"), finish);
        finished.and(job.unwrap().finish().await).unwrap();
        drop(jobs);
        until(async || under(&client, "a/claims/").await.is_empty()).await;

        ctl.ok("keyspace update default --max-keys=10");
        let error = session.take("a").await.err().unwrap();
        assert!(error.to_string().contains("not even a consumer"), "{error}");
    });
}

#[test]
fn idle_waiters_that_take_a_whole_limit_on_keys_do_not_keep_their_queue_empty() {
    run(async {
        let member = start(&[]);
        Tool::ctl(&member).ok("keyspace update default --max-keys=20");
        let client = connect(options([&member])).await;
        let (session, mut waiters) = (client.session(600).await.unwrap(), JoinSet::new());
        for _ in 0..30 {
            let session = session.clone();
            waiters.spawn(async move { session.take("a").await.unwrap().finish().await.unwrap() });
        }
        await_line(&client, "a", 20).await;
        for _ in 0..30 {
            // Claims in flight count towards so low a limit for a moment, but that is no backlog.
            let is_added = async || match client.enqueue("a", "").await {
                Err(error) if error.is_backlog() => panic!("{error}"),
                outcome => outcome.is_ok(),
            };
            until(is_added).await;
            timeout(TIMEOUT, waiters.join_next()).await.unwrap().unwrap().unwrap();
        }
    });
}
