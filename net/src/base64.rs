//! Configures the `base64` crate to accept all the input that etcd's JSON gateway does.
//!
//! Output uses the standard alphabet with padding. Input may use the standard or the URL-safe
//! alphabet, may omit its padding, and may contain line breaks.
//!
//! Source: RFC 4648; the proto3 JSON mapping.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};

static ENGINE: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Appends the encoding of `bytes` to `out`.
pub fn encode(out: &mut Vec<u8>, bytes: &[u8]) {
    let begin = out.len();
    out.resize(begin + bytes.len().div_ceil(3) * 4, 0);
    ENGINE.encode_slice(bytes, &mut out[begin..]).expect("the encoded size was reserved");
}

/// Decodes `text`. Returns `None` if it is not valid base64.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    ENGINE.decode(normalize(text)).ok()
}

/// Removes line breaks and maps the URL-safe alphabet to the standard one.
fn normalize(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.iter().any(|byte| matches!(byte, b'\r' | b'\n' | b'-' | b'_')) {
        return Cow::Borrowed(text);
    }
    let standard = |byte: &u8| match byte {
        b'\r' | b'\n' => None,
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        _ => Some(*byte),
    };
    text.iter().filter_map(standard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc_4648_vectors_round_trip_with_and_without_padding() {
        let vectors: [(&[u8], &[u8]); 8] = [
            (b"", b""),
            (b"f", b"Zg=="),
            (b"fo", b"Zm8="),
            (b"foo", b"Zm9v"),
            (b"foob", b"Zm9vYg=="),
            (b"fooba", b"Zm9vYmE="),
            (b"foobar", b"Zm9vYmFy"),
            (&[0xfb, 0xff], b"+/8="),
        ];
        for (bytes, code) in vectors {
            let mut out = Vec::new();
            encode(&mut out, bytes);
            assert_eq!(out, code);
            assert_eq!(decode(code).as_deref(), Some(bytes));
            let unpadded = code.iter().position(|digit| *digit == b'=').unwrap_or(code.len());
            assert_eq!(decode(&code[..unpadded]).as_deref(), Some(bytes));
        }
        assert_eq!(decode(b"-_8").as_deref(), Some(&[0xfb, 0xff][..]));
        for bad in [&b"Z"[..], b"Zg===", b"=", b"Zm9v=", b"Z!==", b"Zg==Zg=="] {
            assert_eq!(decode(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn line_ends_are_skipped() {
        for (code, bytes) in [
            (&b"YWJj\n"[..], &b"abc"[..]),
            (b"YW\r\nJj", b"abc"),
            (b"YW\nJj\n\n\n", b"abc"),
            (b"YQ\n", b"a"),
            (b"YQ==\n", b"a"),
        ] {
            assert_eq!(decode(code).as_deref(), Some(bytes), "{code:?}");
        }
    }

    #[test]
    fn arbitrary_bytes_round_trip() {
        for size in 0..70 {
            let bytes: Vec<u8> = (0..size).map(|at| (at * 37 + size) as u8).collect();
            let mut code = Vec::new();
            encode(&mut code, &bytes);
            assert_eq!(decode(&code), Some(bytes));
        }
    }

    #[test]
    fn mixed_alphabets_and_trailing_bits_are_accepted() {
        assert_eq!(decode(b"-/8=").as_deref(), Some(&[0xfb, 0xff][..]));
        assert_eq!(decode(b"Zh==").as_deref(), Some(&b"f"[..]));
        assert_eq!(decode(b"Zh").as_deref(), Some(&b"f"[..]));
    }
}
