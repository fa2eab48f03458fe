//! Chooses the rates of a sweep, to find the highest one that a server holds. It performs no I/O.
//!
//! The search climbs through fractions of the server's closed-loop rate. Then it narrows the gap
//! above the highest rate that held, or descends if none did.
//!
//! Invariants:
//! - One noisy window decides nothing: a rate fails only if all of its tries fail, and the climb
//!   ends only after two failed rates in a row, or one beyond the closed-loop rate.
//! - The number of rates is bounded.

/// How often a rate is tried before it counts as failed.
const TRIES: usize = 2;
/// The climb, in fractions of the closed-loop rate. An open loop can exceed that rate, because it
/// has more calls in flight.
const CLIMB: [f64; 9] = [0.1, 0.3, 0.5, 0.7, 0.9, 1.1, 1.4, 1.8, 2.4];
const QUICK_CLIMB: [f64; 5] = [0.15, 0.4, 0.7, 1.1, 1.6];

/// The state of one server's search.
#[derive(Debug)]
pub(super) struct Search {
    capacity_per_s: f64,
    climb: &'static [f64],
    refinements_left: usize,
    failed_in_a_row: usize,
    /// The rate that is being tried, and how often it has failed.
    current: Option<(u32, usize)>,
    /// Each rate that is decided, and whether it held.
    decided: Vec<(u32, bool)>,
}

impl Search {
    pub fn new(capacity_per_s: f64, quick: bool) -> Search {
        let mut search = Search {
            capacity_per_s,
            climb: if quick { &QUICK_CLIMB } else { &CLIMB },
            refinements_left: if quick { 0 } else { 2 },
            failed_in_a_row: 0,
            current: None,
            decided: Vec::new(),
        };
        search.advance();
        search
    }

    /// The rate to try now, or `None` at the end.
    pub fn rate(&self) -> Option<u32> {
        self.current.map(|(rate, _)| rate)
    }

    /// Records the outcome of a try at [`Search::rate`].
    pub fn record(&mut self, held: bool) {
        let Some((rate, failures)) = self.current else { return };
        if !held && failures + 1 < TRIES {
            self.current = Some((rate, failures + 1));
            return;
        }
        self.decided.push((rate, held));
        self.failed_in_a_row = if held { 0 } else { self.failed_in_a_row + 1 };
        if 2 <= self.failed_in_a_row || (!held && self.capacity_per_s < f64::from(rate)) {
            self.climb = &[];
        }
        self.advance();
    }

    /// Ends the search, and leaves the current rate undecided.
    pub fn abandon(&mut self) {
        self.current = None;
    }

    fn advance(&mut self) {
        self.current = None;
        while let Some(rate) = self.propose() {
            let rate = (rate as u32).max(1);
            if self.decided.iter().all(|(decided, _)| *decided != rate) {
                self.current = Some((rate, 0));
                return;
            }
        }
    }

    fn propose(&mut self) -> Option<f64> {
        if let Some(fraction) = self.climb.split_off_first() {
            return Some(self.capacity_per_s * fraction);
        }
        self.refinements_left = self.refinements_left.checked_sub(1)?;
        let best = self.decided.iter().filter(|(_, held)| *held).map(|(rate, _)| *rate).max();
        let above = self.decided.iter().map(|(rate, _)| *rate).filter(|rate| best < Some(*rate));
        let above = f64::from(above.min()?);
        Some(best.map_or(above / 3.0, |best| above.midpoint(f64::from(best))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The highest rate that held, where `holds` receives the try's number and its rate.
    fn highest(mut holds: impl FnMut(usize, u32) -> bool) -> Option<u32> {
        let (mut search, mut best, mut tries) = (Search::new(10_000.0, false), None, 0);
        while let Some(rate) = search.rate() {
            let held = holds(tries, rate);
            best = best.max(held.then_some(rate));
            search.record(held);
            tries += 1;
            assert!(tries <= TRIES * (CLIMB.len() + 2));
        }
        best
    }

    #[test]
    fn the_result_is_close_below_the_limit() {
        for (limit, expected) in [(400, 333), (6_600, 6_500), (12_000, 11_750), (90_000, 24_000)] {
            assert_eq!(highest(|_, rate| rate <= limit), Some(expected));
        }
        assert_eq!(highest(|_, _| false), None);
    }

    #[test]
    fn no_single_noisy_window_changes_the_result() {
        for noisy in 0..20 {
            assert_eq!(highest(|number, rate| number != noisy && rate <= 6_600), Some(6_500));
        }
    }

    #[test]
    fn the_climb_continues_past_one_failed_rate() {
        assert_eq!(highest(|_, rate| rate != 3_000 && rate <= 6_600), Some(6_500));
    }
}
