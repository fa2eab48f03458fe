//! Queues outgoing data per connection, encrypts it if necessary, and sends it at the end of each
//! pass of the event loop.
//!
//! Invariants:
//! - A send never blocks. What the socket does not accept stays queued until it is writable.

use std::io::IoSlice;
use std::net::Shutdown;
use std::os::fd::OwnedFd;

use rustix::event::epoll::EventFlags;
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};
use shard::input::ConnectionId;

use super::{Connection, Connections, State, id_of};

impl Connections {
    /// Queues bytes for the next `flush`. If the TLS keys have reached their usage limit, closes
    /// the connection instead.
    pub fn transmit(&mut self, epoll: &OwnedFd, id: ConnectionId, bytes: Vec<u8>, now_us: u64) {
        assert!(!bytes.is_empty());
        let Some(connection) = self.find(id) else { return };
        if connection.is_tls_exhausted || matches!(connection.state, State::Draining { .. }) {
            return;
        }
        assert!(connection.state == State::Open, "nothing is sent after Close");
        match &mut connection.tls {
            None => connection.unsent.push_back(bytes),
            Some(tls) => {
                if tls.encrypt(bytes, &mut connection.unsent).is_err() {
                    connection.is_tls_exhausted = true;
                    return self.close(epoll, id, now_us);
                }
            }
        }
        self.mark_dirty(id);
    }

    /// The number of connections that may have something to send.
    pub fn dirty_count(&self) -> usize {
        self.dirty.iter().map(Vec::len).sum()
    }

    /// Sends what the step queued, normally with one system call per connection. Peers come first, so
    /// that Raft waits for no client, and clients follow in the order of the step's effects.
    pub fn flush(&mut self, epoll: &OwnedFd) {
        let mut dirty = std::mem::take(&mut self.dirty);
        let [peers, clients] = &mut dirty;
        for slot in peers.drain(..).chain(clients.drain(..)) {
            let id = id_of(slot, self.slots[slot as usize].generation);
            if self.flush_one(epoll, slot, id).is_err() {
                let mut pending = std::mem::take(&mut self.pending);
                self.end(epoll, id, &mut pending);
                self.pending = pending;
            }
        }
        self.dirty = dirty;
    }

    fn flush_one(&mut self, epoll: &OwnedFd, slot: u32, id: ConnectionId) -> Result<(), Errno> {
        let Some(connection) = &mut self.slots[slot as usize].connection else { return Ok(()) };
        connection.is_dirty = false;
        let tls_output = connection.tls.as_mut().and_then(|tls| tls.take_ciphertext());
        connection.unsent.extend(tls_output);
        let was_blocked = connection.interest.contains(EventFlags::OUT);
        let sent = connection.send(&mut self.sent_buffers)?;
        connection.transmitted_bytes += sent;
        connection.update_interest(epoll, id);
        if 0 < connection.transmitted_bytes && !connection.is_unreported {
            connection.is_unreported = true;
            self.unreported.push(slot);
        }
        // A shard under backpressure is waiting for this report. Otherwise it can wait for the next
        // step.
        if (was_blocked && 0 < sent) || UNREPORTED_BYTES_MAX <= connection.transmitted_bytes {
            self.is_urgent = true;
        }
        if connection.state == State::Closing && connection.unsent.is_empty() {
            connection.state = State::Lingering;
            // An error means that the connection is already gone.
            let _ = connection.socket.shutdown(Shutdown::Write);
        }
        if connection.buffers.on_sent(sent) {
            self.measure_soon(id);
        }
        Ok(())
    }

    /// Moves small, already sent buffers into `sent_buffers`, for the shard to reuse.
    pub fn take_sent_buffers(&mut self, sent_buffers: &mut Vec<Vec<u8>>) {
        let capacity = SENT_BUFFERS_MAX.saturating_sub(sent_buffers.len());
        sent_buffers.extend(self.sent_buffers.drain(..).take(capacity));
    }
}

impl Connection {
    /// Sends until the socket is full or nothing is left. Returns the number of plaintext bytes
    /// sent. Finished buffers are moved to `sent_buffers`.
    pub(super) fn send(&mut self, sent_buffers: &mut Vec<Vec<u8>>) -> Result<usize, Errno> {
        let mut total = 0;
        while let Some(head) = self.unsent.front() {
            // A single buffer is the common case, and `send` is cheaper than `sendmsg`.
            let offer = match self.unsent.len() {
                1 => self.send_one(&head[self.head_sent_bytes..]),
                _ => self.send_vectored(),
            };
            let (sent, offered) = match offer {
                Ok(offer) => offer,
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error),
            };
            let plain = self.drop_sent(sent, sent_buffers);
            total += plain.unwrap_or(sent);
            if sent < offered {
                break;
            }
        }
        Ok(total)
    }

    /// Sends one buffer. Returns the bytes sent and the bytes offered.
    fn send_one(&self, bytes: &[u8]) -> Result<(usize, usize), Errno> {
        Ok((send(&self.socket, bytes, SEND_FLAGS)?, bytes.len()))
    }

    /// Sends up to `SLICES_MAX` buffers in one call. Returns the bytes sent and the bytes offered.
    #[inline(never)]
    fn send_vectored(&self) -> Result<(usize, usize), Errno> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut offered = 0;
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(&self.unsent) {
            let start = if count == 0 { self.head_sent_bytes } else { 0 };
            *slice = IoSlice::new(&bytes[start..]);
            offered += bytes.len() - start;
            count += 1;
        }
        let mut control = SendAncillaryBuffer::default();
        Ok((sendmsg(&self.socket, &slices[..count], &mut control, SEND_FLAGS)?, offered))
    }

    /// Removes `sent` bytes from the queue. With TLS, returns how many plaintext bytes they
    /// contained.
    fn drop_sent(&mut self, mut sent: usize, sent_buffers: &mut Vec<Vec<u8>>) -> Option<usize> {
        let mut plain = 0;
        while 0 < sent {
            let head = self.unsent.front().expect("no more was sent than was offered");
            let left = head.len() - self.head_sent_bytes;
            if sent < left {
                self.head_sent_bytes += sent;
                break;
            }
            sent -= left;
            self.head_sent_bytes = 0;
            let mut buffer = self.unsent.pop_front().expect("checked above");
            plain += self.tls.as_mut().map_or(0, |tls| tls.on_sent());
            if buffer.capacity() <= SENT_BUFFER_BYTES_MAX && sent_buffers.len() < SENT_BUFFERS_MAX {
                buffer.clear();
                sent_buffers.push(buffer);
            }
        }
        self.tls.is_some().then_some(plain)
    }
}

/// Limits on the number and size of sent buffers kept for reuse.
pub(super) const SENT_BUFFERS_MAX: usize = 64;
pub(super) const SENT_BUFFER_BYTES_MAX: usize = 4 << 10;
/// Sends never block, and a closed socket returns an error instead of raising SIGPIPE.
pub(super) const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);
/// The most buffers in one vectored send.
const SLICES_MAX: usize = 64;
/// Up to this many sent bytes may wait for the next step to be reported. The shard applies
/// backpressure only above this amount.
const UNREPORTED_BYTES_MAX: usize = 32 << 10;
