//! The source from which a pass reads past events.

use api::Reject;

use crate::engine::Engine;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::ahead::EventsAhead;
use crate::mvcc::read::history::{EventSink, HistoryProgress, scan_with};
use crate::mvcc::read::successors::Successors;
use crate::mvcc::version::Position;
use crate::page::fetches::Fetch;
use crate::page::holds::Hold;
use crate::page::map::PageError;

/// The fetched pages that stay in memory from one event to the next: 512 KiB. Each event of a key
/// with many versions is found through a dozen pages, which the key's next event mostly needs too.
const RECENT_PAGES_HELD: usize = 128;

/// What a pass keeps from one read to the next.
#[derive(Debug, Default)]
pub struct Reader {
    ahead: EventsAhead,
    /// The pages that were fetched for the next event, and the last few before it.
    hold: Hold,
    successors: Successors,
}

impl Reader {
    /// The memory that it holds, apart from pages.
    pub fn size_bytes(&self) -> usize {
        self.successors.size_bytes()
    }

    /// Lets go of its pages and its memory, and keeps what it knows about reading ahead.
    pub(super) fn release(&mut self) {
        (self.hold, self.successors) = Default::default();
    }
}

/// A store's history.
pub trait History {
    /// Like [`Engine::history`]. This never blocks: after a missing page, call it again when that has
    /// been fetched.
    fn read(
        &self,
        reader: &mut Reader,
        span: (Position, i64),
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, PageError>;
}

impl History for Engine {
    fn read(
        &self,
        Reader { ahead, hold, successors }: &mut Reader,
        (from, to): (Position, i64),
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, PageError> {
        let pager = self.store().pager();
        let mut scan = || match from.main < self.first_event_revision() {
            true => Ok(Err(Reject::Compacted)),
            false => {
                let span = (from.max(Position::first_of(0)), to.min(self.revision()));
                scan_with(self.trees(), successors, span, budget, sink).map(Ok)
            }
        };
        let mut read = || pager.without_blocking(&mut scan);
        // If pages compete for memory, those of old events must not displace hot ones.
        let result = if pager.is_complete() { read() } else { pager.scanning(read) };
        let next = match result {
            Err(miss) if !miss.is_corruption() => {
                pager.hold(Fetch { first: miss.page, count: miss.count }, hold);
                from
            }
            Ok(Ok(HistoryProgress::More { next })) => {
                hold.keep_newest(RECENT_PAGES_HELD);
                next
            }
            _ => {
                *hold = Hold::default();
                return result;
            }
        };
        self.read_events_ahead(ahead, next, to, &|key| sink.wants(key));
        result
    }
}
