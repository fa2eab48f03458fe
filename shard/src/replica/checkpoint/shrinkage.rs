//! Detects that a store has become smaller for good, so that its freed pages are worth early checkpoints.
//!
//! Invariant: a store that regains its size within a period, as with frequent compactions, has not shrunk.

/// The time for which the store must stay smaller.
const PERIOD_US: u64 = 5_000_000;
/// The store must lose an eighth of its remaining size, and 1 MiB besides. For example, a store of 100 MiB has
/// shrunk once it stays below 88 MiB.
const SHARE: u64 = 8;
const BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Shrinkage {
    /// The largest size since the store last shrank.
    peak_bytes: u64,
    /// The largest size in this period.
    recent_bytes: u64,
    period_end_us: u64,
}

impl Shrinkage {
    /// A store whose file has this size, of which any part may be free.
    pub fn of_file(size_bytes: u64) -> Shrinkage {
        Shrinkage { peak_bytes: size_bytes, ..Shrinkage::default() }
    }

    /// Takes a sample of the bytes in use. Returns true once each time that the store has shrunk.
    pub fn observe(&mut self, size_bytes: u64, now_us: u64) -> bool {
        self.recent_bytes = self.recent_bytes.max(size_bytes);
        if now_us < self.period_end_us {
            return false;
        }
        self.period_end_us = now_us + PERIOD_US;
        let recent_bytes = std::mem::replace(&mut self.recent_bytes, size_bytes);
        let has_shrunk = recent_bytes + recent_bytes / SHARE + BYTES_MIN < self.peak_bytes;
        self.peak_bytes = if has_shrunk { recent_bytes } else { recent_bytes.max(self.peak_bytes) };
        has_shrunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a store with one of these sizes per second has shrunk.
    fn shrinks_at(mib: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut shrinkage = Shrinkage::default();
        (0..60).filter(|second| shrinkage.observe(mib(*second) << 20, second * 1_000_000)).collect()
    }

    #[test]
    fn only_a_large_and_lasting_loss_counts() {
        assert_eq!(shrinks_at(|second| if second < 12 { 100 } else { 50 }), [20]);
        assert_eq!(shrinks_at(|second| if second < 12 { 100 } else { 90 }), [0; 0]);
        assert_eq!(shrinks_at(|second| 25 * (1 + second % 4)), [0; 0]);
        assert_eq!(shrinks_at(|second| 100 - second), [20, 35, 45, 55]);
    }
}
