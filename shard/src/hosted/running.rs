//! Holds the running hosted groups of a core by slot, and decides which of them is stepped next. A
//! group is stepped only after an input or at the time that it asked for, so an idle one costs nothing
//! in between.
//!
//! Invariants:
//! - A group is in the queue at most once, where keyspaces take turns.
//! - A replica's step begins when its group enters the queue.

use std::collections::BTreeSet;

use api::keyspace::{GroupKey, HostedId};

use super::group::Group;
use crate::turns::{KeyspaceId, Shares, Turns};

pub(super) struct Running {
    slots: Vec<Slot>,
    count: usize,
    queue: Turns<u16>,
    /// When each group is stepped without an input. It may have asked for a later time since.
    timers: BTreeSet<(u64, u16)>,
}

struct Slot {
    group: Option<Box<Group>>,
    is_queued: bool,
    timer_us: Option<u64>,
}

impl Running {
    pub fn new() -> Running {
        Running { slots: Vec::new(), count: 0, queue: Turns::default(), timers: BTreeSet::new() }
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn insert(&mut self, group: Box<Group>, now_us: u64) {
        let slot = group.id.slot();
        while self.slots.len() <= usize::from(slot) {
            self.slots.push(Slot { group: None, is_queued: false, timer_us: None });
        }
        let earlier = self.slots[usize::from(slot)].group.replace(group);
        assert!(earlier.is_none(), "a dropped group stops before its slot is used again");
        self.count += 1;
        self.for_input(slot, now_us);
    }

    pub fn remove(&mut self, id: HostedId) -> Option<Box<Group>> {
        let slot = self.slots.get_mut(usize::from(id.slot()))?;
        let group = slot.group.take_if(|group| group.id == id)?;
        self.count -= 1;
        if std::mem::take(&mut slot.is_queued) {
            self.queue.retain(KeyspaceId::of(Some(id)), |queued| *queued != id.slot());
        }
        self.timers.remove(&(slot.timer_us.take().unwrap_or_default(), id.slot()));
        Some(group)
    }

    #[inline]
    pub fn get(&self, key: GroupKey) -> Option<&Group> {
        let group = self.slots.get(usize::from(key.slot()))?.group.as_deref();
        group.filter(|group| group.id.key() == key)
    }

    pub fn has(&self, id: HostedId) -> bool {
        self.get(id.key()).is_some_and(|group| group.id == id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Group> {
        self.slots.iter().filter_map(|slot| slot.group.as_deref())
    }

    /// The group in `slot`, for something that needs no step afterwards.
    #[inline]
    pub fn get_mut(&mut self, slot: u16) -> Option<&mut Group> {
        self.slots.get_mut(usize::from(slot))?.group.as_deref_mut()
    }

    /// The group in `slot`, which is stepped soon because it is about to get an input.
    #[inline]
    pub fn for_input(&mut self, slot: u16, now_us: u64) -> Option<&mut Group> {
        self.enqueue(slot, now_us);
        let group = self.get_mut(slot)?;
        group.replica.before_input(now_us);
        Some(group)
    }

    /// Has the group in `slot` stepped soon, if there is one.
    #[inline]
    pub fn enqueue(&mut self, number: u16, now_us: u64) {
        if let Some(Slot { group: Some(group), is_queued: is_queued @ false, .. }) =
            self.slots.get_mut(usize::from(number))
        {
            *is_queued = true;
            self.queue.push(KeyspaceId::of(Some(group.id)), number);
            group.replica.begin_step(now_us);
        }
    }

    /// Queues the groups whose time has come, and returns the length of the queue.
    pub fn enqueue_due(&mut self, now_us: u64) -> usize {
        while let Some(&(_, slot)) = self.timers.first().filter(|(at_us, _)| *at_us <= now_us) {
            self.timers.pop_first();
            self.slots[usize::from(slot)].timer_us = None;
            self.enqueue(slot, now_us);
        }
        self.queue.len()
    }

    /// Takes the next group whose keyspace has a turn.
    pub fn pop(&mut self, shares: &Shares) -> Option<&mut Group> {
        let slot = &mut self.slots[usize::from(self.queue.pop_if(|it| shares.has_turn(it))?)];
        slot.is_queued = false;
        slot.group.as_deref_mut()
    }

    /// Has the group in `slot` stepped at `at_us` or earlier.
    #[inline]
    pub fn wake_at(&mut self, slot: u16, at_us: u64) {
        let timer_us = &mut self.slots[usize::from(slot)].timer_us;
        if timer_us.is_none_or(|timer_us| at_us < timer_us) {
            if let Some(later_us) = timer_us.replace(at_us) {
                self.timers.remove(&(later_us, slot));
            }
            self.timers.insert((at_us, slot));
        }
    }

    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        self.timers.first().map(|(at_us, _)| *at_us)
    }
}
