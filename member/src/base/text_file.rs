//! Reads the files that people type: the configuration, passwords and lists of users.
//!
//! Invariants:
//! - A byte order mark is never part of the text, and UTF-16 with such a mark is accepted.
//! - An error never quotes the file, which may hold a secret.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

const SIZE_BYTES_MAX: usize = 16 << 20;

/// Reads a whole file.
///
/// # Errors
/// The file cannot be read, is larger than 16 MiB, or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?).map_err(io::Error::other)
}

/// Reads as much of a file as [`decode`] needs.
pub(crate) fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SIZE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<String, String> {
    if SIZE_BYTES_MAX < bytes.len() {
        return Err(format!("it is larger than {} MiB", SIZE_BYTES_MAX >> 20));
    }
    let text = match bytes {
        [0xff, 0xfe, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => decode_utf8(bytes),
    };
    Ok(text?.trim_start_matches('\u{feff}').to_owned())
}

fn decode_utf16(bytes: &[u8], unit_of: fn([u8; 2]) -> u16) -> Result<String, String> {
    let units: Vec<_> = bytes.chunks_exact(2).map(|pair| unit_of([pair[0], pair[1]])).collect();
    let text = String::from_utf16(&units).ok().filter(|_| 2 * units.len() == bytes.len());
    text.ok_or_else(|| "the text is not valid UTF-16; save the file as UTF-8".to_owned())
}

fn decode_utf8(bytes: &[u8]) -> Result<String, String> {
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    // A zero byte means UTF-16 without a byte order mark.
    let valid = valid.split('\0').next().unwrap_or_default();
    if valid.len() < bytes.len() {
        let line = 1 + valid.matches('\n').count();
        return Err(format!("line {line} is not UTF-8 text; save the file as UTF-8"));
    }
    Ok(valid.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_editors_encoding_gives_the_same_text() {
        for bytes in [
            &b"p\xc3\xa9"[..],
            b"\xef\xbb\xbfp\xc3\xa9",
            b"\xff\xfep\0\xe9\0",
            b"\xfe\xff\0p\0\xe9",
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok("pé"));
        }
        for bytes in [&b"p\xe9"[..], b"p\0\xe9\0", b"\xff\xfep"] {
            assert!(decode(bytes).unwrap_err().contains("save the file as UTF-8"));
        }
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("16 MiB"));
    }
}
