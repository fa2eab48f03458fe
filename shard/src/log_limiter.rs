//! Rate-limits log lines that clients or peers can trigger, so that they cannot flood the log.
//!
//! Invariants:
//! - A bounded number of lines is allowed in each second: `LINES_PER_SECOND_MAX` by default.
//! - The next allowed line reports how many were suppressed.

/// The rate limit for one kind of log line.
#[derive(Debug)]
pub struct LogLimiter {
    lines_max: u32,
    second: u64,
    /// The number of lines allowed so far in `second`.
    lines: u32,
    suppressed: u64,
}

impl Default for LogLimiter {
    fn default() -> LogLimiter {
        LogLimiter::per_second(LINES_PER_SECOND_MAX)
    }
}

impl LogLimiter {
    /// A limiter that allows `lines_max` lines in each second.
    pub fn per_second(lines_max: u32) -> LogLimiter {
        LogLimiter { lines_max, second: 0, lines: 0, suppressed: 0 }
    }

    /// Whether a line with `fields` may be logged. If so, and lines were suppressed before it, adds
    /// their number as the field `left-out`.
    pub fn admit(
        &mut self,
        now_us: u64,
        fields: &mut Vec<(&'static str, serde_json::Value)>,
    ) -> bool {
        let Some(suppressed) = self.take(now_us) else { return false };
        fields.extend((0 < suppressed).then(|| ("left-out", suppressed.into())));
        true
    }

    /// Requests permission to log a line. Returns the number of lines suppressed since the last
    /// allowed one, or `None` if this line must be suppressed.
    pub fn take(&mut self, now_us: u64) -> Option<u64> {
        let second = now_us / 1_000_000;
        if second != self.second {
            (self.second, self.lines) = (second, 0);
        }
        if self.lines == self.lines_max {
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
