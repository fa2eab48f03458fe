//! Some gRPC status codes as numbers, and the percent-encoding of the `grpc-message` trailer.
//!
//! Invariants:
//! - An encoded message is printable ASCII without a bare `%`, so it is always a legal header
//!   value.
//!
//! Source: gRPC over HTTP/2, "Responses".

use api::status::Code;

/// An encoded `grpc-message` is truncated to this size.
pub const STATUS_MESSAGE_SIZE_BYTES_MAX: usize = 4096;

/// The call succeeded.
pub const OK: u32 = Code::Ok as u32;
/// The caller cancelled the call.
pub const CANCELLED: u32 = Code::Canceled as u32;
/// An error without a code of its own.
pub const UNKNOWN: u32 = Code::Unknown as u32;
/// The request is invalid in any state of the store.
pub const INVALID_ARGUMENT: u32 = Code::InvalidArgument as u32;
/// The caller's deadline passed.
pub const DEADLINE_EXCEEDED: u32 = Code::DeadlineExceeded as u32;
/// A quota or limit was reached.
pub const RESOURCE_EXHAUSTED: u32 = Code::ResourceExhausted as u32;
/// An argument is outside the valid range.
pub const OUT_OF_RANGE: u32 = Code::OutOfRange as u32;
/// A protocol rule or an invariant was violated.
pub const INTERNAL: u32 = Code::Internal as u32;
/// The call may succeed later or on another member.
pub const UNAVAILABLE: u32 = Code::Unavailable as u32;

/// Appends `message` percent-encoded, truncated to a size that every client accepts.
pub fn encode_message(message: &str, out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    let begin = out.len();
    for &byte in message.as_bytes() {
        if STATUS_MESSAGE_SIZE_BYTES_MAX < out.len() - begin + 3 {
            break;
        }
        if (0x20..0x7f).contains(&byte) && byte != b'%' {
            out.push(byte);
        } else {
            let [high, low] = [byte >> 4, byte & 15].map(|nibble| HEX[usize::from(nibble)]);
            out.extend_from_slice(&[b'%', high, low]);
        }
    }
    assert!(out.len() - begin <= STATUS_MESSAGE_SIZE_BYTES_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(message: &str, expected: &str) {
        let mut out = b"before".to_vec();
        encode_message(message, &mut out);
        assert_eq!(std::str::from_utf8(&out[6..]).unwrap(), expected);
    }

    #[test]
    fn only_printable_ascii_without_percent_stays() {
        check("etcdserver: key is not provided", "etcdserver: key is not provided");
        check("100%", "100%25");
        check("a\r\nb", "a%0D%0Ab");
        check("\u{e9}\u{7f}", "%C3%A9%7F");
    }

    #[test]
    fn a_long_message_is_cut_at_the_bound() {
        let mut out = Vec::new();
        encode_message(&"\u{1}".repeat(STATUS_MESSAGE_SIZE_BYTES_MAX), &mut out);
        assert!(out.len() <= STATUS_MESSAGE_SIZE_BYTES_MAX);
        assert_eq!(out.len() % 3, 0, "no escape is cut in two");
    }
}
