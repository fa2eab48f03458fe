//! Bounds what a *long interval* takes on this member: the unwritten pages must fit in its memory
//! budget, and the space reserve must cover them.
//!
//! A leader ends the interval at its own bound. A member with a lower one, or that replays or catches up,
//! writes pages early instead.
//!
//! Invariant: the reserve is extended only while intervals are long, or about to be.
//!
//! Source: docs/design/storage.md.

use api::ClusterVersion;
use engine::engine::Engine;
use engine::limits::LONG_INTERVAL_PAGES_FACTOR;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::effect::{Effect, Effects};
use crate::replica::context::Context;

const PAGE_BYTES: u64 = PAGE_SIZE_BYTES as u64;
/// A long interval saves too little to be worth its memory if the usual pages take longer than this to
/// change. At that rate, writing them takes a tenth of a CPU.
const USUAL_PAGES_US_MAX: u64 = 4_000_000;
/// The reserve covers the open interval and the one that is being written.
const COVERED_INTERVALS: u64 = 2;

/// The replica's extension of the space reserve.
#[derive(Debug, Default)]
pub(crate) struct Extension {
    size_bytes: u64,
    /// The size that was requested and not reported yet.
    requested_bytes: Option<u64>,
    /// The interval in which the disk last had too little space.
    refused_interval: u64,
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
            self.refused_interval = interval;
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

/// Whether an interval that began at `began_us` has changed pages quickly enough to be long.
pub(super) fn is_quick(cx: &Context, began_us: u64) -> bool {
    let age_us = cx.step.now_us() - began_us;
    age_us * cx.engine.usual_interval_pages()
        <= USUAL_PAGES_US_MAX * cx.engine.store().dirty_pages()
}

/// Doubles what the reserve covers, shortly before the interval needs it.
#[inline]
pub(super) fn extend_reserve(cx: &mut Context, began_us: u64, fx: &mut Effects) {
    let (engine, covered_bytes) = (&cx.engine, cx.extension.covered_bytes(&cx.engine));
    if engine.store().dirty_pages() * PAGE_BYTES < covered_bytes / 4 * 3 {
        return;
    }
    let usual_bytes = engine.usual_interval_pages() * PAGE_BYTES;
    let most_bytes = cx.share.load_max.dirty_bytes.min(usual_bytes * LONG_INTERVAL_PAGES_FACTOR);
    // A limit that keyspaces share moves a little all the time.
    if covered_bytes + covered_bytes / 8 <= most_bytes
        && cx.extension.refused_interval != engine.store().interval()
        && engine.interval_tends_to_be_long()
        && is_quick(cx, began_us)
    {
        let wanted_bytes = most_bytes.min(2 * covered_bytes);
        cx.extension.request(COVERED_INTERVALS * (wanted_bytes - usual_bytes), fx);
    }
}

/// Whether an interval that ended with `pages` pages had clearly more than the usual ones.
pub(super) fn is_long(engine: &Engine, pages: u64) -> bool {
    let usual = engine.usual_interval_pages();
    ClusterVersion::V9 <= engine.cluster_version() && usual + usual / 8 <= pages
}

/// Gives the extension back after a checkpoint of `pages` pages, if neither it nor the next needed one.
pub(super) fn shrink_reserve(cx: &mut Context, pages: u64, fx: &mut Effects) {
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
pub(super) fn unwritten_limits(cx: &Context) -> (u64, u64) {
    let bytes = cx.share.load_max.dirty_bytes.min(cx.extension.covered_bytes(&cx.engine));
    let pages = bytes / PAGE_BYTES;
    // The margin lets a leader's checkpoint entry arrive first. If none comes, the log needs the memory.
    let early = if cx.engine.store().written_pages() == 0 { pages + pages / 8 } else { pages / 2 };
    (early, early + pages.div_ceil(8))
}
