//! Keyspaces that are created at run time, all on one core.

use api::keyspace::KeyspaceOptions;
use api::wire::KeyspaceRequest;
use cost::client::{Client, Protocol};

use crate::steps::member::Member;
use crate::steps::requests::{KEYS, key};

fn name(number: u64) -> String {
    format!("keyspace-{number}")
}

fn await_serving(member: &mut Member, count: u64) {
    member.until(|member| {
        member.driver.shard().hosted_replicas().filter(|it| it.is_serving).count() as u64 == count
    });
}

/// Makes one call in each keyspace, on a connection of its own.
fn call_each(member: &mut Member, count: u64, call: fn(&mut Client)) {
    let clients = member.connect(Protocol::Grpc, count);
    member.calls(&clients, count, |client, number| {
        client.set_header("corestone-keyspace", name(number).as_bytes());
        call(client);
    });
    member.close(&clients);
}

pub fn keyspaces(member: &mut Member, count: u64) {
    let operator = member.connect(Protocol::Binary, 1);
    member.phase("create");
    member.calls(&operator, count, |client, number| {
        let options = KeyspaceOptions::default();
        client.request_to(None, &KeyspaceRequest::Create { name: &name(number), options });
    });
    await_serving(member, count);
    member.phase("use");
    call_each(member, count, |client| client.put(&key(0), b"value"));
    member.phase("list");
    member.call(operator[0], |client| client.request_to(None, &KeyspaceRequest::List));
    member.phase("idle");
    member.idle();
    member.phase("restart");
    member.restart();
    await_serving(member, count);
    let list = |member: &mut Member| call_each(member, count, |it| it.list(KEYS.0, KEYS.1));
    member.expect(|it| it.key_values, count, list);
    member.phase("drop");
    let operator = member.connect(Protocol::Binary, 1);
    member.calls(&operator, count, |client, number| {
        client.request_to(None, &KeyspaceRequest::Drop { name: &name(number) });
    });
    await_serving(member, 0);
}
