//! Restores a starting member's store from a peer's snapshot. This is needed when the member has
//! lost log entries or pages that no peer can supply individually.
//!
//! The snapshot replaces this member's store, and makes the log entries that it covers unnecessary.
//! The member takes no part in Raft until the snapshot is installed.
//!
//! Invariants:
//! - Log entries after the snapshot are kept, unless the log conflicts with the snapshot. A
//!   conflict proves that those entries were never committed.
//! - The term never decreases, and the vote is kept unless the term rises.
//!
//! Source: Raft thesis, section 3.5; docs/design/repair.md.

use engine::page::map::PageError;
use engine::snapshot::manifest::Manifest;
use raft::{Entry, EntryId, HardState, Index, Term};

use super::Repair;
use super::opening::{Missing, Opening, refuse_start};
use crate::effect::Effects;
use crate::replica::snapshot::install;
use crate::replica::snapshot::receive::Receiver;
use crate::replica::start::{self, RecoveredGroup, RecoveredRaft};
use crate::replica::state::context::Context;
use crate::replica::state::store_state::StoreState;
use crate::wal::GroupWal;

/// What happens to the receiver's log when it installs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnLog {
    /// It is discarded, because it ends before the snapshot or conflicts with it.
    Replaced,
    /// The entries after the snapshot are kept.
    Kept,
    /// It cannot be determined whether the log matches the snapshot, for example because the log
    /// has lost its entry at the snapshot's last index but has the next one.
    Unknown,
}

/// The end of this member's log, and its terms at one index.
pub(crate) struct LogView {
    /// The index before the first retained entry.
    pub base: Index,
    pub last: EntryId,
    pub hard_state: HardState,
    /// The terms of the entry at the index and of the next one, unless they are lost.
    pub terms: [Option<Term>; 2],
}

impl LogView {
    fn under(&self, state: EntryId) -> OwnLog {
        if self.last.index <= state.index && self.base <= state.index {
            return OwnLog::Replaced;
        }
        match self.terms {
            // This member has none of the entries between the snapshot and its log.
            _ if state.index < self.base => OwnLog::Unknown,
            [Some(term), _] if term == state.term => OwnLog::Kept,
            [Some(_), _] if self.hard_state.commit < state.index => OwnLog::Replaced,
            // The hole extends past the snapshot. The log that fills it matches both sides.
            [None, None] => OwnLog::Kept,
            _ => OwnLog::Unknown,
        }
    }
}

impl RecoveredGroup {
    pub(crate) fn view(&self, state: Index) -> LogView {
        let term = |index: Index| {
            if index == self.log_base.index {
                return Some(self.log_base.term);
            }
            let slot = self.entries.binary_search_by_key(&index, |entry| entry.index).ok()?;
            Some(self.entries[slot].term)
        };
        LogView {
            base: self.log_base.index,
            last: EntryId { index: Index(self.last_index), term: Term(self.last_term) },
            hard_state: self.hard_state,
            terms: [term(state), term(state.next())],
        }
    }

    /// The part of the log that remains after the snapshot at `state`.
    fn behind(mut self, state: EntryId, own_log: OwnLog) -> RecoveredGroup {
        match own_log {
            OwnLog::Kept => {
                self.entries.retain(|entry: &Entry| state.index < entry.index);
                self.missing.retain(|(_, last)| state.index.0 < *last);
                for (first, _) in &mut self.missing {
                    *first = (*first).max(state.index.0 + 1);
                }
            }
            OwnLog::Replaced => {
                self.entries.clear();
                self.missing.clear();
                (self.last_index, self.last_term) = (state.index.0, state.term.0);
            }
            OwnLog::Unknown => unreachable!("such a state is not received"),
        }
        self.older_index = state.index.0;
        self.log_base = state;
        self.hard_state.commit = self.hard_state.commit.max(state.index);
        if self.hard_state.term < state.term {
            (self.hard_state.term, self.hard_state.vote) = (state.term, None);
        }
        self.install = None;
        self
    }
}

fn view_at(store: &StoreState, repair: &Repair, index: Index) -> LogView {
    match (store.opening(), &repair.log) {
        (Some(opening), _) => opening.view(index),
        (None, Some(repair)) => repair.view(index),
        (None, None) => unreachable!("the start lacks pages or entries"),
    }
}

/// Whether the start can continue from a snapshot that ends with `last`. It cannot if the log has
/// lost the entries that would show whether the log conflicts with the snapshot.
pub(crate) fn can_continue_from(store: &StoreState, repair: &Repair, last: EntryId) -> bool {
    view_at(store, repair, last.index).under(last) != OwnLog::Unknown
}

/// Begins to install the staged snapshot.
///
/// If none of the log is kept, the WAL records that first, and a start after a crash continues the
/// copy. Otherwise such a start finds corrupt pages, and re-seeds again.
pub(crate) fn begin(cx: &mut Context, receiver: &mut Receiver, wal: &mut GroupWal<'_>) {
    if !receiver.staged().is_some_and(|staged| staged.replaces_store) {
        return;
    }
    let (manifest, snapshot) = receiver.take_staged();
    let (last, view) = (snapshot.last, view_at(&cx.store, &cx.repair, snapshot.last.index));
    let own_log = view.under(last);
    assert!(own_log != OwnLog::Unknown, "this was checked before the snapshot was fetched");
    if view.hard_state.term < last.term {
        // The term is written before the install record, so that a start after a crash has both.
        assert!(own_log == OwnLog::Replaced, "no local entry has a later term than the hard state");
        wal.append_hard_state(HardState { term: last.term, vote: None, ..view.hard_state });
    }
    if own_log == OwnLog::Replaced {
        wal.append_install(manifest.install());
    }
    install::begin_at_start(cx, manifest, snapshot);
}

/// Continues the start from the installed snapshot, after the repair of `corruption` if it has one.
/// If the store is open now, returns the number of log entries that were kept.
pub(crate) fn finish(
    cx: &mut Context,
    manifest: &Manifest,
    corruption: Option<PageError>,
    wal: &mut GroupWal<'_>,
    fx: &mut Effects,
) -> Option<usize> {
    let last = EntryId { index: Index(manifest.last.index), term: Term(manifest.last.term) };
    let own_log = view_at(&cx.store, &cx.repair, last.index).under(last);
    let (group, incarnation) = match (std::mem::take(&mut cx.store), cx.repair.log.take()) {
        (StoreState::Opening(opening), None) => opening.into_group(),
        (_, Some(repair)) => repair.into_group(),
        (_, None) => unreachable!("the start lacks pages or entries"),
    };
    let group = group.behind(last, own_log);
    wal.clear_replacing();
    match own_log {
        // The other meta page refers to pages that were overwritten, so a restart must not choose it.
        OwnLog::Kept => wal.on_checkpoint(manifest.last),
        _ => wal.append_installed(),
    }
    if let Some(page) = corruption {
        match RecoveredRaft::placeholder(&cx.config, incarnation) {
            Ok(placeholder) => (cx.raft, cx.durable) = (placeholder.raft, placeholder.durable),
            Err(error) => refuse_start(&error, fx),
        }
        let needed = Missing::Page { meta: Box::new(manifest.meta()), page };
        cx.store = StoreState::Opening(Opening::new(needed, group, incarnation));
        return None;
    }
    let kept = group.entries.len();
    let continued = start::continue_from(cx, &manifest.meta(), group, incarnation);
    continued.inspect_err(|error| refuse_start(error, fx)).ok().map(|()| kept)
}
