//! The client side of one binary-protocol connection, without I/O. It encodes requests as frames
//! with increasing IDs and decodes received bytes into messages.
//!
//! The caller matches responses to its calls by request ID.
//!
//! Invariants:
//! - The handshake message (the *hello*) is the first frame sent.
//! - A response that arrives in several frames is reassembled before the caller sees it.

use std::collections::BTreeMap;

use zerocopy::little_endian::{U32, U64};

use super::cluster::ClusterRequest;
use super::error::Malformed;
use super::fragments::{Added, Fragments};
use super::frame::{
    FLAG_TRAILER, Frame, Trailer, begin_frame, check_frame, end_frame, end_request, push_frame,
};
use super::hello::{ClientHello, FEATURE_FAILOVER, FEATURE_REPEATS, ServerHello};
use super::limits;
use super::opcode::Opcode;
use super::reader::Reader;
use super::request::Request;
use super::response::WireResponseHeader;
use super::watch::{WatchCanceled, decode_events};
use crate::EventList;
use crate::keyspace::SHARDS_MAX;

/// A message from the server.
#[derive(Debug)]
pub enum Message<'a> {
    /// The response to the hello. The connection is now open.
    Hello(&'a ServerHello),
    /// The response to a request, or an [`Opcode::RangeChunk`] that precedes it. Decode `body` with
    /// [`super::Answer::decode`], or for a keyspace request with [`super::KeyspaceReply::decode`].
    Response {
        /// The ID of the request.
        request_id: u64,
        /// The kind of response.
        opcode: Opcode,
        /// The complete body.
        body: &'a [u8],
    },
    /// A request failed. With ID 0, the whole connection failed.
    Error {
        /// The ID of the request, or 0.
        request_id: u64,
        /// The gRPC status code.
        code: u32,
        /// The error message.
        message: &'a str,
    },
    /// A write has been through the log and has failed. No other copy will fare differently.
    Settled {
        /// The ID of the request.
        request_id: u64,
        /// The shard's present epoch.
        epoch: u64,
        /// The gRPC status code.
        code: u32,
        /// The error message.
        message: &'a str,
    },
    /// A watch was created.
    WatchCreated {
        /// The ID of the watch.
        watch_id: u64,
        /// A watch without a start revision reports the events after this header's revision.
        header: WireResponseHeader,
    },
    /// Events of a watch. They use up [`super::events_cost_bytes`] of the watch's credit.
    WatchEvents {
        /// The ID of the watch.
        watch_id: u64,
        /// Holds the store's current revision.
        header: WireResponseHeader,
        /// At least one event. The events of one revision are never split across messages.
        events: EventList,
    },
    /// A progress notification: all events up to the header's revision have been delivered.
    WatchProgressed {
        /// The ID of the watch.
        watch_id: u64,
        /// Holds the revision that the watch has reached.
        header: WireResponseHeader,
    },
    /// The last message of a watch.
    WatchCanceled {
        /// The ID of the watch.
        watch_id: u64,
        /// Holds the store's current revision, or 0 if compaction ended the watch.
        header: WireResponseHeader,
        /// Why the watch ended.
        canceled: WatchCanceled<'a>,
    },
    /// The server asks the client to move to a new connection.
    Reconnect {
        /// The endpoint to connect to. Empty means the current endpoint.
        endpoint: &'a str,
    },
    /// The server is about to close the connection.
    GoAway {
        /// Requests with a larger ID were not executed.
        request_id_last: u64,
        /// The gRPC status code.
        code: u32,
        /// The reason.
        message: &'a str,
    },
}

/// A request that gets exactly one response.
pub trait ClientRequest {
    /// The opcode of the request's frame.
    fn opcode(&self) -> Opcode;

    /// Whether executing the request twice may differ from executing it once.
    fn is_write(&self) -> bool;

    /// Appends the request's body to `output`.
    fn encode(&self, output: &mut Vec<u8>);

    /// The feature bits that a server needs in order to understand the request.
    fn features(&self) -> u64 {
        0
    }
}

impl ClientRequest for Request<'_> {
    fn opcode(&self) -> Opcode {
        Request::opcode(self)
    }

    fn is_write(&self) -> bool {
        Request::is_write(self)
    }

    fn encode(&self, output: &mut Vec<u8>) {
        Request::encode(self, output);
    }
}

impl ClientRequest for ClusterRequest<'_> {
    fn opcode(&self) -> Opcode {
        ClusterRequest::opcode(self)
    }

    fn is_write(&self) -> bool {
        ClusterRequest::is_write(self)
    }

    fn encode(&self, output: &mut Vec<u8>) {
        ClusterRequest::encode(self, output);
    }
}

/// The request exceeds the server's maximum frame size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTooLarge;

/// The client's protocol state for one connection.
#[derive(Debug)]
pub struct ClientSession {
    output: Vec<u8>,
    inbound: Vec<u8>,
    server: Option<ServerHello>,
    cluster_identity: u64,
    request_id_last: u64,
    frame_size_bytes_max: usize,
    /// Partly received bodies, by request ID.
    partial: BTreeMap<u64, (Opcode, Vec<u8>)>,
    partial_size_bytes: usize,
    fragments: Fragments,
}

impl ClientSession {
    /// Starts a session and queues the hello for sending.
    pub fn new(hello: &ClientHello<'_>) -> ClientSession {
        assert!(limits::FRAME_SIZE_BYTES_MIN <= hello.frame_size_bytes_max as usize);
        let mut output = Vec::new();
        let start = begin_frame(&mut output);
        hello.encode(&mut output);
        end_frame(&mut output, start, Opcode::Hello, 0);
        assert!(output.len() <= limits::HELLO_SIZE_BYTES_MAX);
        ClientSession {
            output,
            inbound: Vec::new(),
            server: None,
            cluster_identity: 0,
            request_id_last: 0,
            frame_size_bytes_max: hello.frame_size_bytes_max as usize,
            partial: BTreeMap::new(),
            partial_size_bytes: 0,
            fragments: Fragments::default(),
        }
    }

    /// The server's hello, once it has been received.
    pub fn server(&self) -> Option<&ServerHello> {
        self.server.as_ref()
    }

    /// Whether both sides support [`FEATURE_REPEATS`].
    #[inline]
    pub fn has_repeats(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.features & FEATURE_REPEATS != 0)
    }

    /// The random number that distinguishes clusters with the same ID, or 0 if the server sent none.
    pub fn cluster_identity(&self) -> u64 {
        self.cluster_identity
    }

    /// Whether a message has arrived in part.
    pub fn is_reassembling(&self) -> bool {
        0 < self.partial_size_bytes
    }

    /// Queues a request and returns its ID.
    ///
    /// # Errors
    /// [`RequestTooLarge`] if the request exceeds the server's maximum frame size. Nothing is
    /// queued.
    pub fn request(&mut self, request: &impl ClientRequest) -> Result<u64, RequestTooLarge> {
        self.request_to(None, request)
    }

    /// Like [`ClientSession::request`], for one shard of the selected keyspace. Only a server with
    /// [`super::FEATURE_KEYSPACES`] accepts a shard other than `None`.
    ///
    /// # Errors
    /// As for [`ClientSession::request`].
    pub fn request_to(
        &mut self,
        shard: Option<u16>,
        request: &impl ClientRequest,
    ) -> Result<u64, RequestTooLarge> {
        self.request_with(shard, request, None)
    }

    /// Like [`ClientSession::request_to`]. Only a server with [`FEATURE_REPEATS`] accepts a trailer.
    ///
    /// # Errors
    /// As for [`ClientSession::request`].
    #[inline]
    pub fn request_with(
        &mut self,
        shard: Option<u16>,
        request: &impl ClientRequest,
        trailer: Option<Trailer>,
    ) -> Result<u64, RequestTooLarge> {
        assert!(shard.is_none_or(|shard| shard < SHARDS_MAX));
        assert!(request.opcode().opens_request());
        let request_id = self.request_id_last + 1;
        self.output.reserve(REQUEST_SIZE_BYTES_EXPECTED);
        let start = begin_frame(&mut self.output);
        request.encode(&mut self.output);
        let flags = trailer.map_or(0, |trailer| {
            self.output.extend_from_slice(&trailer);
            FLAG_TRAILER
        });
        if self.request_size_bytes_max() < self.output.len() - start {
            self.output.truncate(start);
            return Err(RequestTooLarge);
        }
        let shard = shard.map_or(0, |shard| shard + 1);
        end_request(&mut self.output, start, (request.opcode(), flags, shard), request_id);
        self.request_id_last = request_id;
        Ok(request_id)
    }

    /// Queues a ping and returns its ID.
    pub fn ping(&mut self) -> u64 {
        self.request_id_last += 1;
        self.push_empty(Opcode::Ping, self.request_id_last);
        self.request_id_last
    }

    /// Gives up a read, which still gets its response or an error. It needs [`FEATURE_FAILOVER`].
    pub fn cancel(&mut self, request_id: u64) {
        self.push_empty(Opcode::Cancel, request_id);
    }

    /// Asks the server to cancel a watch. The watch ends with [`Message::WatchCanceled`].
    pub fn watch_cancel(&mut self, watch_id: u64) {
        self.push_empty(Opcode::WatchCancel, watch_id);
    }

    /// Requests a progress notification for a watch.
    pub fn watch_progress(&mut self, watch_id: u64) {
        self.push_empty(Opcode::WatchProgress, watch_id);
    }

    /// Allows a watch to send another `credit_bytes` of events.
    pub fn watch_credit(&mut self, watch_id: u64, credit_bytes: i64) {
        let credit_bytes = self.fragments.settle(watch_id, credit_bytes);
        self.push_credit(Opcode::WatchCredit, watch_id, credit_bytes);
    }

    /// Allows a streamed range to send another `credit_bytes` of key-values.
    pub fn range_credit(&mut self, request_id: u64, credit_bytes: i64) {
        self.push_credit(Opcode::RangeCredit, request_id, credit_bytes);
    }

    fn push_credit(&mut self, opcode: Opcode, request_id: u64, credit_bytes: i64) {
        assert!(0 < request_id && request_id <= self.request_id_last);
        assert!(0 <= credit_bytes);
        push_frame(&mut self.output, opcode, request_id, &credit_bytes.to_le_bytes());
    }

    /// The bytes that are waiting to be sent.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// Takes the bytes that are waiting to be sent. `empty` becomes the new buffer, so its
    /// allocation is reused.
    #[must_use]
    pub fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        assert!(empty.is_empty());
        std::mem::replace(&mut self.output, empty)
    }

    /// Processes received bytes and calls `on_message` for each complete message. This may add to the
    /// output.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes violate the protocol. The connection must then be closed.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        on_message: &mut impl FnMut(Message<'_>),
    ) -> Result<(), Malformed> {
        if self.inbound.is_empty() {
            let consumed = self.process_frames(bytes, on_message)?;
            self.inbound.extend_from_slice(&bytes[consumed..]);
            return Ok(());
        }
        let mut inbound = std::mem::take(&mut self.inbound);
        inbound.extend_from_slice(bytes);
        let consumed = self.process_frames(&inbound, on_message)?;
        inbound.drain(..consumed);
        self.inbound = inbound;
        Ok(())
    }

    fn process_frames(
        &mut self,
        bytes: &[u8],
        on_message: &mut impl FnMut(Message<'_>),
    ) -> Result<usize, Malformed> {
        let mut consumed = 0;
        while let Some((frame, size)) = check_frame(&bytes[consumed..], self.frame_size_bytes_max)?
        {
            assert!(0 < size && size <= bytes.len() - consumed);
            consumed += size;
            self.on_frame(frame, on_message)?;
        }
        Ok(consumed)
    }

    fn on_frame(
        &mut self,
        frame: Frame<'_>,
        on_message: &mut impl FnMut(Message<'_>),
    ) -> Result<(), Malformed> {
        if frame.shard != 0 || frame.has_trailer {
            return Err(Malformed::Reserved);
        }
        let partial = self.partial.remove(&frame.request_id);
        if !frame.more && partial.is_none() {
            return self.on_message(frame, on_message);
        }
        if let (Opcode::Error, false, Some((_, cancelled))) = (frame.opcode, frame.more, &partial) {
            self.partial_size_bytes -= cancelled.len();
            return self.on_message(frame, on_message);
        }
        if !frame.opcode.is_reply()
            && !matches!(
                frame.opcode,
                Opcode::WatchEvents | Opcode::WatchFragment | Opcode::RangeChunk
            )
        {
            return Err(Malformed::Flags);
        }
        let (opcode, mut body) = partial.unwrap_or((frame.opcode, Vec::new()));
        if opcode != frame.opcode {
            return Err(Malformed::Flags);
        }
        if limits::RESPONSE_SIZE_BYTES_MAX - self.partial_size_bytes < frame.body.len() {
            return Err(Malformed::ReplySize);
        }
        body.extend_from_slice(frame.body);
        self.partial_size_bytes += frame.body.len();
        if frame.more {
            self.partial.insert(frame.request_id, (opcode, body));
            return Ok(());
        }
        self.partial_size_bytes -= body.len();
        self.on_message(Frame { body: &body, ..frame }, on_message)
    }

    fn on_message(
        &mut self,
        frame: Frame<'_>,
        on_message: &mut impl FnMut(Message<'_>),
    ) -> Result<(), Malformed> {
        let request_id = frame.request_id;
        if self.request_id_last < request_id {
            return Err(Malformed::RequestId);
        }
        if (frame.opcode == Opcode::HelloReply) != self.server.is_none()
            && frame.opcode != Opcode::Error
        {
            return Err(Malformed::Hello);
        }
        let of_connection = matches!(
            frame.opcode,
            Opcode::HelloReply | Opcode::Reconnect | Opcode::GoAway | Opcode::Receiving
        );
        if frame.opcode != Opcode::Error && of_connection != (request_id == 0) {
            return Err(Malformed::RequestId);
        }
        if frame.opcode == Opcode::HelloReply {
            let mut reader = Reader::new(frame.body);
            let hello = self.server.insert(ServerHello::decode(&mut reader)?);
            if hello.features & FEATURE_FAILOVER != 0 {
                self.cluster_identity = reader.fixed::<U64>()?.get();
            }
            on_message(Message::Hello(hello));
            return Ok(());
        }
        match frame.opcode {
            Opcode::Receiving => Reader::new(frame.body).finish()?,
            Opcode::WatchFragment => self.on_fragment(frame, on_message)?,
            Opcode::WatchEvents => {
                let (header, last) = decode_events(frame.body)?;
                if let Some(events) = self.fragments.complete(request_id, last) {
                    on_message(Message::WatchEvents { watch_id: request_id, header, events });
                }
            }
            Opcode::WatchCanceled | Opcode::Error if self.fragments.end(request_id) => {}
            _ => on_message(decode_message(frame)?),
        }
        Ok(())
    }

    #[cold]
    fn on_fragment(
        &mut self,
        frame: Frame<'_>,
        on_message: &mut impl FnMut(Message<'_>),
    ) -> Result<(), Malformed> {
        let (watch_id, (header, events)) = (frame.request_id, decode_events(frame.body)?);
        match self.fragments.add(watch_id, &events) {
            Added::Kept(cost_bytes) => self.push_credit(Opcode::WatchCredit, watch_id, cost_bytes),
            Added::TooLarge => {
                self.watch_cancel(watch_id);
                let revision = events.iter().next().map_or(0, |event| event.kv.mod_revision);
                let reason = "corestone: the unread events of large revisions exceed 1 GiB; read the keys again";
                let canceled =
                    WatchCanceled { compact_revision: revision.saturating_add(1), reason };
                on_message(Message::WatchCanceled { watch_id, header, canceled });
            }
            Added::Dropped => {}
        }
        Ok(())
    }

    /// The server's frame limit. Until the server's hello arrives, this is the smallest limit that
    /// any server has.
    fn request_size_bytes_max(&self) -> usize {
        let server = self.server.as_ref();
        server.map_or(limits::FRAME_SIZE_BYTES_MIN, |hello| hello.frame_size_bytes_max as usize)
    }

    fn push_empty(&mut self, opcode: Opcode, request_id: u64) {
        assert!(0 < request_id && request_id <= self.request_id_last);
        let start = begin_frame(&mut self.output);
        end_frame(&mut self.output, start, opcode, request_id);
    }
}

/// Capacity reserved before a request is encoded. Most requests fit, so the buffer grows at most
/// once for them.
const REQUEST_SIZE_BYTES_EXPECTED: usize = 192;

fn decode_message(frame: Frame<'_>) -> Result<Message<'_>, Malformed> {
    let watch_id = frame.request_id;
    let mut reader = Reader::new(frame.body);
    let message = match frame.opcode {
        Opcode::Error => {
            let code = reader.fixed::<U32>()?.get();
            Message::Error { request_id: frame.request_id, code, message: reader.text()? }
        }
        Opcode::Settled => {
            let (epoch, code) = (reader.fixed::<U64>()?.get(), reader.fixed::<U32>()?.get());
            Message::Settled { request_id: frame.request_id, epoch, code, message: reader.text()? }
        }
        Opcode::WatchCreated => {
            Message::WatchCreated { watch_id, header: WireResponseHeader::decode(&mut reader)? }
        }
        Opcode::WatchProgressed => {
            Message::WatchProgressed { watch_id, header: WireResponseHeader::decode(&mut reader)? }
        }
        Opcode::WatchCanceled => {
            let (header, canceled) = WatchCanceled::decode(frame.body)?;
            return Ok(Message::WatchCanceled { watch_id, header, canceled });
        }
        Opcode::Reconnect => Message::Reconnect { endpoint: reader.text()? },
        Opcode::GoAway => {
            let request_id_last = reader.fixed::<U64>()?.get();
            let code = reader.fixed::<U32>()?.get();
            Message::GoAway { request_id_last, code, message: reader.text()? }
        }
        opcode if opcode.is_reply() || opcode == Opcode::RangeChunk => {
            let request_id = frame.request_id;
            return Ok(Message::Response { request_id, opcode, body: frame.body });
        }
        _ => return Err(Malformed::Opcode),
    };
    reader.finish()?;
    Ok(message)
}
