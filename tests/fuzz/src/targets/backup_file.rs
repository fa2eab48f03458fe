//! Fuzzes the reader of etcd's backup files (bbolt) and the decoders of the records in them.
//!
//! Input: a mode byte, which selects whether the rest is a raw file or a list of length-prefixed
//! fields. The first field is bbolt's meta page, to which the target adds the checksum. Each
//! further field is the start of one page.
//!
//! Invariants:
//! - The reader visits a bucket's keys in ascending order, even in a corrupt file.
//! - A decoded revision key or lease is unchanged by encoding and decoding it again.

use std::ops::ControlFlow;

use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{Reader, Source, users};

use crate::database;
use crate::input::{Input, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let file = if input.byte() == 0 { input.0.to_vec() } else { build_file(input) };
    let Ok(reader) = Reader::open(File(file)) else { return false };
    let _ = reader.size_bytes();
    let mut has_keys = false;
    for bucket in reader.buckets().unwrap_or_default().iter().take(16) {
        let mut previous: Option<Vec<u8>> = None;
        let _ = reader.for_each(bucket, |key, value| {
            assert!(previous.replace(key.to_vec()).is_none_or(|previous| *previous < *key));
            has_keys |= bucket == record::KEYS;
            decode_record(key, value);
            ControlFlow::Continue(())
        });
    }
    has_keys
}

fn build_file(mut input: Input<'_>) -> Vec<u8> {
    let mut file = input.field().to_vec();
    file.resize(72, 0);
    let fnv_1a = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let checksum = file[16..].iter().fold(0xcbf2_9ce4_8422_2325, fnv_1a);
    file.extend(checksum.to_le_bytes());
    for page in 1..=32 {
        file.resize(page * 4096, 0);
        if input.is_empty() {
            break;
        }
        file.extend(input.field());
    }
    file
}

fn decode_record(key: &[u8], value: &[u8]) {
    if let Some((revision, is_deletion)) = RevisionKey::decode(key) {
        assert_eq!(key[..17], revision.encode());
        assert_eq!(is_deletion, key == revision.encode_deletion());
    }
    if let Ok((id, ttl_s)) = record::decode_lease(value) {
        assert_eq!(record::decode_lease(&record::encode_lease(id, ttl_s).1), Ok((id, ttl_s)));
    }
    let _ = (record::decode_key_value(value), users::decode_user(value), users::decode_role(value));
}

struct File(Vec<u8>);

impl Source for File {
    type Error = ();

    fn read_exact_at(&self, offset: u64, out: &mut [u8]) -> Result<(), ()> {
        let rest = self.0.get(offset as usize..).ok_or(())?;
        out.copy_from_slice(rest.get(..out.len()).ok_or(())?);
        Ok(())
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (key, value) = record::encode_lease(7, 60);
    let mut records = database::record(record::LEASES, &key, &value);
    // The last value overflows its page, which also makes the bucket's root a branch.
    for (main, padding) in [(1, 0), (2, 0), (3, 5000)] {
        let mut value = b"\x0a\x01k\x10\x02".to_vec();
        value.resize(value.len() + padding, 0);
        records.extend(database::record(
            record::KEYS,
            &RevisionKey { main, sub: 0 }.encode(),
            &value,
        ));
    }
    let file = database::build(&records);
    let mut pages = vec![1];
    for (number, page) in file.chunks(4096).enumerate() {
        // The second meta page stays empty, so that the reader uses the first.
        let used = page.iter().rposition(|byte| *byte != 0).filter(|_| number != 1);
        pages.extend(field(&page[..used.map_or(0, |last| last + 1)]));
    }
    vec![pages, [vec![0], file].concat()]
}
