//! A consumer with retries moves a job that fails behind the others, and in the end sets it aside.

use std::time::{Duration, Instant};

use corestone_client::{ExtendedOp, ExtendedTxn, Options, Retries};
use kit::tool::Tool;

use crate::support::{connect, create, enable_auth, options, run, start, under, until, user};

fn retries(attempts: u32) -> Retries {
    Retries::attempts(attempts).with_last_pause(Duration::from_secs(2))
}

#[test]
fn a_job_that_fails_pauses_behind_the_others_and_keeps_its_value_its_lease_and_its_first_key() {
    run(async {
        let member = start(&[]);
        create(&member, "wide", 4).await;
        let wide =
            options([&member]).in_keyspace("wide").in_order().connect_sharded().await.unwrap();
        let (client, value) = (wide.shard_for_name("q").unwrap(), b"\0\xff\n");
        let lease = wide.lease_grant(600).await.unwrap().id;
        let append = ExtendedTxn::new().then(ExtendedOp::append("{q}/jobs/", value, lease));
        client.extended_txn(&append).await.unwrap();
        let consumer = wide.session(600).await.unwrap().consumer("q", retries(2));
        let job = consumer.take().await.unwrap();
        let (first_key, failed_at) = (job.kv().key.to_vec(), Instant::now());
        client.enqueue("q", "good").await.unwrap();
        job.fail().await.unwrap();
        assert_eq!(under(client, "{q}/jobs/").await.first().unwrap().value, b"good");
        consumer.take().await.unwrap().finish().await.unwrap();

        let job = consumer.take().await.unwrap();
        assert!(Duration::from_secs(2) <= failed_at.elapsed());
        assert_eq!((job.first_key(), job.failures()), (&first_key[..], 1));
        job.fail().await.unwrap();
        let failed = under(client, "{q}/failed/jobs/").await;
        let failed = failed.first().unwrap();
        assert_eq!((failed.value, failed.lease), (&value[..], lease));

        assert!(client.retry_failed_job("q", failed).await.unwrap().is_some());
        assert_eq!(client.retry_failed_job("q", failed).await, Ok(None));
        let job = consumer.take().await.unwrap();
        assert_eq!((job.first_key(), job.failures()), (&first_key[..], 0));
        // A job that has expired does not come back.
        wide.lease_revoke(lease).await.unwrap();
        job.fail().await.unwrap();
        until(async || under(client, "{q}/").await.is_empty()).await;
    });
}

#[test]
fn a_death_or_a_panic_counts_and_an_orderly_stop_does_not_within_the_documented_permission() {
    run(async {
        let member = start(&[]);
        let ctl = Tool::ctl(&member);
        ctl.ok("user add worker:secret");
        ctl.ok("role add worker");
        ctl.ok("role grant-permission worker readwrite q/ --prefix");
        ctl.ok("user grant-role worker worker");
        enable_auth(&ctl);
        let client = connect(Options { credentials: user("worker"), ..options([&member]) }).await;
        client.enqueue("q", "").await.unwrap();
        let take = async |failures| {
            let session = client.session(600).await.unwrap();
            let job = session.consumer("q", retries(3)).take().await.unwrap();
            assert_eq!(job.failures(), failures);
            (session, job)
        };
        take(0).await.1.release().await.unwrap();
        drop(take(0).await);
        let (session, _job) = take(0).await;
        session.close().await.unwrap();

        let (session, job) = take(0).await;
        std::mem::forget(job);
        client.lease_revoke(session.lease_id()).await.unwrap();
        let (_session, job) = take(1).await;
        let crash = async move { assert!(job.kv().key.is_empty(), "this panic is expected") };
        assert!(tokio::spawn(crash).await.unwrap_err().is_panic());
        take(2).await.1.finish().await.unwrap();
        until(async || under(&client, "q/").await.is_empty()).await;
    });
}

#[test]
fn a_consumer_rests_for_longer_after_each_failure_and_a_job_that_cannot_be_copied_pauses() {
    run(async {
        let member = start(&["--max-request-bytes=10000"]);
        let client = connect(options([&member])).await;
        let mut largest = vec![0; 20_000];
        while client.enqueue("q", &largest).await.is_err() {
            largest.truncate(largest.len() - 20);
        }
        for value in ["", "", "good"] {
            client.enqueue("q", value).await.unwrap();
        }
        let consumer = client.session(600).await.unwrap().consumer("q", Retries::attempts(5));
        let began_at = Instant::now();
        for _ in 0..3 {
            consumer.take().await.unwrap().fail().await.unwrap();
        }
        assert_eq!(consumer.take().await.unwrap().kv().value, b"good");
        assert!(Duration::from_millis(250 + 500 + 1_000) <= began_at.elapsed());
        assert_eq!(under(&client, "q/jobs/").await.first().unwrap().value.len(), largest.len());
    });
}
