//! A relay before a member's peer port. It limits the rate of each connection, so that a keyspace of a
//! megabyte takes long enough to copy for an operator to act too early. Like a faulty proxy, it can
//! keep connections open and pass nothing.

use std::net::SocketAddr;
use std::time::Duration;

use kit::relay::Relay;

pub const BYTES_PER_S: u64 = 600_000;
/// A connection is delayed by at most this much in all. After a full disk, a snapshot may still hold the
/// deleted ballast, and would otherwise outlast the limit on a procedure.
const THROTTLED_MAX: Duration = Duration::from_secs(30);

pub fn to(peer_url: &str) -> Relay {
    let target: SocketAddr = peer_url.trim_start_matches("http://").parse().unwrap();
    let relay = Relay::at(("127.0.0.3", target.port()), peer_url);
    relay.with(|it| (it.chunk_bytes, it.throttled_max) = (Some(16 << 10), Some(THROTTLED_MAX)));
    relay.set_rate(BYTES_PER_S);
    relay
}
