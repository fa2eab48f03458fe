//! Reads from connections into pooled buffers, decrypts TLS, and passes the plaintext to the
//! server's state machine (the shard).
//!
//! Invariants:
//! - The server can require that a peer's certificate match the address that it connects from. In
//!   that case the shard sees none of the peer's bytes until the match is confirmed.
//! - If a client's certificate names a user, the shard gets that name (`Certified`) before the
//!   connection's first bytes (`Received`). The same holds for its TLS server name (`Named`).
//! - If only one end uses TLS, the connection is closed and the shard sees none of its bytes.

use std::os::fd::{AsFd, OwnedFd};

use rustix::event::epoll::EventFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv, send};
use shard::input::{ConnectionId, ConnectionName, Input};
use socket2::Socket;

use super::send::SEND_FLAGS;
use super::{Connection, Connections, State, slot_of};
use crate::driver::net::address_check::Check;
use crate::driver::net::mismatch::{Mismatch, begins_handshake};
use crate::driver::net::rejections::{Cause, TlsFailure};
use crate::driver::net::remote::Remote;
use crate::driver::net::tls::{TlsMode, TlsSession};
use crate::tls::AddressClaim;

/// The result of one read from a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadOutcome {
    Bytes(usize),
    Nothing,
    Ended,
}

impl Connections {
    /// Handles an epoll event for a connection. Returns the number of bytes read.
    pub fn on_ready(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        ready: EventFlags,
        inputs: &mut Vec<Input>,
    ) -> usize {
        // The connection may have closed since epoll reported it.
        if self.find(id).is_none() {
            return 0;
        }
        if ready.contains(EventFlags::OUT) {
            self.mark_dirty(id);
        }
        if ready.contains(EventFlags::RDHUP) && !ready.contains(EventFlags::IN) {
            self.end(epoll, id, inputs);
            return 0;
        }
        let has_input = EventFlags::IN | EventFlags::HUP | EventFlags::ERR;
        if ready.intersects(has_input) { self.receive(epoll, id, inputs) } else { 0 }
    }

    fn receive(&mut self, epoll: &OwnedFd, id: ConnectionId, inputs: &mut Vec<Input>) -> usize {
        let mut total = 0;
        while total < RECEIVE_PER_STEP_BYTES_MAX {
            let mut buffer = take_buffer(&mut self.receive_pool);
            let Some(connection) = self.find(id) else { break };
            if connection.held.is_some() {
                self.recycle_receive_buffer(buffer);
                // It is not polled for input, so a new event means that the socket has failed.
                if total == 0 {
                    self.end(epoll, id, inputs);
                }
                break;
            }
            let is_open = connection.state == State::Open;
            // A paused connection gets here only after a hang-up or an error.
            let read = read_into(&connection.socket, &mut buffer);
            match read {
                ReadOutcome::Bytes(size) if is_open => {
                    total += size;
                    if connection.is_new
                        && let Err(failure) = connection.begin(id, &buffer, inputs)
                    {
                        self.tls_failures.push(failure);
                        self.recycle_receive_buffer(buffer);
                        self.end(epoll, id, inputs);
                        break;
                    }
                    if connection.tls.is_some() {
                        if !self.decrypt_received(epoll, id, buffer, inputs) {
                            self.end(epoll, id, inputs);
                            break;
                        }
                    } else {
                        inputs.push(Input::Received { connection: id, bytes: buffer });
                    }
                    // A short read means that the socket is drained.
                    if size < RECEIVE_BUFFER_BYTES {
                        break;
                    }
                    self.measure_soon(id);
                }
                // Input that arrives after the shard closed the connection is discarded.
                ReadOutcome::Bytes(size) => {
                    total += size;
                    connection.has_new_input = true;
                    self.recycle_receive_buffer(buffer);
                }
                ReadOutcome::Nothing => {
                    self.recycle_receive_buffer(buffer);
                    break;
                }
                ReadOutcome::Ended => {
                    self.recycle_receive_buffer(buffer);
                    self.end(epoll, id, inputs);
                    break;
                }
            }
        }
        total
    }

    /// Decrypts received bytes and delivers the plaintext. Returns false if the connection must be
    /// closed.
    #[inline(never)]
    fn decrypt_received(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        ciphertext: Vec<u8>,
        inputs: &mut Vec<Input>,
    ) -> bool {
        let slot = slot_of(id) as usize;
        let connection = self.slots[slot]
            .connection
            .as_mut()
            .expect("the caller checked that the slot is in use");
        let is_client = connection.is_client();
        let tls = connection.tls.as_mut().expect("the caller checked for TLS");
        let mut plaintext = Vec::new();
        let pool = &mut self.receive_pool;
        let result = tls.decrypt(&ciphertext, || take_buffer(pool), &mut plaintext);
        let user = if plaintext.is_empty() { None } else { tls.take_user() };
        if is_client && !plaintext.is_empty() {
            let name = tls.take_server_name().map(ConnectionName::Server);
            inputs.extend(name.map(|name| Input::Named { connection: id, name }));
        }
        let tls_output = tls.take_ciphertext();
        connection.unsent.extend(tls_output);
        let mut is_open = result.is_ok();
        // A Unix socket has no address that a certificate could name.
        if let Some(certificate) = tls.take_address_check()
            && connection.remote != Remote::Unix
        {
            let source = match connection.remote {
                Remote::Tcp(source) => Some(source),
                Remote::Unix | Remote::Unknown => None,
            };
            is_open &= source.is_some();
            self.address_checks.extend(source.map(|source| {
                (Check { connection: id, source }, AddressClaim::new(source.ip(), certificate))
            }));
            connection.held = Some(std::mem::take(&mut plaintext));
            connection.update_interest(epoll, id);
        }
        if let Err(error) = result {
            // Send the TLS alert if the socket accepts it without blocking.
            let _ = connection.send(&mut self.sent_buffers);
            self.tls_failures.push(connection.failure(Cause::Error(error)));
        } else if !connection.unsent.is_empty() {
            self.mark_dirty(id);
        }
        inputs.extend(user.map(|user| Input::Certified { connection: id, user }));
        let received = |bytes| Input::Received { connection: id, bytes };
        inputs.extend(plaintext.into_iter().map(received));
        self.recycle_receive_buffer(ciphertext);
        is_open
    }

    /// Returns the TLS failures since the last call.
    pub fn take_tls_failures(&mut self) -> Vec<TlsFailure> {
        std::mem::take(&mut self.tls_failures)
    }

    /// Returns the address checks that have become due since the last call.
    pub fn take_address_checks(&mut self) -> Vec<(Check, Option<AddressClaim>)> {
        std::mem::take(&mut self.address_checks)
    }

    /// Applies the result of an address check: delivers the withheld bytes on a match, and closes
    /// the connection otherwise. Does nothing if the connection is not waiting for its check.
    pub fn on_address_checked(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        is_match: bool,
        inputs: &mut Vec<Input>,
    ) {
        let Some(connection) = self.find(id) else { return };
        let Some(held) = connection.held.take() else { return };
        if !is_match {
            return self.end(epoll, id, inputs);
        }
        connection.update_interest(epoll, id);
        if connection.state == State::Open {
            inputs.extend(held.into_iter().map(|bytes| Input::Received { connection: id, bytes }));
        }
    }

    /// Returns a receive buffer to the pool.
    pub fn recycle_receive_buffer(&mut self, mut buffer: Vec<u8>) {
        if RECEIVE_BUFFER_BYTES <= buffer.capacity()
            && self.receive_pool.len() < self.spare_bytes_max / RECEIVE_BUFFER_BYTES
        {
            buffer.clear();
            self.receive_pool.push(buffer);
        }
    }

    /// Frees the receive buffers that have not been needed for a while. Call this after a turn's reads.
    #[inline]
    pub fn shrink_receive_pool(&mut self, now_us: u64) {
        let (count, until_us) = &mut self.unneeded_buffers;
        *count = self.receive_pool.len().min(*count);
        if *until_us <= now_us {
            self.receive_pool.drain(..*count);
            self.unneeded_buffers = (usize::MAX, now_us + POOL_PERIOD_US);
        }
    }

    /// Stops reading from a connection. If the client may half-close, its end of input is ignored
    /// meanwhile.
    pub fn pause(&mut self, epoll: &OwnedFd, id: ConnectionId, allows_half_close: bool) {
        self.set_paused(epoll, id, true, allows_half_close);
        self.measure_soon(id);
    }

    /// Resumes reading from a connection.
    pub fn resume(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        self.set_paused(epoll, id, false, false);
    }

    fn set_paused(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        is_paused: bool,
        allows_half_close: bool,
    ) {
        if let Some(connection) = self.find(id) {
            (connection.is_paused, connection.allows_half_close) = (is_paused, allows_half_close);
            connection.update_interest(epoll, id);
        }
    }
}

impl Connection {
    /// Handles the first bytes. They decide whether a listener with optional TLS uses it, and
    /// otherwise show whether the two ends agree.
    #[cold]
    #[inline(never)]
    fn begin(
        &mut self,
        id: ConnectionId,
        first: &[u8],
        inputs: &mut Vec<Input>,
    ) -> Result<(), TlsFailure> {
        self.is_new = false;
        if let Some(server_tls) = self.optional_tls.take()
            && begins_handshake(first)
        {
            let session = TlsSession::new(TlsMode::Server(server_tls));
            self.tls = Some(Box::new(session.map_err(|error| self.failure(Cause::Error(error)))?));
        }
        let is_accepted = self.listener.is_some();
        let Some(mismatch) = Mismatch::of(first, self.tls.is_some()) else {
            inputs.extend(is_accepted.then(|| self.describe(id)));
            return Ok(());
        };
        if is_accepted {
            // The connection is closed whether or not the reply is sent.
            let _ = send(&self.socket, mismatch.reply(first), SEND_FLAGS);
        }
        Err(self.failure(Cause::Mismatch(mismatch)))
    }

    fn failure(&self, cause: Cause) -> TlsFailure {
        TlsFailure { listener: self.listener, remote: self.remote, cause }
    }
}

fn take_buffer(pool: &mut Vec<Vec<u8>>) -> Vec<u8> {
    pool.pop().unwrap_or_else(|| Vec::with_capacity(RECEIVE_BUFFER_BYTES))
}

fn read_into(socket: &Socket, buffer: &mut Vec<u8>) -> ReadOutcome {
    assert!(buffer.is_empty());
    loop {
        let capacity = rustix::buffer::spare_capacity(buffer);
        return match recv(socket.as_fd(), capacity, RecvFlags::DONTWAIT) {
            Ok((0, _)) => ReadOutcome::Ended,
            Ok((size, _)) => ReadOutcome::Bytes(size),
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) => ReadOutcome::Nothing,
            Err(_) => ReadOutcome::Ended,
        };
    }
}

/// The most that is read from one connection before a step.
const RECEIVE_PER_STEP_BYTES_MAX: usize = 256 << 10;
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;
const POOL_PERIOD_US: u64 = 10_000_000;
