//! Prepares, recycles and deletes the segment files of a WAL.
//!
//! Invariants:
//! - One file is being prepared at a time.
//! - Files are deleted oldest first, so that the remaining segments have no gap.

use std::collections::VecDeque;

use engine::wal::position::SegmentId;
use engine::wal::writer::{SegmentFile, Writer};

use crate::effect::{Effect, Effects, SegmentOrigin};

/// The number of released segment files kept for recycling. Further ones are deleted.
const SPARE_SEGMENTS_MAX: usize = 2;

/// The segment files that the writer does not use.
#[derive(Debug)]
pub(super) struct Segments {
    /// Never release a segment, so that the log is kept from the first start.
    is_log_retained: bool,
    spare: VecDeque<SegmentFile>,
    /// Segment files that an earlier run prepared but never wrote to.
    unused_segments: Vec<SegmentFile>,
    /// The segment that the driver is preparing.
    preparing: Option<SegmentId>,
}

impl Segments {
    pub fn new(writer: &mut Writer, is_log_retained: bool) -> Segments {
        let unused_segments = writer.take_unused();
        Segments { is_log_retained, spare: VecDeque::new(), unused_segments, preparing: None }
    }

    pub fn on_ready(&mut self, segment: SegmentId) {
        assert!(self.preparing == Some(segment));
        self.preparing = None;
    }

    /// Releases the segments that a durable checkpoint record has made obsolete. A retained log
    /// releases none: once it has [`engine::wal::limits::SEGMENTS_MAX`] segments it is full, and
    /// proposals are refused.
    pub fn release(&mut self, writer: &mut Writer, fx: &mut Effects) {
        // By now this run has recycled as many of these files as it can use.
        for file in self.unused_segments.drain(..) {
            fx.push(Effect::WalSegmentDelete { segment: file.id });
        }
        if self.is_log_retained {
            return;
        }
        while let Some(file) = writer.release() {
            self.spare.push_back(file);
            if SPARE_SEGMENTS_MAX < self.spare.len()
                && let Some(oldest) = self.spare.pop_front()
            {
                fx.push(Effect::WalSegmentDelete { segment: oldest.id });
            }
        }
    }

    /// Has the next segment prepared, if the writer wants one.
    #[inline]
    pub fn prepare(&mut self, writer: &Writer, fx: &mut Effects) {
        if self.preparing.is_some() {
            return;
        }
        let Some(file) = writer.wants_segment() else { return };
        self.preparing = Some(file.id);
        let size_bytes = file.size_bytes;
        let origin = self.segment_origin(size_bytes, fx);
        fx.push(Effect::WalSegmentPrepare { segment: file.id, size_bytes, origin });
    }

    /// Recycles an unneeded file for the new segment, if one has the right size.
    fn segment_origin(&mut self, size_bytes: u64, fx: &mut Effects) -> SegmentOrigin {
        let fits = |file: &SegmentFile| file.size_bytes == size_bytes;
        if let Some(slot) = self.unused_segments.iter().position(fits) {
            return SegmentOrigin::Recycled(self.unused_segments.remove(slot).id);
        }
        while let Some(spare) = self.spare.pop_front() {
            if fits(&spare) {
                return SegmentOrigin::Recycled(spare.id);
            }
            fx.push(Effect::WalSegmentDelete { segment: spare.id });
        }
        SegmentOrigin::Fresh
    }
}
