//! Estimates what a restored shard takes, so that a restore which cannot fit is refused before it begins.
//!
//! Invariant: the estimate is not above the true size, so a restore that fits is never refused for it.

use engine::command::import::Record;

/// The least that a store takes besides the bytes of a key and its value, and for a lease or a key's link to one.
const VERSION_BYTES_MIN: usize = 48;
const LEASE_BYTES_MIN: usize = 16;

/// What one shard needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    /// The bytes in use, which the quota counts.
    pub store_bytes: u64,
    pub leases: u64,
}

impl Needs {
    pub(super) fn add(&mut self, record: &Record<'_>) {
        let size_bytes = match record {
            Record::Put { kv, .. } => {
                let link_bytes = if kv.lease == 0 { 0 } else { kv.key.len() + LEASE_BYTES_MIN };
                kv.key.len() + kv.value.len() + VERSION_BYTES_MIN + link_bytes
            }
            Record::Lease(_) => {
                self.leases += 1;
                LEASE_BYTES_MIN
            }
            _ => 0,
        };
        self.store_bytes += size_bytes as u64;
    }
}
