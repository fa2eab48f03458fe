//! Builds a well-formed backup file (bbolt) from a list of arbitrary records.
//!
//! In the list, a record is a byte that selects its bucket, then its key and its value as fields.

use std::collections::BTreeMap;
use std::path::Path;

use member::base::checksum::Checksum;
use member::restore::file::BackupFile;
use net::etcd::backup::Writer;
use net::etcd::backup::record::{KEYS, LEASES, META, OTHERS};

use crate::input::{Input, field};

fn buckets() -> impl Iterator<Item = &'static str> {
    [KEYS, LEASES, META].into_iter().chain(OTHERS)
}

/// Encodes one record of a list.
pub fn record(bucket: &str, key: &[u8], value: &[u8]) -> Vec<u8> {
    let selector = buckets().position(|it| it == bucket).expect("one of etcd's buckets");
    [vec![selector as u8], field(key), field(value)].concat()
}

/// Lists the records of a backup file.
pub fn records_in(path: &Path) -> Vec<u8> {
    let backup = BackupFile::open(path, false).expect("an intact backup");
    let mut records = Vec::new();
    for bucket in buckets() {
        let visited = backup.for_each(bucket, |key, value| {
            records.extend(record(bucket, key, value));
            Ok(())
        });
        visited.expect("an intact bucket");
    }
    records
}

/// Returns the file, with its checksum.
pub fn build(records: &[u8]) -> Vec<u8> {
    let (mut input, count) = (Input(records), buckets().count());
    let mut contents = vec![BTreeMap::new(); count];
    while !input.is_empty() {
        let (selector, key, value) = (input.byte(), input.field(), input.field());
        if !key.is_empty() {
            contents[usize::from(selector) % count].insert(key, value);
        }
    }
    let write = |plan| {
        let mut file = Vec::new();
        let mut writer = Writer::new(plan, &mut file);
        for (bucket, records) in buckets().zip(&contents) {
            records.iter().for_each(|(key, value)| writer.put(key, value, &mut file));
            writer.end_bucket(bucket, &mut file);
        }
        (writer.finish(&mut file), file)
    };
    let (_, mut file) = write(Some(write(None).0));
    let mut checksum = Checksum::default();
    checksum.update(&file);
    file.extend(checksum.finish());
    file
}
