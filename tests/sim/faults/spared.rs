//! Keeps the faults of a disk away from a page that its process has repaired three times.
//!
//! If the scrub finds such a page corrupt again, it rightly reports that the disk does not keep what is written
//! to it, and gives the page up. The checkers treat both as errors, which holds only if the third repair lasts.
//!
//! Source: docs/reference/troubleshooting.md.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::world::group::Group;
use crate::world::process::Member;

const REPAIRS_MAX: u32 = 3;

/// How often a process has repaired each page of one store.
#[derive(Debug, Default)]
pub struct Repairs {
    counts: BTreeMap<u64, u32>,
}

impl Repairs {
    /// Counts a write of repaired runs, each given as its first page and its page count.
    pub fn record(&mut self, runs: &[(u64, u64)]) {
        for page in runs.iter().flat_map(|(first, count)| *first..first + count) {
            *self.counts.entry(page).or_default() += 1;
        }
    }
}

/// Whether one of these pages must stay intact.
pub(super) fn is_spared(member: &Member, group: Group, pages: Range<u64>) -> bool {
    let tally = member.process.as_ref().and_then(|process| process.tallies.get(&group));
    tally.is_some_and(|it| it.repairs.counts.range(pages).any(|(_, count)| REPAIRS_MAX <= *count))
}
