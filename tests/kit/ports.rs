//! Gives tests loopback ports that stay free until a server binds them, and again while it restarts.
//!
//! This file uses only the standard library and rustix, so that any crate's tests can include it with
//! `#[path]`.
//!
//! Invariants:
//! - The ports are below the ephemeral range, so the kernel gives them to no other socket.
//! - A process claims ports in blocks, so no two tests that run together get the same one.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_PORTS: u16 = 100;
/// A long search gives up its oldest block when it has this many.
const BLOCKS_MAX: usize = 40;

/// The blocks of this process, and what is left of the last one. A block is claimed by binding a UDP
/// socket to its first number.
static CLAIMED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// A TCP port on 127.0.0.1 that nothing uses, and that no other test is given.
///
/// # Panics
/// If all blocks are claimed.
pub fn free_port() -> u16 {
    let (claims, left) = &mut *CLAIMED.lock().expect("no test has run out of ports");
    loop {
        if let Some(port) = left.find(|port| Occupied::port(*port).is_ok()) {
            return port;
        }
        // Each process starts elsewhere, so that it rarely meets the remains of an earlier one.
        let blocks = PORTS.step_by(BLOCK_PORTS.into());
        let start = std::process::id() as usize % blocks.len();
        let claim = |first| Some((UdpSocket::bind(("127.0.0.1", first)).ok()?, first));
        let claimed = blocks.clone().skip(start).chain(blocks).find_map(claim);
        let (socket, first) = claimed.expect("a block of ports is free");
        if claims.len() == BLOCKS_MAX {
            claims.remove(0);
        }
        claims.push(socket);
        *left = first..first + BLOCK_PORTS;
    }
}

/// Listens on a port, which is free again as soon as this is dropped.
///
/// Closing a socket does not ensure that. A process that another thread is starting has a copy of it.
pub struct Occupied(TcpListener);

impl Occupied {
    /// # Errors
    /// If the port is in use.
    pub fn port(port: u16) -> std::io::Result<Occupied> {
        TcpListener::bind(("127.0.0.1", port)).map(Occupied)
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        rustix::net::shutdown(&self.0, rustix::net::Shutdown::Read).expect("it is listening");
    }
}
