//! Reads what people supply: configuration files, keys, passwords, reports and standard input.
//!
//! Invariants:
//! - Reading stops at a bound, so a wrong file or an endless pipe cannot exhaust the memory.
//! - A byte order mark is never part of the text, and UTF-16 with such a mark is accepted.
//! - An error never quotes the input, which may hold a secret.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

const TEXT_SIZE_MIB_MAX: u64 = 16;
/// The revocation lists of large authorities have tens of megabytes.
const KEY_FILE_SIZE_MIB_MAX: u64 = 128;

/// Reads `input` to its end.
///
/// # Errors
/// It cannot be read, or has more than `size_mib_max` MiB.
pub fn read_all(input: impl Read, size_mib_max: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, mut input) = (Vec::new(), input.take((size_mib_max << 20) + 1));
    input.read_to_end(&mut bytes)?;
    if input.limit() == 0 {
        return Err(io::Error::other(format!("it is larger than {size_mib_max} MiB")));
    }
    Ok(bytes)
}

/// Reads a file of keys, certificates or revocation lists.
pub(crate) fn read_key_file(path: &Path) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?, KEY_FILE_SIZE_MIB_MAX)
}

/// Reads a text file.
///
/// # Errors
/// The file cannot be read, is larger than 16 MiB, or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&read_all(File::open(path)?, TEXT_SIZE_MIB_MAX)?)
}

/// Turns bytes into text.
///
/// # Errors
/// They are invalid in their encoding, or include a zero byte, which no text has.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        return Err(io::Error::other("it is not UTF-8 text; save it as UTF-8"));
    }
    Ok(text.into_owned())
}

/// Reads a password, which is a file's first line. Also returns a warning if the file suggests that its
/// author meant another password.
///
/// # Errors
/// The file cannot be read, or its first line is empty.
pub fn read_password(path: &Path) -> io::Result<(String, Option<&'static str>)> {
    let text = read_text(path)?;
    let (password, rest) = text.split_once(['\r', '\n']).unwrap_or((&text, ""));
    let warning = match password {
        "" => return Err(io::Error::other("its first line is empty; put the password there")),
        _ if password.trim() != password => {
            Some("begins or ends with white space, which is part of it")
        }
        _ if !rest.trim().is_empty() => Some("is its first line, and the other lines are ignored"),
        _ => None,
    };
    Ok((password.to_owned(), warning))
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
            assert_eq!(decode(bytes).unwrap(), "pé");
        }
        for bytes in [&b"p\xe9"[..], b"p\0w\0", b"\xff\xfep"] {
            assert!(decode(bytes).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }

    #[test]
    fn endless_input_is_refused_at_its_bound() {
        assert_eq!(read_all(io::repeat(0).take(1 << 20), 1).unwrap().len(), 1 << 20);
        assert!(read_text(Path::new("/dev/zero")).unwrap_err().to_string().contains("16 MiB"));
    }

    #[test]
    fn a_password_is_the_first_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            read_password(file.path()).ok().map(|(password, warning)| (password, warning.is_some()))
        };
        for text in ["a b", "a b\r\n", "\u{feff}a b\r", "a b\n \n"] {
            assert_eq!(read(text), Some(("a b".to_owned(), false)), "{text:?}");
        }
        assert_eq!(read("a \n"), Some(("a ".to_owned(), true)));
        assert_eq!(read("a\nb\n"), Some(("a".to_owned(), true)));
        assert_eq!(read("\na\n"), None);
    }
}
