//! Runs the Rust and `curl` examples of docs/coordination.md. The Go client's tests run those in Go.

use std::process::Command;

use corestone_client::{
    Compare, Error, ExtendedOp, ExtendedTxn, LeaseKeeper, RangeRequest, Retries, Session,
    ShardedClient,
};
use kit::tool::Outcome;
use regex::Regex;

use crate::support::{create, options, run, start, until};

const PAGE: &str = include_str!("../../../docs/coordination.md");

fn blocks(language: &str) -> Vec<&'static str> {
    PAGE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

pub async fn count_visit(client: &ShardedClient) -> Result<i64, Error> {
    Ok(client.add("visits", 1).await?.body)
}

pub async fn is_allowed(client: &ShardedClient, key: &str) -> Result<bool, Error> {
    let txn = ExtendedTxn::new()
        .when(Compare::lease(key).equal(0))
        .then(ExtendedOp::put_with_ttl(key, "1", 60))
        .or_else(ExtendedOp::add_within(key, 1, 1..=100));
    match client.extended_txn(&txn).await {
        Err(error) if error.is_out_of_bounds() => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

pub async fn work(session: &Session, send: impl AsyncFn(&[u8]) -> bool) -> Result<(), Error> {
    let consumer = session.consumer("{mail}", Retries::attempts(10));
    loop {
        let job = consumer.take().await?;
        if send(job.kv().value).await {
            job.finish_with(vec![ExtendedOp::add("{mail}/sent", 1)]).await?;
        } else {
            job.fail().await?;
        }
    }
}

pub async fn with_permit(session: &Session, export: impl Future<Output = ()>) -> Result<(), Error> {
    let permit = session.acquire("exports").await?;
    export.await;
    permit.release().await
}

pub async fn register(client: &ShardedClient, key: &str) -> Result<Option<LeaseKeeper>, Error> {
    let lease = client.put_with_ttl_if_absent(key, "10.0.0.7:80", 10).await?.body;
    Ok(lease.map(|lease| client.keep_lease(lease.id, lease.ttl_s)))
}

pub async fn lead(client: &ShardedClient, workers: &[String]) -> Result<(), Error> {
    let session = client.session(10).await?;
    let lock = session.lock("scheduler").await?;
    let fenced = client.fenced(&lock);
    fenced.raise().await?;
    for worker in workers {
        fenced.put(worker, "assigned").await?;
    }
    lock.release().await
}

#[test]
fn the_examples_in_rust_work_in_a_sharded_keyspace() {
    let examples = blocks("rust");
    assert_eq!(examples.len(), 6);
    for example in examples {
        assert!(include_str!("recipes.rs").contains(example), "this file lacks:\n{example}");
    }
    run(async {
        let member = start(&[]);
        create(&member, "wide", 4).await;
        let client =
            options([&member]).in_keyspace("wide").in_order().connect_sharded().await.unwrap();
        assert_eq!([count_visit(&client).await, count_visit(&client).await], [Ok(1), Ok(2)]);

        for number in 1..=102 {
            assert_eq!(is_allowed(&client, "rate/ann").await, Ok(number <= 100));
        }
        assert_eq!(client.leases().await.unwrap().len(), 1);
        client.lease_revoke(client.leases().await.unwrap()[0]).await.unwrap();
        client.add("rate/ann", 100).await.unwrap();
        assert_eq!(is_allowed(&client, "rate/ann").await, Ok(true), "a late add has no window");

        let keeper = register(&client, "services/web/1").await.unwrap();
        assert!(keeper.is_some() && register(&client, "services/web/1").await.unwrap().is_none());
        assert_eq!(client.leases().await.unwrap().len(), 2);

        let workers = Vec::from_iter((0..20).map(|it| format!("workers/{it}")));
        lead(&client, &workers).await.unwrap();
        let all = RangeRequest { key: b"workers/", range_end: b"workers0", ..Default::default() };
        assert_eq!(client.range(all).await.unwrap().body.count, 20);

        let session = client.session(600).await.unwrap();
        for mail in ["no such address", "hello"] {
            client.enqueue("{mail}", mail).await.unwrap();
        }
        tokio::select! {
            ended = work(&session, async |mail| mail == b"hello") => panic!("{ended:?}"),
            () = until(async || !client.get("{mail}/sent").await.unwrap().kvs.is_empty()) => {}
        }
        client.set_permits("exports", 1).await.unwrap();
        for _ in 0..2 {
            with_permit(&session, async {}).await.unwrap();
        }
        session.close().await.unwrap();
    });
}

#[test]
fn the_examples_with_curl_print_what_the_page_shows() {
    let (member, examples, outputs) = (start(&[]), blocks("sh"), blocks("text"));
    assert_eq!((examples.len(), outputs.len()), (9, 9));
    let output_of = |example: &str| {
        let script = example.replace("http://127.0.0.1:2379", &member.client_url());
        Outcome::of(Command::new("bash").args(["-c", &script]), "").stdout
    };
    for (example, shown) in examples.iter().zip(outputs) {
        let pattern = regex::escape(shown.trim()).replace(r"\.\.\.", ".*");
        let output = output_of(example);
        assert!(Regex::new(&format!("^{pattern}$")).unwrap().is_match(output.trim()), "{output}");
    }
    let refusal = output_of(&examples[1].replace("100", "1").replace("curl -s", "curl -si"));
    assert!(refusal.starts_with("HTTP/1.1 400") && refusal.contains(r#""code":11"#), "{refusal}");
    let refusal = output_of(&examples[1].replace("/v3/coordination/", "/v3/kv/"));
    assert!(refusal.contains("works only at /v3/coordination/txn"), "{refusal}");
    for (field, error) in [
        (r#""ttl": 10"#, "this field is unknown"),
        (r#""TTL": null"#, "the field is TTL"),
        (r#""TTL": -1"#, "needs at least 1 second"),
    ] {
        let refusal = output_of(&examples[5].replace(r#""TTL": 10"#, field));
        assert!(refusal.contains(error), "{refusal}");
    }
}
