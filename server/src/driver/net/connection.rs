//! The table of a core's connections: assigns connection IDs, turns socket events into inputs for
//! the shard, batches sends, and closes connections gracefully.
//!
//! The shard decides how much data may be unsent, using the `Transmitted` inputs. epoll is
//! level-triggered, so input that a turn does not read is reported again.
//!
//! Invariants:
//! - A core never reuses a connection ID.
//! - A connection's inputs are in the order of its bytes, and `Closed` is its last input.
//! - Data is sent in order. `Transmitted` reports it once the kernel has accepted it, counting
//!   plaintext bytes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, send, sendmsg};
use shard::input::{ConnectionId, DialFailure, Input, ListenerKind};
use socket2::Socket;

use super::address_check::Check;
use super::dialer::Connected;
use super::rejections::TlsFailure;
use super::slots::ClientSlot;
use super::tls::{ServerTls, TlsMode, TlsSession, is_tls_handshake};
use crate::driver::mesh::Arrival;
use crate::tls::{AddressClaim, AddressPolicy};

/// All connections of one core.
#[derive(Debug)]
pub struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    count: usize,
    /// Empty buffers to receive into.
    receive_pool: Vec<Vec<u8>>,
    /// Buffers that have been sent and cleared, for the shard to reuse.
    sent_buffers: Vec<Vec<u8>>,
    /// The slots that the next `flush` must visit, to send or to shut down.
    dirty: Vec<u32>,
    /// The slots with sent bytes that have not been reported to the shard yet.
    unreported: Vec<u32>,
    /// Closing connections, ordered by deadline.
    deadlines: VecDeque<(u64, ConnectionId)>,
    /// Closing connections of the peer listener, oldest first. Some may already be closed.
    closing_peers: VecDeque<ConnectionId>,
    /// Inputs for the next step, which must run without waiting.
    pending: Vec<Input>,
    /// The shard may be waiting for a report in `unreported`, so the next step must run without
    /// waiting.
    is_urgent: bool,
    /// Connections counted by `shard::placement` that closed since the count was last taken.
    closed_placed_count: u64,
    /// TLS failures that have not been logged yet.
    tls_failures: Vec<TlsFailure>,
    /// Certificate address checks that have not been started yet.
    address_checks: Vec<(Check, Option<AddressClaim>)>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Counts the connections that have used this slot, which makes their IDs unique.
    generation: u64,
    connection: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    socket: Socket,
    /// The listener that accepted the connection, or `None` if this member dialed.
    listener: Option<ListenerKind>,
    tls: Option<Box<TlsSession>>,
    /// Set until the first byte shows whether the connection uses TLS.
    optional_tls: Option<ServerTls>,
    /// Plaintext withheld from the shard while the address check runs. Reading stops meanwhile.
    held: Option<Vec<Vec<u8>>>,
    /// Buffers waiting for the socket, already encrypted if the connection uses TLS.
    unsent: VecDeque<Vec<u8>>,
    /// Bytes of the first buffer in `unsent` that have been sent.
    head_sent_bytes: usize,
    /// Plaintext bytes sent but not yet reported to the shard.
    transmitted_bytes: usize,
    interest: EventFlags,
    state: State,
    /// The remote end has sent something since the last close deadline.
    has_new_input: bool,
    linger_rounds: u32,
    /// The TLS keys have reached their usage limit. The shard only sees the resulting `Closed`.
    is_tls_exhausted: bool,
    is_paused: bool,
    /// While paused, the client may shut down its sending side and still get its response.
    allows_half_close: bool,
    is_dirty: bool,
    is_unreported: bool,
    /// `shard::placement` counts this connection.
    is_placed: bool,
    /// Freed when the connection is dropped.
    _client_slot: Option<ClientSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// The shard has closed the connection. Unsent data is still being sent.
    Closing,
    /// Everything is sent and the sending side is shut down. The remote end has until the deadline
    /// to read it.
    Lingering,
}

/// An accepted connection that is being handed to another core.
#[derive(Debug)]
pub struct MovedConnection {
    connection: Connection,
    listener: ListenerKind,
    /// The bytes received so far.
    bytes: Vec<u8>,
}

/// The result of one read from a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadOutcome {
    Bytes(usize),
    Nothing,
    Ended,
}

impl Connections {
    /// Creates an empty table.
    pub fn new() -> Connections {
        Connections {
            slots: Vec::new(),
            free: Vec::new(),
            count: 0,
            receive_pool: Vec::new(),
            sent_buffers: Vec::new(),
            dirty: Vec::new(),
            unreported: Vec::new(),
            deadlines: VecDeque::new(),
            closing_peers: VecDeque::new(),
            pending: Vec::new(),
            is_urgent: false,
            closed_placed_count: 0,
            tls_failures: Vec::new(),
            address_checks: Vec::new(),
        }
    }

    /// The number of open connections.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The number of connections that may have something to send.
    pub fn dirty_count(&self) -> usize {
        self.dirty.len()
    }

    /// Returns how many connections counted by `shard::placement` have closed since the last call.
    pub fn take_closed_placed_count(&mut self) -> u64 {
        std::mem::take(&mut self.closed_placed_count)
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

    /// Whether inputs are pending that the shard should get without waiting for an event.
    pub fn has_urgent_inputs(&self) -> bool {
        !self.pending.is_empty() || self.is_urgent
    }

    /// The earliest deadline of a closing connection.
    pub fn deadline_us(&self) -> Option<u64> {
        self.deadlines.front().map(|(at_us, _)| *at_us)
    }

    /// Adds an accepted connection.
    ///
    /// # Errors
    /// The kernel's limit on epoll watches is reached, or the TLS configuration is invalid.
    pub fn accept(&mut self, epoll: &OwnedFd, arrival: Arrival) -> io::Result<()> {
        let Arrival { socket, listener, is_placed, tls, client_slot } = arrival;
        let (tls, optional_tls) = match tls {
            Some(TlsMode::OptionalServer(server_tls)) => (None, Some(server_tls)),
            mode => (mode.map(TlsSession::new).transpose().map_err(io::Error::other)?, None),
        };
        let id = self.add(epoll, socket, Some(listener), is_placed, tls, client_slot)?;
        let connection = self.find(id).expect("the connection was just added");
        connection.optional_tls = optional_tls;
        self.pending.push(Input::Accepted { connection: id, listener });
        Ok(())
    }

    /// Adds a dialed connection. If it cannot be added to epoll, the dial is reported as failed.
    pub fn adopt_dialed(&mut self, epoll: &OwnedFd, connected: Connected) {
        let Connected { dial, socket, tls } = connected;
        let tls = tls.map(TlsSession::new).transpose().map_err(io::Error::other);
        let input = match tls.and_then(|tls| self.add(epoll, socket, None, false, tls, None)) {
            Ok(connection) => {
                // Sends the ClientHello, if the connection uses TLS.
                self.mark_dirty(connection);
                Input::Dialed { dial, connection }
            }
            Err(_) => Input::DialFailed { dial, failure: DialFailure::Unreachable },
        };
        self.pending.push(input);
    }

    /// Removes an accepted connection so that another core can serve it. Returns `None` if it has
    /// closed.
    pub fn release(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        bytes: Vec<u8>,
    ) -> Option<MovedConnection> {
        self.find(id)?;
        let slot = slot_of(id);
        let mut connection = self.vacate(slot);
        let listener = connection.listener.expect("only accepted connections are handed over");
        assert!(connection.state == State::Open && connection.transmitted_bytes == 0);
        (connection.is_dirty, connection.is_unreported) = (false, false);
        // If it cannot be removed from this epoll set, no other core can use it, so it is closed.
        epoll::delete(epoll, &connection.socket).ok()?;
        Some(MovedConnection { connection, listener, bytes })
    }

    /// Adds a connection handed over by another core. The shard sees it as newly accepted.
    ///
    /// # Errors
    /// The kernel's limit on epoll watches is reached. The connection is closed.
    pub fn adopt_moved(&mut self, epoll: &OwnedFd, moved: MovedConnection) -> io::Result<()> {
        let MovedConnection { connection, listener, bytes } = moved;
        let id = self.register(epoll, connection)?;
        self.mark_dirty(id);
        self.pending.push(Input::Accepted { connection: id, listener });
        self.pending.push(Input::Received { connection: id, bytes });
        Ok(())
    }

    fn add(
        &mut self,
        epoll: &OwnedFd,
        socket: Socket,
        listener: Option<ListenerKind>,
        is_placed: bool,
        tls: Option<TlsSession>,
        client_slot: Option<ClientSlot>,
    ) -> io::Result<ConnectionId> {
        self.register(
            epoll,
            Connection {
                socket,
                listener,
                tls: tls.map(Box::new),
                optional_tls: None,
                held: None,
                unsent: VecDeque::new(),
                head_sent_bytes: 0,
                transmitted_bytes: 0,
                interest: EventFlags::IN,
                state: State::Open,
                has_new_input: false,
                linger_rounds: 0,
                is_tls_exhausted: false,
                is_paused: false,
                allows_half_close: false,
                is_dirty: false,
                is_unreported: false,
                is_placed,
                _client_slot: client_slot,
            },
        )
    }

    fn register(&mut self, epoll: &OwnedFd, connection: Connection) -> io::Result<ConnectionId> {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            u32::try_from(self.slots.len() - 1).expect("file limits are below 2^20")
        });
        assert!(slot < SLOTS_MAX);
        let entry = &mut self.slots[slot as usize];
        assert!(entry.connection.is_none());
        entry.generation += 1;
        let id = id_of(slot, entry.generation);
        let data = EventData::new_u64(id.0);
        if let Err(error) = epoll::add(epoll, &connection.socket, data, connection.interest) {
            self.free.push(slot);
            return Err(error.into());
        }
        entry.connection = Some(connection);
        self.count += 1;
        Ok(id)
    }

    /// Appends the pending inputs and send reports. Called before each step.
    pub fn take_inputs(&mut self, inputs: &mut Vec<Input>) {
        self.is_urgent = false;
        inputs.append(&mut self.pending);
        for slot in self.unreported.drain(..) {
            let entry = &mut self.slots[slot as usize];
            let id = id_of(slot, entry.generation);
            let Some(connection) = &mut entry.connection else { continue };
            connection.is_unreported = false;
            let size_bytes = std::mem::take(&mut connection.transmitted_bytes);
            if 0 < size_bytes {
                inputs.push(Input::Transmitted { connection: id, size_bytes });
            }
        }
    }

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
            let mut buffer = self.receive_pool.pop().unwrap_or_default();
            buffer.reserve_exact(RECEIVE_BUFFER_BYTES);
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
                    connection.detect_tls(&buffer);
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
        let tls = connection.tls.as_mut().expect("the caller checked for TLS");
        let mut plaintext = Vec::new();
        let pool = &mut self.receive_pool;
        let result = tls.decrypt(&ciphertext, || pool.pop().unwrap_or_default(), &mut plaintext);
        let user = if plaintext.is_empty() { None } else { tls.take_user() };
        let tls_output = tls.take_ciphertext();
        connection.unsent.extend(tls_output);
        let mut is_open = result.is_ok();
        if let Some((policy, certificate)) = tls.take_address_check() {
            let source = connection.socket.peer_addr().ok().and_then(|it| it.as_socket());
            // A socket without a peer address was reset.
            is_open &= source.is_some();
            self.address_checks.extend(source.map(|source| {
                (
                    Check { connection: id, source, policy },
                    AddressClaim::new(source.ip(), certificate),
                )
            }));
            if policy == AddressPolicy::Enforce {
                connection.held = Some(std::mem::take(&mut plaintext));
                connection.update_interest(epoll, id);
            }
        }
        if let Err(error) = result {
            // Send the TLS alert if the socket accepts it without blocking.
            let _ = connection.send(&mut self.sent_buffers);
            let address = connection.socket.peer_addr().ok().and_then(|it| it.as_socket());
            self.tls_failures.push(TlsFailure { listener: connection.listener, address, error });
        } else if !connection.unsent.is_empty() {
            self.mark_dirty(id);
        }
        inputs.extend(user.map(|user| Input::Certified { connection: id, user }));
        let received = |bytes| Input::Received { connection: id, bytes };
        inputs.extend(plaintext.into_iter().map(received));
        self.recycle_receive_buffer(ciphertext);
        is_open
    }

    /// Returns a receive buffer to the pool.
    pub fn recycle_receive_buffer(&mut self, mut buffer: Vec<u8>) {
        if RECEIVE_BUFFER_BYTES <= buffer.capacity() && self.receive_pool.len() < POOL_BUFFERS_MAX {
            buffer.clear();
            self.receive_pool.push(buffer);
        }
    }

    /// Moves small, already sent buffers into `sent_buffers`, for the shard to reuse.
    pub fn take_sent_buffers(&mut self, sent_buffers: &mut Vec<Vec<u8>>) {
        let capacity = SENT_BUFFERS_MAX.saturating_sub(sent_buffers.len());
        sent_buffers.extend(self.sent_buffers.drain(..).take(capacity));
    }

    /// Whether the connection is open and belongs to a client rather than a peer.
    pub fn is_client(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| connection.is_client())
    }

    /// Whether this is an accepted connection that is in its TLS handshake or may be about to start
    /// one.
    pub fn is_handshaking(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| {
            let is_tls_handshaking =
                connection.tls.as_ref().is_some_and(|tls| tls.is_handshaking());
            connection.listener.is_some()
                && (is_tls_handshaking || connection.optional_tls.is_some())
        })
    }

    /// Queues bytes for the next `flush`. If the TLS keys have reached their usage limit, closes
    /// the connection instead.
    pub fn transmit(&mut self, epoll: &OwnedFd, id: ConnectionId, bytes: Vec<u8>, now_us: u64) {
        assert!(!bytes.is_empty());
        let Some(connection) = self.find(id) else { return };
        if connection.is_tls_exhausted {
            return;
        }
        assert!(connection.state == State::Open, "nothing is sent after Close");
        let ciphertext = match &mut connection.tls {
            Some(tls) => tls.encrypt(&bytes),
            None => Ok(Some(bytes)),
        };
        let Ok(ciphertext) = ciphertext else {
            connection.is_tls_exhausted = true;
            return self.close(epoll, id, now_us);
        };
        connection.unsent.extend(ciphertext);
        self.mark_dirty(id);
    }

    /// Stops reading from a connection. If the client may half-close, its end of input is ignored
    /// meanwhile.
    pub fn pause(&mut self, epoll: &OwnedFd, id: ConnectionId, allows_half_close: bool) {
        self.set_paused(epoll, id, true, allows_half_close);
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

    /// Starts a graceful close. Unsent data gets one second, or longer while the remote end keeps
    /// sending.
    pub fn close(&mut self, epoll: &OwnedFd, id: ConnectionId, now_us: u64) {
        let Some(connection) = self.find(id) else { return };
        if connection.state != State::Open {
            return;
        }
        connection.state = State::Closing;
        connection.is_paused = false;
        let close_notify = connection.tls.as_mut().and_then(|tls| tls.close_notify());
        connection.unsent.extend(close_notify);
        connection.update_interest(epoll, id);
        let is_from_peer = connection.listener == Some(ListenerKind::Peer);
        self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
        self.mark_dirty(id);
        if is_from_peer {
            self.limit_closing_peers(epoll, id);
        }
    }

    /// Connections to the peer listener take no client slot, so the number that may linger is
    /// limited here.
    #[cold]
    #[inline(never)]
    fn limit_closing_peers(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        self.closing_peers.push_back(id);
        if CLOSING_PEERS_MAX < self.closing_peers.len()
            && let Some(oldest) = self.closing_peers.pop_front()
        {
            let mut pending = std::mem::take(&mut self.pending);
            self.end(epoll, oldest, &mut pending);
            self.pending = pending;
        }
    }

    /// Sends what the step queued, normally with one system call per connection.
    pub fn flush(&mut self, epoll: &OwnedFd) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for slot in dirty.drain(..) {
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
        Ok(())
    }

    /// Drops the closing connections whose deadline has passed.
    ///
    /// A remote end that is still sending is probably still reading, and gets more time. Closing
    /// its socket would make the kernel discard the data in flight and send a reset.
    pub fn on_deadline(&mut self, epoll: &OwnedFd, now_us: u64, inputs: &mut Vec<Input>) {
        while let Some((at_us, id)) = self.deadlines.front().copied() {
            if now_us < at_us {
                break;
            }
            self.deadlines.pop_front();
            if self.find(id).is_some_and(Connection::extend_linger) {
                self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
            } else {
                self.end(epoll, id, inputs);
            }
        }
    }

    fn end(&mut self, epoll: &OwnedFd, id: ConnectionId, inputs: &mut Vec<Input>) {
        if self.find(id).is_none() {
            return;
        }
        let connection = self.vacate(slot_of(id));
        // Closing the socket removes it from epoll only if no duplicate of the descriptor exists.
        let _ = epoll::delete(epoll, &connection.socket);
        self.closed_placed_count += u64::from(connection.is_placed);
        inputs.push(Input::Closed { connection: id });
    }

    /// Removes the connection from its slot and frees the slot.
    fn vacate(&mut self, slot: u32) -> Connection {
        let connection = self.slots[slot as usize]
            .connection
            .take()
            .expect("the caller checked that the slot is in use");
        self.free.push(slot);
        self.count -= 1;
        connection
    }

    fn find(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let entry = self.slots.get_mut(slot_of(id) as usize)?;
        if id_of(slot_of(id), entry.generation) != id {
            return None;
        }
        entry.connection.as_mut()
    }

    fn mark_dirty(&mut self, id: ConnectionId) {
        let Some(connection) = self.find(id) else { return };
        if !connection.is_dirty {
            connection.is_dirty = true;
            self.dirty.push(slot_of(id));
        }
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self::new()
    }
}

impl Connection {
    fn is_client(&self) -> bool {
        self.listener.is_some_and(|listener| listener != ListenerKind::Peer)
    }

    /// On a listener with optional TLS, starts a TLS session if the first byte begins a handshake.
    fn detect_tls(&mut self, first: &[u8]) {
        let Some(server_tls) = self.optional_tls.take() else { return };
        if is_tls_handshake(first[0]) {
            // If the session cannot be created, the handshake bytes are treated as malformed
            // plaintext.
            self.tls = TlsSession::new(TlsMode::Server(server_tls)).ok().map(Box::new);
        }
    }

    /// Returns whether a closing connection gets another second.
    fn extend_linger(&mut self) -> bool {
        self.linger_rounds += 1;
        std::mem::take(&mut self.has_new_input) && self.linger_rounds < LINGER_ROUNDS_MAX
    }

    /// Sends until the socket is full or nothing is left. Returns the number of plaintext bytes
    /// sent. Finished buffers are moved to `sent_buffers`.
    fn send(&mut self, sent_buffers: &mut Vec<Vec<u8>>) -> Result<usize, Errno> {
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

    fn update_interest(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        let mut interest = EventFlags::empty();
        interest.set(EventFlags::IN, !self.is_paused && self.held.is_none());
        // Detect a hang-up even while reading is paused.
        interest.set(EventFlags::RDHUP, self.is_paused && !self.allows_half_close);
        interest.set(EventFlags::OUT, !self.unsent.is_empty());
        if interest != self.interest {
            self.interest = interest;
            let data = EventData::new_u64(id.0);
            let modified = epoll::modify(epoll, &self.socket, data, interest);
            assert!(modified.is_ok(), "cannot modify a registered socket: {modified:?}");
        }
    }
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

fn id_of(slot: u32, generation: u64) -> ConnectionId {
    ConnectionId(generation << SLOT_BITS | u64::from(slot))
}

fn slot_of(id: ConnectionId) -> u32 {
    u32::try_from(id.0 & ((1 << SLOT_BITS) - 1)).expect("masked")
}

const SLOT_BITS: u32 = 24;
const SLOTS_MAX: u32 = 1 << SLOT_BITS;
/// The most that is read from one connection before a step.
const RECEIVE_PER_STEP_BYTES_MAX: usize = 256 << 10;
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;
const POOL_BUFFERS_MAX: usize = 256;
/// Limits on the number and size of sent buffers kept for reuse.
const SENT_BUFFERS_MAX: usize = 64;
const SENT_BUFFER_BYTES_MAX: usize = 4 << 10;
/// Sends never block, and a closed socket returns an error instead of raising SIGPIPE.
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);
/// The most buffers in one vectored send.
const SLICES_MAX: usize = 64;
/// Up to this many sent bytes may wait for the next step to be reported. The shard applies
/// backpressure only above this amount.
pub const UNREPORTED_BYTES_MAX: usize = 32 << 10;
const CLOSE_WAIT_US_MAX: u64 = 1_000_000;
/// The most connections of the peer listener that may be closing at once.
const CLOSING_PEERS_MAX: usize = 32;
/// The most deadlines that a closing connection can reach before it is dropped.
const LINGER_ROUNDS_MAX: u32 = 20;

#[cfg(test)]
#[path = "connection_test.rs"]
mod tests;
