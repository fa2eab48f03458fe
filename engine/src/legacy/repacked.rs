//! Recognises repacked values during a scan of the keys.
//!
//! Repacking stores values in the order of their keys. Read in the order of their revisions, each would
//! cost a page of its own, so a backup copies the short ones while it scans.
//!
//! The store does not record which values were repacked. Writes take addresses in the order of their
//! positions, so a value that lies behind a newer one was repacked, and so was every older one.
//!
//! Invariant: this affects only when a value is read.

use std::collections::VecDeque;

use crate::mvcc::version::{PackedRef, Position, ValueRef, Version};
use crate::page::map::PAGE_SIZE_BYTES;

/// Two repacked values are compared even if this many others come between their keys.
const EARLIER_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Repacked {
    /// The packed values before this position are known to be repacked.
    pub(crate) until: Position,
    /// The addresses and positions of values that the scan has passed. Both ascend.
    earlier: VecDeque<(u64, Position)>,
}

impl Repacked {
    /// Takes note of the scan's next version.
    pub(crate) fn note(&mut self, version: &Version<'_>) {
        let Some(PackedRef { address, .. }) = packed(version) else { return };
        self.earlier.truncate(self.earlier.partition_point(|(earlier, _)| *earlier < address));
        if self.earlier.back().is_some_and(|(_, at)| version.at < *at) {
            self.until = self.until.max(version.at.successor());
            return;
        }
        if self.earlier.len() == EARLIER_MAX {
            self.earlier.pop_front();
        }
        self.earlier.push_back((address, version.at));
    }
}

/// Whether the scan should copy a version's value, given [`Repacked::until`].
pub(crate) fn is_copied(version: &Version<'_>, until: Position) -> bool {
    version.at < until
        && packed(version).is_some_and(|value| usize::from(value.size_bytes) < PAGE_SIZE_BYTES)
}

fn packed(version: &Version<'_>) -> Option<PackedRef> {
    let ValueRef::Packed(value) = version.content?.value else { return None };
    Some(value)
}
