//! Limits and measures a rate of calls. A caller that has paused may make one second's calls at once.

const SECOND_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    /// The time of the last call.
    last_us: u64,
    /// The calls that the passing time had not made up for by then, in millionths.
    debt: u64,
    /// The calls in the second of the last call, and in the one before it.
    counts: [u64; 2],
}

impl Rate {
    /// The calls that count against a limit of `max` per second.
    pub fn owed(&self, max: u64, now_us: u64) -> u64 {
        self.debt_at(max, now_us).div_ceil(SECOND_US)
    }

    /// It is at most one second's, even if the limit was lowered or only reported.
    fn debt_at(&self, max: u64, now_us: u64) -> u64 {
        let repaid = max.saturating_mul(now_us - self.last_us);
        self.debt.min(max.saturating_mul(SECOND_US)).saturating_sub(repaid)
    }

    pub fn count(&mut self, max: Option<u64>, now_us: u64) {
        let [current, previous] = self.counts_at(now_us);
        let debt = max.map_or(0, |max| self.debt_at(max, now_us) + SECOND_US);
        *self = Rate { last_us: now_us, debt, counts: [current + 1, previous] };
    }

    /// The calls of this second or of the last one, whichever are more.
    pub fn per_second(&self, now_us: u64) -> u64 {
        let [current, previous] = self.counts_at(now_us);
        current.max(previous)
    }

    fn counts_at(&self, now_us: u64) -> [u64; 2] {
        match now_us / SECOND_US - self.last_us / SECOND_US {
            0 => self.counts,
            1 => [0, self.counts[0]],
            _ => [0, 0],
        }
    }
}
