//! Decides when to warn that a store or a disk is filling up.

/// The levels in percent that get a warning, lowest first.
pub const WARNING_PERCENTS: [u64; 2] = [80, 90];
/// A level gets another warning only after the use has been this many points below it.
const REARM_POINTS: u64 = 5;

/// The highest level that has had its warning.
#[derive(Debug, Default)]
pub struct FillLevel(u64);

impl FillLevel {
    /// Takes a sample, and returns the level that it has newly reached, if any.
    pub fn observe(&mut self, used_bytes: u64, total_bytes: u64) -> Option<u64> {
        let percent =
            (100 * u128::from(used_bytes) / u128::from(total_bytes.max(1))).min(100) as u64;
        let level_of =
            |percent| WARNING_PERCENTS.into_iter().rfind(|it| *it <= percent).unwrap_or(0);
        let (before, level) = (self.0, level_of(percent));
        self.0 = before.clamp(level, level_of(percent + REARM_POINTS));
        (before < level).then_some(level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_warns_once_until_the_use_has_clearly_fallen() {
        let mut level = FillLevel::default();
        let warned = [79, 80, 76, 89, 95, 86, 90, 84, 90, 74, 250].map(|it| level.observe(it, 100));
        assert_eq!(warned.map(|it| it.unwrap_or(0)), [0, 80, 0, 0, 90, 0, 0, 0, 90, 0, 90]);
    }
}
