//! Prepares, recycles and deletes the segment files of a WAL, and chooses their size.
//!
//! A WAL asks for a large segment. If the driver refuses it, space is *short*, and the WAL takes a
//! small one. If that is refused too, the WAL asks again until it gets one.
//!
//! Invariants:
//! - One file is being prepared at a time.
//! - Files are deleted oldest first, so that the remaining segments have no gap.
//!
//! Source: docs/design/storage.md.

use std::collections::VecDeque;

use engine::wal::limits::SEGMENTS_MAX;
use engine::wal::position::SegmentId;
use engine::wal::writer::{SegmentFile, SegmentSizes, Writer};

use crate::effect::{Effect, Effects, SegmentNeed, SegmentOrigin};

/// The number of released segment files kept for recycling. Further ones are deleted.
const SPARE_SEGMENTS_MAX: usize = 2;
/// A WAL of this many segments takes a large one whenever it fits. A leader with more space makes
/// long checkpoint intervals, for which [`SEGMENTS_MAX`] small segments would not be enough.
const SMALL_SEGMENTS_MAX: usize = SEGMENTS_MAX / 4;
/// The pause before a segment that the WAL cannot do without is requested again.
const RETRY_US: u64 = 250_000;

/// The segment files that the writer does not use.
#[derive(Debug)]
pub(super) struct Segments {
    /// Never release a segment, so that the log is kept from the first start.
    is_log_retained: bool,
    sizes: SegmentSizes,
    spare: VecDeque<SegmentFile>,
    /// Segment files that an earlier run prepared but never wrote to.
    unused_segments: Vec<SegmentFile>,
    /// The segment that the driver is preparing.
    preparing: Option<Request>,
    /// The last request for the next segment that was refused, and when to repeat it.
    refused: Option<(Request, u64)>,
    /// Space has run short, and the driver has granted no optional segment since.
    is_space_short: bool,
    is_disk_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Request {
    file: SegmentFile,
    need: SegmentNeed,
}

impl Segments {
    pub fn new(writer: &mut Writer, is_log_retained: bool) -> Segments {
        Segments {
            is_log_retained,
            sizes: writer.sizes(),
            spare: VecDeque::new(),
            unused_segments: writer.take_unused(),
            preparing: None,
            refused: None,
            is_space_short: false,
            is_disk_full: false,
        }
    }

    pub fn is_space_short(&self) -> bool {
        self.is_space_short
    }

    /// The size that new segments usually have now.
    pub fn size_bytes(&self) -> u64 {
        if self.is_space_short { self.sizes.first_bytes } else { self.sizes.other_bytes }
    }

    /// Whether records wait for a segment that the disk has no space for.
    pub fn is_stalled(&self) -> bool {
        self.refused.is_some_and(|(request, _)| request.need == SegmentNeed::Urgent)
    }

    pub fn on_disk_space(&mut self, is_low: bool) {
        self.is_disk_full = is_low;
        self.is_space_short |= is_low;
    }

    pub fn on_ready(&mut self, segment: SegmentId) {
        let request = self.preparing.take().expect("a segment was requested");
        assert!(request.file.id == segment);
        self.refused = None;
        if request.need == SegmentNeed::Optional {
            self.is_space_short = self.is_disk_full;
        }
    }

    #[cold]
    pub fn on_refused(&mut self, now_us: u64, fx: &mut Effects) {
        let request = self.preparing.take().expect("a segment was requested");
        if request.need == SegmentNeed::Urgent && !self.is_stalled() {
            let message = "the disk has no space for a WAL segment, so this core's keyspaces \
                           cannot write; free some disk space, and they continue";
            fx.warn(message, Vec::new());
        }
        (self.refused, self.is_space_short) = (Some((request, now_us + RETRY_US)), true);
    }

    /// Releases the segments that a durable checkpoint record has made obsolete. A retained log
    /// releases none: once it has [`SEGMENTS_MAX`] segments it is full, and proposals are refused.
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
    pub fn prepare(&mut self, writer: &mut Writer, now_us: u64, fx: &mut Effects) {
        if self.preparing.is_some() {
            return;
        }
        if self.is_space_short {
            self.return_space(writer, fx);
        }
        if let Some(file) = writer.wants_segment() {
            self.request(self.choose(file, writer), writer, now_us, fx);
        }
    }

    /// Deletes the files that hold no needed record, apart from a small one for the next segment.
    #[cold]
    fn return_space(&mut self, writer: &mut Writer, fx: &mut Effects) {
        let small_bytes = self.sizes.first_bytes;
        let is_large = |file: &SegmentFile| small_bytes < file.size_bytes;
        let mut delete = |file: SegmentFile| fx.push(Effect::WalSegmentDelete { segment: file.id });
        if let Some(next) = writer.ready_segment().filter(is_large)
            && !writer.needs_larger_segment()
            && writer.needed_segments() < SMALL_SEGMENTS_MAX
        {
            delete(next);
            writer.resize_next(small_bytes);
        }
        self.unused_segments.extract_if(.., |file| is_large(file)).for_each(&mut delete);
        let is_last_kept = writer.ready_segment().is_none()
            && self.spare.back().is_some_and(|file| !is_large(file));
        self.spare.drain(..self.spare.len() - usize::from(is_last_kept)).for_each(delete);
    }

    #[cold]
    fn choose(&self, wanted: SegmentFile, writer: &Writer) -> Request {
        let SegmentSizes { first_bytes: small_bytes, other_bytes: large_bytes } = self.sizes;
        let may_be_large = self.refused.is_none() && wanted.size_bytes == large_bytes;
        let (size_bytes, need) = if writer.needs_larger_segment() {
            (large_bytes, SegmentNeed::Urgent)
        } else if may_be_large && SMALL_SEGMENTS_MAX <= writer.needed_segments() {
            (large_bytes, SegmentNeed::Ahead)
        } else if may_be_large && !self.is_disk_full {
            (large_bytes, SegmentNeed::Optional)
        } else if writer.needs_segment() {
            (small_bytes, SegmentNeed::Urgent)
        } else {
            (small_bytes, SegmentNeed::Ahead)
        };
        Request { file: SegmentFile { size_bytes, ..wanted }, need }
    }

    #[cold]
    fn request(&mut self, request: Request, writer: &mut Writer, now_us: u64, fx: &mut Effects) {
        if let Some((refused, retry_us)) = self.refused
            && refused == request
            && now_us < retry_us
            && self.spare.is_empty()
        {
            return fx.wake_at(retry_us);
        }
        let Request { file: SegmentFile { id: segment, size_bytes }, need } = request;
        self.preparing = Some(request);
        writer.resize_next(size_bytes);
        let origin = self.segment_origin(size_bytes, fx);
        fx.push(Effect::WalSegmentPrepare { segment, size_bytes, origin, need });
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
