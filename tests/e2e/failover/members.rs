//! A client leaves a member that cannot serve it, and no other.

use std::time::Duration;

use corestone_client::{Client, Error, Options, ShardedClient, WatchRequest};
use kit::process::Member;
use kit::relay::{ALL, Relay};
use kit::tool::{Tool, binary_endpoint};
use tokio::time::timeout;

use crate::protocol::Wire;
use crate::support::{
    KEY, assert_delivers, connect, connect_sharded, create, enable_auth, member_of, options,
    patient, run, running_watch, start, unstarted, until, user,
};
use crate::trio::Trio;

async fn with_learner() -> (Member, Member) {
    let (voter, mut learner) = (start(&[]), unstarted(&[]));
    connect(options([&voter])).await.member_add(&[&learner.peer_url()], true).await.unwrap();
    learner.set_name("learner");
    let initial = [&voter, &learner].map(|it| it.initial_cluster_entry()).join(",");
    learner.set_initial_cluster(&initial, true);
    learner.restart();
    (voter, learner)
}

#[test]
fn a_learner_is_used_only_while_no_voter_responds() {
    run(async {
        let (mut voter, learner) = with_learner().await;
        let mut clients = Vec::new();
        for (name, credentials) in
            [("open", None), ("plain", user("ann")), ("sharded", user("ann"))]
        {
            create(&voter, name, 1).await;
            if credentials.is_some() {
                enable_auth(&Tool::ctl(&voter).with(&format!("--keyspace={name}")));
            }
            let relay = Relay::to(&binary_endpoint(&learner));
            let both = Options {
                credentials,
                ..patient([relay.address.clone(), binary_endpoint(&voter)])
            };
            let client = match name {
                "sharded" => connect_sharded(both, name).await,
                _ => both.in_keyspace(name).in_order().connect().await.unwrap(),
            };
            clients.push((name, running_watch(&client).await, client, relay));
        }

        clients.iter().for_each(|(.., relay)| relay.with(|it| it.connections = 0));
        voter.kill();
        for (_, watch, _, relay) in &mut clients {
            tokio::select! {
                next = watch.next() => panic!("{next:?}"),
                () = until(async || 3 <= relay.with(|it| it.connections)) => {}
            }
        }
        voter.restart();
        for (name, watch, client, _) in &mut clients {
            let writer =
                connect_sharded(Options { credentials: user("ann"), ..options([&voter]) }, name)
                    .await;
            writer.get(KEY).await.unwrap();
            assert_delivers(&writer, watch).await;
            assert_delivers(client, watch).await;
        }
    });
}

#[test]
fn a_client_that_starts_at_a_learner_waits_for_a_slow_voter() {
    run(async {
        let (voter, learner) = with_learner().await;
        let relay = Relay::to(&binary_endpoint(&voter));
        relay.with(|it| it.held = [ALL, ALL]);
        let client = connect(patient([binary_endpoint(&learner), relay.address.clone()])).await;
        let (put, watch, ()) =
            tokio::join!(client.put(KEY, ""), client.watch(WatchRequest::key(KEY)), async {
                // The learner has refused the others by the time that it responds to this.
                member_of(&client).await;
                relay.with(|it| it.held = [0, 0]);
            });
        put.unwrap();
        watch.unwrap();
    });
}

#[test]
fn clients_spread_and_drift_back_to_a_member_that_has_returned() {
    run(async {
        let mut trio = Trio::start().await;
        let keep_alive_interval = Duration::from_millis(200);
        let mut clients = Vec::new();
        for _ in 0..45 {
            clients.push(
                Client::connect_with(Options { keep_alive_interval, ..trio.options(0) })
                    .await
                    .unwrap(),
            );
        }
        let counts = async |ids: &[u64]| {
            let mut counts = [0; 3];
            for client in &clients {
                let id = member_of(client).await;
                counts[ids.iter().position(|it| *it == id).unwrap()] += 1;
            }
            counts
        };
        let before = counts(&trio.ids).await;
        assert!(!before.contains(&0), "{before:?}");
        trio.members[0].kill();
        assert_eq!(counts(&trio.ids).await[0], 0);
        trio.members[0].restart();
        until(async || before[0] <= counts(&trio.ids).await[0]).await;
    });
}

#[test]
fn a_slow_upload_is_not_taken_for_silence() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let (keep_alive_interval, keep_alive_timeout) =
            (Duration::from_millis(400), Duration::from_secs(2));
        let client = connect(Options {
            keep_alive_interval,
            keep_alive_timeout,
            ..patient([relay.address.clone()])
        })
        .await;
        relay.set_rate(250_000);
        // This takes twice as long as the client waits for a silent member.
        client.put(KEY, vec![7; 1_200_000]).await.unwrap();
        assert!(relay.with(|it| it.received_bytes[0]) < 1_300_000, "it was sent again");
    });
}

#[test]
fn a_busy_member_keeps_its_clients() {
    run(async {
        let trio = Trio::start().await;
        let relays = trio.members.each_ref().map(|it| Relay::to(&binary_endpoint(it)));
        let client = connect(patient([relays[0].address.clone()])).await;
        client.set_endpoints(relays.iter().map(|it| &it.address)).unwrap();
        // The member reads no more from this connection, as under backpressure, but greets new ones.
        relays[0].with(|it| it.held = [1, 0]);
        let (put, ()) = tokio::join!(client.put(KEY, ""), async {
            until(async || 3 <= relays[0].with(|it| it.connections)).await;
            relays[0].with(|it| it.held = [0, 0]);
        });
        assert_eq!(put.unwrap().header.member_id, trio.ids[0]);
        assert!(relays[1..].iter().all(|relay| relay.with(|it| it.connections) == 0));
    });
}

#[test]
fn a_frozen_leader_loses_its_clients_and_the_election_moves_no_others() {
    run(async {
        let trio = Trio::start().await;
        let [leader, ..] = trio.roles(&connect(trio.options(0)).await).await;
        let mut clients = Vec::new();
        for number in 0..12 {
            let client = connect(trio.options(number)).await;
            clients.push((member_of(&client).await, client));
        }
        trio.members[leader].pause();
        for (before, client) in clients.iter().filter(|it| it.0 == trio.ids[leader]) {
            // The signal takes a moment to stop every thread.
            until(async || member_of(client).await != *before).await;
        }
        for (before, client) in clients.iter().filter(|it| it.0 != trio.ids[leader]) {
            until(async || client.get(KEY).await.is_ok()).await;
            assert_eq!(member_of(client).await, *before);
        }
    });
}

#[test]
fn a_watch_that_requires_a_leader_ends_only_if_no_member_has_one() {
    run(async {
        let trio = Trio::start().await;
        let [leader, follower, _] = trio.roles(&connect(trio.options(0)).await).await;
        let writer = connect(trio.options(leader)).await;
        let mut moving = running_watch(&connect(trio.options(follower)).await).await;
        let confined = connect(options([&trio.members[follower]])).await;
        let mut ending = confined.watch(WatchRequest::key(KEY)).await.unwrap();
        let mut waiting = confined.watch(WatchRequest::key(KEY)).await.unwrap();
        moving.require_leader();
        ending.require_leader();

        trio.cut_off(Some(follower));
        assert_delivers(&writer, &mut moving).await;
        let no_leader = Error::Status { code: 14, message: "etcdserver: no leader".to_owned() };
        assert_eq!(ending.next().await, Some(Err(no_leader)));
        // The commands that use gRPC pass over that member too.
        Tool::plain_ctl(&trio.options(follower).endpoints.join(",")).ok("role add any");
        trio.cut_off(None);
        assert_eq!(waiting.next().await.unwrap().unwrap().events.len(), 1);
        assert_delivers(&writer, &mut moving).await;
    });
}

/// An idle group sends no heartbeats, and a watch does not wake it.
#[test]
fn a_cut_off_member_of_an_idle_shard_is_left() {
    run(async {
        for role in [0, 1] {
            let trio = Trio::start().await;
            create(&trio.members[0], "jobs", 2).await;
            let roles = trio.roles(&connect_sharded(trio.options(0), "jobs").await).await;
            let whole = trio
                .options(roles[role])
                .in_keyspace("jobs")
                .in_order()
                .connect_sharded()
                .await
                .unwrap();
            // The other shard cannot give this client a reason to move.
            let name = format!("jobs/{}", whole.shard_of(KEY));
            let single = connect_sharded(options([&trio.members[roles[role]]]), &name).await;
            single.set_endpoints(trio.options(0).endpoints).unwrap();
            let mut watch = running_watch(&single).await;
            let mut merged = whole.watch(WatchRequest::prefix("")).await.unwrap();
            // The groups quiesce meanwhile.
            assert!(timeout(Duration::from_millis(600), watch.next()).await.is_err());

            trio.cut_off(Some(roles[role]));
            let delivered = async {
                let writer = connect_sharded(trio.options(roles[2]), &name).await;
                writer.get(KEY).await.unwrap();
                assert_delivers(&writer, &mut watch).await;
                merged.next().await.unwrap().unwrap();
            };
            timeout(Duration::from_secs(10), delivered).await.unwrap();
        }
    });
}

#[test]
fn a_sharded_client_goes_around_a_silent_connection_to_a_leader() {
    run(async {
        let member = start(&[]);
        let relay = Relay::to(&binary_endpoint(&member));
        let keep_alive_timeout = Duration::from_secs(600);
        let client =
            connect_sharded(Options { keep_alive_timeout, ..options([&member]) }, "default").await;
        // The first connection stays direct, and the one to the leader takes the first endpoint.
        client.set_endpoints([relay.address.clone(), binary_endpoint(&member)]).unwrap();
        until(async || {
            client.put(KEY, [0; 1000]).await.is_ok() && 1000 < relay.with(|it| it.received_bytes[0])
        })
        .await;
        relay.with(|it| it.held = [ALL, ALL]);
        let limit = Duration::from_millis(500);
        until(async || matches!(timeout(limit, client.put(KEY, "")).await, Ok(Ok(_)))).await;
    });
}

#[test]
fn every_core_of_a_large_member_is_in_the_same_cluster() {
    run(async {
        let mut member = start(&["--cores=64"]);
        create(&member, "wide", 64).await;
        let mut identities = Vec::new();
        let mut connections: Vec<_> = (0..128).map(|_| Wire::to(&member)).collect();
        for wire in &mut connections {
            wire.select("wide");
            until(async || wire.conditions() == [0; 64]).await;
            identities.push(wire.session.cluster_identity());
        }
        identities.dedup();
        assert!(matches!(identities[..], [1..=u64::MAX]), "{identities:?}");
        drop(connections);

        let client = ShardedClient::connect(options([&member]).in_keyspace("wide")).await.unwrap();
        let mut watch = client.watch(WatchRequest::prefix("")).await.unwrap();
        member.kill();
        member.restart();
        client.leases().await.unwrap();
        let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
        let (_, message) = watch.next().await.unwrap().unwrap();
        assert_eq!(message.events.iter().next().unwrap().kv, guard.holder().kv());
    });
}
