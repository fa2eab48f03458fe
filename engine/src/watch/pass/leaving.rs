//! Sends members away from a pass that cannot serve them: it is merging with another, has met a revision
//! that is too large, or waits for a page that they do not need.

use std::cell::OnceCell;

use api::Event;

use super::{Pass, Stage, Surroundings};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::history::{EventSink, SinkState};
use crate::watch::effort::{Effort, INDEXING, SCAN, VISIT};
use crate::watch::history::Reader;
use crate::watch::table::Table;
use crate::watch::watcher::WatcherState;

/// What becomes of the members that need the pass's next revision. The others always wait for another pass.
#[derive(Debug)]
pub(super) enum Fate {
    /// They wait for another pass too.
    Wait,
    /// They read that revision in smaller groups, until its events fit or a group is alike.
    Split { turn: u64, members_max: u32 },
    /// The revision is too large for each of them. They get it in parts, or are canceled and can resume
    /// after it.
    TooLarge,
    /// They stay, unless the missing page belongs to an event of this key, and they do not watch it.
    Stay { key: Option<Box<[u8]>> },
}

impl Pass {
    pub(super) fn begin_leaving(&mut self, fate: Fate) {
        self.stage = Stage::Leaving { fate, left: self.members.len() };
    }

    pub(super) fn on_too_large(&mut self, table: &mut Table) {
        self.slice.rewind();
        let members_max = self.members.len().div_ceil(2) as u32;
        self.begin_leaving(match self.members.are_alike {
            true => Fate::TooLarge,
            false => Fate::Split { turn: table.next_turn(), members_max },
        });
    }

    /// Reads only the key of the next event. If that fails too, all members need the page.
    pub(super) fn probe(&mut self, at: &Surroundings<'_>, effort: &mut Effort) {
        let (span, mut probe) = ((self.slice.position, self.next()), KeyProbe::default());
        let _ = at.history.read(&mut Reader::default(), span, &mut WorkBudget::new(0), &mut probe);
        effort.spend(SCAN);
        self.begin_leaving(Fate::Stay { key: probe.0.into_inner() });
    }

    pub(super) fn leave(&mut self, at: &mut Surroundings<'_>, effort: &mut Effort) {
        let (revision, table) = (self.next(), &mut *at.table);
        let Stage::Leaving { fate, left } = &mut self.stage else { return };
        *left = (*left).min(self.members.len());
        while 0 < *left && !effort.is_spent() {
            *left -= 1;
            let slot = self.members.slot(*left);
            let watcher = table.watcher(slot);
            let (is_affected, accepts_parts) = (watcher.next <= revision, watcher.framing.fragment);
            if let Fate::Stay { key } = fate
                && is_affected
                && key.as_ref().is_none_or(|key| table.range(slot).contains(key))
            {
                effort.spend(VISIT);
                continue;
            }
            self.members.remove(table, slot);
            effort.spend(INDEXING);
            match *fate {
                Fate::Split { turn, members_max } if is_affected => {
                    table.move_to(slot, WatcherState::Apart { turn, members_max }, revision);
                }
                Fate::TooLarge if is_affected && accepts_parts => {
                    table.watcher_mut(slot).next = revision;
                    table.next_parts.insert(slot, 0);
                    table.enqueue(slot, revision);
                }
                Fate::TooLarge if is_affected => {
                    at.recipients.on_compacted(table.cancel(slot, revision + 1, true));
                }
                _ => table.enqueue(slot, revision),
            }
        }
        if *left == 0 {
            self.stage = Stage::Reading;
        }
    }
}

/// Wants no event, and remembers the first key that it was asked about.
#[derive(Default)]
struct KeyProbe(OnceCell<Box<[u8]>>);

impl EventSink for KeyProbe {
    fn wants(&self, key: &[u8]) -> bool {
        self.0.get_or_init(|| key.into());
        false
    }

    fn on_event(&mut self, _: Event<'_>) -> SinkState {
        unreachable!("no event is wanted")
    }
}
