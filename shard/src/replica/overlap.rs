//! When the log's next write leaves before what is committed is applied.
//!
//! A step's effects are begun when it ends. One that applies a hundred entries takes as long as a write and
//! its sync, and the disk would rest all that time with the next write ready. So such a step ends with the
//! write, and the next one, at once, applies beside it.
//! Invariants: apply is put off by one step, never by two in a row; never for few entries, whose answers
//! would lose more than the write gains.
//! Source: docs/decisions/2026-12-25-the-write-goes-first.md.

/// Whose turn a step is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Overlap {
    /// Not decided: it applies, unless a write should go first.
    #[default]
    Open,
    /// It ends with a write, and applies nothing more.
    WriteFirst,
    /// It applies what the step before left.
    ApplyOwed,
}

impl Overlap {
    /// A step begins.
    pub fn begin_step(&mut self) {
        *self = if self.is_write_first() { Overlap::ApplyOwed } else { Overlap::Open };
    }

    /// Whether so many committed entries are left to the next step.
    pub fn lets_write_go_first(&mut self, entries: usize, is_write_due: bool) -> bool {
        if *self == Overlap::Open && is_write_due && ENTRIES_MIN <= entries {
            *self = Overlap::WriteFirst;
        }
        self.is_write_first()
    }

    /// Whether this step has left them.
    pub fn is_write_first(self) -> bool {
        self == Overlap::WriteFirst
    }
}

/// So many take some 130 us to apply; one step more and handing the write over take a third of that.
const ENTRIES_MIN: usize = 64;
