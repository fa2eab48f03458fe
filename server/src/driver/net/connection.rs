//! The connections of one core: reading into pooled buffers, one gathered send a connection and
//! step, closing.
//!
//! Invariants: a connection's number is never used again in a process; its inputs are in the order
//! of its bytes; `Closed` is its last input; what is not yet sent is kept in order, and told by
//! `Transmitted` when the kernel took it, sealed bytes as the plain ones they were. How much may be unsent is decided in shard, which counts.
//! Readiness is level-triggered: what is not read now is reported again.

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

/// All connections of a core.
#[derive(Debug)]
pub struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    count: usize,
    /// Empty buffers to read into.
    receive_pool: Vec<Vec<u8>>,
    /// Buffers whose bytes were sent, empty.
    sent_buffers: Vec<Vec<u8>>,
    /// Slots with something new to send or to end.
    dirty: Vec<u32>,
    /// Slots of which the shard is not yet told what was sent.
    unreported: Vec<u32>,
    /// Closing connections in the order of their deadlines.
    deadlines: VecDeque<(u64, ConnectionId)>,
    /// Those of them at the peers' door, the oldest first; some may be gone.
    closing_peers: VecDeque<ConnectionId>,
    /// Inputs that the next step must see soon.
    pending: Vec<Input>,
    /// The next step is not to wait: something in `untold` may hold the shard up.
    is_urgent: bool,
    /// Placed connections that ended since last asked.
    closed_placed_count: u64,
    /// Those that their TLS ended, until they are asked for.
    tls_failures: Vec<TlsFailure>,
    /// Address checks that are to be begun.
    address_checks: Vec<(Check, Option<AddressClaim>)>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Counts the connections that had this slot.
    generation: u64,
    connection: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    socket: Socket,
    /// None if it was dialed.
    listener: Option<ListenerKind>,
    tls: Option<Box<TlsSession>>,
    /// Whether it is sealed is told by its first byte.
    optional_tls: Option<ServerTls>,
    /// While its address check runs: the plain bytes that the shard must not see yet. No more are read.
    held: Option<Vec<Vec<u8>>>,
    /// As the kernel gets them.
    unsent: VecDeque<Vec<u8>>,
    /// Bytes of the first buffer of `unsent` that are gone.
    head_sent_bytes: usize,
    /// Taken by the kernel and not yet told.
    transmitted_bytes: usize,
    interest: EventFlags,
    state: State,
    /// The other end said something since the last look at a closing connection, and how many looks there
    /// were.
    has_new_input: bool,
    linger_rounds: u32,
    /// Its TLS can seal nothing more. The shard hears of it when the connection has ended.
    is_tls_exhausted: bool,
    is_paused: bool,
    /// It is paused until its client was answered, who may have said all it has to say.
    allows_half_close: bool,
    is_dirty: bool,
    is_unreported: bool,
    /// It was counted where connections are spread over the cores.
    is_placed: bool,
    /// Free again once the socket is closed.
    _client_slot: Option<ClientSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// The shard asked for the end; what is unsent still goes.
    Closing,
    /// All is sent and said so; the other end has until the deadline to read it.
    Lingering,
}

/// A connection on its way from the core that accepted it to another one of the process.
#[derive(Debug)]
pub struct MovedConnection {
    connection: Connection,
    listener: ListenerKind,
    /// What came by it so far.
    bytes: Vec<u8>,
}

/// What a read of one connection did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadOutcome {
    Bytes(usize),
    Nothing,
    Ended,
}

impl Connections {
    /// None yet.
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

    /// How many there are.
    pub fn count(&self) -> usize {
        self.count
    }

    /// How many may have something to send.
    pub fn dirty_count(&self) -> usize {
        self.dirty.len()
    }

    /// How many of those that were placed here ended since the last call.
    pub fn take_closed_placed_count(&mut self) -> u64 {
        std::mem::take(&mut self.closed_placed_count)
    }

    /// The connections that their TLS ended since the last call.
    pub fn take_tls_failures(&mut self) -> Vec<TlsFailure> {
        std::mem::take(&mut self.tls_failures)
    }

    /// The address checks that became due since the last call.
    pub fn take_address_checks(&mut self) -> Vec<(Check, Option<AddressClaim>)> {
        std::mem::take(&mut self.address_checks)
    }

    /// Delivers what a connection sent during its address check, or ends it. A connection that does
    /// not wait for its check is left alone.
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

    /// Whether there are inputs which the shard should see without waiting for others.
    pub fn has_urgent_inputs(&self) -> bool {
        !self.pending.is_empty() || self.is_urgent
    }

    /// When the next closing connection is to be ended, in microseconds.
    pub fn deadline_us(&self) -> Option<u64> {
        self.deadlines.front().map(|(at_us, _)| *at_us)
    }

    /// Takes a new connection over. Fails where the kernel's limit of watched files is reached.
    pub fn accept(&mut self, epoll: &OwnedFd, arrival: Arrival) -> io::Result<()> {
        let Arrival { socket, listener: door, is_placed, tls, client_slot: seat } = arrival;
        let (tls, undecided) = match tls {
            Some(TlsMode::OptionalServer(acceptance)) => (None, Some(acceptance)),
            seal => (seal.map(TlsSession::new).transpose().map_err(io::Error::other)?, None),
        };
        let id = self.add(epoll, socket, Some(door), is_placed, tls, seat)?;
        let connection = self.find(id).expect("it was taken over");
        connection.optional_tls = undecided;
        self.pending.push(Input::Accepted { connection: id, listener: door });
        Ok(())
    }

    /// Takes a dialed connection over. Where it cannot be watched the dial has failed.
    pub fn adopt_dialed(&mut self, epoll: &OwnedFd, connected: Connected) {
        let Connected { dial, socket, tls } = connected;
        let tls = tls.map(TlsSession::new).transpose().map_err(io::Error::other);
        let told = match tls.and_then(|tls| self.add(epoll, socket, None, false, tls, None)) {
            Ok(connection) => {
                // Its first words, where it is sealed.
                self.mark_dirty(connection);
                Input::Dialed { dial, connection }
            }
            Err(_) => Input::DialFailed { dial, failure: DialFailure::Unreachable },
        };
        self.pending.push(told);
    }

    /// Lets go of an accepted connection, to be served by another core; none if it is gone.
    pub fn release(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        bytes: Vec<u8>,
    ) -> Option<MovedConnection> {
        self.find(id)?;
        let slot = slot_of(id);
        let mut connection = self.vacate(slot);
        let door = connection.listener.expect("only accepted ones are handed over");
        assert!(connection.state == State::Open && connection.transmitted_bytes == 0);
        (connection.is_dirty, connection.is_unreported) = (false, false);
        // One that cannot be let go of is of no use to anybody else: it is closed.
        epoll::delete(epoll, &connection.socket).ok()?;
        Some(MovedConnection { connection, listener: door, bytes })
    }

    /// Takes a connection over from another core: the shard hears of it as of a new one.
    ///
    /// # Errors
    /// The kernel's limit of watched files is reached: the connection is closed.
    pub fn adopt_moved(&mut self, epoll: &OwnedFd, moved: MovedConnection) -> io::Result<()> {
        let MovedConnection { connection, listener: door, bytes } = moved;
        let id = self.register(epoll, connection)?;
        self.mark_dirty(id);
        self.pending.push(Input::Accepted { connection: id, listener: door });
        self.pending.push(Input::Received { connection: id, bytes });
        Ok(())
    }

    fn add(
        &mut self,
        epoll: &OwnedFd,
        socket: Socket,
        door: Option<ListenerKind>,
        is_placed: bool,
        tls: Option<TlsSession>,
        seat: Option<ClientSlot>,
    ) -> io::Result<ConnectionId> {
        self.register(
            epoll,
            Connection {
                socket,
                listener: door,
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
                _client_slot: seat,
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

    /// Adds what is to be told at the beginning of a step.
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

    /// Does what readiness allows; returns how many bytes were read.
    pub fn on_ready(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        ready: EventFlags,
        inputs: &mut Vec<Input>,
    ) -> usize {
        // It may have ended since the kernel reported it.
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
            // A paused connection gets here only when the other end is gone.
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
                    // A short read has emptied the socket.
                    if size < RECEIVE_BUFFER_BYTES {
                        break;
                    }
                }
                // What comes after the shard asked for the end is dropped.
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

    /// Opens what came sealed; false if it ends the connection.
    #[inline(never)]
    fn decrypt_received(
        &mut self,
        epoll: &OwnedFd,
        id: ConnectionId,
        sealed: Vec<u8>,
        inputs: &mut Vec<Input>,
    ) -> bool {
        let slot = slot_of(id) as usize;
        let connection = self.slots[slot].connection.as_mut().expect("the caller found it");
        let tls = connection.tls.as_mut().expect("the caller looked at it");
        let mut opened = Vec::new();
        let pool = &mut self.receive_pool;
        let result = tls.decrypt(&sealed, || pool.pop().unwrap_or_default(), &mut opened);
        let user = if opened.is_empty() { None } else { tls.take_user() };
        let own_words = tls.take_ciphertext();
        connection.unsent.extend(own_words);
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
                connection.held = Some(std::mem::take(&mut opened));
                connection.update_interest(epoll, id);
            }
        }
        if let Err(error) = result {
            // The alert, if there is room for it.
            let _ = connection.send(&mut self.sent_buffers);
            let address = connection.socket.peer_addr().ok().and_then(|it| it.as_socket());
            self.tls_failures.push(TlsFailure { listener: connection.listener, address, error });
        } else if !connection.unsent.is_empty() {
            self.mark_dirty(id);
        }
        inputs.extend(user.map(|user| Input::Certified { connection: id, user }));
        let received = |bytes| Input::Received { connection: id, bytes };
        inputs.extend(opened.into_iter().map(received));
        self.recycle_receive_buffer(sealed);
        is_open
    }

    /// Takes an empty buffer back.
    pub fn recycle_receive_buffer(&mut self, mut buffer: Vec<u8>) {
        if RECEIVE_BUFFER_BYTES <= buffer.capacity() && self.receive_pool.len() < POOL_BUFFERS_MAX {
            buffer.clear();
            self.receive_pool.push(buffer);
        }
    }

    /// Hands over small buffers whose bytes were sent, to be filled again.
    pub fn take_sent_buffers(&mut self, emptied: &mut Vec<Vec<u8>>) {
        let room = SENT_BUFFERS_MAX.saturating_sub(emptied.len());
        emptied.extend(self.sent_buffers.drain(..).take(room));
    }

    /// Whether a client has it, not another member.
    pub fn is_client(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| connection.is_client())
    }

    /// Whether it was accepted and still shakes hands, or may be about to begin.
    pub fn is_handshaking(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| {
            let is_sealed = connection.tls.as_ref().is_some_and(|tls| tls.is_handshaking());
            connection.listener.is_some() && (is_sealed || connection.optional_tls.is_some())
        })
    }

    /// Queues bytes; they leave with `flush`. A connection whose TLS can seal no more ends as if it had
    /// been asked to.
    pub fn transmit(&mut self, epoll: &OwnedFd, id: ConnectionId, bytes: Vec<u8>, now_us: u64) {
        assert!(!bytes.is_empty());
        let Some(connection) = self.find(id) else { return };
        if connection.is_tls_exhausted {
            return;
        }
        assert!(connection.state == State::Open, "nothing is sent after Close");
        let sealed = match &mut connection.tls {
            Some(tls) => tls.encrypt(&bytes),
            None => Ok(Some(bytes)),
        };
        let Ok(sealed) = sealed else {
            connection.is_tls_exhausted = true;
            return self.close(epoll, id, now_us);
        };
        connection.unsent.extend(sealed);
        self.mark_dirty(id);
    }

    /// Stops reading. The end of what the client sends is not looked for while it `is_awaited`.
    pub fn pause(&mut self, epoll: &OwnedFd, id: ConnectionId, is_awaited: bool) {
        self.set_paused(epoll, id, true, is_awaited);
    }

    /// Reads again.
    pub fn resume(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        self.set_paused(epoll, id, false, false);
    }

    fn set_paused(&mut self, epoll: &OwnedFd, id: ConnectionId, is_paused: bool, is_awaited: bool) {
        if let Some(connection) = self.find(id) {
            (connection.is_paused, connection.allows_half_close) = (is_paused, is_awaited);
            connection.update_interest(epoll, id);
        }
    }

    /// Begins the end: what is unsent still goes, for a second, and for longer while the other end talks.
    pub fn close(&mut self, epoll: &OwnedFd, id: ConnectionId, now_us: u64) {
        let Some(connection) = self.find(id) else { return };
        if connection.state != State::Open {
            return;
        }
        connection.state = State::Closing;
        connection.is_paused = false;
        let goodbye = connection.tls.as_mut().and_then(|tls| tls.close_notify());
        connection.unsent.extend(goodbye);
        connection.update_interest(epoll, id);
        let is_of_peers = connection.listener == Some(ListenerKind::Peer);
        self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
        self.mark_dirty(id);
        if is_of_peers {
            self.limit_closing_peers(epoll, id);
        }
    }

    /// Connections at the peers' door have no seats, so only so many of them may take their time to go.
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

    /// Sends what the step queued, one call a connection.
    pub fn flush(&mut self, epoll: &OwnedFd) {
        let mut touched = std::mem::take(&mut self.dirty);
        for slot in touched.drain(..) {
            let id = id_of(slot, self.slots[slot as usize].generation);
            if self.flush_one(epoll, slot, id).is_err() {
                let mut pending = std::mem::take(&mut self.pending);
                self.end(epoll, id, &mut pending);
                self.pending = pending;
            }
        }
        self.dirty = touched;
    }

    fn flush_one(&mut self, epoll: &OwnedFd, slot: u32, id: ConnectionId) -> Result<(), Errno> {
        let Some(connection) = &mut self.slots[slot as usize].connection else { return Ok(()) };
        connection.is_dirty = false;
        let own_words = connection.tls.as_mut().and_then(|tls| tls.take_ciphertext());
        connection.unsent.extend(own_words);
        let was_blocked = connection.interest.contains(EventFlags::OUT);
        let sent = connection.send(&mut self.sent_buffers)?;
        connection.transmitted_bytes += sent;
        connection.update_interest(epoll, id);
        if 0 < connection.transmitted_bytes && !connection.is_unreported {
            connection.is_unreported = true;
            self.unreported.push(slot);
        }
        // A shard that waits for room must hear of it; otherwise the next step is soon enough.
        if (was_blocked && 0 < sent) || UNREPORTED_BYTES_MAX <= connection.transmitted_bytes {
            self.is_urgent = true;
        }
        if connection.state == State::Closing && connection.unsent.is_empty() {
            connection.state = State::Lingering;
            // Already gone is as good.
            let _ = connection.socket.shutdown(Shutdown::Write);
        }
        Ok(())
    }

    /// Ends the closing connections whose time has come. Who still says something still reads: if its
    /// socket were closed, the kernel would drop what is on its way and answer with a reset.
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
        // Closing the socket would do it too, unless something else still held it.
        let _ = epoll::delete(epoll, &connection.socket);
        self.closed_placed_count += u64::from(connection.is_placed);
        inputs.push(Input::Closed { connection: id });
    }

    /// Takes the connection out of its slot, which is free then.
    fn vacate(&mut self, slot: u32) -> Connection {
        let connection = self.slots[slot as usize].connection.take().expect("the caller found it");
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
        self.listener.is_some_and(|door| door != ListenerKind::Peer)
    }

    /// Its first words may say that it is sealed.
    fn detect_tls(&mut self, first: &[u8]) {
        let Some(acceptance) = self.optional_tls.take() else { return };
        if is_tls_handshake(first[0]) {
            // Who cannot be answered in TLS is answered as who speaks nonsense.
            self.tls = TlsSession::new(TlsMode::Server(acceptance)).ok().map(Box::new);
        }
    }

    /// Whether a closing connection gets another second.
    fn extend_linger(&mut self) -> bool {
        self.linger_rounds += 1;
        std::mem::take(&mut self.has_new_input) && self.linger_rounds < LINGER_ROUNDS_MAX
    }

    /// Sends until the kernel takes no more; returns how much of the shard's bytes is gone. The
    /// buffers go to `emptied`.
    fn send(&mut self, emptied: &mut Vec<Vec<u8>>) -> Result<usize, Errno> {
        let mut total = 0;
        while let Some(head) = self.unsent.front() {
            // One is the rule, and the kernel's way for it is shorter.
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
            let plain = self.drop_sent(sent, emptied);
            total += plain.unwrap_or(sent);
            if sent < offered {
                break;
            }
        }
        Ok(total)
    }

    /// Offers the kernel a buffer; answers how much of it went, and how much it was.
    fn send_one(&self, bytes: &[u8]) -> Result<(usize, usize), Errno> {
        Ok((send(&self.socket, bytes, SEND_FLAGS)?, bytes.len()))
    }

    /// The same for all that is unsent, as far as one call takes it.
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

    /// Lets go of what was sent; answers how many plain bytes that were, where it was sealed.
    fn drop_sent(&mut self, mut sent: usize, emptied: &mut Vec<Vec<u8>>) -> Option<usize> {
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
            let mut buffer = self.unsent.pop_front().expect("it was looked at above");
            plain += self.tls.as_mut().map_or(0, |tls| tls.on_sent());
            if buffer.capacity() <= SENT_BUFFER_BYTES_MAX && emptied.len() < SENT_BUFFERS_MAX {
                buffer.clear();
                emptied.push(buffer);
            }
        }
        self.tls.is_some().then_some(plain)
    }

    fn update_interest(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        let mut interest = EventFlags::empty();
        interest.set(EventFlags::IN, !self.is_paused && self.held.is_none());
        // Who is not listened to is still to be missed.
        interest.set(EventFlags::RDHUP, self.is_paused && !self.allows_half_close);
        interest.set(EventFlags::OUT, !self.unsent.is_empty());
        if interest != self.interest {
            self.interest = interest;
            let data = EventData::new_u64(id.0);
            let modified = epoll::modify(epoll, &self.socket, data, interest);
            assert!(modified.is_ok(), "a registered socket can be changed: {modified:?}");
        }
    }
}

fn read_into(socket: &Socket, buffer: &mut Vec<u8>) -> ReadOutcome {
    assert!(buffer.is_empty());
    loop {
        let room = rustix::buffer::spare_capacity(buffer);
        return match recv(socket.as_fd(), room, RecvFlags::DONTWAIT) {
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
/// Read from one connection before the step.
const RECEIVE_PER_STEP_BYTES_MAX: usize = 256 << 10;
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;
const POOL_BUFFERS_MAX: usize = 256;
/// Buffers that wait to be filled again, and the largest of them.
const SENT_BUFFERS_MAX: usize = 64;
const SENT_BUFFER_BYTES_MAX: usize = 4 << 10;
/// Nobody waits, and a closed socket is an error like others.
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);
/// Buffers of one gathered send.
const SLICES_MAX: usize = 64;
/// As much may be sent without a step of its own to tell it; shard waits for more than this only.
pub const UNREPORTED_BYTES_MAX: usize = 32 << 10;
const CLOSE_WAIT_US_MAX: u64 = 1_000_000;
/// Closing connections at the peers' door.
const CLOSING_PEERS_MAX: usize = 32;
/// So often a closing connection may be found reading.
const LINGER_ROUNDS_MAX: u32 = 20;

#[cfg(test)]
#[path = "connection_test.rs"]
mod tests;
