//! Bounds what a *long interval* takes on this member: the unwritten pages must fit in its memory
//! budget, and the space reserve must cover them.
//!
//! A leader ends the interval at its own bound. A member with a lower one, or that replays or catches up,
//! writes pages early instead.
//!
//! Invariant: the reserve is extended only while intervals are long, or about to be.
//!
//! Source: docs/design/storage.md.

use api::Feature;
use engine::engine::Engine;
use engine::limits::LONG_INTERVAL_PAGES_FACTOR;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::effect::{Effect, Effects};
use crate::replica::state::context::Context;

const PAGE_BYTES: u64 = PAGE_SIZE_BYTES as u64;
/// A long interval saves too little to be worth its memory if writing its pages takes less than this part
/// of the time, both on the CPU and on the disk.
const WRITING_SHARE: u64 = 10;
/// The CPU time of writing the pages of a usual interval.
const USUAL_PAGES_CPU_US: u64 = 400_000;
/// The reserve covers the open interval and the one that is being written.
const COVERED_INTERVALS: u64 = 2;

/// The replica's extension of the space reserve.
#[derive(Debug, Default)]
pub(crate) struct Extension {
    size_bytes: u64,
    /// The size that was requested and not reported yet.
    requested_bytes: Option<u64>,
    /// The interval in which the disk last had too little space.
    refused_interval: Option<u64>,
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

    fn request(&mut self, size_bytes: u64, fx: &mut Effects) {
        if self.requested_bytes.is_none() && size_bytes != self.size_bytes {
            self.requested_bytes = Some(size_bytes);
            fx.push(Effect::ExtendReserve { size_bytes });
        }
    }
}

/// For how long a checkpoint now would wait for the disk.
#[inline]
pub(crate) fn writing_us(cx: &Context) -> u64 {
    cx.disk.pages.request_us() * cx.engine.store().dirty_pages()
}

/// Whether a checkpoint now would take a notable part of the disk's time since `began_us`.
pub(crate) fn strains_disk(cx: &Context, began_us: u64) -> bool {
    cx.step.now_us() - began_us < WRITING_SHARE * writing_us(cx)
}

/// Whether an interval that began at `began_us` changes pages too slowly to be long.
pub(crate) fn is_light(cx: &Context, began_us: u64) -> bool {
    let age_us = cx.step.now_us() - began_us;
    WRITING_SHARE * USUAL_PAGES_CPU_US * cx.engine.store().dirty_pages()
        < age_us * cx.engine.usual_interval_pages()
        && !strains_disk(cx, began_us)
        && !cx.disk.has_slow_peer()
}

/// What the reserve will probably cover of the interval by its end.
pub(crate) fn expected_cover_bytes(cx: &Context, began_us: u64) -> u64 {
    let was_refused =
        cx.extension.refused_interval.map(|it| it + 1) == Some(cx.engine.store().interval());
    let coverable = coverable_bytes(cx, began_us).filter(|_| !was_refused);
    coverable.unwrap_or(cx.extension.covered_bytes(&cx.engine))
}

/// What the reserve may yet cover of the interval, if that is notably more than it does.
fn coverable_bytes(cx: &Context, began_us: u64) -> Option<u64> {
    let (engine, covered_bytes) = (&cx.engine, cx.extension.covered_bytes(&cx.engine));
    let long_bytes = engine.usual_interval_pages() * PAGE_BYTES * LONG_INTERVAL_PAGES_FACTOR;
    let most_bytes = cx.share.load_max.dirty_bytes.min(long_bytes);
    // A limit that keyspaces share moves a little all the time.
    let may_extend = covered_bytes + covered_bytes / 8 <= most_bytes
        && cx.extension.refused_interval != Some(engine.store().interval())
        && engine.interval_tends_to_be_long()
        && !is_light(cx, began_us);
    may_extend.then_some(most_bytes)
}

/// Doubles what the reserve covers, shortly before the interval needs it.
#[inline]
pub(crate) fn extend_reserve(cx: &mut Context, began_us: u64, fx: &mut Effects) {
    let covered_bytes = cx.extension.covered_bytes(&cx.engine);
    if covered_bytes / 4 * 3 <= cx.engine.store().dirty_pages() * PAGE_BYTES
        && let Some(most_bytes) = coverable_bytes(cx, began_us)
    {
        let usual_bytes = cx.engine.usual_interval_pages() * PAGE_BYTES;
        let wanted_bytes = most_bytes.min(2 * covered_bytes);
        cx.extension.request(COVERED_INTERVALS * (wanted_bytes - usual_bytes), fx);
    }
}

/// Whether an interval that ended with `pages` pages had clearly more than the usual ones.
pub(crate) fn is_long(engine: &Engine, pages: u64) -> bool {
    let usual = engine.usual_interval_pages();
    engine.cluster_version().has(Feature::LongIntervals) && usual + usual / 8 <= pages
}

/// Gives the extension back after a checkpoint of `pages` pages, if neither it nor the next needed one.
pub(crate) fn shrink_reserve(cx: &mut Context, pages: u64, fx: &mut Effects) {
    let (engine, usual) = (&cx.engine, cx.engine.usual_interval_pages());
    let is_next_long =
        engine.interval_tends_to_be_long() && usual / 2 < engine.store().dirty_pages();
    if !is_long(engine, pages) && !is_next_long && !engine.interval_is_long() {
        cx.extension.request(0, fx);
    }
}

/// In a long interval, the unwritten pages from which they are written early, and from which applying
/// waits for that.
#[inline]
pub(crate) fn unwritten_limits(cx: &Context) -> (u64, u64) {
    let bytes = cx.share.load_max.dirty_bytes.min(cx.extension.covered_bytes(&cx.engine));
    let pages = bytes / PAGE_BYTES;
    // The margin lets a leader's checkpoint entry arrive first. If none comes, the log needs the memory.
    let early = if cx.engine.store().written_pages() == 0 { pages + pages / 8 } else { pages / 2 };
    (early, early + pages.div_ceil(8))
}
