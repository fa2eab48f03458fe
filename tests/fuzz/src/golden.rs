//! The sources of seeds: the repository's golden files and fixtures, and the JSON gateway.

use std::fs;
use std::path::{Path, PathBuf};

use net::etcd::json;
use net::etcd::method::Method;

/// Resolves a path against the repository's root.
pub fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(relative)
}

/// The files in a directory of the repository, in order.
pub fn files(directory: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = path(directory).read_dir().expect("the directory exists");
    let mut files: Vec<_> = entries.map(|it| it.expect("a readable directory").path()).collect();
    files.sort();
    files.into_iter()
}

/// The contents of those files.
pub fn texts(directory: &str) -> impl Iterator<Item = String> {
    files(directory).map(|file| fs::read_to_string(file).expect("a text file"))
}

/// Parses a golden file whose lines are a name and hexadecimal bytes.
pub fn lines(text: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    text.lines().filter_map(|line| line.split_once(' ')).map(|(name, bytes)| (name, hex(bytes)))
}

/// Parses hexadecimal bytes, in which the golden files abbreviate a page of zeros.
pub fn hex(text: &str) -> Vec<u8> {
    let text = text.replace("(4096 zeros)", &"00".repeat(4096));
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Translates a request from JSON.
pub fn protobuf_of(method: Method, text: &str) -> Vec<u8> {
    let mut message = Vec::new();
    json::next_request(method, text.as_bytes(), &mut message).expect("a valid request");
    message
}

/// The `segments` or the `bases` in the fixture of an archive format.
pub fn archive_files(format: u8, kind: &str) -> impl Iterator<Item = PathBuf> {
    files(&format!("tests/fixtures/archive-{format}/keyspaces/default.{:016}.0-of-1/{kind}", 0))
}
