//! A lease outlasts bulk data, and its keeper never outlasts the lease.

use std::time::{Duration, Instant};

use corestone_client::{Client, LeaseState, Options, Txn};
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use crate::support::{KEY, connect, options, patient, run, start, until};

const MEGABYTE: usize = 1_000_000;
const TTL_S: i64 = 3;
const TTL: Duration = Duration::from_secs(TTL_S as u64);

async fn write_megabyte(client: Client) {
    client.put(KEY, vec![0; MEGABYTE]).await.unwrap();
}

async fn read_megabytes(client: &Client, count: usize) {
    client.txn(&(0..count).fold(Txn::new(), |txn, _| txn.then_get(KEY))).await.unwrap();
}

#[test]
fn a_short_lease_outlasts_bulk_data_in_either_direction() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        write_megabyte(connect(options([&member])).await).await;
        relay.set_rate(MEGABYTE as u64);
        let transfer = async |is_read: bool| {
            let client = connect(patient([relay.address.clone()])).await;
            let (session, began) = (client.session(TTL_S).await.unwrap(), Instant::now());
            if is_read {
                read_megabytes(&client, 5).await;
            } else {
                JoinSet::from_iter((0..5).map(|_| write_megabyte(client.clone()))).join_all().await;
            }
            assert!(TTL < began.elapsed() && !session.is_expired());
            assert!(client.leases().await.unwrap().contains(&session.lease_id()));
        };
        tokio::join!(transfer(true), transfer(false));
    });
}

#[test]
fn a_read_that_was_given_up_stops_arriving() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let client =
            connect(Options { requests_in_flight_max: 1, ..patient([relay.address.clone()]) })
                .await;
        write_megabyte(client.clone()).await;
        relay.set_rate(5 * MEGABYTE as u64);
        tokio::select! {
            () = read_megabytes(&client, 48) => panic!("the read was not throttled"),
            () = until(async || MEGABYTE < relay.with(|it| it.received_bytes[1])) => {}
        }
        // This waits for the end of the only request in flight.
        read_megabytes(&client, 1).await;
        let (connections, [_, bytes]) = relay.with(|it| (it.connections, it.received_bytes));
        assert!(connections == 1 && bytes < 32 * MEGABYTE, "{connections}, {bytes}");
    });
}

#[test]
fn a_late_response_does_not_extend_a_deadline() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let (client, direct) =
            (connect(patient([relay.address.clone()])).await, connect(options([&member])).await);
        let lease = client.lease_grant(TTL_S).await.unwrap();
        relay.with(|it| it.held = [0, ALL]);
        let mut keeper = client.keep_lease(lease.id, TTL_S);
        // The renewal is late once the client tries a second connection.
        until(async || 1 < relay.with(|it| it.connections)).await;
        relay.with(|it| it.held = [ALL, ALL]);
        let cut_at = Instant::now();
        sleep_until((cut_at + TTL / 3).into()).await;
        relay.with(|it| it.held = [ALL, 0]);
        assert_eq!(keeper.changed().await, Some(LeaseState::Alive { ttl_s: TTL_S }));
        assert!(keeper.deadline() < cut_at + TTL);
        until(async || direct.leases().await.unwrap().is_empty()).await;
        assert_eq!(keeper.state(), LeaseState::Expired);
    });
}

#[test]
fn a_session_whose_lease_ended_before_the_response_gets_another() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let (client, direct) =
            (connect(patient([relay.address.clone()])).await, connect(options([&member])).await);
        relay.with(|it| it.held = [0, ALL]);
        let (session, ()) = tokio::join!(client.session(2), async {
            for count in [1, 0] {
                until(async || direct.leases().await.unwrap().len() == count).await;
            }
            relay.with(|it| it.held = [0, 0]);
        });
        let session = session.unwrap();
        assert!(!session.is_expired());
        assert_eq!(direct.leases().await.unwrap().len(), 1);
    });
}

#[tokio::test]
async fn a_blocked_runtime_keeps_nothing_alive() {
    let member = start(&[]);
    let client = connect(options([&member])).await;
    let (lease, renewed) =
        (client.lease_grant(TTL_S).await.unwrap(), client.lease_grant(TTL_S).await.unwrap());
    let mut keeper = client.keep_lease(lease.id, TTL_S);
    let guard = client.session(TTL_S).await.unwrap().lock("lock").await.unwrap();
    std::thread::sleep(TTL * 2 / 3);
    // The deadline of this lease's grant does not bind a keeper that starts so much later.
    Tool::ctl(&member).ok(&format!("lease keep-alive --once {:x}", renewed.id));
    let mut late = client.keep_lease(renewed.id, TTL_S);
    std::thread::sleep(keeper.deadline().max(guard.deadline()) - Instant::now());

    assert_eq!((keeper.state(), guard.is_held()), (LeaseState::Expired, false));
    assert_eq!([keeper.changed().await, keeper.changed().await], [Some(LeaseState::Expired), None]);
    guard.lost().await;
    assert_eq!(late.changed().await, Some(LeaseState::Alive { ttl_s: TTL_S }));
}
