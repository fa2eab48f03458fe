//! Finishing a job outlasts its caller and passing errors, and reports only what is known.

use std::time::Duration;

use corestone_client::{Client, Error, ExtendedOp, Job, Options, Session};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use tokio::time::timeout;

use crate::support::{connect, options, run, start, under, until};

/// A consumer that holds the only job, behind a relay.
struct Scene {
    member: Member,
    relay: Relay,
    direct: Client,
    relayed: Client,
    session: Session,
}

async fn take_one() -> (Scene, Job) {
    let member = start(&[]);
    let (relay, direct) = (Relay::to(&binary_endpoint(&member)), connect(options([&member])).await);
    let request_timeout = Duration::from_millis(500);
    let relayed =
        connect(Options { request_timeout, ..Options::new([relay.address.clone()]) }).await;
    let session = relayed.session(600).await.unwrap();
    direct.enqueue("q", "").await.unwrap();
    let job = session.take("q").await.unwrap();
    (Scene { member, relay, direct, relayed, session }, job)
}

async fn finish(job: Job) -> Result<(), Error> {
    job.finish_with(vec![ExtendedOp::add("q/sent", 1)]).await
}

impl Scene {
    async fn sent(&self) -> i64 {
        self.direct.add("q/sent", 0).await.unwrap().body
    }

    /// Holds the responses back until the job is finished, and its call has timed out.
    async fn lose_response(&self, meanwhile: impl Future<Output = ()>) {
        until(async || under(&self.direct, "q/jobs/").await.is_empty()).await;
        self.relayed.get("k").await.unwrap_err();
        meanwhile.await;
        self.relay.with(|state| state.held = [0, 0]);
    }
}

#[test]
fn a_job_whose_response_is_lost_is_reported_as_finished() {
    run(async {
        let (scene, job) = take_one().await;
        scene.relay.with(|state| state.held = [0, ALL]);
        assert_eq!(tokio::join!(finish(job), scene.lose_response(async {})).0, Ok(()));
        assert_eq!(scene.sent().await, 1);
    });
}

#[test]
fn a_job_that_may_be_finished_is_not_reported_as_expired() {
    run(async {
        let (scene, job) = take_one().await;
        scene.relay.with(|state| state.held = [0, ALL]);
        let revoke = async { drop(scene.direct.lease_revoke(scene.session.lease_id()).await) };
        let error = tokio::join!(finish(job), scene.lose_response(revoke)).0.unwrap_err();
        assert!(error.is_outcome_unknown(), "{error}");
    });
}

#[test]
fn closing_waits_for_a_job_whose_caller_has_left_and_that_a_limit_delays() {
    run(async {
        let (scene, job) = take_one().await;
        Tool::ctl(&scene.member).ok("keyspace update default --max-writes-per-second=1");
        until(async || scene.direct.put("k", "").await.is_err()).await;
        timeout(Duration::ZERO, finish(job)).await.unwrap_err();
        scene.session.close().await.unwrap();
        assert_eq!(scene.direct.get("q/sent").await.unwrap().kvs.len(), 1);
    });
}

#[test]
fn a_definite_refusal_puts_the_job_back() {
    run(async {
        let (scene, job) = take_one().await;
        let error = job.finish_with(vec![ExtendedOp::add_within("n", 1, 0..=0)]).await.unwrap_err();
        assert!(error.is_out_of_bounds(), "{error}");
        finish(scene.session.take("q").await.unwrap()).await.unwrap();
        assert_eq!(scene.sent().await, 1);
    });
}
