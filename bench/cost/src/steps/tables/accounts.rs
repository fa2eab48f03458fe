//! Users and roles, alone and beside watches.

use cost::client::{Client, Protocol, Reply};
use shard::config::Config;

use crate::steps::member::{Member, SECOND_US, TIMER_S};
use crate::steps::requests::{self, Fields, KEYS, call, call_for, key, named};

/// Logins wait for a thread, so a member accepts only some at a time.
const LOGINS_IN_FLIGHT: u64 = 32;
const READ_WRITE: u64 = 2;

fn user(number: u64) -> String {
    format!("user-{number}")
}

fn role(number: u64) -> String {
    format!("role-{number}")
}

fn add_user(client: &mut Client, name: &str) {
    call(client, "Auth/UserAdd", named(name).bytes(2, "password"));
}

fn grant_role(client: &mut Client, user: &str, role: &str) {
    call(client, "Auth/UserGrantRole", named(user).bytes(2, role));
}

fn permit(client: &mut Client, role: &str, key: &[u8], end: &[u8]) {
    let permission = requests::numbered(READ_WRITE).bytes(2, key).bytes(3, end);
    call(client, "Auth/RoleGrantPermission", named(role).message(2, permission));
}

fn log_in(client: &mut Client, name: &str) {
    call_for(client, "Auth/Authenticate", named(name).bytes(2, "password"), Reply::Token);
}

fn connect_as(member: &mut Member, name: &str) -> usize {
    let client = member.connect_one();
    member.call(client, |client| log_in(client, name));
    client
}

/// Enables authentication, adds the role `common`, and returns root's connection.
fn enable(member: &mut Member) -> usize {
    let client = member.connect_one();
    member.call(client, |client| add_user(client, "root"));
    member.call(client, |client| grant_role(client, "root", "root"));
    member.call(client, |client| call(client, "Auth/RoleAdd", named("common")));
    member.call(client, |client| call(client, "Auth/AuthEnable", Fields::default()));
    connect_as(member, "root")
}

/// Adds users with the role `common`, and logs each in on a connection of its own.
fn add_users(member: &mut Member, root: usize, count: u64) -> Vec<usize> {
    let pace = (count, LOGINS_IN_FLIGHT);
    member.pipeline(&[root], pace, |it| it.responses, |it, number| add_user(it, &user(number)));
    member.calls(&[root], count, |client, number| grant_role(client, &user(number), "common"));
    let clients = member.connect(Protocol::Grpc, count);
    member.pipeline(&clients, pace, |it| it.responses, |it, number| log_in(it, &user(number)));
    clients
}

fn expect_items(member: &mut Member, root: usize, method: &str, count: u64) {
    let list = |client: &mut Client| call_for(client, method, Fields::default(), Reply::Items);
    member.expect(|it| it.key_values, count, |member| member.call(root, list));
}

/// Lets the tokens expire while the users idle.
pub fn shorten_tokens(config: &mut Config, _: u64) {
    config.clients.auth_token_ttl_us = TIMER_S * SECOND_US;
}

pub fn users(member: &mut Member, count: u64) {
    let root = enable(member);
    member.call(root, |client| permit(client, "common", KEYS.0, KEYS.1));
    member.phase("create");
    let clients = add_users(member, root, count);
    member.phase("use");
    member.calls(&clients, count, |client, number| client.put(&key(number), b"value"));
    member.phase("list");
    expect_items(member, root, "Auth/UserList", count + 1);
    member.phase("idle");
    member.idle();
    member.phase("restart");
    member.restart();
    let root = connect_as(member, "root");
    member.phase("drop");
    member.calls(&[root], count, |it, number| call(it, "Auth/UserDelete", named(user(number))));
}

/// Each role has a permission and a user, and one user has all roles.
pub fn roles(member: &mut Member, count: u64) {
    let root = enable(member);
    let first = add_users(member, root, count)[0];
    member.phase("create");
    member.calls(&[root], count, |it, number| call(it, "Auth/RoleAdd", named(role(number))));
    member.calls(&[root], count, |client, number| permit(client, &role(number), &key(number), b""));
    member.calls(&[root], count, |client, number| grant_role(client, &user(number), &role(number)));
    member.phase("grant-to-one");
    member.calls(&[root], count, |client, number| grant_role(client, &user(0), &role(number)));
    member.phase("use");
    member.calls(&[first], count, |client, number| client.put(&key(number), b"value"));
    member.phase("list");
    expect_items(member, root, "Auth/RoleList", count + 1);
    member.phase("idle");
    member.idle();
    member.phase("restart");
    member.restart();
    let root = connect_as(member, "root");
    member.phase("drop");
    member.calls(&[root], count, |it, number| call(it, "Auth/RoleDelete", named(role(number))));
}

/// Users with a watch each, who share a role with many permissions.
pub fn watching_users(member: &mut Member, count: u64) {
    const PERMISSIONS: u64 = 200;
    let changes = 50.min(count / 2);
    let other = |number: u64| format!("other/{number}").into_bytes();
    let root = enable(member);
    member.call(root, |client| permit(client, "common", KEYS.0, KEYS.1));
    member.calls(&[root], PERMISSIONS, |it, number| permit(it, "common", &other(number), b""));
    let clients = add_users(member, root, count);
    member.phase("create");
    member.calls(&clients, count, |client, number| client.watch(&key(number), b""));
    member.phase("add-roles");
    member.calls(&[root], changes, |it, number| call(it, "Auth/RoleAdd", named(role(number))));
    member.phase("grant");
    member.calls(&[root], changes, |client, number| permit(client, &role(number), KEYS.0, b""));
    member
        .calls(&[root], changes, |client, number| grant_role(client, &user(number), &role(number)));
    member.phase("revoke-unused");
    member.calls(&[root], 5, |client, number| {
        call(client, "Auth/RoleRevokePermission", named("common").bytes(2, other(number)));
    });
    member.phase("revoke-some");
    member.expect(
        |it| it.canceled,
        changes,
        |member| {
            member.calls(&[root], changes, |client, number| {
                call(client, "Auth/UserRevokeRole", named(user(number)).bytes(2, "common"));
            });
        },
    );
    member.phase("use");
    member.expect(
        |it| it.key_values,
        count - changes,
        |member| {
            member.calls(&[root], count, |client, number| client.put(&key(number), b"value"));
        },
    );
    member.phase("revoke-all");
    let revocation = named("common").bytes(2, KEYS.0).bytes(3, KEYS.1);
    member.expect(
        |it| it.canceled,
        count - changes,
        |member| {
            member.call(root, |client| call(client, "Auth/RoleRevokePermission", revocation));
        },
    );
}
