//! Writes the HTTP response of a call to the JSON gateway, over HTTP/1, WebSocket or HTTP/2.
//!
//! A large message is converted to JSON in pieces, as fast as the client reads it. Converting it all
//! at once would block the event loop and hold the data in memory several times.
//!
//! Invariants:
//! - Messages are sent in order.
//! - The data of a message that waits counts against the memory budget for responses.
//! - Over HTTP/1, each message of a stream is one chunk, because clients parse chunk by chunk.

use std::collections::VecDeque;

use api::{Charge, MemoryBudget};
use net::etcd::json::JsonPieces;
use net::http1::Http1;
use net::http2::{HttpFields, StreamId, Transmit};

/// The size of one piece of JSON.
const PIECE_BYTES: usize = 64 << 10;

/// The response to one HTTP request.
pub(crate) trait ResponseWriter {
    /// Sends a complete response.
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]);
    /// Starts a response of unknown length.
    fn begin_chunks(&mut self, status: u16, content_type: &str);
    /// Sends one message of the response.
    fn send_chunk(&mut self, bytes: &[u8]) {
        self.send_piece(bytes, true);
    }
    /// Announces a message that is sent in pieces.
    fn begin_pieces(&mut self, _message: &JsonPieces) {}
    /// Sends the next piece of a message.
    fn send_piece(&mut self, bytes: &[u8], is_last: bool);
    /// Ends the response of unknown length.
    fn end_chunks(&mut self);
    /// Whether the next piece must wait until the client has read more.
    fn is_congested(&mut self) -> bool;
    /// Whether more requests may follow those of the body.
    fn is_open_ended(&self) -> bool {
        false
    }
}

impl ResponseWriter for Http1 {
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        Http1::respond(self, status, content_type, body);
    }

    fn begin_chunks(&mut self, status: u16, content_type: &str) {
        Http1::begin_chunks(self, status, content_type);
    }

    fn begin_pieces(&mut self, message: &JsonPieces) {
        if !self.is_upgraded()
            && let Some(size_bytes) = message.size_bytes()
        {
            self.begin_chunk(size_bytes);
        }
    }

    fn send_piece(&mut self, bytes: &[u8], is_last: bool) {
        Http1::send_piece(self, bytes, is_last);
    }

    fn end_chunks(&mut self) {
        Http1::end_chunks(self);
    }

    fn is_congested(&mut self) -> bool {
        Http1::is_congested(self) || self.is_finished()
    }

    fn is_open_ended(&self) -> bool {
        self.is_upgraded()
    }
}

/// Writes the response on one HTTP/2 stream.
pub(super) struct StreamWriter<'a> {
    pub transmit: &'a mut Transmit,
    pub id: StreamId,
    /// The CORS headers.
    pub fields: &'a HttpFields,
}

impl ResponseWriter for StreamWriter<'_> {
    fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        self.transmit.set_plain_fields(self.fields.clone());
        self.transmit.respond(self.id, status, content_type, body);
    }

    fn begin_chunks(&mut self, status: u16, content_type: &str) {
        self.transmit.set_plain_fields(self.fields.clone());
        self.transmit.begin_body(self.id, status, content_type);
    }

    fn send_piece(&mut self, bytes: &[u8], _is_last: bool) {
        self.transmit.send_body(self.id, bytes);
    }

    fn end_chunks(&mut self) {
        self.transmit.end_body(self.id);
    }

    fn is_congested(&mut self) -> bool {
        self.transmit.congested(self.id) || !self.transmit.is_open(self.id)
    }
}

/// The messages of a response that have not been sent completely.
#[derive(Default)]
pub(super) struct Backlog(VecDeque<Waiting>);

struct Waiting {
    json: JsonPieces,
    /// For the key-values that have not been encoded.
    _source_charge: Charge,
    /// For the protobuf that has not been converted.
    buffer_charge: Charge,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a message, with the charge for its key-values if it is not encoded yet.
    pub fn push(&mut self, json: JsonPieces, source_charge: Charge, memory: &MemoryBudget) {
        let buffer_charge = memory.charge(json.buffered_bytes());
        self.0.push_back(Waiting { json, _source_charge: source_charge, buffer_charge });
    }

    /// Sends pieces until none is left or the response is congested.
    pub fn send(&mut self, http: &mut dyn ResponseWriter) {
        let mut piece = Vec::new();
        while let Some(Waiting { json, buffer_charge, .. }) = self.0.front_mut()
            && !http.is_congested()
        {
            if !json.is_started() {
                http.begin_pieces(json);
            }
            piece.clear();
            json.write_some(&mut piece, PIECE_BYTES).expect("this server encoded the message");
            http.send_piece(&piece, json.is_finished());
            buffer_charge.resize(json.buffered_bytes());
            if json.is_finished() {
                self.0.pop_front();
            }
        }
    }
}
