//! Checks that a backup which a member sent in full holds exactly the keys that the store had at the
//! backup's revision. It does not examine leases or users, which have no revisions.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use api::KvList;
use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{CHECKSUM_SIZE_BYTES, Checksum, Reader, Source};

use super::history::Violation;
use crate::model::{Range, RangeResponse, Store};
use crate::sim::clients::grpc::response::kvs;

const CHECK: &str = "backups";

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
    /// Reads a file that ends with its checksum.
    ///
    /// # Errors
    /// The file is malformed.
    pub fn read(file: &[u8]) -> Result<Backup, Violation> {
        Backup::parse(file).ok_or_else(|| Violation::new(CHECK, "a backup is malformed"))
    }

    fn parse(file: &[u8]) -> Option<Backup> {
        let (pages, expected) = file.split_last_chunk::<CHECKSUM_SIZE_BYTES>()?;
        let mut checksum = Checksum::default();
        checksum.update(pages);
        let mut records = Vec::new();
        let visit = |key: &[u8], value: &[u8]| {
            records.push(RevisionKey::decode(key).zip(record::decode_key_value(value).ok()));
            ControlFlow::Continue(())
        };
        Reader::open(Pages(pages)).ok()?.for_each(record::KEYS, visit).ok()?;
        let (mut revision, mut live) = (0, BTreeMap::new());
        for record in records {
            let ((at, is_deletion), kv) = record?;
            revision = at.main;
            live.insert(kv.key.clone(), (!is_deletion).then_some(kv));
        }
        (checksum.finish() == *expected)
            .then(|| Backup { revision, kvs: kvs(live.values().flatten()) })
    }
}

/// Compares a backup with the model.
///
/// # Errors
/// The store never had that state at that revision.
pub fn check(Backup { revision, kvs }: &Backup, store: &Store) -> Result<(), Violation> {
    let all = Range { range_end: vec![0], ..Range::key(&[0]) };
    let held = RangeResponse { kvs: kvs.clone(), is_more: false, count: kvs.len() as i64 };
    if *revision <= store.revision() && store.is_response(&all, *revision, &held) {
        return Ok(());
    }
    Err(Violation::new(CHECK, format!("a backup differs from the store at revision {revision}")))
}
