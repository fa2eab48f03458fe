//! A client's side of a connection in the world, and what a client may wish for.
//!
//! Invariant: what a client does is a function of what it was told and its own randomness.

use api::Member;
use api::wire::{ClientSession, Message};
use shard::input::ListenerKind;

use super::protocol::new_session;
use super::workload::Seen;
use crate::check::History;
use crate::sim::coverage::Coverage;
use crate::sim::random::Random;
use crate::sim::trace::Trace;

/// What goes on in the world, as far as clients care.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Faults happen.
    Faults,
    /// No faults any more; clients go on.
    Calm,
    /// Clients make no new calls, and leases run out.
    Quiet,
    /// Every member is asked for everything.
    Probing,
}

/// What a client sees and may change.
pub struct Context<'a> {
    /// Now.
    pub now_us: u64,
    /// Members that there are to talk to, by slot.
    pub present: &'a [usize],
    /// What goes on.
    pub phase: Phase,
    /// All calls.
    pub history: &'a mut History,
    /// What is known of the store.
    pub seen: &'a mut Seen,
    /// For lines.
    pub trace: &'a mut Trace,
    /// For figures.
    pub coverage: &'a mut Coverage,
}

impl Context<'_> {
    /// One of the members.
    pub fn random_member(&self, random: &mut Random) -> usize {
        *random.pick(self.present)
    }
}

/// What a client wants of the world.
#[derive(Debug)]
pub enum WorldRequest {
    /// A connection to one of this member's ports.
    Connect(usize, ListenerKind),
    /// These bytes sent.
    Send(Vec<u8>),
    /// The connection closed.
    HangUp,
    /// To be woken at this time.
    Wake(u64),
    /// Processes for all members of a list.
    Enroll(Vec<Member>),
    /// The directory of a member wiped, if these are the members and nobody else needs it.
    Wipe {
        /// Whose.
        id: u64,
        /// The members.
        expected: Vec<u64>,
    },
}

/// A program that talks to members.
pub trait Client {
    /// Its time has come.
    fn on_wake(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>);
    /// The connection it wished for is there, under a number never used before.
    fn on_connected(
        &mut self,
        number: u64,
        scene: &mut Context<'_>,
        wishes: &mut Vec<WorldRequest>,
    );
    /// Bytes came.
    fn on_bytes(&mut self, bytes: &[u8], scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>);
    /// The connection is gone, or did not come about.
    fn on_broken(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>);
}

/// What is spoken on a connection, bytes in and bytes out.
pub trait Protocol: 'static {
    /// What the other side says.
    type Incoming<'a>;

    /// Where it is spoken.
    fn listener(&self) -> ListenerKind;
    /// Whether the other side has let it in.
    fn is_established(&self) -> bool;
    /// Begins anew, for another connection.
    fn restart(&mut self);
    /// Bytes to send.
    fn take_output(&mut self) -> Vec<u8>;
    /// Takes bytes. False if they were none of the protocol's.
    fn feed(&mut self, bytes: &[u8], on_said: &mut dyn FnMut(Self::Incoming<'_>)) -> bool;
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

    fn feed(&mut self, bytes: &[u8], on_said: &mut dyn FnMut(Message<'_>)) -> bool {
        let fed = ClientSession::feed(self, bytes, &mut |message| match message {
            Message::Hello(_) => {}
            message => on_said(message),
        });
        fed.is_ok()
    }
}

/// How far a connection has come.
#[derive(Debug)]
enum State {
    Disconnected,
    Connecting,
    Handshaking,
    Open,
}

/// The line of a client to a member.
#[derive(Debug)]
pub struct Connection<P = ClientSession> {
    state: State,
    protocol: P,
    /// Number of the connection.
    pub number: u64,
    since_us: u64,
}

impl Default for Connection {
    fn default() -> Connection {
        Connection::new(new_session())
    }
}

impl<P: Protocol> Connection<P> {
    /// A line that is not there yet.
    pub fn new(speech: P) -> Connection<P> {
        Connection { state: State::Disconnected, protocol: speech, number: 0, since_us: 0 }
    }

    /// Whether requests may be made.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether there is nothing and nothing is wished for.
    pub fn is_disconnected(&self) -> bool {
        matches!(self.state, State::Disconnected)
    }

    /// Whether it has not opened in a long time.
    pub fn is_overdue(&self, now_us: u64) -> bool {
        !self.is_open() && !self.is_disconnected() && self.since_us + HANDSHAKE_US_MAX < now_us
    }

    /// Wishes for a connection.
    pub fn connect(&mut self, member: usize, now_us: u64, wishes: &mut Vec<WorldRequest>) {
        assert!(self.is_disconnected());
        self.state = State::Connecting;
        self.since_us = now_us;
        wishes.push(WorldRequest::Connect(member, self.protocol.listener()));
    }

    /// It is there: the greeting goes out.
    pub fn on_connected(&mut self, number: u64, wishes: &mut Vec<WorldRequest>) {
        self.state = State::Handshaking;
        self.number = number;
        self.protocol.restart();
        self.flush(wishes);
    }

    /// It is gone.
    pub fn on_broken(&mut self) {
        self.state = State::Disconnected;
    }

    /// Gives it up.
    pub fn hang_up(&mut self, wishes: &mut Vec<WorldRequest>) {
        self.state = State::Disconnected;
        wishes.push(WorldRequest::HangUp);
    }

    /// The protocol.
    pub fn protocol(&mut self) -> &mut P {
        &mut self.protocol
    }

    /// What the protocol has to say goes out.
    pub fn flush(&mut self, wishes: &mut Vec<WorldRequest>) {
        let bytes = self.protocol.take_output();
        if !bytes.is_empty() {
            wishes.push(WorldRequest::Send(bytes));
        }
    }

    /// Takes bytes. False if they were none of the protocol's: the connection is of no more use,
    /// which a client may see only where the network loses bytes.
    pub fn feed(&mut self, bytes: &[u8], on_said: &mut dyn FnMut(P::Incoming<'_>)) -> bool {
        let is_right = self.protocol.feed(bytes, on_said);
        if self.protocol.is_established() && matches!(self.state, State::Handshaking) {
            self.state = State::Open;
        }
        is_right
    }
}

/// A time in the near future, to try again.
pub fn soon_us(now_us: u64, random: &mut Random) -> u64 {
    now_us + random.between(5_000, 100_000)
}

/// A connection that has not opened after this long is given up.
const HANDSHAKE_US_MAX: u64 = 3_000_000;
