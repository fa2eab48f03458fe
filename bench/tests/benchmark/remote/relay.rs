//! A TCP relay that delays every byte, for kernels without netem. Bytes in flight overlap, as on a
//! long wire, so the relay adds latency and does not limit throughput to one chunk per delay.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

/// Relays connections from `listen` to `upstream` until the process ends. Each direction takes
/// `delay` longer.
pub fn start(listen: &str, upstream: String, delay: Duration) {
    let listener = TcpListener::bind(listen).unwrap();
    // The default backlog is too short for a thousand connections at once.
    rustix::net::listen(&listener, 4096).unwrap();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The member may not be listening yet.
            let Ok(far) = TcpStream::connect(&upstream) else { continue };
            let (near, far) = (Arc::new(near), Arc::new(far));
            forward(Arc::clone(&near), Arc::clone(&far), delay);
            forward(far, near, delay);
        }
    });
}

fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) {
    let _ = to.set_nodelay(true);
    let (sender, receiver) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, chunk) in receiver {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if (&*to).write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_IN_FLIGHT: usize = 256;
