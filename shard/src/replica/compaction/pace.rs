//! Spreads the steps of a compaction over time, so that they take a small and even part of the core and of
//! each checkpoint.
//!
//! A step spends *credit*. Time earns a little of it. The rest comes from what clients write, at a rate that
//! removes old versions faster than new ones arrive. For example, time alone earns 50 steps a second. Clients
//! that write 400 pages of history a second earn another 50.
//!
//! Invariant: credit from writes is not lost while a step waits for a checkpoint, a page or a commit.
//!
//! Source: docs/design/storage.md.

use engine::engine::CompactMark;
use engine::page::open_runs::Stream;

use crate::effect::Effects;
use crate::replica::state::context::Context;

/// The credit of one step, and the time that earns it.
const STEP_US: u64 = 20_000;
/// A compaction begins with the credit of this many steps, so a small one never waits. Time alone fills the
/// credit only up to the same amount, which also bounds `Account::fresh_us`.
const BURST_STEPS: u64 = 4;
/// This many new pages of history earn a step, which removes 32 pages. At a steady rate of writes, the
/// removal thus takes a quarter of the time until the next compaction.
const HISTORY_PAGES_PER_STEP: u64 = 8;
/// This many new pages of packed values earn a step of a sweep, which frees 128 pages or more if it is lazy.
/// The sweep thus takes at most five eighths of the time until the next compaction.
const VALUES_PAGES_PER_STEP: u64 = 80;
/// A compaction is *behind* if it has the credit of this many steps left, or if the next one has begun. It
/// then no longer waits for a checkpoint.
const BEHIND_STEPS: u64 = 64;
/// Each compaction that begins before the last one has ended doubles the pace, up to this many times. For
/// example, after two such compactions, time alone earns 200 steps a second instead of 50. Eager sweeps and
/// large deletions need that, because they take more steps than the writes earn.
const DOUBLINGS_MAX: u32 = 10;
/// A store whose keys have not changed for this long is idle, and its steps need no credit.
const IDLE_US: u64 = 100_000;

/// What the pace depends on, besides the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pressure {
    /// This member waits for the compaction to end.
    pub is_awaited: bool,
    /// Clients need the rest of the open interval, because the last checkpoint is still being written.
    pub is_interval_short: bool,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The store's revision, and when it was first seen.
    revision: i64,
    written_us: u64,
    /// Present while this member leads a compaction.
    account: Option<Account>,
}

#[derive(Debug)]
struct Account {
    term: u64,
    compact_revision: i64,
    doublings: u32,
    credit_us: u64,
    /// The part of the credit that writes have earned lately. It may be spent on a step while earlier steps
    /// are still in the log.
    fresh_us: u64,
    /// Credit has been given up to this reading.
    counted: Reading,
}

/// The counters that earn credit.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time_us: u64,
    history_pages: u64,
    values_pages: u64,
}

impl Reading {
    fn take(cx: &Context) -> Reading {
        let store = cx.engine.store();
        Reading {
            time_us: cx.step.now_us(),
            history_pages: store.allocated_pages(Stream::History),
            values_pages: store.allocated_pages(Stream::Values),
        }
    }
}

impl Pace {
    /// Call this in each step of the leader, with the mark of the step that is due, if there is one.
    #[inline]
    pub fn observe(&mut self, cx: &Context, mark: Option<CompactMark>) {
        if self.revision != cx.engine.revision() {
            (self.revision, self.written_us) = (cx.engine.revision(), cx.step.now_us());
        }
        match mark {
            Some(mark) => self.earn(cx, mark),
            None => self.account = None,
        }
    }

    #[inline(never)]
    fn earn(&mut self, cx: &Context, mark: CompactMark) {
        let now = Reading::take(cx);
        let compact_revision = cx.engine.compact_revision();
        self.account.take_if(|account| account.term != cx.term());
        let account = self.account.get_or_insert(Account {
            term: cx.term(),
            compact_revision,
            doublings: 0,
            credit_us: BURST_STEPS * STEP_US,
            fresh_us: 0,
            counted: now,
        });
        if std::mem::replace(&mut account.compact_revision, compact_revision) != compact_revision {
            account.doublings = DOUBLINGS_MAX.min(account.doublings + 1);
        }
        let then = std::mem::replace(&mut account.counted, now);
        let (pages, pages_per_step) = match mark.is_sweep() {
            true => (now.values_pages - then.values_pages, VALUES_PAGES_PER_STEP),
            false => (now.history_pages - then.history_pages, HISTORY_PAGES_PER_STEP),
        };
        let of_writes = (pages * STEP_US / pages_per_step) << account.doublings;
        let of_time = (now.time_us - then.time_us) << account.doublings;
        account.credit_us += of_time.min((BURST_STEPS * STEP_US).saturating_sub(account.credit_us));
        account.credit_us += of_writes;
        account.fresh_us = (account.fresh_us + of_writes).min(BURST_STEPS * STEP_US);
    }

    /// Whether a step may be proposed now. If only time is lacking, the replica is woken then.
    pub fn allows_step(&self, cx: &Context, pressure: Pressure, fx: &mut Effects) -> bool {
        let is_hurried = pressure.is_awaited || cx.engine.is_compaction_hurried();
        let Some(account) = self.account.as_ref().filter(|_| !is_hurried) else { return true };
        let is_behind = 0 < account.doublings || BEHIND_STEPS * STEP_US <= account.credit_us;
        if pressure.is_interval_short && !is_behind {
            return false;
        }
        let lacking_us = STEP_US.saturating_sub(account.credit_us).div_ceil(1 << account.doublings);
        let due_us = (cx.step.now_us() + lacking_us).min(self.written_us + IDLE_US);
        if cx.step.now_us() < due_us {
            fx.wake_at(due_us);
        }
        due_us <= cx.step.now_us()
    }

    /// Whether the writes have earned a step that need not wait for the earlier ones to be applied.
    pub fn has_fresh_credit(&self) -> bool {
        self.account.as_ref().is_some_and(|account| STEP_US <= account.fresh_us)
    }

    pub fn on_proposed(&mut self) {
        if let Some(Account { credit_us, fresh_us, .. }) = &mut self.account {
            (*credit_us, *fresh_us) =
                (credit_us.saturating_sub(STEP_US), fresh_us.saturating_sub(STEP_US));
        }
    }

    /// A pin holds the removal back. This discards the credit, which would otherwise pile up and be spent in
    /// one burst when the pin ends.
    pub fn on_pinned(&mut self) {
        self.account = None;
    }
}
