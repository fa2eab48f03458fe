//! Prepares, recycles and deletes the segment files of a WAL, and chooses their size.
//!
//! A WAL asks for a segment of the size that suits its share of the disk (`share.rs`). If the driver
//! refuses it, space is *short*, and the WAL insists on a small one, until it gets it.
//!
//! Invariants:
//! - One file is being prepared at a time.
//! - Files are deleted oldest first, so that the remaining segments have no gap.
//!
//! Source: docs/design/storage.md.

mod erasure;
mod share;

use std::collections::VecDeque;

use engine::wal::limits::SEGMENTS_MAX;
use engine::wal::position::SegmentId;
use engine::wal::writer::{SegmentFile, SegmentSizes, Writer};
use erasure::Erasure;
use share::Share;

use crate::effect::{Effect, Effects, SegmentNeed, SegmentOrigin};

/// A checkpoint releases an interval's segments at once, and the next interval needs as many again. A
/// busy WAL therefore keeps a spare file for each full segment that it needs, within these bounds.
const SPARE_SEGMENTS_MIN: usize = 2;
const SPARE_SEGMENTS_MAX: usize = SEGMENTS_MAX / 16;
/// No new file is filled until a large segment's size, divided by this, is used.
const FILL_AFTER_SHARE: u64 = 4;
/// A WAL of this many segments takes a large one whenever it fits. For a replica that cannot
/// make checkpoints, [`SEGMENTS_MAX`] small segments would soon be too few.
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
    share: Share,
    /// The size of the writer's segments at the last sync.
    needed_bytes: u64,
    /// Something has changed that may make a file unnecessary.
    is_review_due: bool,
    /// The current segment is to end early, so that the WAL shrinks.
    is_end_due: bool,
    erasure: Erasure,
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
            share: Share::new(writer.sizes()),
            needed_bytes: 0,
            is_review_due: false,
            is_end_due: false,
            erasure: Erasure::new(writer),
        }
    }

    pub fn is_space_short(&self) -> bool {
        self.is_space_short
    }

    /// The size that new segments usually have now.
    pub fn size_bytes(&self) -> u64 {
        let is_large = self.share.prefers_large() && !self.is_space_short;
        if is_large { self.sizes.other_bytes } else { self.sizes.first_bytes }
    }

    /// What the share leaves for needed records, beside the next segment and two that are partly used.
    fn needed_bytes_max(&self) -> u64 {
        self.share.bytes - 2 * self.size_bytes()
    }

    fn wants_to_shrink(&self) -> bool {
        self.is_space_short
            || self.needed_bytes_max() < self.needed_bytes
            || (self.share.is_idle && self.size_bytes() < self.needed_bytes)
    }

    /// Whether records wait for a segment that the disk has no space for.
    pub fn is_stalled(&self) -> bool {
        self.refused.is_some_and(|(request, _)| request.need == SegmentNeed::Urgent)
    }

    /// Gives up the spare files and a large segment, without waiting for the driver to refuse the next one.
    pub fn on_space_short(&mut self, writer: &Writer) {
        if !std::mem::replace(&mut self.is_space_short, true) {
            let is_large = |(size_bytes, _): (u64, u64)| self.sizes.first_bytes < size_bytes;
            self.is_end_due |= writer.current_bytes().is_some_and(is_large);
            self.is_review_due = true;
        }
    }

    pub fn on_disk_space(&mut self, is_low: bool) {
        self.is_disk_full = is_low;
        self.is_space_short |= is_low;
        self.is_review_due = true;
    }

    pub fn on_ready(&mut self, segment: SegmentId) {
        let request = self.preparing.take().expect("a segment was requested");
        assert!(request.file.id == segment);
        (self.refused, self.is_review_due) = (None, true);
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
        self.is_review_due = true;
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
        let before = (self.spare.len(), self.needed_bytes);
        while let Some(file) = writer.release() {
            match self.erasure.is_stale(file.id) {
                true => fx.push(Effect::WalSegmentDelete { segment: file.id }),
                false => self.spare.push_back(file),
            }
        }
        self.needed_bytes = writer.retained_bytes();
        if before != (self.spare.len(), self.needed_bytes) {
            self.delete_spares(writer, fx);
            self.is_review_due = true;
        }
    }

    /// Has the next segment prepared, if it is time for that.
    #[inline]
    pub fn prepare(&mut self, writer: &mut Writer, now_us: u64, fx: &mut Effects) {
        if self.share.update(writer, now_us) {
            self.on_share_changed(writer);
        }
        if let Some(at_us) = self.share.period_end_us.filter(|_| !self.share.is_idle) {
            fx.wake_at(at_us);
        }
        if self.preparing.is_some() {
            return;
        }
        if self.is_review_due {
            self.return_space(writer, fx);
        }
        if let Some(file) = writer.wants_segment()
            && self.is_next_due(writer)
            && !self.is_fill_early(writer)
        {
            self.request(self.choose(file, writer), writer, now_us, fx);
        }
    }

    #[cold]
    fn on_share_changed(&mut self, writer: &Writer) {
        let small_bytes = self.sizes.first_bytes;
        let is_wasteful = |(size_bytes, used_bytes): (u64, u64)| {
            small_bytes < size_bytes || (self.share.is_resting() && small_bytes / 2 <= used_bytes)
        };
        self.is_end_due =
            !self.share.prefers_large() && writer.current_bytes().is_some_and(is_wasteful);
        self.is_review_due = true;
    }

    /// Whether the WAL should have its next segment. On a full disk, the next start will need that file.
    fn is_next_due(&self, writer: &Writer) -> bool {
        let is_half_used = |(_, used_bytes): (u64, u64)| self.sizes.first_bytes / 2 <= used_bytes;
        (self.share.stays_ready && self.share.ready_after_bytes <= writer.appended_bytes())
            || self.is_disk_full
            || self.is_end_due
            || self.erasure.must_move_on(writer)
            || writer.current_bytes().is_none_or(is_half_used)
            || writer.needs_segment()
    }

    /// Whether the next segment would be a new file, and can wait. Filling it writes as much as all its
    /// records will, and a checkpoint may soon release a file that needs no filling.
    fn is_fill_early(&self, writer: &Writer) -> bool {
        let has_time = |(size_bytes, used_bytes): (u64, u64)| {
            self.sizes.first_bytes < size_bytes && used_bytes < size_bytes / FILL_AFTER_SHARE
        };
        writer.current_bytes().is_some_and(has_time)
            && self.spare.iter().all(|file| file.size_bytes != self.size_bytes())
            && !(self.is_space_short || self.is_end_due || writer.needs_segment())
            && !self.erasure.must_move_on(writer)
    }

    /// Deletes the files that hold no needed record and that the WAL should not keep.
    #[cold]
    fn return_space(&mut self, writer: &mut Writer, fx: &mut Effects) {
        self.is_review_due = false;
        let size_bytes = self.size_bytes();
        let is_too_large = |file: &SegmentFile| size_bytes < file.size_bytes;
        let mut delete = |file: SegmentFile| fx.push(Effect::WalSegmentDelete { segment: file.id });
        if let Some(next) = writer.ready_segment()
            && !writer.needs_larger_segment()
            && writer.needed_segments() < SMALL_SEGMENTS_MAX
        {
            if is_too_large(&next) || (self.share.is_idle && !self.is_next_due(writer)) {
                delete(next);
                writer.resize_next(self.sizes.first_bytes);
            } else if !self.is_disk_full && std::mem::take(&mut self.is_end_due) {
                writer.end_segment();
            }
        }
        if self.is_space_short {
            self.unused_segments.extract_if(.., |file| is_too_large(file)).for_each(delete);
        }
        self.delete_spares(writer, fx);
    }

    #[cold]
    fn delete_spares(&mut self, writer: &Writer, fx: &mut Effects) {
        let size_bytes = self.size_bytes();
        let has_next = self.preparing.is_some() || writer.ready_segment().is_some();
        let fitting = self.share.bytes.saturating_sub(self.needed_bytes) / size_bytes;
        let count_max = if self.share.is_idle {
            usize::from(!has_next && self.is_next_due(writer))
        } else if self.is_space_short {
            usize::from(!has_next && 0 < fitting)
        } else {
            let full = writer.needed_segments().saturating_sub(1);
            let wanted = full.clamp(SPARE_SEGMENTS_MIN, SPARE_SEGMENTS_MAX);
            wanted.min(fitting.saturating_sub(has_next.into()) as usize)
        };
        let newest = self.spare.iter().rev().take(count_max);
        let kept = newest.take_while(|file| file.size_bytes <= size_bytes).count();
        for file in self.spare.drain(..self.spare.len() - kept) {
            fx.push(Effect::WalSegmentDelete { segment: file.id });
        }
    }

    #[cold]
    fn choose(&self, wanted: SegmentFile, writer: &Writer) -> Request {
        let SegmentSizes { first_bytes: small_bytes, other_bytes: large_bytes } = self.sizes;
        let has_choice = self.refused.is_none() && writer.current_bytes().is_some();
        let (size_bytes, need) = if writer.needs_larger_segment() {
            (large_bytes, SegmentNeed::Urgent)
        } else if has_choice && SMALL_SEGMENTS_MAX <= writer.needed_segments() {
            (large_bytes, SegmentNeed::Ahead)
        } else if has_choice && !self.is_disk_full {
            (
                if self.share.prefers_large() { large_bytes } else { small_bytes },
                SegmentNeed::Optional,
            )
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
        // A refusal deletes the file that was to be recycled.
        let is_unlikely = need == SegmentNeed::Optional && self.is_space_short;
        let origin =
            if is_unlikely { SegmentOrigin::Fresh } else { self.segment_origin(size_bytes, fx) };
        self.erasure.on_requested(segment, origin);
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
