//! Keeps the hosted groups of a core from flooding the log. A stalled disk or a new member makes all
//! of them log the same line at once.
//!
//! Invariants:
//! - No line is dropped. Once a few groups have logged a line, the others log it at level debug.
//! - One group alone is never held back.

use std::collections::BTreeMap;
use std::panic::Location;

use serde_json::json;

use crate::effect::{Effect, LogLevel};

/// The most groups that log one line at its own level within a period.
const GROUPS_MAX: usize = 5;
const PERIOD_US: u64 = 10_000_000;

/// For each place in the code, when its period ends and the slots of the groups that have logged.
#[derive(Debug, Default)]
pub(super) struct LogGate(BTreeMap<&'static Location<'static>, (u64, Vec<u16>)>);

impl LogGate {
    /// Lowers the level of the lines among `effects`, which are of the group in `slot`, if necessary.
    #[inline]
    pub fn apply(&mut self, slot: u16, effects: &mut [Effect], now_us: u64) {
        for effect in effects {
            let Effect::Log { level, fields, caller, .. } = effect else { continue };
            if *level == LogLevel::Debug {
                continue;
            }
            let (ends_us, slots) = self.0.entry(*caller).or_default();
            if *ends_us <= now_us {
                (*ends_us, *slots) = (now_us + PERIOD_US, Vec::new());
            }
            match slots.len() {
                _ if slots.contains(&slot) => {}
                GROUPS_MAX => *level = LogLevel::Debug,
                count => {
                    slots.push(slot);
                    let note = || ("further-keyspaces", json!("logged at level debug for 10s"));
                    fields.extend((count + 1 == GROUPS_MAX).then(note));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Effects;

    #[test]
    fn only_the_first_few_groups_log_a_line_at_its_own_level() {
        let mut gate = LogGate::default();
        let mut is_warning = |slot, now_us| {
            let mut fx = Effects::default();
            fx.warn("the disk has stalled", Vec::new());
            gate.apply(slot, &mut fx.list, now_us);
            matches!(fx.list[..], [Effect::Log { level: LogLevel::Warn, .. }])
        };
        assert_eq!((1..1_000).filter(|slot| is_warning(*slot, 0)).count(), GROUPS_MAX);
        assert!((0..1_000).all(|_| is_warning(1, 1)));
        assert!(!is_warning(999, PERIOD_US - 1) && is_warning(999, PERIOD_US));
    }
}
