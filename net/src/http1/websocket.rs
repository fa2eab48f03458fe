//! WebSocket support for [`Http1`]: performs the upgrade handshake, parses the client's messages,
//! and sends each chunk of the server's response as a text message.
//!
//! A client's message is collected in the buffer for HTTP request bodies, and has the same size and
//! time limits as a request body. This module replies to pings itself. It does not check that text
//! messages are valid UTF-8.
//!
//! Invariants:
//! - Memory is used only for bytes that have arrived, whatever size a frame declares.
//! - Nothing is sent or read after a close frame.
//! - No extension is negotiated.
//!
//! Source: RFC 6455, sections 4.2 (handshake), 5 (frames) and 7.4 (status codes).

use sha1::{Digest, Sha1};

use super::{Http1, Stage, field, field_contains};
use crate::base64;

/// The WebSocket headers of a request that asks for an upgrade.
#[derive(Debug)]
pub(super) struct UpgradeRequest {
    /// The `Sec-WebSocket-Key`; `None` if the handshake is invalid.
    key: Option<String>,
    /// The auth token. A browser cannot set `Authorization`, so it offers two subprotocols:
    /// `Bearer` and the token.
    pub token: Option<String>,
}

/// The state of a data frame whose payload is still arriving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload {
    left: usize,
    /// The masking key, rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
    is_last: bool,
}

/// A frame header.
struct FrameHead {
    opcode: u8,
    size_bytes: usize,
    payload: Payload,
}

impl UpgradeRequest {
    /// Returns `None` if the request does not ask for a WebSocket upgrade.
    pub fn of(request: &httparse::Request<'_, '_>) -> Option<UpgradeRequest> {
        let fields = &*request.headers;
        if !field_contains(fields, "upgrade", "websocket")
            || !field_contains(fields, "connection", "upgrade")
        {
            return None;
        }
        let named = |name| field(fields, name).ok().flatten();
        let is_valid = (request.method, request.version) == (Some("GET"), Some(1))
            && field_contains(fields, "sec-websocket-version", VERSION);
        let is_nonce = |key: &&str| base64::decode(key.as_bytes()).is_some_and(|it| it.len() == 16);
        let key = named("sec-websocket-key").filter(|key| is_valid && is_nonce(key));
        let token = named("sec-websocket-protocol").and_then(|names| names.strip_prefix("Bearer,"));
        Some(UpgradeRequest {
            key: key.map(str::to_owned),
            token: token.map(|it| it.trim().to_owned()),
        })
    }
}

impl Http1 {
    /// Accepts the upgrade that the current request asks for. From then on, [`Http1::next_message`]
    /// returns the client's messages, each response chunk is sent as a text message, and ending the
    /// response closes the connection.
    ///
    /// If the handshake is invalid, refuses it, closes the connection and returns false.
    pub fn upgrade(&mut self) -> bool {
        assert!(self.stage == Stage::Taken && !self.is_upgraded);
        let offer = self.head.offer.take().expect("the request has upgrade headers");
        let Some(key) = offer.key.filter(|_| self.body.is_empty()) else {
            self.set_header("Sec-WebSocket-Version", VERSION.to_owned());
            self.refuse(400);
            return false;
        };
        self.output.extend_from_slice(SWITCHING);
        base64::encode(&mut self.output, &Sha1::digest(key + KEY_SUFFIX));
        if offer.token.is_some() {
            self.output.extend_from_slice(b"\r\nSec-WebSocket-Protocol: Bearer");
        }
        self.output.extend_from_slice(b"\r\n\r\n");
        self.is_upgraded = true;
        self.await_message();
        true
    }

    /// Whether the connection has been upgraded to WebSocket.
    pub fn is_upgraded(&self) -> bool {
        self.is_upgraded
    }

    /// Returns the next complete text or binary message. Later input is not parsed until this
    /// message is taken.
    pub fn next_message(&mut self) -> Option<Vec<u8>> {
        if self.stage != Stage::Message {
            return None;
        }
        let message = std::mem::take(&mut self.body);
        self.await_message();
        Some(message)
    }

    fn await_message(&mut self) {
        assert!(self.is_upgraded && self.body.is_empty());
        (self.stage, self.begun_ms) = (BETWEEN_MESSAGES, None);
        self.advance();
    }

    /// Parses the header of a data frame, or a whole control frame. The error is an HTTP status.
    pub(super) fn read_frame(&mut self, is_continued: bool) -> Result<(), u16> {
        let Some(head) = FrameHead::parse(self.unread())? else { return Ok(()) };
        match (head.opcode, is_continued) {
            (TEXT | BINARY, false) | (CONTINUATION, true) => {}
            (CLOSE | PING | PONG, _) => return self.read_control(&head),
            _ => return Err(400),
        }
        if self.body_size_bytes_max() < self.body.len().saturating_add(head.payload.left) {
            return Err(413);
        }
        self.read_bytes += head.size_bytes;
        self.stage = Stage::Payload(head.payload);
        Ok(())
    }

    fn read_control(&mut self, head: &FrameHead) -> Result<(), u16> {
        let Payload { left, mask, is_last } = head.payload;
        if !is_last || SHORT_SIZE_BYTES_MAX < left {
            return Err(400);
        }
        let Some(masked) = self.unread()[head.size_bytes..].get(..left) else { return Ok(()) };
        let mut payload = masked.to_vec();
        unmask(&mut payload, mask);
        self.read_bytes += head.size_bytes + left;
        if self.stage == BETWEEN_MESSAGES {
            self.begun_ms = None;
        }
        match head.opcode {
            PING => self.write_frame(LAST | PONG, &payload),
            CLOSE => self.close_socket(200),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn read_payload(&mut self, mut payload: Payload) -> Result<(), u16> {
        let begin = self.body.len();
        let count = self.read_into_body(payload.left);
        unmask(&mut self.body[begin..], payload.mask);
        payload.mask.rotate_left(count % 4);
        payload.left -= count;
        self.stage = match payload {
            Payload { left: 0, is_last: true, .. } => Stage::Message,
            Payload { left: 0, .. } => Stage::Frame { is_continued: true },
            _ => Stage::Payload(payload),
        };
        Ok(())
    }

    /// Sends a piece of one line of the response. The line becomes a text message, without its line
    /// ending.
    pub(super) fn send_text(&mut self, piece: &[u8], is_last: bool) {
        let is_continued = std::mem::replace(&mut self.is_mid_message, !is_last);
        let opcode = if is_continued { CONTINUATION } else { TEXT };
        match is_last {
            true => self.write_frame(LAST | opcode, piece.trim_ascii_end()),
            false => self.write_frame(opcode, piece),
        }
    }

    /// Closes the connection with the WebSocket status code that corresponds to an HTTP status.
    pub(super) fn close_socket(&mut self, status: u16) {
        let code: u16 = match status {
            200 => 1000,
            408 => 1008,
            413 => 1009,
            503 => 1013,
            _ => 1002,
        };
        self.write_frame(LAST | CLOSE, &code.to_be_bytes());
        self.stop_reading();
    }

    fn write_frame(&mut self, first_byte: u8, payload: &[u8]) {
        assert!(self.is_upgraded);
        if self.stage == Stage::Closed {
            return;
        }
        self.output.push(first_byte);
        if payload.len() <= SHORT_SIZE_BYTES_MAX {
            self.output.push(payload.len() as u8);
        } else if let Ok(size) = u16::try_from(payload.len()) {
            self.output.push(SIZE_OF_2_BYTES);
            self.output.extend_from_slice(&size.to_be_bytes());
        } else {
            self.output.push(SIZE_OF_8_BYTES);
            self.output.extend_from_slice(&(payload.len() as u64).to_be_bytes());
        }
        self.output.extend_from_slice(payload);
    }
}

impl FrameHead {
    /// Parses the header of a client's frame. `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<FrameHead>, u16> {
        let Some((&[first, second], rest)) = bytes.split_first_chunk() else { return Ok(None) };
        if first & RESERVED != 0 || second & MASKED == 0 {
            return Err(400);
        }
        let sized = match second & !MASKED {
            SIZE_OF_2_BYTES => {
                rest.split_first_chunk().map(|(it, rest)| (u16::from_be_bytes(*it).into(), rest))
            }
            SIZE_OF_8_BYTES => {
                rest.split_first_chunk().map(|(it, rest)| (u64::from_be_bytes(*it), rest))
            }
            size => Some((size.into(), rest)),
        };
        let Some((size, rest)) = sized else { return Ok(None) };
        let Some((&mask, rest)) = rest.split_first_chunk() else { return Ok(None) };
        let left = usize::try_from(size).unwrap_or(usize::MAX);
        let payload = Payload { left, mask, is_last: first & LAST != 0 };
        Ok(Some(FrameHead { opcode: first & !LAST, size_bytes: bytes.len() - rest.len(), payload }))
    }
}

fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte ^= mask[at % 4];
    }
}

/// In this stage a client may stay idle indefinitely.
pub(super) const BETWEEN_MESSAGES: Stage = Stage::Frame { is_continued: false };

const VERSION: &str = "13";
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const SWITCHING: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Accept: ";

/// The flags and opcodes in the first byte of a frame.
const LAST: u8 = 0x80;
const RESERVED: u8 = 0x70;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The second byte of a frame: the mask flag, and the payload size or a marker for a longer size
/// field.
const MASKED: u8 = 0x80;
const SHORT_SIZE_BYTES_MAX: usize = 125;
const SIZE_OF_2_BYTES: u8 = 126;
const SIZE_OF_8_BYTES: u8 = 127;

#[cfg(test)]
#[path = "websocket_test.rs"]
mod tests;
