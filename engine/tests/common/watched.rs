//! An in-memory page file that records which pages were read. It can then be set to fail the read
//! of any page that it has not recorded.
//!
//! A *preflight* reads pages ahead of a change, to find corruption early. Tests use this page file
//! to check that the preflight reads every page that the change needs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use engine::page::checkpoint::CheckpointPlan;
use engine::page::heap::HeapPages;
use engine::page::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};

/// A page map that records reads. While `refuses` is set, reading a new page fails.
#[derive(Debug, Default)]
pub struct WatchedPages {
    inner: HeapPages,
    read: RefCell<BTreeSet<u64>>,
    pub refuses: Cell<bool>,
}

impl PageMap for WatchedPages {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        let is_new = self.read.borrow_mut().insert(first.0);
        if is_new && self.refuses.get() {
            return Err(PageError { page: first, count, expected, cause: Cause::Unreadable });
        }
        self.inner.pages(first, count, expected)
    }
}

impl WatchedPages {
    pub fn write_plan(&mut self, plan: &CheckpointPlan) {
        self.inner.write_plan(plan);
        self.forget_reads();
    }

    pub fn forget_reads(&self) {
        self.read.borrow_mut().clear();
    }

    pub fn leaves_read(&self) -> usize {
        let kind = |page: u64| self.inner.bytes()[page as usize * PAGE_SIZE_BYTES + 24];
        self.read.borrow().iter().filter(|&&page| kind(page) == 1).count()
    }
}
