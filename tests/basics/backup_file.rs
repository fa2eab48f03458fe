//! Reads the live keys of a backup in etcd's format.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use api::{KeyValue, KvList};
use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{CHECKSUM_SIZE_BYTES, Reader, Source};
use net::etcd::proto::mvccpb;
use sha2::{Digest, Sha256};

struct Pages<'a>(&'a [u8]);

impl Source for Pages<'_> {
    type Error = ();

    fn read_exact_at(&self, offset_bytes: u64, out: &mut [u8]) -> Result<(), ()> {
        let start = offset_bytes as usize;
        out.copy_from_slice(self.0.get(start..start + out.len()).ok_or(())?);
        Ok(())
    }
}

/// What restoring a backup would give.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The revision of its last record.
    pub revision: i64,
    /// The live keys, in order.
    pub kvs: KvList,
}

impl Backup {
    /// Reads a file that ends with its checksum. Returns `None` if it is malformed.
    pub fn read(file: &[u8]) -> Option<Backup> {
        let (pages, expected) = file.split_last_chunk::<CHECKSUM_SIZE_BYTES>()?;
        let mut records = Vec::new();
        let visit = |key: &[u8], value: &[u8]| {
            records.push(
                RevisionKey::decode(key).zip(record::decode_key_value(value).ok().map(owned)),
            );
            ControlFlow::Continue(())
        };
        Reader::open(Pages(pages)).ok()?.for_each(record::KEYS, visit).ok()?;
        let (mut revision, mut live) = (0, BTreeMap::new());
        for record in records {
            let ((at, is_deletion), kv) = record?;
            revision = at.main;
            live.insert(kv.key.clone(), (!is_deletion).then_some(kv));
        }
        (checksum(pages) == *expected)
            .then(|| Backup { revision, kvs: live.values().flatten().map(kv).collect() })
    }
}

/// The checksum that follows these pages in a backup.
pub fn checksum(pages: &[u8]) -> [u8; CHECKSUM_SIZE_BYTES] {
    Sha256::digest(pages).into()
}

/// Copies the store's own type into etcd's message.
pub fn owned(kv: KeyValue<'_>) -> mvccpb::KeyValue {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    let (key, value) = (key.to_vec().into(), value.to_vec().into());
    mvccpb::KeyValue { key, value, create_revision, mod_revision, version, lease }
}

/// Borrows etcd's message as the store's own type.
pub fn kv(kv: &mvccpb::KeyValue) -> KeyValue<'_> {
    KeyValue {
        key: &kv.key,
        value: &kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}
