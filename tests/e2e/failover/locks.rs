//! Locks and elections.

use std::time::Duration;

use api::wire::FEATURE_REPEATS;
use corestone_client::{
    Client, Error, EventType, LockGuard, Options, RangeRequest, Session, ShardedClient, Txn,
    WatchRequest,
};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use rustix::process::Signal;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;

use crate::support::{
    KEY, connect, connect_sharded, create, enable_auth, options, patient, run, start, until, user,
    without_feature,
};

const NAME: &str = "lock";

async fn one_member() -> (Member, Client) {
    let member = start(&[]);
    let client = connect(options([&member])).await;
    (member, client)
}

/// No key goes within a test because this expires.
async fn session(client: &Client) -> Session {
    client.session(600).await.unwrap()
}

async fn lock(client: &Client) -> LockGuard {
    session(client).await.lock(NAME).await.unwrap()
}

async fn queue_length(client: &Client) -> i64 {
    let keys = RangeRequest { key: b"lock/", range_end: b"lock0", ..RangeRequest::default() };
    client.range(keys).await.unwrap().count
}

/// Returns once a new session is in the queue.
async fn enqueue(client: &Client) -> JoinHandle<Result<LockGuard, Error>> {
    let (before, session) = (queue_length(client).await, session(client).await);
    let waiter = tokio::spawn(async move { session.lock(NAME).await });
    until(async || before < queue_length(client).await).await;
    waiter
}

#[test]
fn waiters_get_the_lock_in_order_unless_they_have_left() {
    run(async {
        let (_member, client) = one_member().await;
        let mut guard = lock(&client).await;
        let mut waiters = Vec::new();
        for _ in 0..4 {
            waiters.push(enqueue(&client).await);
        }
        waiters.remove(1).abort();
        until(async || queue_length(&client).await == 4).await;
        while !waiters.is_empty() {
            assert!(session(&client).await.try_lock(NAME).await.unwrap().is_none());
            assert!(guard.is_held() && !waiters.iter().any(JoinHandle::is_finished));
            let (token, lost) = (guard.fencing_token(), guard.lost());
            drop(guard);
            lost.await;
            guard = waiters.remove(0).await.unwrap().unwrap();
            assert!(token < guard.fencing_token());
        }
        guard.release().await.unwrap();
        assert_eq!(queue_length(&client).await, 0);
    });
}

#[test]
fn clones_of_a_session_exclude_each_other() {
    run(async {
        let (_member, client) = one_member().await;
        let session = session(&client).await;
        let (first, clone) = (session.lock(NAME).await.unwrap(), session.clone());
        assert!(clone.try_lock(NAME).await.unwrap().is_none());
        let waiter = tokio::spawn(async move { clone.lock(NAME).await });
        first.proclaim("first").await.unwrap();
        let token = first.fencing_token();
        drop(first);
        assert!(token < waiter.await.unwrap().unwrap().fencing_token());
        // The second guard's key is still being deleted.
        let third = session.try_lock(NAME).await.unwrap().unwrap();
        session.close().await.unwrap();
        assert!(!third.is_held());
        assert_eq!(session.lock("other").await.err(), Some(Error::LeaseExpired));
        assert_eq!(queue_length(&client).await, 0);
    });
}

#[test]
fn a_key_that_is_created_after_its_release_is_deleted() {
    run(async {
        let (member, direct) = one_member().await;
        // A member that takes stamps refuses the late copy.
        let relay = Relay::to(&without_feature(&member, FEATURE_REPEATS).await);
        let keep_alive_timeout = Duration::from_millis(500);
        let client =
            connect(Options { keep_alive_timeout, ..patient([relay.address.clone()]) }).await;
        let session = session(&client).await;
        // The first attempt stays in this connection, as it would in a frozen member's socket.
        relay.with(|it| it.held = [it.connections, 0]);
        session.lock(NAME).await.unwrap().release().await.unwrap();
        let mut watch = direct.watch(WatchRequest::prefix(NAME)).await.unwrap();
        relay.with(|it| it.held = [0, 0]);
        let mut seen = Vec::new();
        while seen.len() < 2 {
            seen.extend(watch.next().await.unwrap().unwrap().events.iter().map(|it| it.event_type));
        }
        assert_eq!(seen, [EventType::Put, EventType::Delete]);
        for _ in 0..3 {
            let guard = session.try_lock(NAME).await.unwrap().unwrap();
            guard.proclaim("not swept").await.unwrap();
            guard.release().await.unwrap();
        }
    });
}

#[test]
fn a_revocation_or_a_deletion_ends_a_guard_and_its_comparison() {
    run(async {
        let (_member, client) = one_member().await;
        for is_revoked in [true, false] {
            let guard = lock(&client).await;
            let (kv, txn) =
                (guard.holder().kv(), Txn::new().when(guard.comparison()).then_put(KEY, ""));
            assert!(client.txn(&txn).await.unwrap().succeeded);
            if is_revoked {
                client.lease_revoke(kv.lease).await.unwrap();
            } else {
                client.delete(kv.key).await.unwrap();
            }
            assert!(!client.txn(&txn).await.unwrap().succeeded);
            guard.lost().await;
            assert_eq!(
                (guard.is_held(), guard.proclaim("").await),
                (false, Err(Error::LeaseExpired))
            );
        }
    });
}

#[test]
fn a_waiter_and_a_holder_outlast_a_compaction_of_what_they_missed() {
    run(async {
        let (mut member, direct) = one_member().await;
        let relay = Relay::to(&binary_endpoint(&member));
        let client = connect(patient([relay.address.clone()])).await;
        let (first, waiter) = (lock(&direct).await, enqueue(&client).await);
        let other = session(&client).await.lock("other").await.unwrap();
        relay.with(|it| it.held = [ALL, 0]);
        member.kill();
        member.restart();
        first.release().await.unwrap();
        direct.compact(direct.put(KEY, "").await.unwrap().revision).await.unwrap();
        relay.with(|it| it.held = [0, 0]);
        waiter.await.unwrap().unwrap().release().await.unwrap();
        assert!(other.is_held());
    });
}

#[test]
fn a_lock_passes_on_in_a_keyspace_that_is_limited_or_full() {
    run(async {
        let member = start(&[]);
        let ctl = Tool::ctl(&member);
        ctl.ok("keyspace create jobs --quota-backend-bytes=1000000");
        let client = connect_sharded(options([&member]), "jobs").await;
        let (first, second, third) =
            (lock(&client).await, enqueue(&client).await, enqueue(&client).await);
        let late = session(&client).await;

        ctl.ok("keyspace update jobs --state=read-only");
        until(async || client.put(KEY, "").await.is_err()).await;
        let release = tokio::spawn(first.release());
        ctl.ok("keyspace update jobs --max-writes-per-second=2 --max-reads-per-second=2");
        ctl.ok("keyspace update jobs --state=serving");
        release.await.unwrap().unwrap();
        let second = second.await.unwrap().unwrap();

        ctl.ok("keyspace update jobs --max-writes-per-second=0 --max-reads-per-second=0");
        let is_full = |error: Error| error.to_string().contains("database space exceeded");
        until(async || client.put(KEY, vec![0; 300_000]).await.is_err_and(is_full)).await;
        until(async || client.put(KEY, "").await.is_err_and(is_full)).await;
        assert!(late.lock(NAME).await.is_err_and(is_full));
        second.release().await.unwrap();
        third.await.unwrap().unwrap().release().await.unwrap();
    });
}

#[test]
fn a_release_that_was_refused_is_repeated() {
    run(async {
        let (member, client) = one_member().await;
        let session = session(&client).await;
        let guard = session.lock(NAME).await.unwrap();
        enable_auth(&Tool::ctl(&member));
        guard.release().await.unwrap_err();
        client.set_credentials(user("ann"));
        assert!(lock(&client).await.is_held() && !session.is_expired());
    });
}

#[test]
fn an_observer_sees_each_leader_and_value() {
    run(async {
        let member = start(&[]);
        create(&member, "jobs", 3).await;
        for (keyspace, prefix) in [("default", "lock/"), ("jobs", "{lock}/")] {
            let client =
                ShardedClient::connect(options([&member]).in_keyspace(keyspace)).await.unwrap();
            let shard = client.shard_for_name(NAME).unwrap();
            let mut values =
                shard.observe(NAME).await.unwrap().map(|it| it.unwrap().kv().value.to_vec());
            assert_eq!(shard.leader(NAME).await, Ok(None));
            let (wide, local) = (client.session(600).await.unwrap(), session(shard).await);
            let first = wide.campaign(NAME, "a").await.unwrap();
            assert_eq!(
                first.holder().kv().key,
                format!("{prefix}{:x}", wide.lease_id()).as_bytes()
            );
            let second = tokio::spawn(async move { local.campaign(NAME, "c").await });
            first.proclaim("b").await.unwrap();
            first.release().await.unwrap();
            let second = second.await.unwrap().unwrap();
            for value in [b"a", b"b", b"c"] {
                assert_eq!(values.next().await.unwrap(), value);
            }
            assert_eq!(shard.leader(NAME).await.unwrap().unwrap().kv(), second.holder().kv());
        }
    });
}

#[test]
fn a_lock_is_shared_with_etcdctl() {
    run(async {
        let (member, client) = one_member().await;
        let Some(etcdctl) = Tool::etcdctl(&member) else { return };
        let first = lock(&client).await;
        let second = etcdctl.start("lock lock");
        until(async || queue_length(&client).await == 2).await;
        let third = enqueue(&client).await;
        assert!(!second.stdout.contains("lock/"));
        first.release().await.unwrap();
        let key = second.line_with("lock/");
        assert_eq!(client.leader(NAME).await.unwrap().unwrap().kv().key, key.trim().as_bytes());
        assert!(!third.is_finished());
        second.signal(Signal::INT);
        assert!(third.await.unwrap().unwrap().is_held());
    });
}
