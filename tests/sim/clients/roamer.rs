//! A simulated gRPC client that repeats one kind of call during an outage, one at a time. `availability.rs`
//! checks how long it went without success.

use super::grpc::GrpcOptions;
use super::protocol::{Incoming, ProtocolKind, ProtocolSession};
use super::session::{Client, Connection, Context, Phase, WorldRequest};
use crate::check::history::NEVER_US;
use crate::check::{Call, Outcome};
use crate::model::{Put, Request, Response};
use crate::random::Random;
use crate::trace::Level;

/// The deadline of a call.
pub const TIMEOUT_US: u64 = 1_500_000;
const TTL_S: i64 = 14;
/// A renewal that takes this long makes a holder abandon its lease.
const SLOW_RENEWAL_US: u64 = 2_000_000;
const RETRY_US: u64 = 50_000;

/// What the client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Errand {
    /// Puts a key, and tries the next member after an error.
    Write,
    /// Puts a key, and stays with its member.
    WriteHere,
    /// Renews a lease, and tries the next member after an error.
    Renew,
    /// Renews a lease without a deadline. After a slow renewal it only observes when the lease ends.
    Hold,
}

/// A client with one errand.
#[derive(Debug)]
pub struct Roamer {
    /// What it does.
    pub errand: Errand,
    /// The indexes of its calls in the history.
    pub calls: Vec<usize>,
    /// How often a member has claimed to be behind.
    pub sent_away: usize,
    random: Random,
    connection: Connection<ProtocolSession>,
    member: usize,
    interval_us: u64,
    next_us: u64,
    /// The ID of the last call, until it ends.
    pending: Option<u64>,
    lease: i64,
    is_observing: bool,
}

impl Roamer {
    /// A client that begins at `member`, and pauses for `interval_us` between its calls.
    pub fn new(
        errand: Errand,
        member: usize,
        interval_us: u64,
        options: GrpcOptions,
        random: Random,
    ) -> Roamer {
        let options = GrpcOptions { has_stream_per_renewal: true, ..options };
        Roamer {
            errand,
            calls: Vec::new(),
            sent_away: 0,
            random,
            connection: Connection::new(ProtocolSession::new(&ProtocolKind::Grpc(options))),
            member,
            interval_us,
            next_us: 0,
            pending: None,
            lease: 0,
            is_observing: false,
        }
    }

    fn call(&mut self, context: &mut Context<'_>) {
        let request = match (self.errand, self.lease) {
            (Errand::Write | Errand::WriteHere, _) => {
                let value = format!("roamer-{}", context.history.calls.len()).into_bytes();
                Request::Put(Put { key: b"roamer".to_vec(), value, ..Put::default() })
            }
            (_, 0) => Request::LeaseGrant { id: 0, ttl_s: TTL_S },
            (_, id) if self.is_observing => Request::LeaseTimeToLive { id },
            (_, id) => Request::LeaseKeepAlive { id },
        };
        // Without this deadline, the client ends the call itself.
        let has_deadline = self.errand != Errand::Hold && self.random.chance(500);
        let timeout_ms = has_deadline.then_some(TIMEOUT_US / 2_000);
        self.pending = Some(self.connection.protocol().call(&request, None, timeout_ms));
        self.calls.push(context.history.calls.len());
        context.history.calls.push(Call {
            connection: self.connection.number,
            invoked_us: context.now_us,
            returned_us: NEVER_US,
            request,
            outcome: Outcome::Unknown,
        });
        self.next_us = context.now_us + TIMEOUT_US;
    }

    fn on_done(&mut self, revision: i64, response: Response, context: &mut Context<'_>) {
        let call = &mut context.history.calls[*self.calls.last().expect("a call is pending")];
        match response {
            Response::LeaseGrant { id, .. } => (self.lease, self.is_observing) = (id, false),
            Response::LeaseKeepAlive { ttl_s: 0, .. }
            | Response::LeaseTimeToLive { ttl_s: -1, .. } => self.lease = 0,
            _ => self.is_observing |= call.invoked_us + SLOW_RENEWAL_US <= context.now_us,
        }
        (call.outcome, call.returned_us) = (Outcome::Done { revision, response }, context.now_us);
        (self.pending, self.next_us) = (None, context.now_us + self.interval_us);
    }

    /// Gives up the call and the connection, and chooses the member for the next.
    fn move_on(&mut self, why: &str, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let (errand, member) = (self.errand, self.member);
        context
            .trace
            .log(Level::Calls, context.now_us, || format!("{errand:?} fails at {member}: {why}"));
        let stays = errand == Errand::WriteHere;
        let is_reset = self.pending.take().is_some_and(|id| {
            stays
                && self.connection.is_open()
                && self.random.chance(500)
                && self.connection.protocol().abandon(id)
        });
        match is_reset {
            true => self.connection.flush(requests),
            false => self.connection.hang_up(requests),
        }
        self.member = (member + usize::from(!stays)) % context.present.len();
        self.next_us = context.now_us + if stays { self.interval_us } else { RETRY_US };
    }

    fn advance(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if context.phase != Phase::Faults {
            self.pending = None;
            return self.connection.hang_up(requests);
        }
        if self.next_us <= context.now_us {
            if self.connection.is_disconnected() {
                self.connection.connect(self.member, context.now_us, requests);
                self.next_us = context.now_us + TIMEOUT_US;
            } else if self.pending.is_some() && self.errand == Errand::Hold {
                self.next_us = context.now_us + TIMEOUT_US;
            } else if self.pending.is_some() || !self.connection.is_open() {
                self.move_on("no response", context, requests);
            } else {
                self.call(context);
            }
        }
        if self.connection.is_open() {
            self.connection.flush(requests);
        }
        requests.push(WorldRequest::Wake(self.next_us));
    }
}

impl Client for Roamer {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.advance(context, requests);
    }

    fn on_connected(
        &mut self,
        number: u64,
        _context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        self.connection.on_connected(number, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let (was_open, mut received) = (self.connection.is_open(), Vec::new());
        self.connection.feed(bytes, &mut |incoming| received.push(incoming));
        if !was_open && self.connection.is_open() {
            self.next_us = context.now_us;
        }
        for incoming in received {
            match incoming {
                Incoming::Done { id, revision, response } if self.pending == Some(id) => {
                    self.on_done(revision, response, context);
                }
                Incoming::Failed { id, failure } if self.pending == Some(id) => {
                    self.sent_away += usize::from(failure.message.contains("behind the leader"));
                    self.move_on(&failure.message, context, requests);
                }
                _ => {}
            }
        }
        self.advance(context, requests);
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_broken();
        self.move_on("the connection broke", context, requests);
        self.advance(context, requests);
    }
}
