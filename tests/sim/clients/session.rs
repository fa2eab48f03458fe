//! The interface between simulated clients and the simulator: the [`Client`] trait, the requests
//! that a client may make of the simulator, and the connection state machine that all clients use.
//!
//! Invariants:
//! - A client's behaviour depends only on its inputs and its own seeded random generator.

use api::Member;
use api::wire::{ClientSession, Message};
use shard::input::ListenerKind;

use super::keyspaces::Keyspaces;
use super::protocol::new_session;
use super::workload::Seen;
use crate::check::History;
use crate::coverage::Coverage;
use crate::random::Random;
use crate::trace::Trace;

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Faults are injected.
    Faults,
    /// Faults have ended, and clients continue.
    Calm,
    /// Clients make no new calls, and leases expire.
    Quiet,
    /// Clients read all keys and leases from every member.
    Probing,
}

/// The parts of the simulator that a client may use.
pub struct Context<'a> {
    /// The current simulated time.
    pub now_us: u64,
    /// The slots of the members that clients may connect to.
    pub present: &'a [usize],
    /// The current phase.
    pub phase: Phase,
    /// The calls of all clients of the same group.
    pub history: &'a mut History,
    /// The revisions that those clients have seen.
    pub seen: &'a mut Seen,
    /// The keyspaces that have been created.
    pub keyspaces: &'a mut Keyspaces,
    /// The run's trace.
    pub trace: &'a mut Trace,
    /// The run's coverage counters.
    pub coverage: &'a mut Coverage,
}

impl Context<'_> {
    /// The slot of a random member.
    pub fn random_member(&self, random: &mut Random) -> usize {
        *random.pick(self.present)
    }
}

/// A request from a client to the simulator.
#[derive(Debug)]
pub enum WorldRequest {
    /// Connect to this listener of the member in this slot.
    Connect(usize, ListenerKind),
    /// Send these bytes.
    Send(Vec<u8>),
    /// Close the connection.
    HangUp,
    /// Wake the client at this time.
    Wake(u64),
    /// Start a process for each new member in this list.
    Enroll(Vec<Member>),
    /// Stop the clients of the keyspaces that had this name, and drop their bytes in flight.
    RetireClients(String),
    /// Have a member change this keyspace's quota, and survey the others.
    UpdateKeyspace(String),
    /// Wipe a member's directory, if the cluster can tolerate that.
    Wipe {
        /// The member's ID.
        id: u64,
        /// The IDs of all members. Nothing is wiped if the actual membership differs.
        expected: Vec<u64>,
    },
}

/// A simulated client.
pub trait Client {
    /// Called when the client's timer fires.
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>);
    /// Called when the requested connection opens. `number` is unique within the run.
    fn on_connected(
        &mut self,
        number: u64,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    );
    /// Called when bytes arrive.
    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    );
    /// Called when the connection breaks or could not be opened.
    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>);
}

/// The client side of a protocol, without I/O.
pub trait Protocol: 'static {
    /// A message from the server.
    type Incoming<'a>;

    /// The listener that serves this protocol.
    fn listener(&self) -> ListenerKind;
    /// Whether the handshake is complete.
    fn is_established(&self) -> bool;
    /// Resets the state for a new connection.
    fn restart(&mut self);
    /// Takes the bytes to send.
    fn take_output(&mut self) -> Vec<u8>;
    /// Processes received bytes. Returns false if they are malformed.
    fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Self::Incoming<'_>)) -> bool;
}

impl Protocol for ClientSession {
    type Incoming<'a> = Message<'a>;

    fn listener(&self) -> ListenerKind {
        ListenerKind::Binary
    }

    fn is_established(&self) -> bool {
        self.server().is_some()
    }

    fn restart(&mut self) {
        *self = new_session();
    }

    fn take_output(&mut self) -> Vec<u8> {
        ClientSession::take_output(self, Vec::new())
    }

    fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(Message<'_>)) -> bool {
        let fed = ClientSession::feed(self, bytes, &mut |message| match message {
            Message::Hello(_) => {}
            message => on_incoming(message),
        });
        fed.is_ok()
    }
}

/// The state of a connection.
#[derive(Debug)]
enum State {
    Disconnected,
    Connecting,
    Handshaking,
    Open,
}

/// A client's connection to a member.
#[derive(Debug)]
pub struct Connection<P = ClientSession> {
    state: State,
    protocol: P,
    /// The connection's number, unique within the run.
    pub number: u64,
    since_us: u64,
}

impl Default for Connection {
    fn default() -> Connection {
        Connection::new(new_session())
    }
}

impl<P: Protocol> Connection<P> {
    /// A connection that is not connected yet.
    pub fn new(protocol: P) -> Connection<P> {
        Connection { state: State::Disconnected, protocol, number: 0, since_us: 0 }
    }

    /// Whether the handshake is complete, so that requests may be sent.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether the connection is neither open nor being opened.
    pub fn is_disconnected(&self) -> bool {
        matches!(self.state, State::Disconnected)
    }

    /// Whether connecting or the handshake has taken too long.
    pub fn is_overdue(&self, now_us: u64) -> bool {
        !self.is_open() && !self.is_disconnected() && self.since_us + HANDSHAKE_US_MAX < now_us
    }

    /// Requests a connection to a member.
    pub fn connect(&mut self, member: usize, now_us: u64, requests: &mut Vec<WorldRequest>) {
        assert!(self.is_disconnected());
        self.state = State::Connecting;
        self.since_us = now_us;
        requests.push(WorldRequest::Connect(member, self.protocol.listener()));
    }

    /// Starts the handshake on the newly opened connection.
    pub fn on_connected(&mut self, number: u64, requests: &mut Vec<WorldRequest>) {
        self.state = State::Handshaking;
        self.number = number;
        self.protocol.restart();
        self.flush(requests);
    }

    /// Records that the connection broke.
    pub fn on_broken(&mut self) {
        self.state = State::Disconnected;
    }

    /// Closes the connection.
    pub fn hang_up(&mut self, requests: &mut Vec<WorldRequest>) {
        self.state = State::Disconnected;
        requests.push(WorldRequest::HangUp);
    }

    /// The protocol state.
    pub fn protocol(&mut self) -> &mut P {
        &mut self.protocol
    }

    /// Sends the protocol's pending output.
    pub fn flush(&mut self, requests: &mut Vec<WorldRequest>) {
        let bytes = self.protocol.take_output();
        if !bytes.is_empty() {
            requests.push(WorldRequest::Send(bytes));
        }
    }

    /// Processes received bytes. Returns false if they are malformed, which makes the connection
    /// unusable. That can only happen when the network drops bytes.
    pub fn feed(&mut self, bytes: &[u8], on_incoming: &mut dyn FnMut(P::Incoming<'_>)) -> bool {
        let is_valid = self.protocol.feed(bytes, on_incoming);
        if self.protocol.is_established() && matches!(self.state, State::Handshaking) {
            self.state = State::Open;
        }
        is_valid
    }
}

/// A random time in the near future, for a retry.
pub fn soon_us(now_us: u64, random: &mut Random) -> u64 {
    now_us + random.between(5_000, 100_000)
}

/// The timeout for connecting and completing the handshake.
const HANDSHAKE_US_MAX: u64 = 3_000_000;
