//! Recognizes a connection on which only one end uses TLS, from the first bytes that arrive.
//!
//! Invariants:
//! - A hello of the binary protocol counts as plaintext, although it begins with a checksum that
//!   can look like a TLS record or an HTTP method.
//! - The reply to a mismatch makes the other end fail at once, with a reason that it can show.
//!
//! Source: RFC 8446, sections 5.1 and 6.

use std::fmt;

use api::wire::{FrameHeader, MAGIC};

use super::tls::is_tls_handshake;

/// How the two ends of a connection disagree about TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// This end uses TLS, and the other end sent plaintext.
    Plaintext,
    /// This end uses plaintext, and the other end sent a TLS handshake or alert.
    Tls,
}

impl Mismatch {
    /// Checks the first bytes of a connection, of which there is at least one.
    pub fn of(first: &[u8], uses_tls: bool) -> Option<Mismatch> {
        let has_record_type = begins_handshake(first) || first[0] == ALERT && !is_hello(first);
        match first {
            _ if uses_tls => (!has_record_type).then_some(Mismatch::Plaintext),
            [_, 3, 0..=4, ..] if has_record_type => Some(Mismatch::Tls),
            _ => None,
        }
    }

    /// What a listener sends before it closes a connection that began with `first`.
    pub fn reply(self, first: &[u8]) -> &'static [u8] {
        let is_http1 =
            first[0].is_ascii_uppercase() && !first.starts_with(b"PRI ") && !is_hello(first);
        match self {
            Mismatch::Plaintext if is_http1 => {
                b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
            }
            // A fatal `unexpected_message` alert, which a dialing member recognizes as TLS.
            Mismatch::Plaintext => &[ALERT, 3, 3, 0, 2, 2, 10],
            Mismatch::Tls => b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nThis port does not use TLS.\n",
        }
    }

    /// What the operator can do, given whether this member dialed the connection.
    pub fn remedy(self, is_dialed: bool) -> &'static str {
        match (self, is_dialed) {
            (Mismatch::Plaintext, false) => "this port requires TLS; connect with an https URL",
            (Mismatch::Tls, false) => "this port does not use TLS; connect with an http URL",
            (Mismatch::Plaintext, true) => {
                "the peer's port does not use TLS; change its --listen-peer-urls, or give it an \
                 http URL with `member update`"
            }
            (Mismatch::Tls, true) => {
                "the peer's port requires TLS; change its --listen-peer-urls, or give it an https \
                 URL with `member update`"
            }
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            // Operators search for Go's text.
            Mismatch::Plaintext => "tls: first record does not look like a TLS handshake",
            Mismatch::Tls => "received TLS on a plaintext connection",
        })
    }
}

/// Whether the first bytes of a connection begin a TLS handshake.
pub fn begins_handshake(first: &[u8]) -> bool {
    is_tls_handshake(first[0]) && !is_hello(first)
}

/// Whether the bytes begin with a hello of the binary protocol.
fn is_hello(first: &[u8]) -> bool {
    let body = first.get(size_of::<FrameHeader>()..).unwrap_or_default();
    body.starts_with(&MAGIC.to_le_bytes())
}

/// The record type of a TLS alert.
const ALERT: u8 = 0x15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_hello_is_plaintext_whatever_its_checksum() {
        for first_byte in 0..=u8::MAX {
            let hello = [&[first_byte, 3, 1][..], &[0; 29], &MAGIC.to_le_bytes()].concat();
            assert!(!begins_handshake(&hello));
            assert_eq!(Mismatch::of(&hello, false), None);
            assert_eq!(Mismatch::of(&hello, true), Some(Mismatch::Plaintext));
            assert_eq!(Mismatch::Plaintext.reply(&hello)[0], ALERT);
        }
    }

    #[test]
    fn each_end_recognizes_the_other_and_its_reply() {
        let hello = b"\x16\x03\x01\x02\x00";
        assert_eq!(Mismatch::of(hello, true), None);
        assert_eq!(Mismatch::of(&hello[..1], true), None);
        assert_eq!(Mismatch::of(hello, false), Some(Mismatch::Tls));
        assert_eq!(Mismatch::of(Mismatch::Tls.reply(hello), true), Some(Mismatch::Plaintext));
        for plain in [&b"GET / HTTP/1.1"[..], b"PRI * HTTP/2.0", b"corepeer"] {
            assert_eq!(Mismatch::of(plain, false), None);
            assert_eq!(Mismatch::of(plain, true), Some(Mismatch::Plaintext));
            let is_alert = Mismatch::of(Mismatch::Plaintext.reply(plain), false).is_some();
            assert_eq!(is_alert, !plain.starts_with(b"GET"));
        }
    }
}
