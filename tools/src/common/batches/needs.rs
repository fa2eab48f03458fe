//! Estimates what a restored shard takes, so that a restore which cannot fit is refused before it begins.
//!
//! A restore needs the most just before it ends: every key then has its event, which is compacted afterwards.
//!
//! Invariant: the estimate is not above the true size, so a restore that fits is never refused for it. It assumes
//! that every leaf is full.
//!
//! Source: docs/format/versions.md.

use engine::command::import::Record;
use engine::limits::{PACKED_BYTES_MIN, RUN_PADDING_SHARE};
use engine::page::layout::{LEAF_CELL_FIXED_BYTES, PAGE_CONTENT_BYTES, SLOT_BYTES};
use engine::page::limits::InlineKeys;
use engine::page::map::PAGE_SIZE_BYTES;

/// The fixed fields of a key's version, and of its event with the event's position.
const VERSION_BYTES: usize = 33;
const EVENT_BYTES: usize = 19;
/// A lease's ID in a version, its record, and what the record of an attached key has besides that key.
const LEASE_ID_BYTES: usize = 8;
const LEASE_BYTES: usize = 25;
const ATTACHMENT_BYTES: usize = 9;
/// The shortest reference to a value that is not inline.
const REFERENCE_BYTES: usize = 14;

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
                let (key, (inline, apart)) = (kv.key.len(), value_bytes(kv.value.len()));
                // An event shares the overflow run of a long key.
                let copy = if key <= InlineKeys::WIDE.entry_bytes_max { key } else { 0 };
                let leased = match kv.lease {
                    0 => 0,
                    _ => LEASE_ID_BYTES + cell_bytes(ATTACHMENT_BYTES + key),
                };
                cell_bytes(key + VERSION_BYTES + inline)
                    + cell_bytes(EVENT_BYTES + copy)
                    + apart
                    + leased
            }
            Record::Lease(_) => {
                self.leases += 1;
                cell_bytes(LEASE_BYTES)
            }
            _ => 0,
        };
        self.store_bytes += size_bytes as u64;
    }
}

/// What a cell with this key and value takes of a full leaf, with its share of the header.
fn cell_bytes(size_bytes: usize) -> usize {
    (SLOT_BYTES + LEAF_CELL_FIXED_BYTES + size_bytes) * PAGE_SIZE_BYTES / PAGE_CONTENT_BYTES
}

/// What a value takes in its version, and elsewhere.
fn value_bytes(size_bytes: usize) -> (usize, usize) {
    let run_bytes = size_bytes.next_multiple_of(PAGE_SIZE_BYTES);
    if size_bytes < PACKED_BYTES_MIN {
        (size_bytes, 0)
    } else if size_bytes < RUN_PADDING_SHARE * (run_bytes - size_bytes) {
        (REFERENCE_BYTES, size_bytes * PAGE_SIZE_BYTES / PAGE_CONTENT_BYTES)
    } else {
        (REFERENCE_BYTES, run_bytes)
    }
}
