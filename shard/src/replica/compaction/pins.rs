//! Tracks the revisions that exports are reading, on this member and on the others. Such a revision is
//! *pinned*: the leader withholds the steps that would remove it after a compaction. For example, a backup
//! of revision 104 can go on reading after a compaction to 107.
//!
//! A streamed range pins its revision as an export does, within tighter bounds. While the capacity is short
//! and automatic compaction is on, watches that are behind pin the oldest revision that they need, so that
//! an early compaction (`compaction/early.rs`) spares it if it can.
//!
//! Each member announces its oldest pin to all others, so a new leader knows the pins already.
//!
//! Invariants:
//! - A pin affects only when the leader proposes a step, never how an entry is applied.
//! - An export is correct without its pin, because the store refuses to read a removed revision.
//! - An export's pin ends within bounds of time and bytes, and a watch's when a compaction passes its revision.
//! - No pin holds back a step while a member is short of space.
//!
//! Source: docs/design/storage.md.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use engine::engine::Engine;
use net::peer::{PeerMessage, PinNotice};

use crate::call::PinLoss;
use crate::peers::GroupPeers;
use crate::replica::state::context::Context;

/// The longest life of a pin.
const AGE_US_MAX: u64 = 6 * 3_600_000_000;
/// A pin does not count while its export has not advanced for this long.
const STALL_US_MAX: u64 = 600_000_000;
/// The life of a streamed range's pin. It is short, because any reader can get one.
const STREAM_AGE_US_MAX: u64 = 600_000_000;
/// A streamed range gets no pin while there are this many. Every step reviews them all.
const STREAM_PINS_MAX: usize = 64;
/// A pin stops counting once the store has doubled or grown by this much, whichever is more. For example, a
/// pin that began at 100 MiB counts up to 1,124 MiB, and one that began at 3 GiB up to 6 GiB.
const GROWTH_BYTES_MIN: u64 = 1 << 30;
/// How often a member repeats its notice.
const REPEAT_US: u64 = 1_000_000;
/// A notice that is not repeated is forgotten after this long.
const NOTICE_US_MAX: u64 = 30_000_000;

/// An export's hold on its revision, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Pin(Arc<()>);

/// The pin of an export on this member.
#[derive(Debug)]
struct OwnPin {
    holder: Weak<()>,
    revision: i64,
    started_us: u64,
    advanced_us: u64,
    /// When the pin is forgotten, even if it is still held.
    until_us: u64,
    /// The store's size when the export began.
    size_bytes: u64,
    /// The last reason why the pin did not count, while its revision was intact.
    loss: PinLoss,
}

/// The pins of one Raft group, as this member knows them.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    /// At most one per backup or streamed range in progress.
    own: Vec<OwnPin>,
    /// The last notice of each other member, and when it is forgotten.
    notices: BTreeMap<u64, (PinNotice, u64)>,
    announced: PinNotice,
    /// When the notice is repeated and the bounds of time are checked.
    next_us: u64,
    oldest: Option<i64>,
    /// The oldest pinned revision. Unlike `oldest`, it stays set while a member's lack of space suspends
    /// the pins.
    needed: Option<i64>,
    /// The oldest revision that this member's watches need, while that counts as a pin.
    watched: Option<i64>,
}

impl OwnPin {
    fn is_of(&self, pin: &Pin) -> bool {
        self.holder.as_ptr() == Arc::as_ptr(&pin.0)
    }

    /// The bound that the pin exceeds, if any.
    fn excess(&self, now_us: u64, size_bytes: u64) -> Option<PinLoss> {
        if self.advanced_us + STALL_US_MAX <= now_us {
            Some(PinLoss::Stalled)
        } else if self.started_us + AGE_US_MAX <= now_us {
            Some(PinLoss::TooOld)
        } else {
            let size_bytes_max = self.size_bytes + self.size_bytes.max(GROWTH_BYTES_MIN);
            (size_bytes_max < size_bytes).then_some(PinLoss::StoreGrew)
        }
    }
}

impl Pins {
    /// Whether an export on this member reads a revision before this one, even if its pin no longer counts.
    pub fn has_own_before(&self, revision: i64) -> bool {
        self.own.iter().any(|pin| pin.revision < revision && 0 < pin.holder.strong_count())
    }

    /// Pins the newest revision of a store of this size.
    pub fn add(&mut self, revision: i64, size_bytes: u64, now_us: u64) -> Pin {
        let pin = Pin(Arc::default());
        self.own.push(OwnPin {
            holder: Arc::downgrade(&pin.0),
            revision,
            started_us: now_us,
            advanced_us: now_us,
            until_us: u64::MAX,
            size_bytes,
            loss: PinLoss::UnknownToLeader,
        });
        pin
    }

    /// Pins the revision of a streamed range, unless there are too many pins.
    pub fn add_for_stream(&mut self, revision: i64, size_bytes: u64, now_us: u64) -> Option<Pin> {
        (self.own.len() < STREAM_PINS_MAX).then(|| {
            let pin = self.add(revision, size_bytes, now_us);
            self.own.last_mut().expect("just added").until_us = now_us + STREAM_AGE_US_MAX;
            pin
        })
    }

    /// The export that holds `pin` has done some work.
    pub fn on_advanced(&mut self, pin: &Pin, now_us: u64) {
        let own = self.own.iter_mut().find(|own| own.is_of(pin));
        own.expect("a pin is listed until it is dropped").advanced_us = now_us;
    }

    /// Why the revision of `pin` was removed.
    pub fn loss_of(&self, pin: &Pin) -> PinLoss {
        let own = self.own.iter().find(|own| own.is_of(pin));
        own.expect("a pin is listed until it is dropped").loss
    }

    /// The oldest revision that the removal must spare.
    pub fn oldest(&self) -> Option<i64> {
        self.oldest
    }

    /// The oldest revision that a pin needs, also if the pins are suspended.
    pub fn needed(&self) -> Option<i64> {
        self.needed
    }

    pub fn set_watched(&mut self, revision: Option<i64>) {
        self.watched = revision;
    }

    /// A member has connected and may have missed the last notice, so the notice is repeated at once.
    pub fn on_connected(&mut self) {
        self.next_us = 0;
    }

    pub fn on_notice(&mut self, member: u64, notice: PinNotice, now_us: u64) {
        self.notices.insert(member, (notice, now_us + NOTICE_US_MAX));
        // Record now why this member's exports may lose their revisions. The other member may have space
        // again by the time that this one applies the steps which remove them.
        if notice == PinNotice::NeedsSpace {
            let unexplained = self.own.iter_mut().filter(|it| it.loss == PinLoss::UnknownToLeader);
            unexplained.for_each(|own| own.loss = PinLoss::NoSpace);
        }
    }

    #[inline]
    fn is_idle(&self) -> bool {
        self.own.is_empty() && self.notices.is_empty() && self.watched.or(self.needed).is_none()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.is_idle()).then_some(self.next_us)
    }

    /// Decides which pins count, and announces this member's.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>) {
        if !self.is_idle() {
            self.review(cx, peers);
        }
    }

    #[cold]
    #[inline(never)]
    fn review(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>) {
        self.own.retain(|own| 0 < own.holder.strong_count() && cx.step.now_us() < own.until_us);
        self.notices
            .retain(|_, (it, until_us)| *it != PinNotice::Released && cx.step.now_us() < *until_us);
        let is_short = cx.capacity.is_scarce(&cx.engine);
        let own = self.oldest_own(&cx.engine, cx.step.now_us(), is_short);
        // A watch that needs a revision before the compact revision pins nothing, because it is about to
        // end.
        let watched = self.watched.filter(|revision| cx.engine.compact_revision() <= *revision);
        let own = own.into_iter().chain(watched).min();
        let notices = || self.notices.values().map(|(notice, _)| *notice);
        let others = notices().filter_map(|notice| match notice {
            PinNotice::Revision(revision) if !cx.engine.is_removed(revision) => Some(revision),
            _ => None,
        });
        let wanted = others.chain(own).min();
        self.needed = wanted;
        let is_any_short = is_short || notices().any(|notice| notice == PinNotice::NeedsSpace);
        let oldest = wanted.filter(|_| !is_any_short);
        cx.step.run_again_if(oldest != std::mem::replace(&mut self.oldest, oldest));

        let notice = match own {
            _ if is_short && wanted.is_some() => PinNotice::NeedsSpace,
            Some(revision) => PinNotice::Revision(revision),
            None => PinNotice::Released,
        };
        let is_due = self.next_us <= cx.step.now_us();
        if is_due {
            self.next_us = cx.step.now_us() + REPEAT_US;
        }
        if notice != self.announced || (is_due && notice != PinNotice::Released) {
            self.announced = notice;
            for member in cx.members.connected() {
                // A lost notice is repeated, and a pin whose release is lost expires.
                let _ = peers.send(member, &PeerMessage::Pin(notice));
            }
        }
    }

    /// The oldest of this member's pins that are within their bounds.
    fn oldest_own(&mut self, engine: &Engine, now_us: u64, is_short: bool) -> Option<i64> {
        let intact = self.own.iter_mut().filter(|own| !engine.is_removed(own.revision));
        let within_bounds = intact.filter_map(|own| {
            let excess = own.excess(now_us, engine.in_use_size_bytes());
            own.loss = excess.or(is_short.then_some(PinLoss::NoSpace)).unwrap_or(own.loss);
            excess.is_none().then_some(own.revision)
        });
        within_bounds.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_that_advances_still_ends_by_age_or_growth() {
        for (size_bytes, size_bytes_max) in [(1 << 20, 1_025 << 20), (3 << 30, 6 << 30)] {
            let mut pins = Pins::default();
            let pin = pins.add(5, size_bytes, 0);
            let last_us = AGE_US_MAX - 1;
            assert_eq!(pins.own[0].excess(last_us, 0), Some(PinLoss::Stalled));
            pins.on_advanced(&pin, last_us);
            assert_eq!(pins.own[0].excess(last_us, size_bytes_max), None);
            assert_eq!(pins.own[0].excess(last_us, size_bytes_max + 1), Some(PinLoss::StoreGrew));
            assert_eq!(pins.own[0].excess(AGE_US_MAX, 0), Some(PinLoss::TooOld));
        }
    }
}
