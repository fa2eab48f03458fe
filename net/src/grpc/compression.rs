//! Decompresses gzip-encoded gRPC request messages. Responses are never compressed.
//!
//! Invariants:
//! - Decompression stops as soon as the output exceeds the size limit, whatever size the input
//!   declares.
//!
//! Source: RFC 1952; gRPC over HTTP/2, "Message-Encoding".

use std::io::{self, Read};

use flate2::bufread::GzDecoder;

/// Why a message cannot be decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InflateError {
    /// The decompressed message exceeds the size limit.
    TooLarge,
    /// The message is not valid gzip.
    Malformed(GzipFault),
}

/// What is wrong with a gzip stream. The texts are Go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GzipFault {
    /// The header is invalid or truncated.
    #[error("gzip: invalid header")]
    Header,
    /// The data after the header is invalid or truncated.
    #[error("flate: corrupt input")]
    Stream,
    /// The message does not end with the checksum and size of its contents.
    #[error("gzip: invalid checksum")]
    Checksum,
}

/// The highest possible compression ratio of DEFLATE: 258 bytes from two bits (RFC 1951).
pub const INFLATED_RATIO_MAX: usize = 1032;

/// Decompresses `compressed`, which must be exactly one gzip member of at most `size_bytes_max`
/// uncompressed bytes.
pub fn inflate_gzip(compressed: &[u8], size_bytes_max: usize) -> Result<Vec<u8>, InflateError> {
    let mut decoder = GzDecoder::new(compressed);
    if decoder.header().is_none() {
        return Err(InflateError::Malformed(GzipFault::Header));
    }
    let mut plain = Vec::new();
    decoder.by_ref().take(size_bytes_max as u64).read_to_end(&mut plain).map_err(malformed)?;
    // If the output stopped at the limit, this read either finds more or verifies the trailer.
    if decoder.read(&mut [0]).map_err(malformed)? != 0 {
        return Err(InflateError::TooLarge);
    }
    // The decoder ignores input after the first member, which would silently truncate the message.
    if !decoder.get_ref().is_empty() {
        return Err(InflateError::Malformed(GzipFault::Checksum));
    }
    Ok(plain)
}

/// Classifies an error after the header. flate2 distinguishes the two cases only by their text.
fn malformed(error: io::Error) -> InflateError {
    let is_checksum = error.to_string().contains("checksum");
    InflateError::Malformed(if is_checksum { GzipFault::Checksum } else { GzipFault::Stream })
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, GzBuilder};

    use super::*;

    fn gzip_with(builder: GzBuilder, plain: &[u8]) -> Vec<u8> {
        let mut coded = Vec::new();
        builder.buf_read(plain, Compression::default()).read_to_end(&mut coded).unwrap();
        coded
    }

    fn gzip(plain: &[u8]) -> Vec<u8> {
        gzip_with(GzBuilder::new(), plain)
    }

    /// As written by the gzip program: `printf hello | gzip -n`.
    #[test]
    fn a_member_of_the_gzip_program() {
        let coded = [
            0x1f, 0x8b, 0x08, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x03, 0xcb, 0x48, 0xcd, 0xc9,
            0xc9, 0x07, 0x00, 0x86, 0xa6, 0x10, 0x36, 0x05, 0x00, 0x00, 0x00,
        ];
        assert_eq!(inflate_gzip(&coded, 5).unwrap(), b"hello");
    }

    #[test]
    fn a_bomb_stops_at_the_bound() {
        let plain = vec![0; 1 << 20];
        let coded = gzip(&plain);
        assert!(coded.len() < 2000);
        assert_eq!(inflate_gzip(&coded, (1 << 20) - 1), Err(InflateError::TooLarge));
        assert_eq!(inflate_gzip(&coded, 1 << 20), Ok(plain));
    }

    #[test]
    fn optional_header_fields_are_skipped() {
        let builder = GzBuilder::new().extra("xyz").filename("name").comment("comment");
        assert_eq!(inflate_gzip(&gzip_with(builder, b"abc"), 3).unwrap(), b"abc");
    }

    #[test]
    fn each_part_of_a_member_has_its_own_error() {
        let coded = gzip(b"abc");
        let trailer = coded.len() - 8;
        for (offset, byte, fault) in [
            (0, 0, GzipFault::Header),
            // Block type 3 does not exist.
            (10, 0x07, GzipFault::Stream),
            (trailer, !coded[trailer], GzipFault::Checksum),
            (trailer + 4, 4, GzipFault::Checksum),
        ] {
            let mut corrupt = coded.clone();
            corrupt[offset] = byte;
            for limit in [3, 100] {
                assert_eq!(inflate_gzip(&corrupt, limit), Err(InflateError::Malformed(fault)));
            }
        }
    }

    #[test]
    fn input_after_the_first_member_is_refused() {
        let two = [gzip(b"abc"), gzip(b"def")].concat();
        assert_eq!(inflate_gzip(&two, 100), Err(InflateError::Malformed(GzipFault::Checksum)));
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_an_error_or_the_same() {
        let plain = b"the quick brown fox, the quick brown fox";
        let coded = gzip(plain);
        for end in 0..coded.len() {
            assert!(inflate_gzip(&coded[..end], 100).is_err());
        }
        for bit in 0..coded.len() * 8 {
            let mut flipped = coded.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if let Ok(result) = inflate_gzip(&flipped, 100) {
                assert_eq!(result, plain, "bit {bit}");
            }
        }
    }
}
