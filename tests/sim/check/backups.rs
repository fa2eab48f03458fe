//! Checks that a backup which a member sent in full holds exactly the keys that the store had at the
//! backup's revision. It does not examine leases or users, which have no revisions.

use basics::backup_file::Backup;

use super::history::Violation;
use crate::model::{Range, RangeResponse, Store};

const CHECK: &str = "backups";

/// Reads a file that ends with its checksum.
///
/// # Errors
/// The file is malformed.
pub fn read(file: &[u8]) -> Result<Backup, Violation> {
    Backup::read(file).ok_or_else(|| Violation::new(CHECK, "a backup is malformed"))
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
