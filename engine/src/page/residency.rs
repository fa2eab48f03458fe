//! Records which pages of the page file are in memory (*resident*), and chooses the ones to evict.
//!
//! A new page joins the *probation* queue. When it reaches the front, it is evicted unless it was
//! used at least twice, in which case it becomes *hot*. A scan uses each page once, so it passes
//! through probation without displacing hot pages. Hot pages take turns in a queue of their own, and
//! one is evicted only when they exceed their share.
//!
//! Invariants:
//! - A resident page is in the hot queue if it is hot, and otherwise in the probation queue.
//! - A page is in each queue at most once. An entry may be stale, and is then dropped at the front.
//!
//! Source: the two queues follow S3-FIFO (Yang et al., SOSP 2023).

use std::collections::VecDeque;

use super::limits::PAGES_MAX;
use super::map::PageNumber;

/// The recent uses of a page, up to three.
const USES: u8 = 0b11;
const RESIDENT: u8 = 1 << 2;
/// The page was fetched or probed. A page that was only written is the first that the kernel drops.
const CONFIRMED: u8 = 1 << 3;
const HOT: u8 = 1 << 4;
/// No tree refers to the page any more.
const FREED: u8 = 1 << 5;
const IN_PROBATION_QUEUE: u8 = 1 << 6;
const IN_HOT_QUEUE: u8 = 1 << 7;
const QUEUES: u8 = IN_PROBATION_QUEUE | IN_HOT_QUEUE;

/// A page on probation with this many uses becomes hot.
const HOT_USES: u8 = 2;

const _: () = assert!(PAGES_MAX <= u32::MAX as u64);

/// The state of every page, in one byte each.
#[derive(Debug, Default)]
pub(super) struct Residency {
    states: Vec<u8>,
    probation: VecDeque<u32>,
    hot: VecDeque<u32>,
    resident_count: u64,
    hot_count: u64,
    /// The last hot page was kept. Kept pages may fill the hot share, and must not stop the eviction
    /// of the others.
    is_probation_due: bool,
    /// Where the search for a freed page continues.
    sweep: usize,
}

/// An evicted page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Victim {
    pub page: PageNumber,
    pub is_in_use: bool,
}

impl Residency {
    pub fn resident_count(&self) -> u64 {
        self.resident_count
    }

    /// The memory of this table.
    pub fn size_bytes(&self) -> u64 {
        let queued = self.probation.capacity() + self.hot.capacity();
        (self.states.len() + queued * size_of::<u32>()) as u64
    }

    #[inline]
    fn state(&self, page: PageNumber) -> u8 {
        self.states.get(page.0 as usize).copied().unwrap_or(0)
    }

    pub fn is_resident(&self, page: PageNumber) -> bool {
        self.state(page) & RESIDENT != 0
    }

    #[inline]
    pub fn is_confirmed(&self, page: PageNumber) -> bool {
        self.state(page) & CONFIRMED != 0
    }

    /// Counts a use of a page. Returns false if the page is not confirmed to be in memory.
    #[inline]
    pub fn try_use(&mut self, page: PageNumber) -> bool {
        match self.states.get_mut(page.0 as usize) {
            Some(state) if *state & CONFIRMED != 0 => {
                *state += u8::from(*state & USES != USES);
                true
            }
            _ => false,
        }
    }

    fn state_mut(&mut self, page: PageNumber) -> &mut u8 {
        assert!(page.0 < PAGES_MAX);
        if self.states.len() <= page.0 as usize {
            self.states.resize(page.0 as usize + 1, 0);
        }
        &mut self.states[page.0 as usize]
    }

    /// Records that a page is in memory now.
    pub fn admit(&mut self, page: PageNumber, is_confirmed: bool) {
        self.state_mut(page);
        let state = &mut self.states[page.0 as usize];
        let is_new = *state & RESIDENT == 0;
        *state |= RESIDENT | if is_confirmed { CONFIRMED } else { 0 };
        if is_new {
            self.resident_count += 1;
            if std::mem::replace(state, *state | IN_PROBATION_QUEUE) & IN_PROBATION_QUEUE == 0 {
                self.probation.push_back(page.0 as u32);
            }
        }
    }

    /// Records that a page is in use again, with content that is about to be written.
    pub fn on_reused(&mut self, page: PageNumber) {
        *self.state_mut(page) &= !(FREED | USES);
    }

    /// Records that a page is in memory because it was just written. It may be freed already.
    pub fn on_written(&mut self, page: PageNumber, is_hot: bool) {
        self.admit(page, false);
        if is_hot && self.state(page) & FREED == 0 {
            self.make_hot(page.0 as u32);
        }
    }

    /// Records that no tree refers to a page any more, which makes it one of the next victims.
    #[inline]
    pub fn on_freed(&mut self, page: PageNumber) {
        let Some(state) = self.states.get_mut(page.0 as usize) else { return };
        if *state & RESIDENT == 0 {
            *state |= FREED;
            return;
        }
        self.hot_count -= u64::from(*state & HOT != 0);
        if *state & IN_PROBATION_QUEUE == 0 {
            self.probation.push_front(page.0 as u32);
        }
        *state = *state & !(HOT | USES) | FREED | IN_PROBATION_QUEUE;
    }

    /// Records that a page is no longer in memory.
    pub fn forget(&mut self, page: PageNumber) {
        let Some(state) = self.states.get_mut(page.0 as usize) else { return };
        self.resident_count -= u64::from(*state & RESIDENT != 0);
        self.hot_count -= u64::from(*state & HOT != 0);
        *state &= QUEUES;
    }

    /// Requires a probe before the next use of any page.
    pub fn unconfirm_all(&mut self) {
        self.states.iter_mut().for_each(|state| *state &= !CONFIRMED);
    }

    /// Requires a probe before the next use of any page, and assumes that all pages are in use.
    pub fn distrust(&mut self) {
        self.states.iter_mut().for_each(|state| *state &= !(CONFIRMED | FREED));
    }

    /// Examines the page at the front of one queue, and evicts it if it is cold. Hot pages may take
    /// three quarters of `capacity`. A page for which `is_kept` holds counts as hot.
    pub fn evict_next(
        &mut self,
        capacity: u64,
        is_kept: impl Fn(PageNumber) -> bool,
    ) -> Option<Victim> {
        let is_over_share = capacity - capacity / 4 < self.hot_count;
        let is_probation_due = std::mem::take(&mut self.is_probation_due);
        let is_hot_turn = (is_over_share && !is_probation_due) || self.probation.is_empty();
        let (number, queue) = match is_hot_turn {
            true => (self.hot.pop_front()?, IN_HOT_QUEUE),
            false => (self.probation.pop_front()?, IN_PROBATION_QUEUE),
        };
        let (page, state) = (PageNumber(number.into()), &mut self.states[number as usize]);
        *state &= !queue;
        if *state & RESIDENT == 0 || (*state & HOT != 0) != is_hot_turn {
            return None;
        }
        let (uses, is_in_use) = (*state & USES, *state & FREED == 0);
        let uses_needed = if is_hot_turn { 1 } else { HOT_USES };
        let is_kept = is_kept(page);
        self.is_probation_due = is_hot_turn && is_kept;
        if uses_needed <= uses || is_kept {
            *state -= uses.min(uses_needed);
            self.make_hot(number);
            return None;
        }
        self.forget(page);
        Some(Victim { page, is_in_use })
    }

    /// Evicts the next page after the last such one that no tree refers to, wherever it is in its
    /// queue. Returning `None` takes a look at every page.
    pub fn evict_freed(&mut self) -> Option<PageNumber> {
        let (before, after) = self.states.split_at(self.sweep);
        let next = first_freed(after).map(|offset| self.sweep + offset);
        self.sweep = next.or_else(|| first_freed(before))?;
        let page = PageNumber(self.sweep as u64);
        self.forget(page);
        Some(page)
    }

    fn make_hot(&mut self, number: u32) {
        let state = &mut self.states[number as usize];
        self.hot_count += u64::from(*state & HOT == 0);
        if *state & IN_HOT_QUEUE == 0 {
            self.hot.push_back(number);
        }
        *state |= HOT | IN_HOT_QUEUE;
    }
}

/// The place of the first resident page that is freed. The search takes a block of states at a time, without
/// a branch for each.
fn first_freed(states: &[u8]) -> Option<usize> {
    const BLOCK_PAGES: usize = 128;
    let is_freed = |state: &u8| state & (RESIDENT | FREED) == RESIDENT | FREED;
    let has_none =
        |block: &&[u8; BLOCK_PAGES]| !block.iter().fold(false, |any, it| any | is_freed(it));
    let skipped = BLOCK_PAGES * states.as_chunks().0.iter().take_while(has_none).count();
    states[skipped..].iter().position(is_freed).map(|offset| skipped + offset)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shrink(residency: &mut Residency, capacity: u64) -> Vec<u64> {
        let mut victims = Vec::new();
        while capacity < residency.resident_count() {
            victims.extend(residency.evict_next(capacity, |_| false).map(|victim| victim.page.0));
        }
        victims
    }

    fn read(residency: &mut Residency, page: u64) {
        residency.admit(PageNumber(page), true);
        assert!(residency.try_use(PageNumber(page)));
    }

    #[test]
    fn a_scan_displaces_no_hot_page() {
        let mut residency = Residency::default();
        (0..70).chain(0..70).for_each(|page| read(&mut residency, page));
        for page in 1_000..11_000 {
            read(&mut residency, page);
            shrink(&mut residency, 100);
        }
        assert!((0..70).all(|page| residency.is_resident(PageNumber(page))));
    }

    #[test]
    fn pages_that_cool_down_make_way_for_new_hot_pages() {
        let mut residency = Residency::default();
        for first in [0, 1_000] {
            for page in (first..first + 70).cycle().take(700) {
                read(&mut residency, page);
                read(&mut residency, page);
                shrink(&mut residency, 100);
            }
        }
        assert!((1_000..1_070).all(|page| residency.is_resident(PageNumber(page))));
    }

    #[test]
    fn kept_pages_do_not_stop_the_eviction_of_others() {
        let mut residency = Residency::default();
        (0..100).for_each(|page| read(&mut residency, page));
        for _ in 0..1_000 {
            residency.evict_next(10, |page| page.0 < 20);
        }
        assert_eq!(residency.resident_count(), 20);
    }

    #[test]
    fn a_hot_page_that_is_freed_goes_first() {
        let mut residency = Residency::default();
        [0, 0, 1, 2, 3, 4].into_iter().for_each(|page| read(&mut residency, page));
        assert_eq!(shrink(&mut residency, 4), [1]);
        residency.on_freed(PageNumber(0));
        let victim = residency.evict_next(3, |_| false);
        assert_eq!(victim, Some(Victim { page: PageNumber(0), is_in_use: false }));
    }

    #[test]
    fn freed_pages_are_found_anywhere_in_the_queues() {
        let mut residency = Residency::default();
        (0..600).for_each(|page| read(&mut residency, page));
        for page in [4, 2, 599, 258, 256] {
            residency.on_freed(PageNumber(page));
            assert_eq!(residency.evict_freed(), Some(PageNumber(page)));
        }
        assert_eq!((residency.evict_freed(), residency.resident_count()), (None, 595));
    }

    proptest! {
        #[test]
        fn the_counts_and_queues_match_the_states(
            changes in proptest::collection::vec((0..8_u8, 0..24_u64), 0..400),
        ) {
            let mut residency = Residency::default();
            for (change, number) in changes {
                let page = PageNumber(number);
                match change {
                    0 | 1 => read(&mut residency, number),
                    2 => residency.on_written(page, number % 3 == 0),
                    3 => residency.on_freed(page),
                    4 => residency.forget(page),
                    5 => drop(shrink(&mut residency, number)),
                    6 => residency.on_reused(page),
                    _ => residency.distrust(),
                }
                let with = |bit: u8| residency.states.iter().filter(|it| *it & bit != 0).count();
                prop_assert_eq!(with(RESIDENT) as u64, residency.resident_count);
                prop_assert_eq!(with(HOT) as u64, residency.hot_count);
                prop_assert_eq!(with(IN_PROBATION_QUEUE), residency.probation.len());
                prop_assert_eq!(with(IN_HOT_QUEUE), residency.hot.len());
                for state in residency.states.iter().filter(|it| *it & RESIDENT != 0) {
                    let queue = if state & HOT == 0 { IN_PROBATION_QUEUE } else { IN_HOT_QUEUE };
                    prop_assert!(state & queue != 0);
                }
            }
        }
    }
}
