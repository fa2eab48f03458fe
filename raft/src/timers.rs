//! A replica's logical clock, and the timers that trigger its elections and heartbeats.
//!
//! The caller can report that the leader's process is down; this is a *failover hint*. The hint
//! starts another timer, which triggers a few pre-votes at short random intervals, well before the
//! election timeout.
//!
//! Invariants:
//! - Time advances only through [`Timers::tick`].
//! - This module makes all of the crate's random choices, from the configured seed.

use std::hash::{Hash, Hasher};

use api::random::Random;

use crate::config::Config;

/// The tick count and the timers of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    random: Random,
    now: u64,
    /// Ticks since the last contact with the leader. On the leader, ticks since the start of the
    /// check-quorum period.
    election_elapsed_ticks: u32,
    /// The current randomised election timeout.
    election_timeout_ticks: u32,
    heartbeat_elapsed_ticks: u32,
    hint: Option<FailoverHint>,
}

/// The pre-votes that a failover hint has scheduled.
#[derive(Clone, Copy, Debug, Hash)]
struct FailoverHint {
    /// Ticks until the next pre-vote.
    ticks_left: u32,
    attempts_left: u32,
}

impl Timers {
    pub(crate) fn new(config: &Config) -> Timers {
        let mut timers = Timers {
            random: Random::new(config.seed),
            now: 0,
            election_elapsed_ticks: 0,
            election_timeout_ticks: 0,
            heartbeat_elapsed_ticks: 0,
            hint: None,
        };
        timers.restart_election(config);
        timers
    }

    /// The number of ticks since the replica started.
    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
        self.election_elapsed_ticks = self.election_elapsed_ticks.saturating_add(1);
        self.heartbeat_elapsed_ticks = self.heartbeat_elapsed_ticks.saturating_add(1);
    }

    /// Resets the election timer and keeps its timeout.
    pub(crate) fn reset_election(&mut self) {
        self.election_elapsed_ticks = 0;
    }

    /// Resets the election timer and draws a new timeout.
    pub(crate) fn restart_election(&mut self, config: &Config) {
        self.reset_election();
        let jitter_ticks = draw(&mut self.random, 0, config.election_spread_ticks() - 1);
        self.election_timeout_ticks = config.election_timeout_ticks + jitter_ticks;
    }

    /// Whether the election timer has reached its randomised timeout.
    pub(crate) fn is_election_due(&self) -> bool {
        self.election_timeout_ticks <= self.election_elapsed_ticks
    }

    /// Whether the election timer has reached the configured timeout, without the random part.
    pub(crate) fn has_base_timeout_elapsed(&self, config: &Config) -> bool {
        config.election_timeout_ticks <= self.election_elapsed_ticks
    }

    pub(crate) fn reset_heartbeat(&mut self) {
        self.heartbeat_elapsed_ticks = 0;
    }

    pub(crate) fn is_heartbeat_due(&self, config: &Config) -> bool {
        config.heartbeat_interval_ticks <= self.heartbeat_elapsed_ticks
    }

    /// How many ticks can pass before one at which any of the timers is due.
    pub(crate) fn ticks_before_due(&self, config: &Config) -> u32 {
        if self.hint.is_some() {
            return 0;
        }
        let election = config.election_timeout_ticks.saturating_sub(self.election_elapsed_ticks);
        let heartbeat =
            config.heartbeat_interval_ticks.saturating_sub(self.heartbeat_elapsed_ticks);
        election.min(heartbeat).saturating_sub(1)
    }

    /// Schedules the pre-votes of a failover hint, unless hints are disabled.
    pub(crate) fn start_hint(&mut self, config: &Config) {
        if 0 < config.hint_attempts_count_max {
            self.hint = Some(FailoverHint {
                ticks_left: draw(&mut self.random, 0, config.hint_delay_ticks_max),
                attempts_left: config.hint_attempts_count_max,
            });
        }
    }

    pub(crate) fn cancel_hint(&mut self) {
        self.hint = None;
    }

    /// Delays the hint's next pre-vote by a random retry interval.
    pub(crate) fn postpone_hint(&mut self, config: &Config) {
        if let Some(hint) = &mut self.hint {
            hint.ticks_left =
                draw(&mut self.random, config.hint_retry_ticks_min, config.hint_retry_ticks_max);
        }
    }

    /// Advances the hint's timer by one tick. Returns whether a pre-vote is due.
    pub(crate) fn tick_hint(&mut self, config: &Config) -> bool {
        let Some(hint) = &mut self.hint else {
            return false;
        };
        if 0 < hint.ticks_left {
            hint.ticks_left -= 1;
            return false;
        }
        assert!(0 < hint.attempts_left);
        hint.attempts_left -= 1;
        if hint.attempts_left == 0 {
            self.hint = None;
        }
        self.postpone_hint(config);
        true
    }
}

/// Leaves out the generator, whose state has no effect in the model checker: every range that it
/// draws from there has one value.
impl Hash for Timers {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Timers {
            random: _,
            now,
            election_elapsed_ticks,
            election_timeout_ticks,
            heartbeat_elapsed_ticks,
            hint,
        } = self;
        (now, election_elapsed_ticks, election_timeout_ticks, heartbeat_elapsed_ticks, hint)
            .hash(state);
    }
}

/// A random number in `low..=high`.
fn draw(random: &mut Random, low: u32, high: u32) -> u32 {
    assert!(low <= high);
    low + random.below(u64::from(high - low) + 1) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_depend_only_on_the_seed_and_stay_in_range() {
        let draws = |seed| {
            let mut random = Random::new(seed);
            (0..1000).map(|_| draw(&mut random, 3, 9)).collect::<Vec<_>>()
        };
        assert!(draws(7).iter().all(|drawn| (3..=9).contains(drawn)));
        assert_eq!(draws(7), draws(7));
        assert_ne!(draws(7), draws(8));
    }
}
