//! The endpoints and credentials of a running client, and its watches as streams.

use corestone_client::{Error, Options, ShardedClient, WatchRequest};
use kit::relay::Relay;
use kit::tool::{Tool, binary_endpoint};
use tokio_stream::StreamExt;

use crate::support::{
    KEY, assert_delivers, connect, connect_sharded, create, enable_auth, member_of, options, run,
    running_watch, start, until, user,
};
use crate::trio::Trio;

#[test]
fn endpoints_are_set_or_follow_the_members() {
    run(async {
        let mut trio = Trio::start().await;
        let client = connect(trio.options(0)).await;
        let [leader, first, second] = trio.roles(&client).await;
        let mut watch = running_watch(&client).await;
        for invalid in [&[][..], &["a:b"]] {
            let outcome = client.set_endpoints(invalid.iter().copied());
            assert!(matches!(outcome, Err(Error::InvalidEndpoint { .. })));
        }
        let relays = trio.members.each_ref().map(|it| Relay::to(&binary_endpoint(it)));
        for number in [leader, first, second] {
            client.set_endpoints([&relays[number].address]).unwrap();
            assert_eq!(member_of(&client).await, trio.ids[number]);
            assert_delivers(&client, &mut watch).await;
        }

        // No member advertises a relay.
        client.follow_members();
        until(async || {
            let before = relays[second].with(|it| it.received_bytes);
            member_of(&client).await;
            before == relays[second].with(|it| it.received_bytes)
        })
        .await;
        trio.members[second].kill();
        assert_ne!(member_of(&client).await, trio.ids[second]);
        assert_delivers(&client, &mut watch).await;
    });
}

#[test]
fn the_next_request_uses_new_credentials() {
    run(async {
        let member = start(&[]);
        enable_auth(&Tool::ctl(&member));
        let ann = Options { credentials: user("ann"), ..options([&member]) };
        let writer = connect(ann.clone()).await;
        for client in [connect(ann.clone()).await, connect_sharded(ann, "default").await] {
            let mut watch = running_watch(&client).await;
            client.set_credentials(user("bob"));
            assert!(matches!(client.put(KEY, "").await, Err(Error::Status { code: 7, .. })));
            assert_delivers(&writer, &mut watch).await;
            client.set_credentials(user("unknown"));
            assert!(matches!(client.get(KEY).await, Err(Error::LoginRefused { .. })));
            assert!(matches!(watch.next().await, Some(Err(Error::LoginRefused { .. }))));
            client.set_credentials(user("ann"));
            running_watch(&client).await;
        }
    });
}

#[test]
fn watches_are_streams_that_return_their_credit() {
    run(async {
        let member = start(&[]);
        create(&member, "jobs", 2).await;
        let narrow = Options { watch_window_bytes: 100, ..options([&member]) };
        let client = ShardedClient::connect(narrow.in_keyspace("jobs")).await.unwrap();
        let shard = client.shard_of(KEY);
        let single = client.shard(shard).watch(WatchRequest::key(KEY)).await.unwrap();
        let mut merged = client.watch(WatchRequest::prefix("")).await.unwrap();
        let mut both = single.map(Result::unwrap).merge((&mut merged).map(|it| it.unwrap().1));
        let mut revision = 0;
        for _ in 0..3 {
            revision = client.put(KEY, [0; 1000]).await.unwrap().revision;
            let seen: Vec<_> = (&mut both).take(2).map(|it| it.revision).collect().await;
            assert_eq!(seen, [revision; 2]);
        }
        drop(both);
        assert_eq!(merged.cursor().revision(shard), revision);
    });
}
