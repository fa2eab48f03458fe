//! Encodes and decodes the five-byte prefix of a gRPC message.
//!
//! The prefix is a flag (0 for uncompressed, 1 for compressed) and the big-endian length of the
//! message, excluding the prefix.
//!
//! Source: gRPC over HTTP/2, "Length-Prefixed-Message".

/// Size of the prefix.
pub const PREFIX_SIZE_BYTES: usize = 5;

/// Flag and length of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// 0 for uncompressed, 1 for compressed. Any other value is a protocol error.
    pub flag: u8,
    /// Bytes of the message after the prefix.
    pub size_bytes: usize,
}

/// Decodes the prefix at the start of `bytes`. `None` if there are fewer than five bytes.
pub fn decode_prefix(bytes: &[u8]) -> Option<Prefix> {
    let &[flag, a, b, c, d] = bytes.first_chunk::<PREFIX_SIZE_BYTES>()?;
    Some(Prefix { flag, size_bytes: u32::from_be_bytes([a, b, c, d]) as usize })
}

/// Returns the prefix of an uncompressed message of `size_bytes`.
#[inline]
pub fn message_prefix(size_bytes: usize) -> [u8; PREFIX_SIZE_BYTES] {
    let size_bytes = u32::try_from(size_bytes).expect("bounded by the response limit");
    let [a, b, c, d] = size_bytes.to_be_bytes();
    [0, a, b, c, d]
}

/// Fills in the first five bytes of `message` with the prefix for the uncompressed message that
/// follows them.
#[inline]
pub fn patch_prefix(message: &mut [u8]) {
    let size_bytes =
        message.len().checked_sub(PREFIX_SIZE_BYTES).expect("space for the prefix was reserved");
    message[..PREFIX_SIZE_BYTES].copy_from_slice(&message_prefix(size_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_round_trips() {
        let mut message = vec![7; PREFIX_SIZE_BYTES + 300];
        patch_prefix(&mut message);
        assert_eq!(message[..5], [0, 0, 0, 1, 44]);
        assert_eq!(decode_prefix(&message), Some(Prefix { flag: 0, size_bytes: 300 }));
        assert_eq!(decode_prefix(&message[..4]), None);
    }
}
