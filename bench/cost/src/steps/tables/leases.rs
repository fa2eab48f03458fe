//! Leases, their keys, and the clients that wait for a lock or an election.

use cost::client::{Client, Protocol, Reply};

use crate::steps::member::{Member, SECOND_US};
use crate::steps::requests::{self, Fields, KEYS, call_for, key, named, numbered};

/// No lease expires before its table lets it.
const TTL_S: u64 = 300;

fn expect_leases(member: &mut Member, client: usize, count: u64) {
    let list = |it: &mut Client| call_for(it, "Lease/LeaseLeases", Fields::default(), Reply::Items);
    member.expect(|it| it.key_values, count, |member| member.call(client, list));
}

/// Freezes the member until all leases have expired, and steps it until they are gone.
fn expire(member: &mut Member) {
    member.driver.now_us += 2 * TTL_S * SECOND_US;
    member.idle_for(1);
}

pub fn leases(member: &mut Member, count: u64) {
    let client = member.connect_one();
    member.phase("create");
    member.calls(&[client], count, |client, number| client.grant(1 + number, TTL_S));
    member.phase("renew");
    // The stride is a prime, so the renewals are scattered.
    member.calls(&[client], count / 10, |client, number| client.renew(1 + number * 7_919 % count));
    member.phase("list");
    expect_leases(member, client, count);
    member.phase("idle");
    member.idle();
    member.phase("backup");
    // No thread hashes the backup, so it stops after its first pieces.
    member.client(client).call("/etcdserverpb.Maintenance/Snapshot", &[], Reply::Ignored);
    member.phase("restart");
    member.restart();
    let client = member.connect_one();
    member.call(client, |client| requests::call(client, "Lease/LeaseTimeToLive", numbered(1)));
    member.phase("expire");
    expire(member);
    member.phase("");
    expect_leases(member, client, 0);
}

pub fn keys(member: &mut Member, count: u64) {
    let client = member.connect_one();
    member.phase("create");
    member.call(client, |client| client.grant(1, TTL_S));
    member.calls(&[client], count, |it, number| requests::put_with_lease(it, &key(number), 1));
    member.phase("list");
    let request = numbered(1).number(2, 1);
    let list = |it: &mut Client| call_for(it, "Lease/LeaseTimeToLive", request, Reply::LeaseKeys);
    member.expect(|it| it.key_values, count, |member| member.call(client, list));
    member.phase("idle");
    member.idle();
    member.phase("restart");
    member.restart();
    member.phase("expire");
    expire(member);
    let client = member.connect_one();
    member.expect(
        |it| it.key_values,
        0,
        |member| member.call(client, |it| it.list(KEYS.0, KEYS.1)),
    );
}

pub fn lock_waiters(member: &mut Member, count: u64) {
    waiters(member, count, "/v3lockpb.Lock/Lock");
}

pub fn candidates(member: &mut Member, count: u64) {
    waiters(member, count, "/v3electionpb.Election/Campaign");
}

/// Each client has a lease, with which it queues for one name. The first gets it.
fn waiters(member: &mut Member, count: u64, method: &str) {
    const HANDOVERS: u64 = 20;
    let (operator, clients) = (member.connect_one(), member.connect(Protocol::Grpc, count));
    member.calls(&clients, count, |client, number| client.grant(1 + number, TTL_S));
    member.phase("create");
    member.expect(
        |it| it.responses,
        1,
        |member| {
            for (lease, client) in (1..).zip(&clients) {
                member.client(*client).call(
                    method,
                    &named("name").number(2, lease).0,
                    Reply::Ignored,
                );
            }
        },
    );
    member.phase("idle");
    member.idle();
    member.phase("hand-over");
    for lease in 1..=HANDOVERS {
        member.expect(|it| it.responses, 2, |it| requests::revoke(it.client(operator), lease));
    }
    member.phase("drop");
    member.close(&clients);
    member.phase("");
    let list = |member: &mut Member| member.call(operator, |it| it.list(b"name/", b"name0"));
    member.expect(|it| it.key_values, 1, list);
}
