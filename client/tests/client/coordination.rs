//! Which requests the calls for counters, listings and fences send, and how they treat refusals.

use std::time::Duration;

use api::FENCES_REMOVED_MAX;
use api::wire::Condition;
use corestone_client::{
    Computed, Error, Fenced, LeaseState, ListRequest, LockGuard, Options, ShardedClient,
};
use futures_util::future::try_join_all;

use crate::fake::FakeServer;
use crate::fake::coordination::Coordination;
use crate::{client, options};

const RAISED: &str = "begin verify raise";

async fn start() -> FakeServer {
    let server = FakeServer::start(5).await;
    server.change(|state| {
        state.condition = Some(Condition::Serving);
        state.coordination = Some(Coordination::default());
    });
    server
}

fn with<T>(server: &FakeServer, change: impl FnOnce(&mut Coordination) -> T) -> T {
    server.change(|state| change(state.coordination.as_mut().unwrap()))
}

/// The requests since the last call of this function.
fn requests(server: &FakeServer) -> String {
    with(server, |it| std::mem::take(&mut it.requests)).join(" ")
}

async fn fenced(server: &FakeServer) -> (Fenced, LockGuard) {
    let client = ShardedClient::connect(options(&[server]).into()).await.unwrap();
    let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
    (client.fenced(&guard), guard)
}

#[tokio::test]
async fn a_server_without_coordination_gets_no_such_request_and_keeps_its_connection() {
    let server = FakeServer::start(5).await;
    let client = client(&server).await;
    for error in [
        client.add("n", 1).await.unwrap_err(),
        client.list(ListRequest::default()).await.unwrap_err(),
        client.remove_fences("").await.unwrap_err(),
    ] {
        assert!(matches!(error, Error::Status { code: 12, .. }) && !error.is_outcome_unknown());
    }
    client.put("k", "v").await.unwrap();
    assert_eq!(server.inspect(|state| (state.connections, state.requests)), (1, 1));
}

#[tokio::test]
async fn results_must_fit_the_request() {
    let server = start().await;
    let client = client(&server).await;
    for computed in [vec![], vec![Computed::Key(vec![])], vec![Computed::Sum(1); 2]] {
        with(&server, |it| it.computed = computed);
        assert!(matches!(client.add("n", 1).await, Err(Error::Protocol(_))));
        assert!(matches!(client.put_with_ttl_if_absent("k", "", 9).await, Err(Error::Protocol(_))));
    }
}

#[tokio::test]
async fn the_keeper_of_a_put_s_lease_begins_alive() {
    let server = start().await;
    let client = client(&server).await;
    with(&server, |it| it.computed = vec![Computed::Lease { id: 7, ttl_s: 600 }]);
    let lease = client.put_with_ttl("k", "v", 600).await.unwrap();
    assert_eq!(client.keep_lease(lease.id, lease.ttl_s).state(), LeaseState::Alive { ttl_s: 600 });
}

#[tokio::test]
async fn concurrent_calls_raise_a_fence_once_and_read_linearizably() {
    let server = start().await;
    let (fenced, guard) = fenced(&server).await;
    // Only the store decides whether the lock is held.
    guard.release().await.unwrap();
    let put = |fenced: Fenced| tokio::spawn(async move { fenced.put("k", "v").await.unwrap() });
    try_join_all([fenced.clone(), fenced.clone()].map(put)).await.unwrap();
    fenced.list(ListRequest { serializable: true, ..ListRequest::default() }).await.unwrap();
    fenced.raise().await.unwrap();
    assert_eq!(requests(&server), format!("{RAISED} fenced fenced list"));
}

#[tokio::test]
async fn a_refused_raise_begins_again_and_a_refused_verification_does_not() {
    let server = start().await;
    let (fenced, _guard) = fenced(&server).await;
    with(&server, |it| it.refusals = ["raise", "raise", "verify"].into());
    let (write, read) = tokio::join!(fenced.put("k", "v"), fenced.get("k"));
    assert!(write.unwrap_err().is_fenced() && read.unwrap_err().is_fenced());
    assert_eq!(requests(&server), format!("{RAISED} {RAISED} begin verify"));
}

#[tokio::test]
async fn a_refused_write_raises_the_fence_once_more() {
    let server = start().await;
    let (fenced, _guard) = fenced(&server).await;
    for (refusals, is_fenced, expected) in [
        (&["fenced"][..], false, format!("{RAISED} fenced {RAISED} fenced")),
        (&["fenced", "fenced"], true, format!("fenced {RAISED} fenced")),
        (&["fenced", "verify"], true, format!("{RAISED} fenced begin verify")),
    ] {
        with(&server, |it| it.refusals.extend(refusals));
        let error = fenced.put("k", "v").await.err();
        assert_eq!(error.map(|error| error.is_fenced()), is_fenced.then_some(true));
        assert_eq!(requests(&server), expected);
    }
}

#[tokio::test]
async fn a_write_whose_fence_is_not_raised_in_time_has_not_happened() {
    let server = start().await;
    let (_, guard) = fenced(&server).await;
    let hasty = Options { request_timeout: Duration::from_millis(100), ..options(&[&server]) };
    let fenced = loop {
        if let Ok(client) = ShardedClient::connect(hasty.clone().into()).await {
            break client.fenced(&guard);
        }
    };
    server.change(|state| state.hold = true);
    let error = fenced.put("k", "v").await.unwrap_err();
    assert!(error.is_transient() && !error.is_outcome_unknown(), "{error}");
}

#[tokio::test]
async fn another_call_takes_over_from_one_that_is_dropped() {
    let server = start().await;
    let (fenced, _guard) = fenced(&server).await;
    server.change(|state| state.hold = true);
    let has_begun = server.until(|state| !state.coordination.as_ref().unwrap().requests.is_empty());
    let mut second = Box::pin(fenced.put("k", "v"));
    tokio::select! {
        biased;
        _ = fenced.raise() => panic!("the response is held back"),
        _ = &mut second => panic!("the response is held back"),
        () = has_begun => {}
    }
    server.change(|state| state.hold = false);
    second.await.unwrap();
    assert_eq!(requests(&server), format!("begin {RAISED} fenced"));
}

#[tokio::test]
async fn a_removal_goes_on_until_a_step_is_not_full() {
    let server = start().await;
    with(&server, |it| it.fences = 2 * FENCES_REMOVED_MAX);
    assert_eq!(client(&server).await.remove_fences("").await, Ok(2 * FENCES_REMOVED_MAX));
    assert_eq!(requests(&server), "remove remove remove");
}
