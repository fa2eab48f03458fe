//! Writes a data directory in etcd's format, with correct checksums, and imports it.

use std::fs;
use std::sync::LazyLock;

use member::config::{self, Invocation, Settings};
use member::restore::build::Restored;
use net::etcd::protobuf::writer;

use crate::{database, scratch};

// The kinds of record in a WAL.
pub const METADATA: u8 = 1;
pub const ENTRY: u8 = 2;
pub const STATE: u8 = 3;
pub const CRC: u8 = 4;
pub const SNAPSHOT: u8 = 5;

/// Encodes a protobuf message whose fields, numbered from 1, are `numbers` and then `bytes`.
pub fn message(numbers: &[u64], bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    (1..).zip(numbers).for_each(|(field, number)| writer::uint64(&mut out, field, *number));
    writer::bytes(&mut out, numbers.len() as u32 + 1, bytes);
    out
}

/// An entry of term 1 with a membership change of this `kind`. `member` is JSON.
pub fn member_change(index: u64, kind: u64, id: u64, member: &str) -> Vec<u8> {
    message(&[1, 1, index], &message(&[0, kind, id], member.as_bytes()))
}

/// The records with which member 1 begins the WAL of a new cluster. They end with entry 1.
pub fn first_records() -> Vec<(u8, Vec<u8>)> {
    vec![
        (CRC, Vec::new()),
        (METADATA, message(&[1, 9], b"")),
        (SNAPSHOT, Vec::new()),
        (ENTRY, member_change(1, 0, 1, r#"{"name":"a","peerURLs":["http://a.invalid:1"]}"#)),
    ]
}

/// Returns the paths and contents of a WAL's segments. A [`CRC`] record begins one, up to the fourth.
pub fn segments(records: &[(u8, Vec<u8>)]) -> Vec<(String, Vec<u8>)> {
    let (mut segments, mut crc) = (Vec::new(), 0);
    for (kind, data) in records {
        if segments.is_empty() || *kind == CRC && segments.len() < 4 {
            segments.push((format!("wal/{:016x}-{:016x}.wal", segments.len(), 0), Vec::new()));
        }
        crc = crc32c::crc32c_append(crc, data);
        let record = message(&[(*kind).into(), crc.into()], data);
        let padding = record.len().next_multiple_of(8) - record.len();
        let mut length = (record.len() as u64).to_le_bytes();
        length[7] = if padding == 0 { 0 } else { 0x80 | padding as u8 };
        let (_, segment) = segments.last_mut().expect("the first record begins a segment");
        segment.extend([&length[..], &record, &[0; 8][..padding]].concat());
    }
    segments
}

/// Imports a member that has a [`database`] with `records`, and these other files.
pub fn import(records: &[u8], mut files: Vec<(String, Vec<u8>)>) -> Option<Restored> {
    static SETTINGS: LazyLock<Settings> = LazyLock::new(|| {
        let flags = ["--data-dir=replaced", "--bcrypt-cost=4"].map(String::from);
        let Ok(Invocation::Run(values)) = config::read(&flags, &[]) else {
            panic!("invalid flags")
        };
        Settings::check(values).expect("valid flags")
    });
    let directory = scratch();
    files.push(("snap/db".to_owned(), database::build(records)));
    for (name, bytes) in files {
        let path = directory.path().join("member").join(name);
        let created = fs::create_dir_all(path.parent().expect("a file in a directory"));
        created.and_then(|()| fs::write(path, bytes)).expect("a writable directory");
    }
    let mut settings = SETTINGS.clone();
    settings.data_directory = directory.path().to_owned();
    member::fuzz_import(&settings)
}
