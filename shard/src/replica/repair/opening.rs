//! Delays a member's startup while its store is corrupt or missing, until other members have
//! supplied the lost data. A member that has never had a peer fails to start instead.
//!
//! Opening the store reads its meta pages, its freelist, its B+tree roots, and the records of
//! alarms, members and leases. If one of these pages is corrupt, the member fetches it from a peer.
//! If the whole store is lost, the member copies a peer's store (`reseed.rs`). While the member
//! waits, it takes no part in Raft. Its peers see it as down, which is always safe.
//!
//! Invariant: no other component reads the store before it is open.

use engine::engine::{Engine, OpenError};
use engine::page::map::{PageError, PageMap};
use engine::page::meta::Meta;
use raft::Index;
use serde_json::json;

use super::reseed::LogView;
use crate::effect::{Effect, Effects};
use crate::replica::snapshot::receive::Receiver;
use crate::replica::start::error::StartError;
use crate::replica::start::{self, RecoveredGroup};
use crate::replica::state::context::Context;
use crate::replica::state::page_waits::Need;
use crate::replica::state::store_state::StoreState;

/// The interval between requests for another member's store.
const REQUEST_INTERVAL_US: u64 = 1_000_000;

/// A start that waits for a page repair.
pub(crate) struct Opening {
    needed: Missing,
    /// What the WAL holds.
    group: RecoveredGroup,
    incarnation: u64,
    is_logged: bool,
    next_request_us: u64,
}

/// What a start waits for.
pub(crate) enum Missing {
    /// The last corrupt page that was found in this checkpoint.
    Page { meta: Box<Meta>, page: PageError },
    /// An entire store, for this reason.
    Store(String),
}

impl Opening {
    pub fn new(needed: Missing, group: RecoveredGroup, incarnation: u64) -> Box<Opening> {
        Box::new(Opening { needed, group, incarnation, is_logged: false, next_request_us: 0 })
    }

    /// The interval of the checkpoint that lacks only some pages, or 0 if there is none.
    pub fn interval(&self) -> u64 {
        match &self.needed {
            Missing::Page { meta, .. } => meta.interval,
            Missing::Store(_) => 0,
        }
    }

    /// What the log holds at `index`.
    pub fn view(&self, index: Index) -> LogView {
        self.group.view(index)
    }

    /// Returns what the WAL holds, and the incarnation of this start.
    pub fn into_group(self) -> (RecoveredGroup, u64) {
        (self.group, self.incarnation)
    }

    fn log_once(&mut self, fx: &mut Effects) {
        if std::mem::replace(&mut self.is_logged, true) {
            return;
        }
        match &self.needed {
            Missing::Page { page, .. } => fx.warn(
                "a page that the start needs is corrupt; fetching it from other members. Check this disk",
                vec![("page", json!(page.page.0))],
            ),
            Missing::Store(why) => fx.warn(
                "the store is lost; fetching a snapshot from another member. Check this disk",
                vec![("reason", json!(why))],
            ),
        }
    }
}

/// Opens the store at `meta`. If a needed page is corrupt, returns that page and an empty store
/// over the same file, which is reopened after the repair.
pub(crate) fn open_store(
    group: u64,
    map: Box<dyn PageMap>,
    meta: Option<&Meta>,
) -> Result<(Engine, Option<PageError>), StartError> {
    let mut engine = Engine::create(map, group);
    let Some(meta) = meta else { return Ok((engine, None)) };
    if meta.group != group {
        return Err(StartError::Pages(OpenError::State));
    }
    match open_blocking(&mut engine, meta) {
        Ok(()) => Ok((engine, None)),
        Err(OpenError::Corruption(corruption)) => Ok((engine, Some(corruption))),
        Err(error) => Err(StartError::Pages(error)),
    }
}

/// Opens the store of a running member. While pages are being fetched, this changes nothing and
/// returns an error that is no corruption, and the caller tries again in its next step.
pub(crate) fn reopen(engine: &mut Engine, meta: &Meta) -> Result<(), OpenError> {
    engine.preload(meta)?;
    open_blocking(engine, meta)
}

/// Opens the store and reads the records that every start needs.
fn open_blocking(engine: &mut Engine, meta: &Meta) -> Result<(), OpenError> {
    if engine.store().durable_interval() == meta.interval {
        // An earlier attempt opened the checkpoint and then failed to read it.
        engine.rewind(meta)?;
    } else {
        engine.reopen(meta)?;
    }
    engine.members()?;
    engine.removed_ids()?;
    engine.leases()?;
    Ok(())
}

/// Advances a start that waits, if there is one. Returns true when the store has been opened.
pub(crate) fn run(cx: &mut Context, receiver: &mut Receiver, fx: &mut Effects) -> bool {
    let is_installing = cx.store.is_installing();
    let Some(opening) = cx.store.opening_mut() else { return false };
    opening.log_once(fx);
    if let Missing::Store(_) = opening.needed {
        if opening.next_request_us <= cx.step.now_us() {
            opening.next_request_us = cx.step.now_us() + REQUEST_INTERVAL_US;
            receiver.request_store(cx);
        }
        fx.wake_at(cx.step.now_us() + REQUEST_INTERVAL_US);
        return false;
    }
    if is_installing || cx.repair.pages.is_needed() {
        return false;
    }
    try_open(cx, fx).unwrap_or_else(|error| {
        refuse_start(&error, fx);
        false
    })
}

/// Opens the store, or starts the fetch or the repair of the next page that this needs.
fn try_open(cx: &mut Context, fx: &mut Effects) -> Result<bool, StartError> {
    let StoreState::Opening(mut opening) = std::mem::take(&mut cx.store) else {
        unreachable!("the caller checked")
    };
    let Missing::Page { meta, page } = &mut opening.needed else {
        unreachable!("a lost store is replaced")
    };
    match reopen(&mut cx.engine, meta) {
        Ok(()) => {}
        Err(OpenError::Corruption(error)) => {
            if error.is_corruption() {
                *page = error;
            }
            cx.store = StoreState::Opening(opening);
            let is_awaited = cx.await_page(&error, Need::Apply);
            assert!(is_awaited, "a page that the start needs is always accepted for repair");
            return Ok(false);
        }
        Err(error) => return Err(StartError::Pages(error)),
    }
    start::continue_from(cx, meta, opening.group, opening.incarnation)?;
    cx.step.run_again();
    fx.info("opened the store", vec![("index", json!(cx.engine.applied_index()))]);
    Ok(true)
}

/// Ends the process, because what the repaired pages hold does not allow a start.
pub(super) fn refuse_start(error: &StartError, fx: &mut Effects) {
    fx.push(Effect::Fail { reason: format!("the member cannot start: {}", error.with_remedy()) });
}
