//! Checks that all simulated members write byte-identical checkpoints. A checkpoint is the store's
//! B+trees at one log index, written to disk.
//!
//! Each checkpoint has a sequence number, `interval`. Two checkpoints with the same number must be
//! equal, whether two members wrote them or one member wrote both, before and after a restart.
//!
//! Only the top page of each checkpoint, its meta page, is compared. It holds the checksums of the
//! root pages, and each page holds those of its children. So equal meta pages imply equal
//! checkpoints.
//!
//! It also checks the history IDs of consecutive checkpoints: a copy of the earlier one is never judged
//! to be of another history, and a later term has an ID of its own.
//!
//! Source: docs/design/storage.md.

use std::collections::BTreeMap;

use engine::history_ids::{HistoryIds, SPANS_MAX, Verdict};
use engine::page::meta::check_meta;

use super::history::Violation;

const CHECK: &str = "replicas";

/// The first meta page seen for each interval, and the member that wrote it.
#[derive(Clone, Debug, Default)]
pub struct Checkpoints {
    first: BTreeMap<u64, (u64, Vec<u8>)>,
}

impl Checkpoints {
    /// Checks a meta page that a member is writing.
    ///
    /// # Errors
    /// The bytes are not a valid meta page, or differ from those first written for this interval.
    pub fn on_meta_page(
        &mut self,
        member: u64,
        interval: u64,
        slot: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let Some(meta) = check_meta(bytes, slot) else {
            let what = format!("member {member} writes no meta page for interval {interval}");
            return Err(Violation::new(CHECK, what));
        };
        if meta.interval != interval {
            let what = format!("member {member} writes {} as {interval}", meta.interval);
            return Err(Violation::new(CHECK, what));
        }
        let (first, known) = self.first.entry(interval).or_insert((member, bytes.to_vec()));
        if known != bytes {
            let other = check_meta(known, slot);
            let what = format!(
                "interval {interval} differs: member {first} wrote {other:?}, \
                 member {member} writes {meta:?}"
            );
            return Err(Violation::new(CHECK, what));
        }
        self.check_history_ids(interval)
    }

    fn check_history_ids(&self, interval: u64) -> Result<(), Violation> {
        let ids_of = |interval: u64| {
            HistoryIds::of_checkpoint(&check_meta(&self.first.get(&interval)?.1, interval % 2)?)
        };
        let earlier = ids_of(interval - 1).filter(|(ids, _)| !ids.spans.is_empty());
        let Some(((earlier, copied), (later, head))) = earlier.zip(ids_of(interval)) else {
            return Ok(());
        };
        let verdict = later.judge(earlier.id_at(copied), copied, head);
        let is_forgotten = verdict == Verdict::Unknown && later.spans.len() == SPANS_MAX;
        let last_id = |ids: &HistoryIds| ids.spans.last().map(|span| span.id);
        if (verdict != Verdict::Contained && !is_forgotten)
            || earlier.identity != later.identity
            || (earlier.term == later.term) != (last_id(&earlier) == last_id(&later))
        {
            let what = format!("interval {interval} has {later:?}, after {earlier:?} at {copied}");
            return Err(Violation::new(CHECK, what));
        }
        Ok(())
    }

    /// The number of intervals seen.
    pub fn count(&self) -> usize {
        self.first.len()
    }
}

#[cfg(test)]
mod tests {
    use engine::page::layout::PageRef;
    use engine::page::limits::META_INDEXES_MAX;
    use engine::page::meta::{Meta, Tree};

    use super::*;

    fn meta(applied_index: u64) -> Vec<u8> {
        let meta = Meta {
            group: 1,
            interval: 3,
            applied_index,
            page_count: 9,
            trees: [Tree::default(); 5],
            range_tombstones: Vec::new(),
            state: vec![1, 2],
            pending: PageRef::default(),
            indexes: [PageRef::default(); META_INDEXES_MAX],
        };
        meta.encode()
    }

    #[test]
    fn different_meta_pages_are_violations() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.on_meta_page(1, 3, 1, &meta(7)).expect("the first");
        checkpoints.on_meta_page(2, 3, 1, &meta(7)).expect("the same");
        checkpoints.on_meta_page(2, 3, 1, &meta(8)).expect_err("another one");
        checkpoints.on_meta_page(2, 5, 1, &meta(7)).expect_err("another interval");
        checkpoints.on_meta_page(2, 3, 1, &[7; 4096]).expect_err("no meta page");
        assert_eq!(checkpoints.count(), 1);
    }
}
