//! One end of a sans-IO connection between two members: performs the handshake, then converts
//! between bytes and peer messages.
//!
//! The dialing side sends a hello, which states its identity and protocol versions. The accepting
//! side responds with its own hello or a refusal. After that, both sides send frames of messages.
//!
//! Invariants:
//! - Messages are refused until the handshake is complete.
//! - Either all messages of a frame are delivered or none are.
//! - No input is accepted after the first error.
//! - The result does not depend on how the input was split.
//!
//! Source: docs/format/peer.md.

use bytes::Bytes;
use raft::ReplicaId;

use super::assembly::{Assembled, Assembly};
use super::decode::decode;
use super::error::{PeerError, SendError};
use super::frame::{CheckedHeader, FrameKind};
use super::hello::{Hello, MAGIC, Refusal, VERSION};
use super::limits::{
    FRAME_HEADER_SIZE_BYTES, FRAME_SIZE_BYTES_MAX, HELLO_SIZE_BYTES_MAX, SHARED_SIZE_BYTES_MIN,
};
use super::message::{Lane, PeerMessage};
use super::outbox::Outbox;
use super::reader::Reader;

/// Something received from the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer's hello. An acceptor must call [`PeerConnection::accept`] or
    /// [`PeerConnection::refuse`]. For a dialer, the connection is now open.
    Hello(Hello),
    /// The peer refused the connection, which is now closed.
    Refused(Refusal),
    /// A message for the replica of `group`.
    Message {
        /// The ID of the Raft group.
        group: u64,
        /// The decoded message.
        message: PeerMessage,
    },
}

/// One end of a connection between two members.
#[derive(Debug)]
pub struct PeerConnection {
    phase: Phase,
    /// How many bytes of the peer's magic have arrived.
    magic_size_bytes: usize,
    assembly: Assembly,
    outbox: Outbox,
    /// The member IDs of the two ends; 0 until they are known.
    own_member: u64,
    peer_member: u64,
    /// Sequence numbers of the last proposal sent and the last one received.
    sequence_sent: u64,
    sequence_received: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The dialer waits for the response to its hello.
    AwaitResponse,
    /// The acceptor waits for the dialer's hello.
    AwaitHello,
    /// The acceptor has received the hello and has not responded yet.
    Deciding,
    Open,
    /// Closed by a refusal or an error. Some output may remain to be sent.
    Closed,
}

impl PeerConnection {
    /// Creates the dialing end of a connection, with its hello already in the output.
    pub fn dialer(mine: &Hello) -> PeerConnection {
        let mut connection = PeerConnection::new(Phase::AwaitResponse);
        connection.push_hello(mine);
        connection
    }

    /// Creates the accepting end of a connection.
    pub fn acceptor() -> PeerConnection {
        PeerConnection::new(Phase::AwaitHello)
    }

    fn new(phase: Phase) -> PeerConnection {
        PeerConnection {
            phase,
            magic_size_bytes: 0,
            assembly: Assembly::default(),
            outbox: Outbox::new(),
            own_member: 0,
            peer_member: 0,
            sequence_sent: 0,
            sequence_received: 0,
        }
    }

    /// Processes received bytes and appends the resulting events to `events`.
    ///
    /// # Errors
    /// The bytes are corrupt or violate the protocol. The caller must send the remaining output and
    /// close the connection. Events appended before the error are valid.
    pub fn receive(&mut self, bytes: &[u8], events: &mut Vec<Event>) -> Result<(), PeerError> {
        if self.phase == Phase::Closed {
            return Err(PeerError::Phase);
        }
        let result = self.process_input(bytes, events);
        if let Err(error) = result {
            self.on_error(error);
        }
        result
    }

    /// Accepts the connection in response to [`Event::Hello`], which opens it.
    pub fn accept(&mut self, mine: &Hello) {
        assert!(self.phase == Phase::Deciding);
        self.push_hello(mine);
        self.phase = Phase::Open;
    }

    /// Refuses the connection in response to [`Event::Hello`]. The caller must send the output and
    /// close the connection.
    pub fn refuse(&mut self, refusal: Refusal) {
        assert!(self.phase == Phase::Deciding);
        self.push_refusal(refusal);
        self.phase = Phase::Closed;
    }

    /// Queues a message for the peer's replica of `group`; [`PeerConnection::take_frame`] returns
    /// it in a frame. A proposal must carry [`PeerConnection::next_sequence`].
    ///
    /// # Errors
    /// The message was not queued, and the connection is unchanged.
    pub fn send(&mut self, group: u64, message: &PeerMessage) -> Result<(), SendError> {
        if self.phase != Phase::Open {
            return Err(SendError::NotOpen);
        }
        if let PeerMessage::Raft(message) = message {
            assert!(message.from == ReplicaId(self.own_member));
            assert!(message.to == ReplicaId(self.peer_member));
        }
        if let PeerMessage::Propose { sequence, .. } = message {
            assert!(*sequence == self.next_sequence());
        }
        self.outbox.push(group, message)?;
        if let PeerMessage::Propose { sequence, .. } = message {
            self.sequence_sent = *sequence;
        }
        Ok(())
    }

    /// The sequence of the next proposal sent on this connection, from 1.
    pub fn next_sequence(&self) -> u64 {
        self.sequence_sent + 1
    }

    /// Returns the next frame to send, if any. Control frames come first. `empty` is a buffer for
    /// reuse.
    #[must_use]
    pub fn take_frame(&mut self, empty: Vec<u8>) -> Option<Vec<u8>> {
        self.outbox.take_frame(empty)
    }

    /// Whether [`PeerConnection::take_frame`] would return a frame.
    pub fn has_output(&self) -> bool {
        self.outbox.has_output()
    }

    /// Bytes that wait for [`PeerConnection::take_frame`], without the headers of their frames.
    pub fn unsent_size_bytes(&self) -> usize {
        self.outbox.unsent_size_bytes()
    }

    /// Buffered bytes of a partly received frame.
    pub fn pending_size_bytes(&self) -> usize {
        self.assembly.pending_size_bytes()
    }

    /// Whether a message of that lane would be refused with [`SendError::Full`].
    pub fn is_full(&self, lane: Lane) -> bool {
        self.outbox.is_full(lane)
    }

    /// Whether the handshake is complete and the connection has not been closed.
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Whether the connection is to be closed once its output is sent.
    pub fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    fn process_input(
        &mut self,
        mut bytes: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), PeerError> {
        self.check_magic(&mut bytes)?;
        loop {
            let size_bytes_max = match self.phase {
                Phase::Open => FRAME_SIZE_BYTES_MAX,
                _ => HELLO_SIZE_BYTES_MAX,
            };
            match self.assembly.next_frame(&mut bytes, size_bytes_max)? {
                None => return Ok(()),
                Some(Assembled::Borrowed(header, frame)) => {
                    let body = header.check_body(frame)?;
                    self.on_frame(header, body, &mut None, events)?;
                }
                Some(Assembled::Buffered(header, frame)) => {
                    self.on_buffered_frame(header, frame, events)?;
                }
            }
        }
    }

    fn check_magic(&mut self, bytes: &mut &[u8]) -> Result<(), PeerError> {
        let missing = &MAGIC[self.magic_size_bytes..];
        let (taken, rest) = bytes.split_at(missing.len().min(bytes.len()));
        if !missing.starts_with(taken) {
            return Err(PeerError::Magic);
        }
        self.magic_size_bytes += taken.len();
        *bytes = rest;
        Ok(())
    }

    /// Handles a frame that arrived in pieces. A large frame's buffer is shared with its messages
    /// without a copy; a small frame's buffer is reused.
    #[inline(never)]
    fn on_buffered_frame(
        &mut self,
        header: CheckedHeader,
        frame: Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Result<(), PeerError> {
        if frame.len() < SHARED_SIZE_BYTES_MIN {
            let body = header.check_body(&frame)?;
            self.on_frame(header, body, &mut None, events)?;
            self.assembly.recycle(frame);
            return Ok(());
        }
        header.check_body(&frame)?;
        let body = Bytes::from(frame).slice(FRAME_HEADER_SIZE_BYTES..);
        self.on_frame(header, &body, &mut Some(body.clone()), events)
    }

    fn on_frame(
        &mut self,
        header: CheckedHeader,
        body: &[u8],
        shared: &mut Option<Bytes>,
        events: &mut Vec<Event>,
    ) -> Result<(), PeerError> {
        match (header.kind, self.phase) {
            (FrameKind::Hello, Phase::AwaitHello) => self.on_hello(body, Phase::Deciding, events),
            (FrameKind::Hello, Phase::AwaitResponse) => self.on_hello(body, Phase::Open, events),
            (FrameKind::Refusal, Phase::AwaitResponse) => {
                events.push(Event::Refused(Refusal::decode(body)?));
                self.phase = Phase::Closed;
                Ok(())
            }
            (FrameKind::Messages { count }, Phase::Open) => {
                let before = events.len();
                let result = self.on_messages(count, body, shared, events);
                if result.is_err() {
                    events.truncate(before);
                }
                result
            }
            _ => Err(PeerError::Phase),
        }
    }

    #[cold]
    #[inline(never)]
    fn on_hello(
        &mut self,
        body: &[u8],
        next: Phase,
        events: &mut Vec<Event>,
    ) -> Result<(), PeerError> {
        let hello = Hello::decode(body)?;
        self.peer_member = hello.from_member;
        self.phase = next;
        events.push(Event::Hello(hello));
        Ok(())
    }

    fn on_messages(
        &mut self,
        count: u16,
        body: &[u8],
        shared: &mut Option<Bytes>,
        events: &mut Vec<Event>,
    ) -> Result<(), PeerError> {
        let mut reader = Reader::new(body, shared);
        for _ in 0..count {
            let (group, message) = decode(&mut reader)?;
            if self.check_message(&message)? == Delivery::New {
                events.push(Event::Message { group, message });
            }
        }
        reader.finish()
    }

    /// Checks a Raft message's sender and recipient, and a proposal's sequence number.
    fn check_message(&mut self, message: &PeerMessage) -> Result<Delivery, PeerError> {
        match message {
            PeerMessage::Raft(message) => {
                let is_from_peer = message.from == ReplicaId(self.peer_member);
                if is_from_peer && message.to == ReplicaId(self.own_member) {
                    Ok(Delivery::New)
                } else {
                    Err(PeerError::Member)
                }
            }
            PeerMessage::Propose { sequence, .. } => {
                if *sequence <= self.sequence_received {
                    return Ok(Delivery::Repeated);
                }
                if *sequence != self.sequence_received + 1 {
                    return Err(PeerError::Sequence);
                }
                self.sequence_received = *sequence;
                Ok(Delivery::New)
            }
            PeerMessage::NotAppended { .. }
            | PeerMessage::CommitNoticeMode { .. }
            | PeerMessage::LeaderRequest { .. }
            | PeerMessage::LeaderResponse { .. }
            | PeerMessage::MetaRequest
            | PeerMessage::Meta { .. }
            | PeerMessage::PageRequest { .. }
            | PeerMessage::Pages { .. }
            | PeerMessage::EntriesRequest { .. }
            | PeerMessage::Entries { .. }
            | PeerMessage::Checkpoint { .. }
            | PeerMessage::Watermark(_)
            | PeerMessage::Renewal(_)
            | PeerMessage::Hold(_)
            | PeerMessage::Reach { .. }
            | PeerMessage::Applied { .. }
            | PeerMessage::Pin(_)
            | PeerMessage::Limit(_)
            | PeerMessage::SummaryRequest { .. }
            | PeerMessage::Summary { .. }
            | PeerMessage::RecoveryRequest
            | PeerMessage::Hosted(_)
            | PeerMessage::RecoveryReport(_) => Ok(Delivery::New),
        }
    }

    #[cold]
    #[inline(never)]
    fn on_error(&mut self, error: PeerError) {
        assert!(self.phase != Phase::Closed || error == PeerError::Phase);
        self.outbox.drop_messages();
        if matches!(error, PeerError::Version { .. }) && self.phase == Phase::AwaitHello {
            self.push_refusal(Refusal::Version { min: VERSION, max: VERSION });
        }
        self.phase = Phase::Closed;
        self.assembly = Assembly::default();
    }

    fn push_hello(&mut self, mine: &Hello) {
        self.own_member = mine.from_member;
        self.outbox.push_handshake(&MAGIC, FrameKind::Hello, |output| mine.encode(output));
    }

    fn push_refusal(&mut self, refusal: Refusal) {
        self.outbox.push_handshake(&MAGIC, FrameKind::Refusal, |output| refusal.encode(output));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    New,
    Repeated,
}
