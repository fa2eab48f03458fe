//! A TCP relay on loopback that delays all bytes, so that members on one host seem to be far apart.
//!
//! Invariants:
//! - Bytes are delayed independently of each other, so pipelining works as on a long link.
//! - Each direction of a connection holds at most 16 MiB.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 16 << 10;
const CHUNKS_MAX: usize = 1_024;

/// A relay's port. It stops accepting when it is dropped, and a connection ends with either side.
#[derive(Debug)]
pub struct Relay {
    listener: TcpListener,
    pub(super) port: u16,
}

impl Relay {
    pub(super) fn bind() -> io::Result<Relay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Ok(Relay { port: listener.local_addr()?.port(), listener })
    }

    /// Passes each connection on to `port`, and adds `round_trip` to every exchange on it.
    pub(super) fn serve(&self, port: u16, round_trip: Duration) -> io::Result<()> {
        let connect = move |near: TcpStream| {
            let far = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
            copy_late(near.try_clone()?, far.try_clone()?, round_trip / 2)?;
            copy_late(far, near, round_trip / 2)
        };
        let listener = self.listener.try_clone()?;
        thread::Builder::new().spawn(move || {
            while let Ok((near, _)) = listener.accept() {
                // The dialer sees the connection close, and tries again.
                let _ = connect(near);
            }
        })?;
        Ok(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // This ends the wait in `accept`.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

/// Uses threads, because the timers of an async runtime count whole milliseconds.
fn copy_late(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = sync_channel(CHUNKS_MAX);
    thread::Builder::new().spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(size @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..size].to_vec())).is_ok()
        {}
    })?;
    thread::Builder::new().spawn(move || {
        let _ = chunks.into_iter().try_for_each(|(due, bytes): (Instant, Vec<u8>)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    })?;
    Ok(())
}
