//! Raises the NOSPACE alarm when the quota or the disk is full, and decides what a full store still accepts.
//!
//! The quota counts pages in use rather than the size of the file. Freed pages are reused, so no
//! defragmentation is needed to get back under the quota.
//!
//! The error for a refused write is held back until the attempt to raise the alarm has ended. A
//! client that then lists the alarms normally sees NOSPACE.

use api::AlarmType;
use engine::engine::Engine;
use serde_json::json;

use super::propose::Proposals;
use crate::call::{Origin, Unavailable};
use crate::config::Config;
use crate::effect::Effects;
use crate::fill_level::FillLevel;
use crate::limits::FULL_STORE_ACCOUNTS_BYTES;
use crate::replica::disk::ladder::{has_any_alarm, have_deletions_used_reserve};
use crate::replica::state::context::Context;

/// The most refusals that wait for the alarm. Further ones are sent at once.
const REFUSED_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Quota {
    /// The store's smallest size since the disk became full.
    least_bytes: Option<u64>,
    /// Whether deletions waited for a compaction at the last review.
    were_deletions_refused: bool,
    /// A write was applied since the quota was last checked.
    has_grown: bool,
    /// While the store is over its quota and space is being freed: a deadline, and the size that it must fall below by then.
    shrinking: Option<(u64, u64)>,
    /// The clients whose refusals wait for the alarm.
    refused: Vec<Origin>,
    /// The additions to users and roles that were accepted since the store became full.
    accounts_bytes: usize,
    level: FillLevel,
}

impl Quota {
    /// Whether an addition to the users and roles finds no space, and fits the allowance for that case. If so,
    /// it is counted.
    pub fn spend_allowance(&mut self, cx: &Context, size_bytes: usize) -> bool {
        let is_allowed = self.lacks_space(cx, size_bytes)
            && self.accounts_bytes + size_bytes <= FULL_STORE_ACCOUNTS_BYTES;
        self.accounts_bytes += if is_allowed { size_bytes } else { 0 };
        is_allowed
    }

    fn lacks_space(&self, cx: &Context, size_bytes: usize) -> bool {
        cx.capacity.is_disk_full
            || has_any_alarm(&cx.engine)
            || cx.capacity.exceeds_quota(&cx.engine, size_bytes as u64)
    }

    /// Whether a deletion must wait for a compaction, because the disk is full.
    #[inline]
    pub fn refuses_deletions(&mut self, cx: &Context) -> bool {
        if !cx.capacity.is_disk_full || cx.config.storage.space_reserve_bytes == 0 {
            return false;
        }
        let in_use_bytes = cx.engine.in_use_size_bytes();
        let least_bytes = self.least_bytes.map_or(in_use_bytes, |least| least.min(in_use_bytes));
        self.least_bytes = Some(least_bytes);
        // Every compaction admits one more deletion, whatever it frees.
        have_deletions_used_reserve(cx.reserve_bytes(), in_use_bytes - least_bytes)
            && cx.engine.compact_revision() < cx.engine.revision()
    }

    /// Renews the allowance, and warns if the store is filling up. Call it several times per second.
    pub fn review(&mut self, cx: &Context, fx: &mut Effects) {
        let are_refused = self.refuses_deletions(cx);
        if !std::mem::replace(&mut self.were_deletions_refused, are_refused) && are_refused {
            let message = "deletions have taken their part of the space reserve \
                           (--space-reserve-bytes), so further ones are refused; run \
                           `corestone ctl compaction` at the current revision";
            fx.warn(message, vec![("current-revision", json!(cx.engine.revision()))]);
        }
        if !self.lacks_space(cx, FULL_STORE_ACCOUNTS_BYTES) {
            self.accounts_bytes = 0;
        }
        if let Some(quota) = cx.config.storage.quota_bytes()
            && let Some(percent) = self.level.observe(cx.engine.in_use_size_bytes(), quota)
        {
            warn_of_level(&cx.engine, percent, quota, fx);
        }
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
    pub fn on_disk_space(&mut self, cx: &mut Context, is_low: bool, fx: &mut Effects) {
        cx.capacity.set_disk_full(is_low);
        self.least_bytes = None;
        if is_low {
            let message = "the disk is full and the member is using its space reserve \
                           (--space-reserve-bytes); free some space";
            fx.warn(message, Vec::new());
        } else {
            fx.info("the disk has free space again; the space reserve is restored", Vec::new());
        }
    }

    /// Raises the alarm if the disk is full, while the reserve still allows it, or if writes that
    /// other members accepted have used up this member's quota. An alarm that is disarmed too early
    /// is raised again.
    pub fn raise_alarm_if_due(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        let is_over_quota = self.has_grown && self.stays_over_quota(cx);
        if (cx.capacity.is_disk_full || is_over_quota) && !has_alarm(&cx.config, &cx.engine) {
            proposals.propose_alarm(cx, cx.config.member_id, AlarmType::NoSpace);
        }
    }

    /// Whether the store is over its quota, and either nothing can be freed or it has not shrunk for a request timeout.
    /// Several members' writes can take it a little beyond together, which is no reason for the alarm by itself.
    #[inline]
    fn stays_over_quota(&mut self, cx: &Context) -> bool {
        let (is_over, size_bytes) =
            (cx.capacity.exceeds_quota(&cx.engine, 0), cx.engine.in_use_size_bytes());
        self.has_grown = is_over && cx.capacity.is_freeing() && {
            self.shrinking.take_if(|(_, earlier_bytes)| size_bytes < *earlier_bytes);
            let (until_us, _) =
                self.shrinking.get_or_insert((cx.request_deadline_us(), size_bytes));
            cx.step.now_us() < *until_us
        };
        self.shrinking = self.shrinking.filter(|_| self.has_grown);
        is_over && !self.has_grown
    }

    /// Refuses a write that would exceed the quota.
    #[cold]
    #[inline(never)]
    pub fn refuse(&mut self, cx: &mut Context, proposals: &mut Proposals, origin: Origin) {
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
    pub fn fail_refused(&mut self, cx: &mut Context) {
        for origin in std::mem::take(&mut self.refused) {
            cx.fail(origin, Unavailable::NoSpace);
        }
    }
}

#[cold]
fn warn_of_level(engine: &Engine, percent: u64, quota: u64, fx: &mut Effects) {
    let (keys, events, records) =
        (engine.keys_count(), engine.history_count(), engine.records_count());
    // Each live key can account for one event, and for one record that attaches it to a lease.
    let (old_versions, other_records) = (events.saturating_sub(keys), records.saturating_sub(keys));
    let advice = if keys.max(other_records) < old_versions {
        "most of its entries are old versions, which `corestone ctl compaction` frees"
    } else if keys < other_records {
        "most of its entries are leases, users or roles; `corestone ctl lease revoke`, `user delete` \
         and `role delete` free them"
    } else {
        "most of its entries are live keys; `corestone ctl usage` shows the largest prefixes, and \
         `corestone ctl del` and then `compaction` free them"
    };
    let fields = vec![
        ("current-db-size-in-use-bytes", json!(engine.in_use_size_bytes())),
        ("quota-size-bytes", json!(quota)),
        ("live-keys", json!(keys)),
        ("history-events", json!(events)),
        ("other-records", json!(records)),
        ("current-revision", json!(engine.revision())),
    ];
    fx.warn(&format!("the store has reached {percent} % of its quota; {advice}"), fields);
}

fn has_alarm(config: &Config, engine: &Engine) -> bool {
    engine.alarms().contains(&(config.member_id, AlarmType::NoSpace))
}
