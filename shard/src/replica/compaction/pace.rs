//! Spreads the steps of a compaction over time, so that they take a small and even part of the core and of
//! each checkpoint.
//!
//! A step spends *credit*. Time earns a little of it. The rest comes from what clients write, at a rate that
//! removes old versions faster than new ones arrive.
//!
//! Invariant: credit from writes is not lost while a step waits for a checkpoint, a page or a commit.
//!
//! Source: docs/design/storage.md.

use engine::engine::{CompactMark, Engine};
use engine::page::open_runs::Stream;

use crate::effect::Effects;
use crate::replica::context::Context;

/// The credit of one step, and the time that earns it.
const STEP_US: u64 = 20_000;
/// A compaction begins with the credit of this many steps, so a small one never waits. Neither time nor
/// slow commits save up for more.
const BURST_STEPS: u64 = 4;
/// These new pages of history earn a step that removes 32, so that part takes a quarter of the period.
const HISTORY_PAGES_PER_STEP: u64 = 8;
/// These new pages of packed values earn a step of a sweep, which frees 128 or more if the sweep is lazy.
const VALUES_PAGES_PER_STEP: u64 = 80;
/// With the credit of this many steps unspent, compaction is behind, and no longer yields to a checkpoint.
const BEHIND_STEPS: u64 = 64;
/// So it is once a compaction finds the one before it unfinished. Each such compaction doubles the pace, up to
/// this many times.
const DOUBLINGS_MAX: u32 = 10;
/// A store whose keys have not changed for this long is idle.
const IDLE_US: u64 = 100_000;

/// What the pace depends on, besides the store.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Pressure {
    /// This member waits for the compaction to end.
    pub is_awaited: bool,
    /// Clients need the rest of the open interval, because the last checkpoint is still being written.
    pub is_interval_short: bool,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The store's revision, and when it was first seen.
    written: (i64, u64),
    /// Present while this member leads a compaction.
    account: Option<Account>,
}

#[derive(Debug)]
struct Account {
    term: u64,
    compact_revision: i64,
    doublings: u32,
    credit_us: u64,
    /// The credit that writes have lately earned, which may be spent before the last step is applied.
    fresh_us: u64,
    /// The time and the [`written_pages`] up to which credit was given.
    counted: (u64, [u64; 2]),
}

/// The pages that clients have added to the history and to the packed values.
fn written_pages(engine: &Engine) -> [u64; 2] {
    [Stream::History, Stream::Values].map(|stream| engine.store().allocated_pages(stream))
}

impl Pace {
    /// Call this in each step of the leader, with the mark of the step that is due, if there is one.
    #[inline]
    pub fn observe(&mut self, cx: &Context, mark: Option<CompactMark>) {
        if self.written.0 != cx.engine.revision() {
            self.written = (cx.engine.revision(), cx.step.now_us());
        }
        match mark {
            Some(mark) => self.earn(cx, mark),
            None => self.account = None,
        }
    }

    #[inline(never)]
    fn earn(&mut self, cx: &Context, mark: CompactMark) {
        let now = (cx.step.now_us(), written_pages(&cx.engine));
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
        let (then_us, [history, values]) = std::mem::replace(&mut account.counted, now);
        let of_writes = match mark.is_sweep() {
            true => (now.1[1] - values) * STEP_US / VALUES_PAGES_PER_STEP,
            false => (now.1[0] - history) * STEP_US / HISTORY_PAGES_PER_STEP,
        } << account.doublings;
        let of_time = (now.0 - then_us) << account.doublings;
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
        let due_us = (cx.step.now_us() + lacking_us).min(self.written.1 + IDLE_US);
        if cx.step.now_us() < due_us {
            fx.wake_at(due_us);
        }
        due_us <= cx.step.now_us()
    }

    /// Whether the writes have earned another step since those that are not applied yet.
    pub fn has_fresh_credit(&self) -> bool {
        self.account.as_ref().is_some_and(|account| STEP_US <= account.fresh_us)
    }

    pub fn on_proposed(&mut self) {
        if let Some(Account { credit_us, fresh_us, .. }) = &mut self.account {
            (*credit_us, *fresh_us) =
                (credit_us.saturating_sub(STEP_US), fresh_us.saturating_sub(STEP_US));
        }
    }

    /// An export holds the removal back. The steps that it has missed do not follow in one burst.
    pub fn on_pinned(&mut self) {
        self.account = None;
    }
}
