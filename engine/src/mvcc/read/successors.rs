//! Finds the values of past puts for a scan of history, at a cost that does not depend on how often their
//! keys have changed since.
//!
//! A put's value is stored with its key's next event, its *successor*. Walking back to that from the newest
//! version takes many lookups. So a second scan, the *lead*, runs ahead and notes which put each event has
//! replaced. Such a note is a *link*.
//!
//! The lead advances only when the scan would otherwise need a long walk, and does about as much work as
//! that walk. For example, if the key has changed 1,024 times since the put, the lead reads 160 events. It
//! thus gets only as far ahead as the scan needs, and wastes little if the wanted events are rare.
//!
//! Invariant: a link is only a hint. Without it, the walk finds the same value.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, Position, Record};
use crate::page::map::PageError;

/// The lead waits while this many links are ahead of the scan: 2 MiB.
const LINKS_MAX: usize = 1 << 16;
/// The most links that are kept behind the scan.
const PASSED_MAX: usize = 1 << 11;
/// The events that the lead reads in place of a walk, for each doubling of the walk's length.
const EVENTS_PER_DOUBLING: u32 = 16;

/// The position of a put, and that of its successor.
type Link = Reverse<(Position, Position)>;

/// What a scan keeps from one slice to the next.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// Where the scan is.
    at: Position,
    /// Where the lead continues.
    lead: Position,
    /// The links from `at` on, the earliest first.
    links: BinaryHeap<Link>,
    /// The links of the scan's revision that lie before `at`. They are kept because a watch reads an
    /// unfinished revision again.
    passed: Vec<Link>,
}

impl Successors {
    pub(crate) fn size_bytes(&self) -> usize {
        (self.links.capacity() + self.passed.capacity()) * size_of::<Link>()
    }

    /// Follows the scan to `at`.
    pub(super) fn move_to(&mut self, at: Position) {
        if at.main < self.at.main || self.lead <= at {
            self.links.clear();
            self.passed.clear();
            self.lead = at;
        } else if self.at.main < at.main {
            self.passed.clear();
        } else if at < self.at {
            self.links.extend(self.passed.drain(..));
        }
        self.at = at;
        while let Some(&link @ Reverse((put, _))) = self.links.peek().filter(|it| it.0.0 < at) {
            self.links.pop();
            if put.main == at.main && self.passed.len() < PASSED_MAX {
                self.passed.push(link);
            }
        }
    }

    /// Like [`Trees::content_of`], for the put at `depth` in its key's chain. The scan will also ask
    /// for the later puts of the keys that it `wants`.
    pub(super) fn content_of<'s>(
        &mut self,
        trees: &'s Trees,
        key: &[u8],
        (at, depth): (Position, u32),
        wants: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Content<'s>, PageError> {
        self.move_to(at);
        if let Some(content) = self.linked(trees)? {
            return Ok(content);
        }
        let newest = trees.newest_for(key, at)?.expect("a key with events in history has an entry");
        let changes = newest.chain.depth.abs_diff(depth);
        if 1 < changes {
            let events = EVENTS_PER_DOUBLING * changes.ilog2();
            // The lead requests a page that it misses, and continues there the next time.
            let _ = trees.store.pager().looking_ahead(|| self.advance_lead(trees, events, wants));
            if let Some(content) = self.linked(trees)? {
                return Ok(content);
            }
        }
        trees.content_from(newest, at)
    }

    /// The content of the put that the scan is at, if it has a link.
    fn linked<'s>(&self, trees: &'s Trees) -> Result<Option<Content<'s>>, PageError> {
        let Some(Reverse((_, successor))) = self.links.peek().filter(|it| it.0.0 == self.at) else {
            return Ok(None);
        };
        let record = trees.history.get(&trees.store, &successor.to_key())?;
        let replaced = record.and_then(|record| Record::decode(record).undo);
        Ok(replaced.filter(|version| version.at == self.at).and_then(|version| version.content))
    }

    fn advance_lead(
        &mut self,
        trees: &Trees,
        events: u32,
        wants: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), PageError> {
        let events = (events as usize).min(LINKS_MAX.saturating_sub(self.links.len() + PASSED_MAX));
        let mut cursor = trees.history.cursor(&trees.store);
        for step in 0..events {
            if !(if step == 0 {
                cursor.seek_at_or_after(&self.lead.to_key())?
            } else {
                cursor.next()?
            }) {
                break;
            }
            let (at, record) = (Position::from_key(cursor.key()?), Record::decode(cursor.value()));
            if let Some(replaced) = record.undo.filter(|it| self.at <= it.at && !it.is_tombstone())
                && wants(trees.event_key(record.key)?)
            {
                self.links.push(Reverse((replaced.at, at)));
            }
            self.lead = at.successor();
        }
        Ok(())
    }
}
