//! Remembers counts of keys for clients that read a range in several requests at one old revision. Each
//! response must count the whole rest of the range. For example, a request for 500 of 10,000 keys counts
//! the other 9,500. The next request covers exactly those, so it need not count them again.
//!
//! Invariants:
//! - A count is of a state that no entry can change. It holds until the trees are replaced.
//! - The counts affect only the work of a read, never its result.

use std::cell::RefCell;
use std::collections::VecDeque;

use super::span::Span;
use crate::mvcc::version::Position;

/// The memory of all counts, which is enough for about 500 lists with short keys. The oldest give way.
const SIZE_BYTES_MAX: usize = 64 << 10;

/// The counts of one store, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RememberedCounts(RefCell<VecDeque<Known>>);

/// Before the change at `first_unseen`, `span` had `count` live keys.
#[derive(Debug)]
struct Known {
    first_unseen: Position,
    span: Span,
    count: i64,
}

fn size_bytes_of(span: &Span) -> usize {
    size_of::<Known>() + span.size_bytes()
}

impl RememberedCounts {
    /// Returns the count of a first or last part of `range`, and the other part. It prefers larger parts.
    pub(super) fn find(&self, first_unseen: Position, range: &Span) -> Option<(i64, Span)> {
        let counts = self.0.borrow();
        let parts = counts.iter().filter(|Known { first_unseen: unseen, span, .. }| {
            *unseen == first_unseen
                && (span.end == range.end || span.start == range.start)
                && range.contains(span)
        });
        let Known { span, count, .. } =
            parts.reduce(|best, next| if best.span.contains(&next.span) { best } else { next })?;
        let gap = match &span.end {
            Some(end) if span.end != range.end => {
                Span { start: end.clone(), end: range.end.clone() }
            }
            _ => Span { start: range.start.clone(), end: Some(span.start.clone()) },
        };
        Some((*count, gap))
    }

    /// Remembers that `rest`, the part of `range` that a response has not returned, has `count` keys. This
    /// replaces the counts from the client's earlier requests, so that each client needs only one.
    pub(super) fn insert(&self, first_unseen: Position, range: &Span, rest: &Span, count: i64) {
        let Some(others_bytes_max) = SIZE_BYTES_MAX.checked_sub(size_bytes_of(rest)) else {
            return;
        };
        let mut counts = self.0.borrow_mut();
        counts.retain(|Known { first_unseen: unseen, span, .. }| {
            *unseen != first_unseen || !span.contains(rest) || !range.contains(span)
        });
        let mut size_bytes: usize = counts.iter().map(|known| size_bytes_of(&known.span)).sum();
        while others_bytes_max < size_bytes {
            size_bytes -= size_bytes_of(&counts.pop_front().expect("it has a size").span);
        }
        counts.push_back(Known { first_unseen, span: rest.clone(), count });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(start: &[u8]) -> Span {
        Span { start: start.to_vec(), end: None }
    }

    #[test]
    fn a_list_keeps_one_count_and_all_stay_within_their_memory() {
        let (counts, unseen) = (RememberedCounts::default(), Position::first_of);
        for page in 1..=100 {
            counts.insert(unseen(1), &from(&[page - 1]), &from(&[page]), i64::from(100 - page));
        }
        assert_eq!(counts.0.borrow().len(), 1);
        let gap = Span { start: vec![99], end: Some(vec![100]) };
        assert_eq!(counts.find(unseen(1), &from(&[99])), Some((0, gap)));
        assert_eq!(counts.find(unseen(2), &from(&[99])), None);
        for (revision, key_bytes) in (2..).zip([10, 1_000, SIZE_BYTES_MAX].repeat(100)) {
            counts.insert(unseen(revision), &from(&[0]), &from(&vec![1; key_bytes]), 7);
            let size_bytes: usize =
                counts.0.borrow().iter().map(|it| size_bytes_of(&it.span)).sum();
            assert!(size_bytes <= SIZE_BYTES_MAX);
            let is_known = counts.find(unseen(revision), &from(&[0])).is_some();
            assert_eq!(is_known, key_bytes < SIZE_BYTES_MAX);
        }
    }
}
