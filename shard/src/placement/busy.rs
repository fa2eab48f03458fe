//! Measures the share of a core's time that some work takes, and decides from that of its steps whether
//! the core is *busy*.

/// A core is judged over periods of at least this length, and stays busy for two of them.
const PERIOD_US: u64 = 500_000;
/// The share of a busy core's time, in percent. Its system calls take about half as long again.
const BUSY_PERCENT: u64 = 40;

#[derive(Debug, Default)]
pub(crate) struct BusyMeter {
    period_began_us: u64,
    work_us: u64,
}

impl BusyMeter {
    /// Counts some work. At the end of a period, returns the share of all, in percent.
    #[inline]
    pub fn add(&mut self, began_us: u64, took_us: u64) -> Option<u64> {
        self.work_us += took_us;
        let now_us = began_us + took_us;
        let period_us = now_us.saturating_sub(self.period_began_us);
        if period_us < PERIOD_US {
            return None;
        }
        self.period_began_us = now_us;
        Some(100 * std::mem::take(&mut self.work_us) / period_us)
    }

    /// Counts a step. At the end of a period, returns until when the core counts as busy.
    #[inline]
    pub fn on_step(&mut self, began_us: u64, took_us: u64) -> Option<u64> {
        let is_busy = BUSY_PERCENT <= self.add(began_us, took_us)?;
        Some(if is_busy { began_us + took_us + 2 * PERIOD_US } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_is_busy_while_its_steps_take_much_of_its_time() {
        let (mut meter, mut now_us, mut until_us) = (BusyMeter::default(), 0, 0);
        let mut is_busy_after = |steps: u64, took_us: u64| {
            for _ in 0..steps {
                until_us = meter.on_step(now_us, took_us).unwrap_or(until_us);
                now_us += 1_000;
            }
            now_us < until_us
        };
        assert!(!is_busy_after(1_100, 300));
        assert!(is_busy_after(1_100, 500));
        assert!(!is_busy_after(1_100, 10));
    }
}
