//! The address at the other end of a connection, as it is logged and checked.
//!
//! Invariants:
//! - An IPv4 client of a dual-stack listener has its IPv4 address, never the IPv4-mapped one.

use std::fmt;
use std::net::SocketAddr;

use socket2::Socket;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A process on this host, through a Unix socket.
    Unix,
    /// The connection was reset before its address was read.
    Unknown,
}

impl Remote {
    /// Reads the remote address of a connected socket.
    pub fn of(socket: &Socket) -> Remote {
        match socket.peer_addr().map(|address| address.as_socket()) {
            Ok(Some(mut address)) => {
                address.set_ip(address.ip().to_canonical());
                Remote::Tcp(address)
            }
            Ok(None) => Remote::Unix,
            Err(_) => Remote::Unknown,
        }
    }
}

impl fmt::Display for Remote {
    /// Prints the address as Go does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remote::Tcp(address) => address.fmt(f),
            Remote::Unix => f.write_str("@"),
            Remote::Unknown => Ok(()),
        }
    }
}
