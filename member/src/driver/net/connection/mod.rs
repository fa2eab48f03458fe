//! The table of one event loop's connections: assigns connection IDs, turns socket events into
//! inputs for the server's state machine (the shard), batches sends, and closes connections
//! gracefully.
//!
//! This module does not limit unsent data. The shard does that, using the `Transmitted` inputs that
//! report how many bytes have been sent. epoll is level-triggered, so data that one pass of the
//! loop does not read is reported again.
//!
//! Invariants:
//! - An event loop never reuses a connection ID.
//! - A connection's inputs are in the order of its bytes, and `Closed` is its last input.
//! - Data is sent in order.
//! - `Transmitted` counts only data that the kernel has accepted. With TLS, it counts the bytes
//!   before encryption.

mod buffers;
mod close;
mod displace;
mod moving;
mod receive;
mod send;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags};
use shard::input::{ConnectionId, ConnectionName, DialFailure, Input, ListenerKind};
use socket2::Socket;

use self::buffers::Buffers;
pub use self::moving::{MovedClient, MovedConnection};
use super::address_check::Check;
use super::dialer::Connected;
use super::rejections::TlsFailure;
use super::remote::Remote;
use super::slots::ClientSlot;
use super::tls::{ServerTls, TlsMode, TlsSession};
use crate::tls::AddressClaim;

/// All connections of one core.
#[derive(Debug, Default)]
pub struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// The slots of the connections that are not a client's.
    peer_slots: Vec<u32>,
    /// How many of them the process's count includes.
    counted_peers: u64,
    /// Empty buffers to receive into.
    receive_pool: Vec<Vec<u8>>,
    /// The most memory in that pool.
    spare_bytes_max: usize,
    /// How many of its buffers no turn has needed in this period, and when the period ends.
    unneeded_buffers: (usize, u64),
    /// Buffers that have been sent and cleared, for the shard to reuse.
    sent_buffers: Vec<Vec<u8>>,
    /// The slots that the next `flush` must visit, to send or to shut down: the peers', then the clients'.
    dirty: [Vec<u32>; 2],
    /// The slots with sent bytes that have not been reported to the shard yet.
    unreported: Vec<u32>,
    /// Closing connections, ordered by deadline.
    deadlines: VecDeque<(u64, ConnectionId)>,
    /// When sockets are to be measured. An entry may have been replaced by an earlier one.
    measurements: BinaryHeap<Reverse<(u64, ConnectionId)>>,
    /// The time of the current turn.
    now_us: u64,
    /// The member shuts down, so the kernel may keep what the clients have not read.
    is_stopping: bool,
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
    remote: Remote,
    /// No bytes have arrived yet.
    is_new: bool,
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
    buffers: Buffers,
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
    /// The connection has ended, but the kernel still holds output for it. It is not polled.
    Draining {
        until_us: u64,
    },
}

/// A newly accepted connection on its way to the core that will serve it.
#[derive(Debug)]
pub struct Arrival {
    /// The non-blocking socket.
    pub socket: Socket,
    /// The listener that accepted it.
    pub listener: ListenerKind,
    /// `shard::placement` counts this connection, so its departure must be recorded.
    pub is_placed: bool,
    /// The TLS settings, if the listener uses TLS.
    pub tls: Option<TlsMode>,
    /// The connection slot. Peers have none.
    pub client_slot: Option<ClientSlot>,
    /// The keyspace that the listener is dedicated to.
    pub keyspace: Option<String>,
}

impl Connections {
    /// Creates an empty table that keeps up to `spare_bytes_max` of receive buffers for reuse.
    pub fn new(spare_bytes_max: usize) -> Connections {
        Connections { spare_bytes_max, ..Connections::default() }
    }

    /// Whether inputs are pending that the shard should get without waiting for an event.
    pub fn has_urgent_inputs(&self) -> bool {
        !self.pending.is_empty() || self.is_urgent
    }

    /// Adds an accepted connection.
    ///
    /// # Errors
    /// The kernel's limit on epoll watches is reached, or the TLS configuration is invalid.
    pub fn accept(&mut self, epoll: &OwnedFd, arrival: Arrival) -> io::Result<()> {
        let Arrival { socket, listener, is_placed, tls, client_slot, keyspace } = arrival;
        let (tls, optional_tls) = match tls {
            Some(TlsMode::OptionalServer(server_tls)) => (None, Some(server_tls)),
            mode => (mode.map(TlsSession::new).transpose().map_err(io::Error::other)?, None),
        };
        let id = self.add(epoll, socket, Some(listener), is_placed, tls, client_slot)?;
        let connection = self.find(id).expect("the connection was just added");
        connection.optional_tls = optional_tls;
        self.pending.push(Input::Accepted { connection: id, listener });
        let name = keyspace.map(ConnectionName::Port);
        self.pending.extend(name.map(|name| Input::Named { connection: id, name }));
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
            Err(error) => {
                self.pending.push(Input::DialError { dial, error: error.to_string() });
                Input::DialFailed { dial, failure: DialFailure::Unreachable }
            }
        };
        self.pending.push(input);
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
                remote: Remote::of(&socket),
                is_new: true,
                socket,
                listener,
                tls: tls.map(Box::new),
                optional_tls: None,
                held: None,
                unsent: VecDeque::new(),
                head_sent_bytes: 0,
                transmitted_bytes: 0,
                buffers: Buffers::default(),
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
        if !connection.is_client() {
            self.peer_slots.push(slot);
        }
        entry.connection = Some(connection);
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

    /// Whether the connection is open and belongs to a client rather than a peer.
    pub fn is_client(&mut self, id: ConnectionId) -> bool {
        self.find(id).is_some_and(|connection| connection.is_client())
    }

    /// The sockets that are not a client's, each with the events that it waits for.
    pub fn peer_sockets(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.peer_slots.iter().map(|slot| {
            let connection = self.slots[*slot as usize].connection.as_ref().expect("it is listed");
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::IN, connection.interest.contains(EventFlags::IN));
            flags.set(PollFlags::OUT, connection.interest.contains(EventFlags::OUT));
            PollFd::new(&connection.socket, flags)
        })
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

    /// Removes the connection from its slot and frees the slot.
    fn vacate(&mut self, slot: u32) -> Connection {
        let connection = self.slots[slot as usize]
            .connection
            .take()
            .expect("the caller checked that the slot is in use");
        if !connection.is_client() {
            self.peer_slots.retain(|peer| *peer != slot);
        }
        self.free.push(slot);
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
            let is_client = connection.is_client();
            self.dirty[usize::from(is_client)].push(slot_of(id));
        }
    }
}

impl Connection {
    fn is_client(&self) -> bool {
        self.listener.is_some_and(|listener| listener != ListenerKind::Peer)
    }

    fn describe(&self, id: ConnectionId) -> Input {
        let (remote, is_tls) = (self.remote.to_string(), self.tls.is_some());
        Input::Described { connection: id, remote, is_tls }
    }

    fn update_interest(&mut self, epoll: &OwnedFd, id: ConnectionId) {
        let mut interest = EventFlags::empty();
        interest.set(EventFlags::IN, !self.is_paused && self.held.is_none());
        // Detect a hang-up even while reading is paused.
        interest.set(EventFlags::RDHUP, self.is_paused && !self.allows_half_close);
        interest.set(EventFlags::OUT, !self.unsent.is_empty());
        if interest != self.interest && !matches!(self.state, State::Draining { .. }) {
            self.interest = interest;
            let data = EventData::new_u64(id.0);
            let modified = epoll::modify(epoll, &self.socket, data, interest);
            assert!(modified.is_ok(), "cannot modify a registered socket: {modified:?}");
        }
    }
}

fn id_of(slot: u32, generation: u64) -> ConnectionId {
    ConnectionId(generation << SLOT_BITS | u64::from(slot))
}

fn slot_of(id: ConnectionId) -> u32 {
    u32::try_from(id.0 & ((1 << SLOT_BITS) - 1)).expect("masked")
}

/// A connection ID is the slot index in its low bits and the slot's generation above them.
const SLOT_BITS: u32 = 24;
const SLOTS_MAX: u32 = 1 << SLOT_BITS;

#[cfg(test)]
#[path = "connection_test.rs"]
mod tests;
