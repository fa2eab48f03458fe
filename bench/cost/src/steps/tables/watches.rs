//! Watches: many, of one stream, of one key, and behind.

use cost::client::Protocol;

use crate::steps::member::{IN_FLIGHT, Member};
use crate::steps::requests::{self, key};

const CONNECTIONS: u64 = 100;
/// A client's first stream.
const STREAM: u32 = 1;

/// Opens connections with one stream each, on which the keys from 0 to `count` are watched.
fn watch_keys(member: &mut Member, connections: u64, count: u64) -> Vec<usize> {
    let clients = connect_streams(member, connections);
    member
        .calls(&clients, count, |client, number| requests::watch(client, STREAM, &key(number), 0));
    clients
}

fn connect_streams(member: &mut Member, connections: u64) -> Vec<usize> {
    let clients = member.connect(Protocol::Grpc, connections);
    clients.iter().for_each(|it| assert_eq!(member.client(*it).open_watches(), STREAM));
    clients
}

/// Puts every `stride`th of the keys up to `count`, and receives their events.
fn put_watched(member: &mut Member, writer: usize, count: u64, stride: u64) {
    member.expect(
        |it| it.key_values,
        count / stride,
        |member| {
            member.calls(&[writer], count / stride, |it, n| it.put(&key(n * stride), b"value"));
        },
    );
}

pub fn spread(member: &mut Member, count: u64) {
    let writer = member.connect_one();
    member.phase("create");
    let clients = watch_keys(member, CONNECTIONS, count);
    member.phase("use");
    // At both sizes, these are enough keys for their deletion to list only its range, and not its events.
    put_watched(member, writer, count, 2);
    member.phase("delete-range");
    member.expect(|it| it.key_values, count / 2, |it| it.call(writer, requests::delete_keys));
    member.phase("compact");
    member.call(writer, |client| requests::compact(client, count / 2));
    member.phase("progress");
    clients.iter().for_each(|it| requests::request_progress(member.client(*it), STREAM));
    member.phase("idle");
    member.idle();
    assert!(count <= member.counts.notices);
    member.phase("cancel");
    member.pipeline(
        &clients,
        (count / 10, IN_FLIGHT),
        |it| it.canceled,
        |client, number| {
            requests::cancel_watch(client, STREAM, number / CONNECTIONS);
        },
    );
    member.phase("drop");
    member.close(&clients);
}

pub fn of_one_stream(member: &mut Member, count: u64) {
    let writer = member.connect_one();
    member.phase("create");
    let client = watch_keys(member, 1, count)[0];
    member.phase("use");
    put_watched(member, writer, count, 100);
    member.phase("progress");
    requests::request_progress(member.client(client), STREAM);
    member.phase("drop");
    member.client(client).reset(STREAM);
}

pub fn of_one_binary_connection(member: &mut Member, count: u64) {
    let (writer, clients) = (member.connect_one(), member.connect(Protocol::Binary, 1));
    member.phase("create");
    member.calls(&clients, count, |client, number| client.watch(&key(number), b""));
    member.phase("use");
    put_watched(member, writer, count, 100);
    member.phase("idle");
    member.idle();
    member.phase("drop");
    member.close(&clients);
}

pub fn of_one_key(member: &mut Member, count: u64, protocol: Protocol) {
    const PUTS: u64 = 50;
    let writer = member.connect_one();
    member.phase("create");
    let clients = member.connect(protocol, count);
    member.calls(&clients, count, |client, _| client.watch(&key(0), b""));
    member.phase("use");
    member.expect(
        |it| it.key_values,
        PUTS * count,
        |member| {
            member.calls(&[writer], PUTS, |client, _| client.put(&key(0), &[b'v'; 1_024]));
        },
    );
    member.phase("drop");
    member.close(&clients);
}

/// Watches that resume at scattered revisions. The history grows with their number.
pub fn resumed(member: &mut Member, count: u64) {
    const ROUNDS: u64 = 50;
    let writer = member.connect_one();
    member.phase("write");
    member.calls(&[writer], ROUNDS * count, |it, number| it.put(&key(number % count), b"value"));
    member.phase("resume");
    let clients = connect_streams(member, CONNECTIONS);
    // The stride is a prime, so the watches arrive in no order.
    let first_put = |number: u64| number * 7_919 % count * ROUNDS;
    let events = |number| (0..ROUNDS).filter(move |it| first_put(number) <= it * count + number);
    member.expect(
        |it| it.key_values,
        (0..count).flat_map(events).count() as u64,
        |member| {
            member.calls(&clients, count, |client, number| {
                requests::watch(client, STREAM, &key(number), 2 + first_put(number));
            });
        },
    );
    member.phase("use");
    put_watched(member, writer, count, 1);
}

/// The end of a lease with three keys for each watch, none of which is watched.
pub fn beside_lease(member: &mut Member, count: u64) {
    const BATCH: u64 = 20;
    let writer = member.connect_one();
    member.phase("create");
    member.call(writer, |client| client.grant(1, 600));
    member.pipeline(
        &[writer],
        (3 * count / BATCH, 8),
        |it| it.responses,
        |client, batch| {
            let keys =
                (0..BATCH).map(|it| format!("leased/{:0100}", batch * BATCH + it).into_bytes());
            requests::put_all(client, keys, b"value", 1);
        },
    );
    watch_keys(member, CONNECTIONS, count);
    member.phase("revoke");
    member.call(writer, |client| requests::revoke(client, 1));
    put_watched(member, writer, count, 100);
}
