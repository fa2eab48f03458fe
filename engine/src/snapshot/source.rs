//! The sending side of a snapshot: finds the pages that the receiver requests. Each request names a
//! run of consecutive pages and the checksum that the run must have.
//!
//! The sender keeps applying entries and writing checkpoints during the transfer. Once a newer
//! checkpoint is durable, the pages of the older checkpoint stay intact for two checkpoint
//! intervals and may then be reused. A receiver that requests a reused page is directed to a newer
//! checkpoint.
//!
//! Invariants:
//! - The bytes returned have matched the checksum in the request.
//! - Nothing here waits for the disk, or counts as a use of a resident page.

use super::RunRequest;
use crate::page::checkpoint::{PageBytes, PageWrite};
use crate::page::fetches::Fetch;
use crate::page::limits::{PAGES_MAX, RUN_PAGES_MAX};
use crate::page::map::PAGE_SIZE_BYTES;
use crate::page::pager::Pager;

/// Where a requested run is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Memory has it.
    Memory(PageBytes),
    /// The disk may have it.
    Disk,
    /// The request is invalid, or the pages are being overwritten.
    Gone,
}

/// Looks for a run in memory. `in_flight` lists the writes in progress, by ascending page number.
/// The file is never read where they apply, but one of them may be the requested run.
pub fn locate(pager: &Pager, request: &RunRequest, in_flight: &[PageWrite]) -> Location {
    let RunRequest { first, count, checksum } = *request;
    if !(2..PAGES_MAX).contains(&first.0) || !(1..=RUN_PAGES_MAX).contains(&count) {
        return Location::Gone;
    }
    let after = in_flight.partition_point(|write| write.first.0 < request.pages().end);
    let is_written =
        |write: &&PageWrite| first.0 < write.first.0 + (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
    if let Some(write) = in_flight[..after].last().filter(is_written) {
        let is_requested = write.first == first && request.matches(&write.bytes);
        return if is_requested { Location::Memory(write.bytes.clone()) } else { Location::Gone };
    }
    // The kernel may reload a mapped page at any time, so the copy is verified again.
    let copy = pager.resident(Fetch { first, count }, checksum).map(PageBytes::copy_from_slice);
    copy.filter(|copy| request.matches(copy)).map_or(Location::Disk, Location::Memory)
}
