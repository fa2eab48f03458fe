//! Rebuilds the store after applying a log entry failed on a corrupt page, which leaves the store
//! half changed.
//!
//! Once the page is repaired, the store is reopened at its last checkpoint (its durable state at an
//! earlier log index). The entries since then are applied again from the in-memory log. Applying is
//! deterministic, so they give the same results as before.
//!
//! Invariants:
//! - Nothing reads the store until the replay has reached the entry that failed.
//! - Responses and watch events of replayed entries are not sent again.
//! - After the replay, normal operation resumes with the entry that failed.
//! - A replay waits for pages that are not in memory, and blocks only beside a corrupt page that gets no repair.

use std::collections::VecDeque;

use engine::engine::{ApplyError, Engine, OpenError};
use engine::mvcc::budget::WorkBudget;
use engine::page::map::PageError;
use engine::page::meta::Meta;
use engine::page::pager::OnMiss;
use raft::{Entry, EntryKind, Index, RaftNode, Snapshot};
use serde_json::json;

use super::opening::reopen;
use crate::effect::Effects;
use crate::replica::checkpoint::Checkpoints;
use crate::replica::state::context::Context;
use crate::replica::state::members::verify_records;
use crate::replica::state::page_waits::Need;
use crate::replica::state::step::STEP_WORK_UNITS;
use crate::replica::state::store_state::StoreState;

/// The bytes of entries that are read from the log at a time, in addition to the first entry.
const ENTRIES_SIZE_BYTES: usize = 1 << 20;

/// Where the store was, and how far it is on its way back there.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The last entry that was applied completely.
    target: u64,
    /// The revision at that entry.
    revision: i64,
    /// The store is open at the checkpoint or beyond. Until then, it waits for a page or a checkpoint.
    is_reopened: bool,
    /// The entry after `target` failed, and was taken from the queue of committed entries.
    has_failed_entry: bool,
    /// The resulting store comes from a snapshot, so its revision may differ.
    is_store_new: bool,
    /// Entries that were read from the log and not replayed yet.
    entries: VecDeque<Entry>,
}

/// The result of advancing a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replayed {
    NotYet,
    /// The store is open, and the same as before.
    SameStore,
    /// The store is open, and comes from a snapshot.
    NewStore,
}

impl Replay {
    pub fn new(target: u64, revision: i64, has_failed_entry: bool) -> Box<Replay> {
        let (is_reopened, is_store_new, entries) = (false, false, VecDeque::new());
        Box::new(Replay { target, revision, is_reopened, has_failed_entry, is_store_new, entries })
    }

    pub fn target(&self) -> u64 {
        self.target
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn is_reopened(&self) -> bool {
        self.is_reopened
    }

    fn begin_again(&mut self) {
        self.is_reopened = false;
        self.entries.clear();
    }

    pub fn expect_new_store(&mut self) {
        self.is_store_new = true;
    }

    /// Applies one slice of the next entry or of the one in progress, with `try_` methods if
    /// `is_checked`.
    fn apply_slice(
        &mut self,
        engine: &mut Engine,
        raft: &RaftNode,
        budget: &mut WorkBudget,
        is_checked: bool,
    ) -> Result<(), ApplyError> {
        if engine.is_applying() {
            let apply = if is_checked { Engine::try_apply_more } else { Engine::apply_more };
            return apply(engine, budget, None).map(drop);
        }
        let index = engine.applied_index() + 1;
        if self.entries.is_empty() {
            let mut entries = Vec::new();
            let read = raft.entries(Index(index), ENTRIES_SIZE_BYTES, &mut entries);
            assert!(read.is_ok(), "the entries after the checkpoint are in memory");
            self.entries = entries.into();
        }
        let entry = self.entries.pop_front().expect("at least one entry was read");
        assert!(entry.index.0 == index);
        let is_skipped = match entry.kind {
            EntryKind::Empty => true,
            EntryKind::ConfigChange => entry.data.is_empty(),
            EntryKind::Command => false,
        };
        if is_skipped {
            engine.skip(index, entry.term.0);
            return Ok(());
        }
        let apply = if is_checked { Engine::try_apply } else { Engine::apply };
        let applied = apply(engine, index, entry.term.0, &entry.data, budget, None);
        if applied.is_err() && !engine.is_applying() {
            self.entries.push_front(entry);
        }
        applied.map(drop)
    }
}

fn current(store: &mut StoreState) -> &mut Replay {
    let StoreState::Replaying(replay) = store else { unreachable!("the store is replaying") };
    replay
}

/// Begins a replay of the entries before the `failed` one, or of all. Returns false if none is possible.
pub(crate) fn begin(cx: &mut Context, failed: Option<u64>, corruption: &PageError) -> bool {
    close_store(cx, failed.map_or(cx.engine.applied_index(), |index| index - 1), failed.is_some());
    has_entries(cx) && cx.await_page(corruption, Need::Apply)
}

fn close_store(cx: &mut Context, target: u64, has_failed_entry: bool) {
    assert!(cx.store.is_open() && cx.durable.last().index <= target);
    cx.repair.keep_rules(cx.engine.auth());
    cx.store = StoreState::Replaying(Replay::new(target, cx.engine.revision(), has_failed_entry));
}

/// Whether there is a checkpoint, and the entries after it are in memory.
fn has_entries(cx: &Context) -> bool {
    cx.durable.newest().is_some() && cx.durable.log_dropped_to() <= cx.durable.last().index
}

/// No peer need have a page that was written early, but a replay makes it again. Begins one in place of
/// the repairs of such pages, and returns their numbers.
pub(crate) fn begin_for_early_writes(cx: &mut Context, fx: &mut Effects) -> Vec<u64> {
    // Until an installed snapshot is opened, the dirty pages are those of the store that it has replaced.
    let is_own = |meta: Meta| meta.interval == cx.engine.store().durable_interval();
    if !has_entries(cx)
        || !matches!(cx.store, StoreState::Open | StoreState::Replaying(_))
        || !cx.durable.newest_meta().is_some_and(is_own)
    {
        return Vec::new();
    }
    let pages = cx.repair.pages.take_dirty(|page| cx.engine.store().is_dirty(page));
    let Some(page) = pages.first() else { return pages };
    let message = "a page that was written since the last checkpoint is corrupt; rebuilding it from the \
                   log; check this disk";
    fx.warn(message, vec![("page", json!(page))]);
    match &mut cx.store {
        StoreState::Replaying(replay) => replay.begin_again(),
        _ => close_store(cx, cx.engine.applied_index(), cx.engine.is_applying()),
    }
    pages
}

/// An installed snapshot that ends at `index` has corrupt pages. It is opened when they are repaired.
pub(crate) fn open_after_repair(cx: &mut Context, index: u64) {
    let mut replay = Replay::new(index, cx.revision(), false);
    replay.expect_new_store();
    cx.store = StoreState::Replaying(replay);
}

/// A snapshot that the log contains has replaced the corrupt pages. Unless `is_open`, some of its own
/// pages must be repaired first.
pub(crate) fn continue_from_snapshot(
    cx: &mut Context,
    snapshot: &Snapshot,
    is_open: bool,
    fx: &mut Effects,
) -> Replayed {
    let (replay, index) = (current(&mut cx.store), snapshot.last.index.0);
    replay.is_reopened = is_open;
    replay.entries.clear();
    if index <= replay.target {
        return Replayed::NotYet;
    }
    // It is ahead of where the store was, and perhaps of the entries that Raft has handed over.
    (replay.target, replay.has_failed_entry, replay.is_store_new) = (index, false, true);
    cx.apply.discard_through(index);
    cx.members.is_configuration_new |= *cx.raft.configuration() != snapshot.configuration;
    cx.raft.snapshot_adopted(snapshot);
    if is_open { finish(cx, fx) } else { Replayed::NotYet }
}

/// Advances the replay, if there is one. Fails with a corrupt page that cannot be repaired.
pub(crate) fn run(
    cx: &mut Context,
    checkpoints: &mut Checkpoints,
    fx: &mut Effects,
) -> Result<Replayed, PageError> {
    if let StoreState::Replaying(_) | StoreState::Outage(..) = cx.store {
        // A leader gives up its leadership if this takes long.
        cx.disk.observe_apply(true, cx.step.now_us());
    }
    if !matches!(cx.store, StoreState::Replaying(_)) || cx.repair.pages.is_needed() {
        return Ok(Replayed::NotYet);
    }
    advance(cx, checkpoints, fx).or_else(|error| {
        current(&mut cx.store).begin_again();
        if cx.await_page(&error, Need::Apply) { Ok(Replayed::NotYet) } else { Err(error) }
    })
}

fn advance(
    cx: &mut Context,
    checkpoints: &mut Checkpoints,
    fx: &mut Effects,
) -> Result<Replayed, PageError> {
    if !current(&mut cx.store).is_reopened {
        if checkpoints.await_flight() {
            return Ok(Replayed::NotYet);
        }
        reopen_checkpoint(cx, checkpoints, fx)?;
    }
    let (target, mut budget) = (current(&mut cx.store).target, WorkBudget::new(STEP_WORK_UNITS));
    while cx.engine.applied_index() < target || cx.engine.is_applying() {
        if checkpoints.holds_entries(cx) {
            return Ok(Replayed::NotYet);
        }
        if budget.is_spent() {
            cx.step.run_again();
            return Ok(Replayed::NotYet);
        }
        let mut apply = |cx: &mut Context, is_checked| {
            current(&mut cx.store).apply_slice(&mut cx.engine, &cx.raft, &mut budget, is_checked)
        };
        let mut applied = apply(cx, true);
        if let Err(ApplyError::Waiting(error)) = applied
            && error.is_corruption()
        {
            if cx.repair.pages.has(error.page.0) || cx.await_page(&error, Need::Read) {
                return Ok(Replayed::NotYet);
            }
            // No repair comes. The entry may not need that page, and has been applied before.
            applied = apply(cx, false);
        }
        let (replay, engine) = (current(&mut cx.store), &mut cx.engine);
        match applied {
            Ok(()) => {}
            Err(ApplyError::Waiting(_)) => {
                // A step follows the end of every fetch.
                cx.step.run_again_if(cx.apply.look_ahead_in(engine, &replay.entries));
                return Ok(Replayed::NotYet);
            }
            Err(ApplyError::Corruption(corruption)) => return Err(corruption),
            Err(error) => panic!("an entry that was applied before is refused now: {error}"),
        }
    }
    let engine = &cx.engine;
    assert!(engine.applied_index() == target);
    // More pages may have become corrupt since the replay began.
    let pager = engine.store().pager();
    match pager.with(OnMiss::FetchAndPin, || verify_records(engine)) {
        Err(error) if !error.is_corruption() => return Ok(Replayed::NotYet),
        verified => verified?,
    }
    pager.unpin_all();
    Ok(finish(cx, fx))
}

fn reopen_checkpoint(
    cx: &mut Context,
    checkpoints: &mut Checkpoints,
    fx: &mut Effects,
) -> Result<(), PageError> {
    let meta = cx.durable.newest_meta().expect("a replay begins only with a checkpoint");
    match reopen(&mut cx.engine, &meta) {
        // Pages are in use again that this process may never have verified.
        Ok(()) => cx.repair.scrub.verify_again(),
        Err(OpenError::Corruption(error)) => return Err(error),
        Err(error @ OpenError::State) => {
            panic!("this member's own checkpoint cannot be opened: {error}")
        }
    }
    cx.apply.forget_waits();
    checkpoints.space.on_truncated(meta.page_count);
    let replay = current(&mut cx.store);
    replay.is_reopened = true;
    let fields =
        vec![("from-index", json!(meta.applied_index)), ("to-index", json!(replay.target))];
    fx.info("replaying the log from the last checkpoint after a page repair", fields);
    Ok(())
}

/// Opens the store for clients again. The entry that failed is applied next.
fn finish(cx: &mut Context, fx: &mut Effects) -> Replayed {
    let StoreState::Replaying(replay) = std::mem::take(&mut cx.store) else {
        unreachable!("the store is replaying")
    };
    let is_same = cx.engine.revision() == replay.revision;
    assert!(is_same || replay.is_store_new, "the same entries give the same revision");
    if replay.has_failed_entry {
        let failed = replay.target + 1;
        assert!(cx.apply.front().is_none_or(|next| failed < next.index.0));
        let mut entries = Vec::new();
        let read = cx.raft.entries(Index(failed), 0, &mut entries);
        assert!(read.is_ok(), "an entry that is not applied is in memory");
        cx.apply.put_back(entries.swap_remove(0));
    }
    cx.disk.observe_apply(false, cx.step.now_us());
    cx.step.run_again();
    fx.info("the store is in service again", vec![("index", json!(replay.target))]);
    if replay.is_store_new { Replayed::NewStore } else { Replayed::SameStore }
}
