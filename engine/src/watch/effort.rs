//! Counts the work for watches. Most of its pieces are far smaller than a work unit, so it is counted
//! in *points* of about a hundred instructions.
//!
//! Invariant: a loop checks for effort before each piece and pays afterwards, so one point is enough
//! for progress.

/// Points in a work unit.
const UNIT: u32 = 32;

/// Looking at a watcher, or recording that an event matches a range.
pub const VISIT: u32 = 1;
/// Searching an index for a key.
pub const SEARCH: u32 = 10;
/// A work unit of a history scan, most of whose events are only passed over.
pub const SCAN: u32 = 12;
/// Sending one response, apart from its events.
pub const RESPONSE: u32 = 12;
/// Encoding an event, apart from its bytes.
pub const EVENT: u32 = 4;
/// This many bytes of a response cost a point.
pub const BYTES_PER_POINT: usize = 128;
/// Moving a watcher to another queue.
pub const MOVE: u32 = 16;
/// Adding a watcher to an index, or removing it.
pub const INDEXING: u32 = 96;

/// The points that some work may take, and has taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct Effort {
    limit: u32,
    spent: u32,
}

impl Effort {
    /// The effort of so many work units, but at most `points_max`.
    #[inline]
    pub fn new(units: u32, points_max: u32) -> Effort {
        Effort { limit: units.saturating_mul(UNIT).min(points_max), spent: 0 }
    }

    /// Pays for a piece of work, which may exceed the limit.
    #[inline]
    pub fn spend(&mut self, points: u32) {
        self.spent = self.spent.saturating_add(points);
    }

    /// Whether the work must pause.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.limit <= self.spent
    }

    /// The points that are left.
    #[inline]
    pub fn left(&self) -> u32 {
        self.limit.saturating_sub(self.spent)
    }

    /// The points that were spent.
    #[inline]
    pub fn spent(&self) -> u32 {
        self.spent
    }

    /// The same in whole work units.
    #[inline]
    pub fn spent_units(&self) -> u32 {
        self.spent / UNIT
    }
}
