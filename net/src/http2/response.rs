//! Writes the HEADERS frames of responses.
//!
//! `content-type: application/grpc` and `grpc-status: 0` are added to the client's HPACK dynamic
//! table once. After that, the headers of a successful response take two bytes and its trailers
//! take one.
//!
//! Invariants:
//! - `content-type` is always added before `grpc-status`, so their table indexes are known.
//! - If the client shrinks its table, the next header block starts with a size update to 0, and the
//!   dynamic table is not used again.
//!
//! Source: RFC 7541, sections 4.2 and 6; gRPC over HTTP/2, "Responses".

use std::sync::Arc;

use api::status::Code;

use super::frame::{self, StreamId, flag, kind};
use super::hpack::encode;
use super::hpack::tables::{INDEX_CONTENT_LENGTH, INDEX_CONTENT_TYPE, INDEX_STATUS_200};
use crate::grpc::status;

/// Header fields, by name and value.
pub type HttpFields = Arc<[(&'static str, String)]>;

/// The entries that the server has added to the client's HPACK table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TableState {
    /// No entries.
    Empty,
    /// The content type, at [`DYNAMIC_NEWEST`].
    ContentType,
    /// The status at [`DYNAMIC_NEWEST`], and the content type at the next index.
    Status,
    /// No entries, and none may be added.
    Forbidden,
}

/// Writes the header blocks of a connection's responses.
pub struct ResponseHeaders {
    table: TableState,
    size_update_due: bool,
    /// Headers for the following plain HTTP responses.
    pub plain_fields: HttpFields,
    block: Vec<u8>,
    text: Vec<u8>,
}

/// Index of the newest entry of a dynamic table.
const DYNAMIC_NEWEST: usize = 62;
const CONTENT_TYPE_GRPC: &[u8] = b"application/grpc";
/// Flags of a HEADERS frame that a body follows.
pub const HEADERS_FLAGS: u8 = flag::END_HEADERS;
/// Flags of a HEADERS frame that ends a response.
pub const TRAILERS_FLAGS: u8 = flag::END_HEADERS | flag::END_STREAM;
/// The header block of a gRPC response once [`ResponseHeaders::are_indexed`].
pub const INDEXED_HEADERS: [u8; 2] =
    [0x80 | INDEX_STATUS_200 as u8, 0x80 | (DYNAMIC_NEWEST + 1) as u8];
/// The trailer block for status OK once [`ResponseHeaders::are_indexed`].
pub const INDEXED_TRAILERS: [u8; 1] = [0x80 | DYNAMIC_NEWEST as u8];

impl ResponseHeaders {
    pub fn new() -> ResponseHeaders {
        ResponseHeaders {
            table: TableState::Empty,
            size_update_due: false,
            plain_fields: HttpFields::default(),
            block: Vec::new(),
            text: Vec::new(),
        }
    }

    /// Stops using the dynamic table, because the client has set its size below the default.
    pub fn forbid_table(&mut self) {
        self.table = TableState::Forbidden;
        self.size_update_due = true;
    }

    /// Whether the client's table holds all header and trailer fields of a successful response.
    #[inline]
    pub fn are_indexed(&self) -> bool {
        self.table == TableState::Status
    }

    /// Writes the headers that precede the messages of a gRPC response.
    pub fn write_headers(&mut self, stream: StreamId, out: &mut Vec<u8>) {
        let content_type = match self.table {
            TableState::ContentType => DYNAMIC_NEWEST,
            TableState::Status => DYNAMIC_NEWEST + 1,
            TableState::Empty | TableState::Forbidden => {
                self.begin();
                encode::indexed(INDEX_STATUS_200, &mut self.block);
                if self.table == TableState::Empty {
                    let block = &mut self.block;
                    encode::literal_indexed(INDEX_CONTENT_TYPE, CONTENT_TYPE_GRPC, block);
                    self.table = TableState::ContentType;
                } else {
                    encode::literal(INDEX_CONTENT_TYPE, CONTENT_TYPE_GRPC, &mut self.block);
                }
                return frame::write(kind::HEADERS, HEADERS_FLAGS, stream, &self.block, out);
            }
        };
        let block = [0x80 | INDEX_STATUS_200 as u8, 0x80 | content_type as u8];
        frame::write_short(kind::HEADERS, HEADERS_FLAGS, stream, block, out);
    }

    /// Writes the trailers that end a gRPC response.
    pub fn write_trailers(
        &mut self,
        stream: StreamId,
        status: Code,
        message: &str,
        out: &mut Vec<u8>,
    ) {
        if status == Code::Ok && message.is_empty() {
            if self.table == TableState::Status {
                let block = INDEXED_TRAILERS;
                return frame::write_short(kind::HEADERS, TRAILERS_FLAGS, stream, block, out);
            }
            if self.table == TableState::ContentType {
                self.begin();
                encode::literal_indexed_new(b"grpc-status", b"0", &mut self.block);
                self.table = TableState::Status;
                return frame::write(kind::HEADERS, TRAILERS_FLAGS, stream, &self.block, out);
            }
        }
        self.begin();
        self.push_status(status, message);
        frame::write(kind::HEADERS, TRAILERS_FLAGS, stream, &self.block, out);
    }

    /// Writes a response that has only a gRPC status. `http_status` is 200 except for some refused
    /// requests.
    pub fn write_trailers_only(
        &mut self,
        stream: StreamId,
        http_status: u16,
        status: Code,
        message: &str,
        out: &mut Vec<u8>,
    ) {
        self.begin();
        self.push_http_status(http_status);
        encode::literal(INDEX_CONTENT_TYPE, CONTENT_TYPE_GRPC, &mut self.block);
        self.push_status(status, message);
        if status == Code::Unimplemented {
            encode::literal_new(b"grpc-accept-encoding", b"gzip", &mut self.block);
        }
        frame::write(kind::HEADERS, TRAILERS_FLAGS, stream, &self.block, out);
    }

    /// Writes the headers of a plain HTTP response. `size_bytes` is the content length, if known.
    /// `ends` means that no body follows.
    pub fn write_plain(
        &mut self,
        stream: StreamId,
        http_status: u16,
        content_type: &str,
        size_bytes: Option<usize>,
        ends: bool,
        out: &mut Vec<u8>,
    ) {
        self.begin();
        self.push_http_status(http_status);
        if !content_type.is_empty() {
            encode::literal(INDEX_CONTENT_TYPE, content_type.as_bytes(), &mut self.block);
        }
        for (name, value) in self.plain_fields.iter() {
            let name = name.to_ascii_lowercase();
            encode::literal_new(name.as_bytes(), value.as_bytes(), &mut self.block);
        }
        if let Some(size_bytes) = size_bytes {
            self.push_decimal(size_bytes as u64);
            encode::literal(INDEX_CONTENT_LENGTH, &self.text, &mut self.block);
        }
        let flags = if ends { TRAILERS_FLAGS } else { HEADERS_FLAGS };
        frame::write(kind::HEADERS, flags, stream, &self.block, out);
    }

    fn begin(&mut self) {
        self.block.clear();
        if std::mem::take(&mut self.size_update_due) {
            encode::table_size(0, &mut self.block);
        }
    }

    fn push_http_status(&mut self, http_status: u16) {
        if http_status == 200 {
            return encode::indexed(INDEX_STATUS_200, &mut self.block);
        }
        self.push_decimal(u64::from(http_status));
        encode::literal(INDEX_STATUS_200, &self.text, &mut self.block);
    }

    fn push_status(&mut self, status: Code, message: &str) {
        self.push_decimal(status as u64);
        encode::literal_new(b"grpc-status", &self.text, &mut self.block);
        if !message.is_empty() {
            self.text.clear();
            status::encode_message(message, &mut self.text);
            encode::literal_new(b"grpc-message", &self.text, &mut self.block);
        }
    }

    /// Replaces `text` with `number` in decimal.
    fn push_decimal(&mut self, number: u64) {
        self.text.clear();
        let mut rest = number;
        loop {
            self.text.push(b'0' + (rest % 10) as u8);
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        self.text.reverse();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http2::hpack::Decoder;

    /// Decodes the header block of each frame and returns its size and fields.
    fn blocks(decoder: &mut Decoder, mut frames: &[u8]) -> Vec<(usize, String)> {
        let mut blocks = Vec::new();
        while let Some(header) = frames.first_chunk() {
            let header = frame::FrameHeader::decode(header);
            let block = &frames[9..9 + header.size_bytes];
            let mut text = String::new();
            decoder
                .decode(block, |name, value, _| {
                    let [name, value] = [name, value].map(String::from_utf8_lossy);
                    text += &format!("{name}={value};");
                })
                .unwrap();
            blocks.push((block.len(), text));
            frames = &frames[9 + header.size_bytes..];
        }
        blocks
    }

    const HEADERS: &str = ":status=200;content-type=application/grpc;";
    const TRAILERS: &str = "grpc-status=0;";

    #[test]
    fn blocks_shrink_to_two_bytes_and_one() {
        let mut headers = ResponseHeaders::new();
        let mut out = Vec::new();
        for stream in [1, 3, 5] {
            headers.write_headers(StreamId(stream), &mut out);
            headers.write_trailers(StreamId(stream), Code::Ok, "", &mut out);
        }
        let blocks = blocks(&mut Decoder::new(4096, 1), &out);
        let texts: Vec<&str> = blocks.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, [HEADERS, TRAILERS, HEADERS, TRAILERS, HEADERS, TRAILERS]);
        let sizes: Vec<usize> = blocks.iter().map(|(size, _)| *size).collect();
        assert_eq!(sizes[2..], [2, 1, 2, 1]);
    }

    #[test]
    fn a_shrunken_table_is_acknowledged_and_left_alone() {
        let mut headers = ResponseHeaders::new();
        let mut out = Vec::new();
        headers.write_headers(StreamId(1), &mut out);
        headers.forbid_table();
        headers.write_trailers(StreamId(1), Code::Ok, "", &mut out);
        headers.write_headers(StreamId(3), &mut out);
        headers.write_trailers(StreamId(3), Code::NotFound, "gone", &mut out);
        assert_eq!(out[9 + 19 + 9], 0x20, "a size update of 0 in the next block");
        let blocks = blocks(&mut Decoder::new(4096, 1), &out);
        let texts: Vec<&str> = blocks.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, [HEADERS, TRAILERS, HEADERS, "grpc-status=5;grpc-message=gone;"]);
    }

    #[test]
    fn plain_responses_carry_the_common_fields() {
        let mut headers = ResponseHeaders::new();
        headers.plain_fields = [("X-Every", "one".to_owned())].into();
        let mut out = Vec::new();
        headers.write_plain(StreamId(1), 200, "text/plain", Some(12), false, &mut out);
        headers.write_plain(StreamId(3), 404, "", None, true, &mut out);
        let blocks = blocks(&mut Decoder::new(4096, 1), &out);
        let texts: Vec<&str> = blocks.iter().map(|(_, text)| text.as_str()).collect();
        let whole = ":status=200;content-type=text/plain;x-every=one;content-length=12;";
        assert_eq!(texts, [whole, ":status=404;x-every=one;"]);
    }

    #[test]
    fn trailers_only_carries_status_and_content_type() {
        let mut headers = ResponseHeaders::new();
        let mut out = Vec::new();
        headers.write_trailers_only(StreamId(1), 415, Code::InvalidArgument, "no", &mut out);
        let expected = ":status=415;content-type=application/grpc;grpc-status=3;grpc-message=no;";
        assert_eq!(blocks(&mut Decoder::new(4096, 1), &out)[0].1, expected);
    }
}
