//! The watchers of one pass, with an index of their ranges. The pass reads only their events.
//!
//! Invariant: a member's state names its position in `list`, which names its position in `index`.

use crate::watch::index::Index;
use crate::watch::table::Table;
use crate::watch::watcher::{PrevKv, WatchFilters, WatcherState};

#[derive(Clone, Copy, Debug)]
struct Member {
    slot: u32,
    target: u32,
    target_position: u32,
}

#[derive(Debug, Default)]
pub(in crate::watch) struct Members {
    list: Vec<Member>,
    pub index: Index,
    /// The ranges of the members that want `prev_kv`.
    pub prev_kv_index: Index,
    /// No member wants the events that these drop.
    pub filters: WatchFilters,
    /// All members want the same events. This turns false when a member leaves, because the events that were read
    /// so far may have been for that member alone.
    pub are_alike: bool,
    pub accept_parts: bool,
}

impl Members {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn size_bytes(&self) -> usize {
        size_of_val(&self.list[..]) + self.index.size_bytes() + self.prev_kv_index.size_bytes()
    }

    pub fn slot(&self, member: usize) -> u32 {
        self.list[member].slot
    }

    pub fn add(&mut self, table: &mut Table, slot: u32, pass: u64) {
        let (watcher, range) = (table.watcher(slot), table.range(slot));
        match self.list.first().map(|first| table.watcher(first.slot)) {
            None => {
                (self.filters, self.are_alike, self.accept_parts) = (watcher.filters, true, true)
            }
            Some(first) => {
                self.are_alike &= (first.target, first.filters, first.prev_kv)
                    == (watcher.target, watcher.filters, watcher.prev_kv);
            }
        }
        self.accept_parts &= watcher.framing.fragment;
        self.filters.drops_puts &= watcher.filters.drops_puts;
        self.filters.drops_deletes &= watcher.filters.drops_deletes;
        if watcher.prev_kv == PrevKv::Include {
            self.prev_kv_index.add(range, slot);
        }
        let (target, target_position) = self.index.add(range, slot);
        table.move_to(slot, WatcherState::InPass { pass, member: self.list.len() as u32 }, 0);
        self.list.push(Member { slot, target, target_position });
    }

    /// Takes a watcher off the lists, whose last entries fill its places. The caller gives it a new state.
    pub fn remove(&mut self, table: &mut Table, slot: u32) {
        let member = *number_of(table, slot);
        let Member { target, target_position, .. } = self.list.swap_remove(member as usize);
        if let Some(moved) = self.list.get(member as usize) {
            *number_of(table, moved.slot) = member;
        }
        if let Some(moved) = self.index.remove(target, target_position) {
            self.list[*number_of(table, moved) as usize].target_position = target_position;
        }
        if table.watcher(slot).prev_kv == PrevKv::Include {
            self.prev_kv_index.remove_last(table.range(slot));
        }
        self.are_alike = false;
    }
}

fn number_of(table: &mut Table, slot: u32) -> &mut u32 {
    match &mut table.watcher_mut(slot).state {
        WatcherState::InPass { member, .. } => member,
        state => panic!("a member of a pass is {state:?}"),
    }
}
