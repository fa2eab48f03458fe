//! Connections, and what one of them can have many of.

use api::keyspace::KeyspaceOptions;
use api::wire::KeyspaceRequest;
use cost::client::Protocol;

use crate::steps::member::Member;
use crate::steps::requests::{self, key};

/// The connections that share a burst. Each stays within its flow-control window.
const BURSTING: u64 = 20;

pub fn open(member: &mut Member, count: u64, protocol: Protocol) {
    let operator = member.connect(Protocol::Binary, 1)[0];
    member.call(operator, |client| client.put(&key(0), b"value"));
    member.phase("create");
    let clients = member.connect(protocol, count);
    member.calls(&clients, count, |client, _| client.get(&key(0)));
    member.phase("idle");
    member.idle_for(2);
    member.phase("use-all");
    member.burst(&clients, count, |client, _| client.get(&key(0)));
    member.phase("new-keyspace");
    let create = KeyspaceRequest::Create { name: "other", options: KeyspaceOptions::default() };
    member.call(operator, |client| client.request_to(None, &create));
    member.phase("drop");
    member.close(&clients);
}

/// Calls that arrive at the same time.
pub fn calls(member: &mut Member, count: u64) {
    let clients = member.connect(Protocol::Grpc, BURSTING);
    let binary = member.connect(Protocol::Binary, BURSTING);
    member.phase("put");
    member.burst(&clients, count, |client, number| client.put(&key(number), b"value"));
    member.phase("get");
    member.burst(&clients, count, |client, number| client.get(&key(number)));
    member.phase("binary-put");
    member.burst(&binary, count, |client, number| client.put(&key(number), b"value"));
    member.phase("binary-get");
    member.burst(&binary, count, |client, number| client.get(&key(number)));
    member.phase("grant");
    member.burst(&clients, count, |client, number| client.grant(1 + number, 600));
    member.phase("renew");
    member.burst(&clients, count, |client, number| client.renew(1 + number));
    member.phase("watch");
    member.burst(&binary, count, |client, number| client.watch(&key(number), b""));
}

/// The streams of one gRPC connection, each with a watch.
pub fn streams(member: &mut Member, count: u64) {
    let (holder, writer) = (member.connect_one(), member.connect_one());
    member.phase("create");
    let mut streams = Vec::new();
    member.calls(&[holder], 2 * count, |client, number| {
        streams.push(client.open_watches());
        requests::watch(client, streams[number as usize], &key(number % count), 0);
    });
    member.phase("reset");
    for stream in streams.drain(count as usize..) {
        member.client(holder).reset(stream);
    }
    member.phase("use");
    let put =
        |member: &mut Member| member.calls(&[writer], count, |it, n| it.put(&key(n), b"value"));
    member.expect(|it| it.key_values, count, put);
    member.phase("idle");
    member.idle();
    assert!(count <= member.counts.notices);
    member.phase("drop");
    member.close(&[holder]);
}

/// The clients whose writes the store remembers, so that each applies once.
pub fn writers(member: &mut Member, count: u64) {
    let write = |member: &mut Member| {
        for _ in 0..count / 100 {
            let clients = member.connect(Protocol::Binary, 100);
            member.calls(&clients, 200, |client, number| client.put(&key(number), b"value"));
            member.close(&clients);
        }
    };
    member.phase("create");
    write(member);
    member.phase("restart");
    member.restart();
    member.phase("idle");
    member.idle_for(20);
}
