//! A cluster's *epoch* says from which store it began. Only members with the same epoch communicate.
//!
//! | The cluster began | Its first epoch |
//! |---|---|
//! | Empty, or with a restore by release 0.2.3 or earlier | 0 |
//! | With etcd's data | The store's fingerprint, which has 52 bits |
//! | With a restore | That fingerprint, and bit 52 |
//!
//! Each `--force-new-cluster` adds one.
//!
//! Source: docs/format/directory.md.

const RESTORED_BIT: u64 = 1 << 52;
/// More forced starts than a cluster has, and far fewer than two fingerprints differ by.
const FORCED_MAX: u64 = 1 << 16;

/// The first epoch of a cluster whose restored store has this fingerprint.
pub fn of_restore(fingerprint: u64) -> u64 {
    fingerprint | RESTORED_BIT
}

/// Whether a cluster in this epoch began with a restore.
pub fn is_of_restore(epoch: u64) -> bool {
    epoch & RESTORED_BIT != 0
}

/// Whether a restore has given two members different stores. Neither epoch is then the later one.
pub(crate) fn differ_by_restore(one: u64, other: u64) -> bool {
    is_of_restore(one | other) && FORCED_MAX < one.abs_diff(other)
}
