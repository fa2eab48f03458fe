//! A relay before a member's peer port. It limits the rate of each connection, so that a keyspace of a
//! megabyte takes long enough to copy for an operator to act too early. Like a faulty proxy, it can
//! keep connections open and pass nothing.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub const BYTES_PER_S: u64 = 600_000;
/// A connection is delayed by at most this much in all. After a full disk, a snapshot may still hold the
/// deleted ballast, and would otherwise outlast the limit on a procedure.
const DELAY_US_MAX: u64 = 30_000_000;

/// Stops accepting connections when it is dropped.
pub struct Link {
    pub address: SocketAddr,
    controls: Arc<Controls>,
}

struct Controls {
    /// 0 once the link is dropped.
    bytes_per_s: AtomicU64,
    /// A connection is silent once this has changed.
    generation: AtomicU64,
}

impl Link {
    pub fn to(peer_url: &str) -> Link {
        let target: SocketAddr = peer_url.trim_start_matches("http://").parse().unwrap();
        let listener = TcpListener::bind(("127.0.0.3", target.port())).unwrap();
        let controls = Arc::new(Controls { bytes_per_s: BYTES_PER_S.into(), generation: 0.into() });
        let link =
            Link { address: listener.local_addr().unwrap(), controls: Arc::clone(&controls) };
        std::thread::spawn(move || {
            let is_open = |_: &TcpStream| 0 < controls.bytes_per_s.load(Relaxed);
            for near in listener.incoming().flatten().take_while(is_open) {
                let Ok(far) = TcpStream::connect(target) else { continue };
                for (from, to) in
                    [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)]
                {
                    let controls = Arc::clone(&controls);
                    std::thread::spawn(move || pump(from, to, &controls));
                }
            }
        });
        link
    }

    pub fn set_rate(&self, bytes_per_s: u64) {
        self.controls.bytes_per_s.store(bytes_per_s, Relaxed);
    }

    /// The present connections stay open and pass nothing. Later ones work.
    pub fn silence(&self) {
        self.controls.generation.fetch_add(1, Relaxed);
    }
}

fn pump(mut from: TcpStream, mut to: TcpStream, Controls { bytes_per_s, generation }: &Controls) {
    let first = generation.load(Relaxed);
    let is_silent = || generation.load(Relaxed) != first;
    let (mut buffer, mut owed_us, mut delayed_us) = ([0; 16 << 10], 0, 0);
    let _ = to.set_nodelay(true);
    while let Ok(size @ 1..) = from.read(&mut buffer)
        && (is_silent() || to.write_all(&buffer[..size]).is_ok())
    {
        owed_us += (size as u64 * 1_000_000).checked_div(bytes_per_s.load(Relaxed)).unwrap_or(0);
        if 5_000 < owed_us && delayed_us < DELAY_US_MAX {
            delayed_us += owed_us;
            std::thread::sleep(Duration::from_micros(std::mem::take(&mut owed_us)));
        }
    }
    if !is_silent() {
        let _ = (to.shutdown(Shutdown::Both), from.shutdown(Shutdown::Both));
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.set_rate(0);
        // This ends the wait for a connection.
        let _ = TcpStream::connect(self.address);
    }
}
