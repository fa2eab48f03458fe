//! Bounds log lines that others can cause, so that whoever knocks or asks often fills no log.
//!
//! Invariant: a second has at most as many lines as there are in the budget, and the next line tells how
//! many were left out.

/// Lines of one kind.
#[derive(Debug, Default)]
pub struct LogLimiter {
    second: u64,
    /// Written in that second.
    lines: u32,
    suppressed: u64,
}

impl LogLimiter {
    /// Asks for a line at `now_us`: how many were left out since the last, or none if this one is to be.
    pub fn take(&mut self, now_us: u64) -> Option<u64> {
        let second = now_us / 1_000_000;
        if second != self.second {
            (self.second, self.lines) = (second, 0);
        }
        if self.lines == LINES_PER_SECOND_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

const LINES_PER_SECOND_MAX: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let mut budget = LogLimiter::default();
        let taken: Vec<_> = (0..15).map(|_| budget.take(1_900_000)).collect();
        assert_eq!(taken, [vec![Some(0); 10], vec![None; 5]].concat());
        assert_eq!([budget.take(2_000_000), budget.take(2_000_001)], [Some(5), Some(0)]);
    }
}
