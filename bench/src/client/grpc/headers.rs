//! The header blocks of gRPC calls: encodes those of requests, and reads the status from those of
//! responses.
//!
//! Like etcd's client, the encoder puts every field into HPACK's dynamic table, so a repeated call
//! costs the server one byte per field.
//!
//! Invariants:
//! - The encoder never evicts an entry. A field that does not fit is sent as a literal, and a new
//!   token or table size empties the table.
//!
//! Source: RFC 7541; gRPC over HTTP/2.

use net::grpc::status::{INTERNAL, OK, UNKNOWN};
use net::http2::hpack::decode::FIELD_OVERHEAD_BYTES;
use net::http2::hpack::tables::STATIC_ENTRIES;
use net::http2::hpack::{Decoder, encode};

use super::encode::AUTHENTICATE;
use crate::client::endpoint::Endpoint;
use crate::client::error::CallError;

/// HPACK's default table size, which this client never exceeds in either direction.
const TABLE_SIZE_BYTES: usize = 4096;

/// Indexes in HPACK's static table.
const METHOD_POST: usize = 3;
const SCHEME_HTTP: usize = 6;
const SCHEME_HTTPS: usize = 7;

const USER_AGENT: &str = concat!("corestone-bench/", env!("CARGO_PKG_VERSION"));

pub(super) struct RequestHeaders {
    authority: String,
    keyspace: Option<&'static str>,
    scheme: usize,
    token: Vec<u8>,
    table: Table,
    /// Whether the next block must empty the server's table and state its size.
    must_reset: bool,
    /// The block of each path, valid until the table changes.
    blocks: Vec<(String, Vec<u8>)>,
}

/// A copy of the server's dynamic table, oldest entry first.
struct Table {
    entries: Vec<(&'static str, Vec<u8>)>,
    size_bytes: usize,
    size_bytes_max: usize,
}

impl Table {
    fn write_field(&mut self, name: &'static str, value: &[u8], out: &mut Vec<u8>) {
        let size_bytes = self.size_bytes + name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        match self.entries.iter().position(|entry| entry.0 == name && entry.1 == value) {
            Some(slot) => encode::indexed(STATIC_ENTRIES + self.entries.len() - slot, out),
            None if size_bytes <= self.size_bytes_max => {
                encode::literal_indexed_new(name.as_bytes(), value, out);
                self.entries.push((name, value.to_vec()));
                self.size_bytes = size_bytes;
            }
            None => encode::literal_new(name.as_bytes(), value, out),
        }
    }
}

impl RequestHeaders {
    pub fn new(endpoint: &Endpoint, uses_tls: bool) -> RequestHeaders {
        RequestHeaders {
            authority: endpoint.authority(),
            keyspace: endpoint.keyspace(),
            scheme: if uses_tls { SCHEME_HTTPS } else { SCHEME_HTTP },
            token: Vec::new(),
            table: Table { entries: Vec::new(), size_bytes: 0, size_bytes_max: TABLE_SIZE_BYTES },
            must_reset: false,
            blocks: Vec::new(),
        }
    }

    pub fn set_token(&mut self, token: &[u8]) {
        self.token = token.to_vec();
        self.must_reset = true;
    }

    /// Applies the server's SETTINGS_HEADER_TABLE_SIZE.
    pub fn set_table_size(&mut self, size_bytes: usize) {
        let size_bytes = size_bytes.min(TABLE_SIZE_BYTES);
        self.must_reset |= size_bytes != self.table.size_bytes_max;
        self.table.size_bytes_max = size_bytes;
    }

    /// Appends the header block of a call.
    pub fn write(&mut self, path: &str, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.must_reset) {
            encode::table_size(0, out);
            // Go's decoder accepts a second update because the first has emptied the table.
            encode::table_size(self.table.size_bytes_max, out);
            self.table.entries.clear();
            self.table.size_bytes = 0;
            self.blocks.clear();
        }
        if let Some((_, block)) = self.blocks.iter().find(|(known, _)| known == path) {
            return out.extend_from_slice(block);
        }
        let (start, entries) = (out.len(), self.table.entries.len());
        encode::indexed(METHOD_POST, out);
        encode::indexed(self.scheme, out);
        self.table.write_field(":path", path.as_bytes(), out);
        self.table.write_field(":authority", self.authority.as_bytes(), out);
        self.table.write_field("content-type", b"application/grpc", out);
        self.table.write_field("user-agent", USER_AGENT.as_bytes(), out);
        self.table.write_field("te", b"trailers", out);
        if let Some(keyspace) = self.keyspace {
            self.table.write_field("corestone-keyspace", keyspace.as_bytes(), out);
        }
        // etcd refuses a login that carries an expired token.
        if !self.token.is_empty() && path != AUTHENTICATE {
            self.table.write_field("token", &self.token, out);
        }
        if entries == self.table.entries.len() {
            self.blocks.push((path.to_owned(), out[start..].to_vec()));
        } else {
            self.blocks.clear();
        }
    }
}

pub(super) struct ResponseHeaders(Decoder);

impl ResponseHeaders {
    pub fn new() -> ResponseHeaders {
        ResponseHeaders(Decoder::new(TABLE_SIZE_BYTES, u32::MAX))
    }

    /// Decodes a block. Returns the call's outcome if the block decides it, which the last block of
    /// a stream always does.
    pub fn read(
        &mut self,
        block: &[u8],
        is_last: bool,
    ) -> Result<Option<Result<(), CallError>>, CallError> {
        let (mut code, mut message, mut http_status) = (None, String::new(), None);
        let decoded = self.0.decode(block, |name, value, _| match name {
            b"grpc-status" if value == b"0" => code = Some(OK),
            b"grpc-status" => {
                code = Some(String::from_utf8_lossy(value).parse().unwrap_or(UNKNOWN));
            }
            b"grpc-message" if !value.is_empty() => message = percent_decode(value),
            b":status" if value != b"200" => http_status = Some(percent_decode(value)),
            _ => {}
        });
        decoded.map_err(|_| CallError::Malformed("invalid HPACK"))?;
        Ok(match (code, http_status) {
            (Some(OK), _) => is_last.then_some(Ok(())),
            (Some(code), _) => Some(Err(CallError::status(code, &message))),
            (None, Some(status)) => {
                let message = format!("HTTP status {status}; check that the port serves gRPC");
                Some(Err(CallError::status(UNKNOWN, &message)))
            }
            (None, None) => is_last.then(|| Err(no_status())),
        })
    }
}

pub(super) fn no_status() -> CallError {
    CallError::status(INTERNAL, "the response has no gRPC status; check that the port serves gRPC")
}

fn percent_decode(mut text: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((&first, rest)) = text.split_first() {
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
        let (byte, size) = match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            _ => (first, 1),
        };
        bytes.push(byte);
        text = &text[size..];
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
