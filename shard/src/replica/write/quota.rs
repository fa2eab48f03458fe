//! Enforces the storage quota, and raises the NOSPACE alarm when the quota or the disk is full.
//!
//! The quota counts pages in use rather than the size of the file. Freed pages are reused, so no
//! defragmentation is needed to get back under the quota.
//!
//! The error for a refused write is held back until the attempt to raise the alarm has ended. A
//! client that then lists the alarms normally sees NOSPACE.

use api::AlarmType;
use engine::engine::Engine;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap};

use super::propose::Proposals;
use crate::call::{Origin, Unavailable};
use crate::config::Config;
use crate::effect::Effects;
use crate::limits::QUOTA_DEFAULT_BYTES;
use crate::replica::context::Context;

/// The most refusals that wait for the alarm. Further ones are sent at once.
const REFUSED_MAX: usize = 4096;
/// Space is short when the quota leaves less than this many of the largest requests.
const MARGIN_REQUESTS_MIN: u64 = 4;

#[derive(Debug, Default)]
pub(crate) struct Quota {
    /// The disk is full except for the space reserve.
    is_disk_full: bool,
    /// A write was applied since the quota was last checked.
    has_grown: bool,
    /// The clients whose refusals wait for the alarm.
    refused: Vec<Origin>,
}

impl Quota {
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Whether even a small write would be refused, or would raise the alarm.
    pub fn is_full<M: PageMap>(&self, config: &Config, engine: &Engine<M>) -> bool {
        self.is_disk_full || is_exceeded(config, engine, PAGE_SIZE_BYTES as u64)
    }

    #[inline]
    pub fn on_applied(&mut self, takes_space: bool) {
        self.has_grown |= takes_space;
    }

    /// Entries that were replayed during the start raise no alarm.
    pub fn on_serving(&mut self) {
        self.has_grown = false;
    }

    #[cold]
    #[inline(never)]
    pub fn on_disk_space(&mut self, is_low: bool, fx: &mut Effects) {
        assert!(is_low != self.is_disk_full, "the driver reports changes only");
        self.is_disk_full = is_low;
        if is_low {
            let message = "the disk is full and the member is using its space reserve; free some \
                           space, then run `corestone ctl alarm disarm`";
            fx.warn(message, Vec::new());
        } else {
            fx.info("the disk has free space again; the space reserve is restored", Vec::new());
        }
    }

    /// Raises the alarm if the disk is full, while the reserve still allows it, or if writes that
    /// other members accepted have used up this member's quota. An alarm that is disarmed too early
    /// is raised again.
    pub fn raise_alarm_if_due<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        proposals: &mut Proposals,
    ) {
        let is_over_quota =
            std::mem::take(&mut self.has_grown) && is_exceeded(&cx.config, &cx.engine, 0);
        if (self.is_disk_full || is_over_quota) && !has_alarm(&cx.config, &cx.engine) {
            proposals.propose_alarm(cx, cx.config.member_id, AlarmType::NoSpace);
        }
    }

    /// Refuses a write that would exceed the quota.
    #[cold]
    #[inline(never)]
    pub fn refuse<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        proposals: &mut Proposals,
        origin: Origin,
    ) {
        if !has_alarm(&cx.config, &cx.engine) {
            proposals.propose_alarm(cx, cx.config.member_id, AlarmType::NoSpace);
            if proposals.is_alarm_pending() && self.refused.len() < REFUSED_MAX {
                return self.refused.push(origin);
            }
        }
        cx.fail(origin, Unavailable::NoSpace);
    }

    /// Sends the refusals that waited for the alarm, which is now up or lost.
    #[cold]
    #[inline(never)]
    pub fn fail_refused<M: PageMap>(&mut self, cx: &mut Context<M>) {
        for origin in std::mem::take(&mut self.refused) {
            cx.fail(origin, Unavailable::NoSpace);
        }
    }
}

/// The quota, or `None` if there is none.
#[inline]
pub(crate) fn quota_bytes(config: &Config) -> Option<u64> {
    match config.storage.quota_backend_bytes {
        0 => Some(QUOTA_DEFAULT_BYTES),
        quota => u64::try_from(quota).ok(),
    }
}

/// Whether a write of `cost_bytes` would reach the quota.
pub(crate) fn is_exceeded<M: PageMap>(
    config: &Config,
    engine: &Engine<M>,
    cost_bytes: u64,
) -> bool {
    let in_use = engine.in_use_size_bytes();
    quota_bytes(config).is_some_and(|quota| quota <= in_use.saturating_add(cost_bytes))
}

/// Whether NOSPACE is raised, or so near that compacted versions must go at once. The margin is a
/// tenth of the quota, or a few of the largest requests if that is more, but at most half.
pub(crate) fn is_space_short<M: PageMap>(config: &Config, engine: &Engine<M>) -> bool {
    let requests_bytes = MARGIN_REQUESTS_MIN * config.clients.max_request_bytes as u64;
    let is_near =
        |quota: u64| is_exceeded(config, engine, requests_bytes.clamp(quota / 10, quota / 2));
    quota_bytes(config).is_some_and(is_near) || has_any_alarm(engine)
}

/// Whether any member has raised NOSPACE.
pub(crate) fn has_any_alarm<M: PageMap>(engine: &Engine<M>) -> bool {
    engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::NoSpace)
}

fn has_alarm<M: PageMap>(config: &Config, engine: &Engine<M>) -> bool {
    engine.alarms().contains(&(config.member_id, AlarmType::NoSpace))
}
