//! A core's WAL and page files, in memory. Every write is durable at once.

use std::collections::BTreeMap;

use api::keyspace::HostedId;
use engine::page::heap::HeapPages;
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use engine::wal::position::SegmentId;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::{SegmentFile, WalWrite};
use shard::effect::SegmentOrigin;

/// The WAL, and the page files that are not open.
#[derive(Default)]
pub(crate) struct Files {
    /// Only a restart reads the WAL, so the benchmarks do not pay for a copy.
    keeps_wal: bool,
    segments: BTreeMap<SegmentId, Vec<u8>>,
    closed: BTreeMap<Option<HostedId>, HeapPages>,
}

impl Files {
    pub fn keeping_wal() -> Files {
        Files { keeps_wal: true, ..Files::default() }
    }

    pub fn prepare_segment(&mut self, segment: SegmentId, size_bytes: u64, origin: SegmentOrigin) {
        if let SegmentOrigin::Recycled(old) = origin {
            self.delete_segment(old);
        }
        if self.keeps_wal {
            self.segments.insert(segment, vec![0; size_bytes as usize]);
        }
    }

    pub fn delete_segment(&mut self, segment: SegmentId) {
        self.segments.remove(&segment);
    }

    pub fn write_wal(&mut self, write: &WalWrite) {
        if let Some(segment) = self.segments.get_mut(&write.segment) {
            let bytes = write.buffer.as_bytes();
            segment[write.offset_bytes as usize..][..bytes.len()].copy_from_slice(bytes);
        }
    }

    /// Opens or creates the page file of a hosted group, or of the core's own keyspace. Returns it with
    /// its meta pages.
    pub fn open(&mut self, group: Option<HostedId>) -> (Box<Pages>, [Option<Vec<u8>>; 2]) {
        let heap = self.closed.remove(&group).unwrap_or_default();
        let meta_pages = [0, 1].map(|slot| heap.read(PageNumber(slot), 1).unwrap_or(&[]).to_vec());
        (Box::new(Pages { heap }), meta_pages.map(Some))
    }

    pub fn close(&mut self, group: Option<HostedId>, heap: HeapPages) {
        self.closed.insert(group, heap);
    }

    pub fn stored_groups(&self) -> Vec<HostedId> {
        self.closed.keys().flatten().copied().collect()
    }
}

impl SegmentSource for Files {
    fn segments(&self) -> Vec<SegmentFile> {
        let segments = self.segments.iter();
        segments.map(|(id, it)| SegmentFile { id: *id, size_bytes: it.len() as u64 }).collect()
    }

    fn read(&self, segment: SegmentId, offset: u64, bytes: &mut [u8]) -> Result<(), ReadFailed> {
        bytes.copy_from_slice(&self.segments[&segment][offset as usize..][..bytes.len()]);
        Ok(())
    }
}

/// Heap pages that are verified on every read, as the server's are.
pub(crate) struct Pages {
    pub heap: HeapPages,
}

impl PageMap for Pages {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        let start = first.0 as usize * PAGE_SIZE_BYTES;
        let bytes = &self.heap.bytes()[start..start + count as usize * PAGE_SIZE_BYTES];
        assert!(engine::page::map::checksum(bytes) == expected);
        Ok(bytes)
    }

    fn peek(&self, page: PageNumber, read: &mut dyn FnMut(&engine::page::map::Page)) -> bool {
        read(&self.heap.bytes().as_chunks().0[page.0 as usize]);
        true
    }
}
