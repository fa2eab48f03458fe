//! A relay before a member's peer port. It limits the rate of each connection, so that a keyspace of a
//! megabyte takes long enough to copy for an operator to act too early.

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
    /// 0 once the link is dropped.
    bytes_per_s: Arc<AtomicU64>,
}

impl Link {
    pub fn to(peer_url: &str) -> Link {
        let target: SocketAddr = peer_url.trim_start_matches("http://").parse().unwrap();
        let listener = TcpListener::bind(("127.0.0.3", target.port())).unwrap();
        let (address, rate) =
            (listener.local_addr().unwrap(), Arc::new(AtomicU64::new(BYTES_PER_S)));
        let link = Link { address, bytes_per_s: Arc::clone(&rate) };
        std::thread::spawn(move || {
            for near in listener.incoming().flatten().take_while(|_| 0 < rate.load(Relaxed)) {
                let Ok(far) = TcpStream::connect(target) else { continue };
                for (from, to) in
                    [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)]
                {
                    let rate = Arc::clone(&rate);
                    std::thread::spawn(move || pump(from, to, &rate));
                }
            }
        });
        link
    }

    pub fn set_rate(&self, bytes_per_s: u64) {
        self.bytes_per_s.store(bytes_per_s, Relaxed);
    }
}

fn pump(mut from: TcpStream, mut to: TcpStream, bytes_per_s: &AtomicU64) {
    let (mut buffer, mut owed_us, mut delayed_us) = ([0; 16 << 10], 0, 0);
    let _ = to.set_nodelay(true);
    while let Ok(size @ 1..) = from.read(&mut buffer)
        && to.write_all(&buffer[..size]).is_ok()
    {
        owed_us += (size as u64 * 1_000_000).checked_div(bytes_per_s.load(Relaxed)).unwrap_or(0);
        if 5_000 < owed_us && delayed_us < DELAY_US_MAX {
            delayed_us += owed_us;
            std::thread::sleep(Duration::from_micros(std::mem::take(&mut owed_us)));
        }
    }
    let _ = (to.shutdown(Shutdown::Both), from.shutdown(Shutdown::Both));
}

impl Drop for Link {
    fn drop(&mut self) {
        self.set_rate(0);
        // This ends the wait for a connection.
        let _ = TcpStream::connect(self.address);
    }
}
