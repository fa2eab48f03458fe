//! Decides whether a *long interval* is worth its memory, and bounds what it takes on this member. An interval
//! is long if it goes on beyond the usual number of pages, so that a leaf which changes often is written less
//! often.
//!
//! Its unwritten pages must fit in the memory budget, and the space reserve must cover them. A leader ends
//! the interval at its own bound. A member with a lower bound, or one that replays or catches up, writes pages
//! early instead.
//!
//! Invariant: the reserve is extended only while intervals are long, or about to be.
//!
//! Source: docs/design/storage.md.

use engine::engine::Engine;
use engine::limits::LONG_INTERVAL_PAGES_FACTOR;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::effect::{Effect, Effects};

const PAGE_BYTES: u64 = PAGE_SIZE_BYTES as u64;
/// Writing an interval's pages is cheap if it takes less than a tenth of the time that the interval lasted.
const WRITING_SHARE: u64 = 10;
/// The CPU time of writing the pages of a usual interval.
const USUAL_PAGES_CPU_US: u64 = 400_000;
/// The reserve covers the open interval and the one that is being written.
const COVERED_INTERVALS: u64 = 2;

/// How fast the open interval changes pages, and what writing them would cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub age_us: u64,
    pub dirty_pages: u64,
    pub usual_pages: u64,
    /// The time that the disk has lately taken for a short request.
    pub request_us: u64,
    /// On a leader, a follower has reported that its disk is slow.
    pub has_slow_follower: bool,
    /// The memory that this member has for the interval's pages.
    pub dirty_bytes_max: u64,
}

impl Load {
    /// For how long a checkpoint now would keep the disk busy, if each page took a request.
    #[inline]
    pub fn writing_us(&self) -> u64 {
        self.request_us * self.dirty_pages
    }

    /// Whether a checkpoint now would be dear for the disk. For example, at 2 ms per request, 5,000 pages take
    /// 10 s. That is dear until the interval has lasted for 100 s.
    #[inline]
    pub fn is_dear_to_write(&self) -> bool {
        self.age_us < WRITING_SHARE * self.writing_us()
    }

    /// Whether a long interval would save too little to be worth its memory. It would if writing is cheap for
    /// the CPU and for every member's disk. For the CPU, that means less than a usual interval in 4 s.
    pub fn is_light(&self) -> bool {
        WRITING_SHARE * USUAL_PAGES_CPU_US * self.dirty_pages < self.age_us * self.usual_pages
            && !self.is_dear_to_write()
            && !self.has_slow_follower
    }

    /// Whether the interval has half of the usual pages, so that the leader will soon decide on its length.
    pub fn is_large(&self) -> bool {
        self.usual_pages <= 2 * self.dirty_pages
    }
}

/// The replica's extension of the space reserve.
#[derive(Debug, Default)]
pub(crate) struct Extension {
    size_bytes: u64,
    /// The size that was requested and not reported yet.
    requested_bytes: Option<u64>,
    /// The interval in which the disk last had too little space.
    refused_interval: Option<u64>,
}

/// In a long interval, the numbers of unwritten pages at which a member has to act.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnwrittenLimits {
    /// Beyond this many, it writes pages early.
    pub write_early: u64,
    /// At this many, applying waits for those writes.
    pub stop_applying: u64,
}

impl Extension {
    /// The unwritten pages of one interval that the reserve covers.
    #[inline]
    pub fn covered_bytes(&self, engine: &Engine) -> u64 {
        let size_bytes = self.size_bytes.min(self.requested_bytes.unwrap_or(u64::MAX));
        engine.usual_interval_pages() * PAGE_BYTES + size_bytes / COVERED_INTERVALS
    }

    /// The buffers that the next long interval can reuse.
    pub fn spare_bytes(&self) -> u64 {
        self.size_bytes / COVERED_INTERVALS
    }

    pub fn on_extended(&mut self, size_bytes: u64, interval: u64) {
        if self.requested_bytes.take().is_some_and(|requested| size_bytes < requested) {
            self.refused_interval = Some(interval);
        }
        self.size_bytes = size_bytes;
    }

    /// What the reserve will probably cover of the interval by its end. If the disk refused an extension in the
    /// last interval, it will probably refuse this one too.
    pub fn expected_cover_bytes(&self, engine: &Engine, load: &Load) -> u64 {
        let was_refused = self.refused_interval.map(|it| it + 1) == Some(engine.store().interval());
        let coverable = self.coverable_bytes(engine, load).filter(|_| !was_refused);
        coverable.unwrap_or(self.covered_bytes(engine))
    }

    /// The most that the reserve may cover of the interval, if it should be extended towards that.
    fn coverable_bytes(&self, engine: &Engine, load: &Load) -> Option<u64> {
        let covered_bytes = self.covered_bytes(engine);
        let long_bytes = load.usual_pages * PAGE_BYTES * LONG_INTERVAL_PAGES_FACTOR;
        let most_bytes = load.dirty_bytes_max.min(long_bytes);
        // The memory that keyspaces share moves a little all the time, so ignore a gain below an eighth.
        let may_extend = covered_bytes + covered_bytes / 8 <= most_bytes
            && self.refused_interval != Some(engine.store().interval())
            && engine.interval_tends_to_be_long()
            && !load.is_light();
        may_extend.then_some(most_bytes)
    }

    /// Doubles what the reserve covers, once the interval has used three quarters of it.
    #[inline]
    pub fn extend(&mut self, engine: &Engine, load: &Load, fx: &mut Effects) {
        let covered_bytes = self.covered_bytes(engine);
        if covered_bytes / 4 * 3 <= load.dirty_pages * PAGE_BYTES
            && let Some(most_bytes) = self.coverable_bytes(engine, load)
        {
            let wanted_bytes = most_bytes.min(2 * covered_bytes);
            self.request(COVERED_INTERVALS * (wanted_bytes - load.usual_pages * PAGE_BYTES), fx);
        }
    }

    /// Gives the extension back after a checkpoint of `pages` pages, unless that interval or the next is long.
    pub fn shrink(&mut self, engine: &Engine, pages: u64, fx: &mut Effects) {
        let is_next_long = engine.interval_tends_to_be_long()
            && engine.usual_interval_pages() / 2 < engine.store().dirty_pages();
        if !was_long(engine, pages) && !is_next_long && !engine.interval_is_long() {
            self.request(0, fx);
        }
    }

    fn request(&mut self, size_bytes: u64, fx: &mut Effects) {
        if self.requested_bytes.is_none() && size_bytes != self.size_bytes {
            self.requested_bytes = Some(size_bytes);
            fx.push(Effect::ExtendReserve { size_bytes });
        }
    }

    /// For example, a member that can keep 80,000 pages begins to write early at 90,000, and stops applying at
    /// 100,000. Once it has begun, those limits fall to 40,000 and 50,000.
    #[inline]
    pub fn unwritten_limits(&self, engine: &Engine, dirty_bytes_max: u64) -> UnwrittenLimits {
        let pages = dirty_bytes_max.min(self.covered_bytes(engine)) / PAGE_BYTES;
        // The first margin lets the checkpoint entry of a leader with the same bound arrive in time. If none
        // has come, the interval will be much longer, and its log needs the memory.
        let has_begun = 0 < engine.store().written_pages();
        let write_early = if has_begun { pages / 2 } else { pages + pages / 8 };
        UnwrittenLimits { write_early, stop_applying: write_early + pages.div_ceil(8) }
    }
}

/// Whether an interval that ended with `pages` pages had clearly more than the usual number.
pub(crate) fn was_long(engine: &Engine, pages: u64) -> bool {
    let usual = engine.usual_interval_pages();
    usual + usual / 8 <= pages
}
