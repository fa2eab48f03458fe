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
use shard::input::{ConnectionId, DialFailure, Door, Input};
use socket2::Socket;

use super::address_check::Check;
use super::dialer::Connected;
use super::rejections::Rejected;
use super::slots::Seat;
use super::tls::{Acceptance, Seal, Tls, begins_sealed};
use crate::driver::mesh::Arrival;
use crate::tls::{AddressClaim, AddressPolicy};

/// All connections of a core.
#[derive(Debug)]
pub struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    count: usize,
    /// Empty buffers to read into.
    pool: Vec<Vec<u8>>,
    /// Buffers whose bytes were sent, empty.
    emptied: Vec<Vec<u8>>,
    /// Slots with something new to send or to end.
    touched: Vec<u32>,
    /// Slots of which the shard is not yet told what was sent.
    untold: Vec<u32>,
    /// Closing connections in the order of their deadlines.
    deadlines: VecDeque<(u64, ConnectionId)>,
    /// Those of them at the peers' door, the oldest first; some may be gone.
    leaving_peers: VecDeque<ConnectionId>,
    /// Inputs that the next step must see soon.
    pending: Vec<Input>,
    /// The next step is not to wait: something in `untold` may hold the shard up.
    is_urgent: bool,
    /// Placed connections that ended since last asked.
    ended: u64,
    /// Those that their TLS ended, until they are asked for.
    rejected: Vec<Rejected>,
    /// Address checks that are to be begun.
    unchecked: Vec<(Check, Option<AddressClaim>)>,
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
    door: Option<Door>,
    tls: Option<Box<Tls>>,
    /// Whether it is sealed is told by its first byte.
    undecided: Option<Acceptance>,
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
    is_heard: bool,
    looks: u32,
    /// Its TLS can seal nothing more. The shard hears of it when the connection has ended.
    is_sealed_up: bool,
    is_paused: bool,
    /// It is paused until its client was answered, who may have said all it has to say.
    is_awaited: bool,
    is_touched: bool,
    is_untold: bool,
    /// It was counted where connections are spread over the cores.
    is_placed: bool,
    /// Free again once the socket is closed.
    _seat: Option<Seat>,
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
pub struct Moved {
    connection: Connection,
    door: Door,
    /// What came by it so far.
    bytes: Vec<u8>,
}

/// What a read of one connection did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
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
            pool: Vec::new(),
            emptied: Vec::new(),
            touched: Vec::new(),
            untold: Vec::new(),
            deadlines: VecDeque::new(),
            leaving_peers: VecDeque::new(),
            pending: Vec::new(),
            is_urgent: false,
            ended: 0,
            rejected: Vec::new(),
            unchecked: Vec::new(),
        }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.count
    }

    /// How many may have something to send.
    pub fn touched_count(&self) -> usize {
        self.touched.len()
    }

    /// How many of those that were placed here ended since the last call.
    pub fn take_ended(&mut self) -> u64 {
        std::mem::take(&mut self.ended)
    }

    /// The connections that their TLS ended since the last call.
    pub fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    /// The address checks that became due since the last call.
    pub fn take_unchecked(&mut self) -> Vec<(Check, Option<AddressClaim>)> {
        std::mem::take(&mut self.unchecked)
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
        let Arrival { socket, door, is_placed, tls, seat } = arrival;
        let (tls, undecided) = match tls {
            Some(Seal::Either(acceptance)) => (None, Some(acceptance)),
            seal => (seal.map(Tls::new).transpose().map_err(io::Error::other)?, None),
        };
        let id = self.take_over(epoll, socket, Some(door), is_placed, tls, seat)?;
        let connection = self.find(id).expect("it was taken over");
        connection.undecided = undecided;
        self.pending.push(Input::Accepted { connection: id, door });
        Ok(())
    }

    /// Takes a dialed connection over. Where it cannot be watched the dial has failed.
    pub fn adopt(&mut self, epoll: &OwnedFd, connected: Connected) {
        let Connected { dial, socket, tls } = connected;
        let tls = tls.map(Tls::new).transpose().map_err(io::Error::other);
        let told = match tls.and_then(|tls| self.take_over(epoll, socket, None, false, tls, None)) {
            Ok(connection) => {
                // Its first words, where it is sealed.
                self.touch(connection);
                Input::Dialed { dial, connection }
            }
            Err(_) => Input::DialFailed { dial, failure: DialFailure::Unreachable },
        };
        self.pending.push(told);
    }

    /// Lets go of an accepted connection, to be served by another core; none if it is gone.
    pub fn release(&mut self, epoll: &OwnedFd, id: ConnectionId, bytes: Vec<u8>) -> Option<Moved> {
        self.find(id)?;
        let slot = slot_of(id);
        let mut connection = self.vacate(slot);
        let door = connection.door.expect("only accepted ones are handed over");
        assert!(connection.state == State::Open && connection.transmitted_bytes == 0);
        (connection.is_touched, connection.is_untold) = (false, false);
        // One that cannot be let go of is of no use to anybody else: it is closed.
        epoll::delete(epoll, &connection.socket).ok()?;
        Some(Moved { connection, door, bytes })
    }

    /// Takes a connection over from another core: the shard hears of it as of a new one.
    ///
    /// # Errors
    /// The kernel's limit of watched files is reached: the connection is closed.
    pub fn take_in(&mut self, epoll: &OwnedFd, moved: Moved) -> io::Result<()> {
        let Moved { connection, door, bytes } = moved;
        let id = self.register(epoll, connection)?;
        self.touch(id);
        self.pending.push(Input::Accepted { connection: id, door });
        self.pending.push(Input::Received { connection: id, bytes });
        Ok(())
    }

    fn take_over(
        &mut self,
        epoll: &OwnedFd,
        socket: Socket,
        door: Option<Door>,
        is_placed: bool,
        tls: Option<Tls>,
        seat: Option<Seat>,
    ) -> io::Result<ConnectionId> {
        self.register(
            epoll,
            Connection {
                socket,
                door,
                tls: tls.map(Box::new),
                undecided: None,
                held: None,
                unsent: VecDeque::new(),
                head_sent_bytes: 0,
                transmitted_bytes: 0,
                interest: EventFlags::IN,
                state: State::Open,
                is_heard: false,
                looks: 0,
                is_sealed_up: false,
                is_paused: false,
                is_awaited: false,
                is_touched: false,
                is_untold: false,
                is_placed,
                _seat: seat,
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
        for slot in self.untold.drain(..) {
            let entry = &mut self.slots[slot as usize];
            let id = id_of(slot, entry.generation);
            let Some(connection) = &mut entry.connection else { continue };
            connection.is_untold = false;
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
            self.touch(id);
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
            let mut buffer = self.pool.pop().unwrap_or_default();
            buffer.reserve_exact(RECEIVE_BUFFER_BYTES);
            let Some(connection) = self.find(id) else { break };
            if connection.held.is_some() {
                self.give_back(buffer);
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
                Read::Bytes(size) if is_open => {
                    total += size;
                    connection.decide(&buffer);
                    if connection.tls.is_some() {
                        if !self.open_sealed(epoll, id, buffer, inputs) {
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
                Read::Bytes(size) => {
                    total += size;
                    connection.is_heard = true;
                    self.give_back(buffer);
                }
                Read::Nothing => {
                    self.give_back(buffer);
                    break;
                }
                Read::Ended => {
                    self.give_back(buffer);
                    self.end(epoll, id, inputs);
                    break;
                }
            }
        }
        total
    }

    /// Opens what came sealed; false if it ends the connection.
    #[inline(never)]
    fn open_sealed(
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
        let pool = &mut self.pool;
        let result = tls.open(&sealed, || pool.pop().unwrap_or_default(), &mut opened);
        let user = if opened.is_empty() { None } else { tls.take_user() };
        let own_words = tls.take_sealed();
        connection.unsent.extend(own_words);
        let mut is_open = result.is_ok();
        if let Some((policy, certificate)) = tls.take_address_check() {
            let source = connection.socket.peer_addr().ok().and_then(|it| it.as_socket());
            // A socket without a peer address was reset.
            is_open &= source.is_some();
            self.unchecked.extend(source.map(|source| {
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
            let _ = connection.send(&mut self.emptied);
            let address = connection.socket.peer_addr().ok().and_then(|it| it.as_socket());
            self.rejected.push(Rejected { door: connection.door, address, error });
        } else if !connection.unsent.is_empty() {
            self.touch(id);
        }
        inputs.extend(user.map(|user| Input::Certified { connection: id, user }));
        let received = |bytes| Input::Received { connection: id, bytes };
        inputs.extend(opened.into_iter().map(received));
        self.give_back(sealed);
        is_open
    }

    /// Takes an empty buffer back.
    pub fn give_back(&mut self, mut buffer: Vec<u8>) {
        if RECEIVE_BUFFER_BYTES <= buffer.capacity() && self.pool.len() < POOL_BUFFERS_MAX {
            buffer.clear();
            self.pool.push(buffer);
        }
    }

    /// Hands over small buffers whose bytes were sent, to be filled again.
    pub fn take_emptied(&mut self, emptied: &mut Vec<Vec<u8>>) {
        let room = EMPTIED_BUFFERS_MAX.saturating_sub(emptied.len());
        emptied.extend(self.emptied.drain(..).take(room));
    }

    /// Whether a client has it, not another member.
    pub fn is_of_client(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| connection.is_of_client())
    }

    /// Whether it was accepted and still shakes hands, or may be about to begin.
    pub fn is_shaking_hands(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| {
            let is_sealed = connection.tls.as_ref().is_some_and(|tls| tls.is_shaking_hands());
            connection.door.is_some() && (is_sealed || connection.undecided.is_some())
        })
    }

    /// Queues bytes; they leave with `flush`. A connection whose TLS can seal no more ends as if it had
    /// been asked to.
    pub fn transmit(&mut self, epoll: &OwnedFd, id: ConnectionId, bytes: Vec<u8>, now_us: u64) {
        assert!(!bytes.is_empty());
        let Some(connection) = self.find(id) else { return };
        if connection.is_sealed_up {
            return;
        }
        assert!(connection.state == State::Open, "nothing is sent after Close");
        let sealed = match &mut connection.tls {
            Some(tls) => tls.seal(&bytes),
            None => Ok(Some(bytes)),
        };
        let Ok(sealed) = sealed else {
            connection.is_sealed_up = true;
            return self.close(epoll, id, now_us);
        };
        connection.unsent.extend(sealed);
        self.touch(id);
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
            (connection.is_paused, connection.is_awaited) = (is_paused, is_awaited);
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
        let goodbye = connection.tls.as_mut().and_then(|tls| tls.say_goodbye());
        connection.unsent.extend(goodbye);
        connection.update_interest(epoll, id);
        let is_of_peers = connection.door == Some(Door::Peer);
        self.deadlines.push_back((now_us + CLOSE_WAIT_US_MAX, id));
        self.touch(id);
        if is_of_peers {
            self.leave_peers_door(epoll, id);
        }
    }

    /// Connections at the peers' door have no seats, so only so many of them may take their time to go.
    #[cold]
    #[inline(never)]
    fn leave_peers_door(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        self.leaving_peers.push_back(id);
        if PEERS_LEAVING_MAX < self.leaving_peers.len()
            && let Some(oldest) = self.leaving_peers.pop_front()
        {
            let mut pending = std::mem::take(&mut self.pending);
            self.end(epoll, oldest, &mut pending);
            self.pending = pending;
        }
    }

    /// Sends what the step queued, one call a connection.
    pub fn flush(&mut self, epoll: &OwnedFd) {
        let mut touched = std::mem::take(&mut self.touched);
        for slot in touched.drain(..) {
            let id = id_of(slot, self.slots[slot as usize].generation);
            if self.flush_one(epoll, slot, id).is_err() {
                let mut pending = std::mem::take(&mut self.pending);
                self.end(epoll, id, &mut pending);
                self.pending = pending;
            }
        }
        self.touched = touched;
    }

    fn flush_one(&mut self, epoll: &OwnedFd, slot: u32, id: ConnectionId) -> Result<(), Errno> {
        let Some(connection) = &mut self.slots[slot as usize].connection else { return Ok(()) };
        connection.is_touched = false;
        let own_words = connection.tls.as_mut().and_then(|tls| tls.take_sealed());
        connection.unsent.extend(own_words);
        let was_blocked = connection.interest.contains(EventFlags::OUT);
        let sent = connection.send(&mut self.emptied)?;
        connection.transmitted_bytes += sent;
        connection.update_interest(epoll, id);
        if 0 < connection.transmitted_bytes && !connection.is_untold {
            connection.is_untold = true;
            self.untold.push(slot);
        }
        // A shard that waits for room must hear of it; otherwise the next step is soon enough.
        if (was_blocked && 0 < sent) || TOLD_LATE_BYTES_MAX <= connection.transmitted_bytes {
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
            if self.find(id).is_some_and(Connection::is_still_reading) {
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
        self.ended += u64::from(connection.is_placed);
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

    fn touch(&mut self, id: ConnectionId) {
        let Some(connection) = self.find(id) else { return };
        if !connection.is_touched {
            connection.is_touched = true;
            self.touched.push(slot_of(id));
        }
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self::new()
    }
}

impl Connection {
    fn is_of_client(&self) -> bool {
        self.door.is_some_and(|door| door != Door::Peer)
    }

    /// Its first words may say that it is sealed.
    fn decide(&mut self, first: &[u8]) {
        let Some(acceptance) = self.undecided.take() else { return };
        if begins_sealed(first[0]) {
            // Who cannot be answered in TLS is answered as who speaks nonsense.
            self.tls = Tls::new(Seal::Accepted(acceptance)).ok().map(Box::new);
        }
    }

    /// Whether a closing connection gets another second.
    fn is_still_reading(&mut self) -> bool {
        self.looks += 1;
        std::mem::take(&mut self.is_heard) && self.looks < CLOSING_LOOKS_MAX
    }

    /// Sends until the kernel takes no more; returns how much of the shard's bytes is gone. The
    /// buffers go to `emptied`.
    fn send(&mut self, emptied: &mut Vec<Vec<u8>>) -> Result<usize, Errno> {
        let mut total = 0;
        while let Some(head) = self.unsent.front() {
            // One is the rule, and the kernel's way for it is shorter.
            let offer = match self.unsent.len() {
                1 => self.offer_one(&head[self.head_sent_bytes..]),
                _ => self.offer_several(),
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
    fn offer_one(&self, bytes: &[u8]) -> Result<(usize, usize), Errno> {
        Ok((send(&self.socket, bytes, SEND_FLAGS)?, bytes.len()))
    }

    /// The same for all that is unsent, as far as one call takes it.
    #[inline(never)]
    fn offer_several(&self) -> Result<(usize, usize), Errno> {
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
            if buffer.capacity() <= EMPTIED_BUFFER_BYTES_MAX && emptied.len() < EMPTIED_BUFFERS_MAX
            {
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
        interest.set(EventFlags::RDHUP, self.is_paused && !self.is_awaited);
        interest.set(EventFlags::OUT, !self.unsent.is_empty());
        if interest != self.interest {
            self.interest = interest;
            let data = EventData::new_u64(id.0);
            let modified = epoll::modify(epoll, &self.socket, data, interest);
            assert!(modified.is_ok(), "a registered socket can be changed: {modified:?}");
        }
    }
}

fn read_into(socket: &Socket, buffer: &mut Vec<u8>) -> Read {
    assert!(buffer.is_empty());
    loop {
        let room = rustix::buffer::spare_capacity(buffer);
        return match recv(socket.as_fd(), room, RecvFlags::DONTWAIT) {
            Ok((0, _)) => Read::Ended,
            Ok((size, _)) => Read::Bytes(size),
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) => Read::Nothing,
            Err(_) => Read::Ended,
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
const EMPTIED_BUFFERS_MAX: usize = 64;
const EMPTIED_BUFFER_BYTES_MAX: usize = 4 << 10;
/// Nobody waits, and a closed socket is an error like others.
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);
/// Buffers of one gathered send.
const SLICES_MAX: usize = 64;
/// As much may be sent without a step of its own to tell it; shard waits for more than this only.
pub const TOLD_LATE_BYTES_MAX: usize = 32 << 10;
const CLOSE_WAIT_US_MAX: u64 = 1_000_000;
/// Closing connections at the peers' door.
const PEERS_LEAVING_MAX: usize = 32;
/// So often a closing connection may be found reading.
const CLOSING_LOOKS_MAX: u32 = 20;

#[cfg(test)]
#[path = "connection_test.rs"]
mod tests;
