//! The sending side of a snapshot: serves the receiver's requests for pages of a checkpoint. Each
//! request names a run of consecutive pages and the checksum that the run must have.
//!
//! The sender keeps applying entries and writing checkpoints during the transfer. Once a newer
//! checkpoint is durable, the pages of the older checkpoint stay intact for two checkpoint
//! intervals and may then be reused. A receiver that requests a reused page is directed to a newer
//! checkpoint.
//!
//! Invariants:
//! - The bytes returned always match the checksum in the request.

use super::RunRequest;
use crate::page::checkpoint::PageWrite;
use crate::page::limits::RUN_PAGES_MAX;
use crate::page::map::{PAGE_SIZE_BYTES, PageMap, checksum};

/// Returns the requested run, or `None` if the file does not hold that content. `in_flight` lists
/// the writes in progress, by ascending page number. The file is never read where they apply, but
/// one of them may be the requested run.
pub fn read<M: PageMap>(map: &M, request: &RunRequest, in_flight: &[PageWrite]) -> Option<Vec<u8>> {
    let RunRequest { first, count, .. } = *request;
    if first.0 < 2 || count == 0 || RUN_PAGES_MAX < count {
        return None;
    }
    let end = first.0.checked_add(u64::from(count))?;
    let after = in_flight.partition_point(|write| write.first.0 < end);
    let is_written =
        |write: &PageWrite| first.0 < write.first.0 + (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
    if let Some(write) = in_flight[..after].last().filter(|write| is_written(write)) {
        let is_requested = write.first == first
            && write.bytes.len() == count as usize * PAGE_SIZE_BYTES
            && checksum(&write.bytes) == request.checksum;
        return is_requested.then(|| write.bytes.to_vec());
    }
    map.read_copy(first, count, request.checksum).ok()
}
