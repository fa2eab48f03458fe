//! The tables, and the phases through which each goes. Every phase checks what its clients receive.

mod accounts;
mod connections;
mod keyspaces;
mod leases;
mod pages;
mod watches;

use cost::client::Protocol::{Binary, Gateway, Grpc};
use shard::config::Config;

use super::member::Member;

/// Something that clients can multiply.
pub struct Table {
    pub name: &'static str,
    /// 10 N.
    pub size: u64,
    pub configure: fn(&mut Config, u64),
    pub run: fn(&mut Member, u64),
}

const fn table(name: &'static str, size: u64, run: fn(&mut Member, u64)) -> Table {
    Table { name, size, configure: |_, _| {}, run }
}

pub const TABLES: &[Table] = &[
    table("grpc-connections", 10_000, |member, size| connections::open(member, size, Grpc)),
    table("binary-connections", 10_000, |member, size| connections::open(member, size, Binary)),
    table("gateway-connections", 10_000, |member, size| connections::open(member, size, Gateway)),
    table("calls", 10_000, connections::calls),
    table("streams", 1_000, connections::streams),
    table("writers", 10_000, connections::writers),
    table("watches", 200_000, watches::spread),
    table("stream-watches", 200_000, watches::of_one_stream),
    table("binary-watches", 60_000, watches::of_one_binary_connection),
    table("grpc-watchers", 1_000, |member, size| watches::of_one_key(member, size, Grpc)),
    table("binary-watchers", 1_000, |member, size| watches::of_one_key(member, size, Binary)),
    table("gateway-watchers", 1_000, |member, size| watches::of_one_key(member, size, Gateway)),
    table("resumed-watches", 2_000, watches::resumed),
    table("watches-beside-lease", 20_000, watches::beside_lease),
    table("leases", 1_000_000, leases::leases),
    table("lease-keys", 100_000, leases::keys),
    table("lock-waiters", 1_000, leases::lock_waiters),
    table("candidates", 1_000, leases::candidates),
    Table { configure: accounts::shorten_tokens, ..table("users", 1_000, accounts::users) },
    table("roles", 1_000, accounts::roles),
    table("watching-users", 1_000, accounts::watching_users),
    table("keyspaces", 1_000, keyspaces::keyspaces),
    Table { configure: pages::set_interval, ..table("pages", pages::LONGEST, pages::changed) },
];
