//! The sender: pages out of a page file, in the state that is asked for or not at all.
//!
//! A checkpoint's pages stay as they are while it is the newest durable one and for two intervals
//! after that: what the next one frees is pending in it and in the one behind it. So a receiver that
//! is told of the newest checkpoint has at least two intervals for it, and is told of a newer one
//! when a page has gone. Invariant: what is handed out has the checksum that was asked for.

use super::RunRequest;
use crate::page::checkpoint::PageWrite;
use crate::page::limits::RUN_PAGES_MAX;
use crate::page::map::{PAGE_SIZE_BYTES, PageMap, checksum};

/// The bytes of a run with the content that is asked for; `None` if the file does not hold it (any
/// more). `in_flight` are the pages that are being written now, by ascending number: the file is not
/// read there, whatever it held before, but what is on its way may be what is asked for.
pub fn read<M: PageMap>(map: &M, wanted: &RunRequest, in_flight: &[PageWrite]) -> Option<Vec<u8>> {
    let RunRequest { first, count, .. } = *wanted;
    if first.0 < 2 || count == 0 || RUN_PAGES_MAX < count {
        return None;
    }
    let end = first.0.checked_add(u64::from(count))?;
    let behind = in_flight.partition_point(|write| write.first.0 < end);
    let is_written =
        |write: &PageWrite| first.0 < write.first.0 + (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
    if let Some(write) = in_flight[..behind].last().filter(|write| is_written(write)) {
        let is_wanted = write.first == first
            && write.bytes.len() == count as usize * PAGE_SIZE_BYTES
            && checksum(&write.bytes) == wanted.checksum;
        return is_wanted.then(|| write.bytes.to_vec());
    }
    map.read_copy(first, count, wanted.checksum).ok()
}
