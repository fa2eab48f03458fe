//! The settings of one Raft replica, and the constraints between them.
//!
//! In this crate, T stands for the election timeout, [`Config::election_timeout_ticks`].
//!
//! Invariants:
//! - A [`Config`] that has passed [`Config::check`] needs no further validation.
//! - No setting is part of the replicated state, so members may use different values.

use crate::error::StartError;
use crate::types::ReplicaId;

/// The settings of one replica. Times are in ticks, whose length the caller chooses. With ticks of
/// 10 ms, the defaults equal etcd's election timeout of 1000 ms and heartbeat interval of 100 ms.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The ID of this replica.
    pub id: ReplicaId,
    /// The minimum election timeout, T. Each actual timeout is drawn from [T, 1.3 T).
    pub election_timeout_ticks: u32,
    /// The time between a leader's heartbeats.
    pub heartbeat_interval_ticks: u32,
    /// Whether a candidate checks that it could win before it raises its term (Raft thesis, section
    /// 9.6).
    pub is_pre_vote: bool,
    /// Whether a leader steps down when it loses contact with a quorum, and a follower with a live
    /// leader withholds its vote.
    pub is_check_quorum: bool,
    /// Whether a leader steps down when it applies its own removal or demotion.
    pub is_step_down_on_removal: bool,
    /// The maximum size of the entries in one append. An append can always carry one entry.
    pub append_size_bytes_max: usize,
    /// The maximum number of unacknowledged appends per follower.
    pub inflight_count_max: usize,
    /// The maximum size of the unacknowledged entries per follower.
    pub inflight_size_bytes_max: usize,
    /// The maximum size of a leader's uncommitted entries. One entry is always admitted.
    pub uncommitted_size_bytes_max: usize,
    /// The maximum size of the entries that the caller has received for applying and not yet
    /// applied. One entry is always allowed.
    pub applying_size_bytes_max: usize,
    /// The size of unapplied entries above which a leader refuses proposals and a follower drops
    /// appends. The leader resends dropped appends later.
    pub unapplied_size_bytes_max: usize,
    /// The maximum number of pending reads.
    pub reads_count_max: usize,
    /// The maximum number of read-index rounds in flight. Further reads join the next round.
    pub read_rounds_count_max: usize,
    /// The maximum random delay between a hint that the leader is down and the first pre-vote.
    pub hint_delay_ticks_max: u32,
    /// The minimum delay before a pre-vote that a hint started is retried.
    pub hint_retry_ticks_min: u32,
    /// The maximum delay before a pre-vote that a hint started is retried.
    pub hint_retry_ticks_max: u32,
    /// The maximum number of pre-votes that one hint starts.
    pub hint_attempts_count_max: u32,
    /// The seed for all random timeouts. It should differ between members and between starts.
    pub seed: u64,
}

impl Config {
    /// The default settings for replica `id`, assuming ticks of 10 ms.
    pub fn new(id: ReplicaId) -> Config {
        Config {
            id,
            election_timeout_ticks: 100,
            heartbeat_interval_ticks: 10,
            is_pre_vote: true,
            is_check_quorum: true,
            is_step_down_on_removal: true,
            append_size_bytes_max: 1 << 20,
            inflight_count_max: 256,
            inflight_size_bytes_max: 16 << 20,
            uncommitted_size_bytes_max: 64 << 20,
            applying_size_bytes_max: 16 << 20,
            unapplied_size_bytes_max: 256 << 20,
            reads_count_max: 1 << 16,
            read_rounds_count_max: 64,
            hint_delay_ticks_max: 5,
            hint_retry_ticks_min: 2,
            hint_retry_ticks_max: 10,
            hint_attempts_count_max: 5,
            seed: id.0,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// [`StartError::Config`] names the violated constraint.
    pub fn check(&self) -> Result<(), StartError> {
        let constraints = [
            (self.id != ReplicaId(0), "id is 0"),
            (0 < self.heartbeat_interval_ticks, "heartbeat_interval_ticks is 0"),
            (
                self.heartbeat_interval_ticks < self.election_timeout_ticks,
                "heartbeat_interval_ticks not below election_timeout_ticks",
            ),
            (self.election_timeout_ticks <= TICKS_MAX, "election_timeout_ticks too large"),
            (0 < self.append_size_bytes_max, "append_size_bytes_max is 0"),
            (0 < self.inflight_count_max, "inflight_count_max is 0"),
            (
                self.append_size_bytes_max <= self.inflight_size_bytes_max,
                "append_size_bytes_max above inflight_size_bytes_max",
            ),
            (0 < self.uncommitted_size_bytes_max, "uncommitted_size_bytes_max is 0"),
            (0 < self.applying_size_bytes_max, "applying_size_bytes_max is 0"),
            (0 < self.unapplied_size_bytes_max, "unapplied_size_bytes_max is 0"),
            (0 < self.reads_count_max, "reads_count_max is 0"),
            (0 < self.read_rounds_count_max, "read_rounds_count_max is 0"),
            (0 < self.hint_retry_ticks_min, "hint_retry_ticks_min is 0"),
            (
                self.hint_retry_ticks_min <= self.hint_retry_ticks_max,
                "hint_retry_ticks_min above hint_retry_ticks_max",
            ),
            (self.hint_retry_ticks_max <= TICKS_MAX, "hint_retry_ticks_max too large"),
            (self.hint_delay_ticks_max <= TICKS_MAX, "hint_delay_ticks_max too large"),
        ];
        match constraints.iter().find(|(holds, _)| !holds) {
            Some((_, violation)) => Err(StartError::Config(violation)),
            None => Ok(()),
        }
    }

    /// The number of distinct election timeouts in [T, 1.3 T).
    pub(crate) fn election_spread_ticks(&self) -> u32 {
        (self.election_timeout_ticks * 3 / 10).max(1)
    }
}

/// The longest duration that any setting may have.
const TICKS_MAX: u32 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_each_violated_constraint_is_reported() {
        let good = Config::new(ReplicaId(1));
        assert_eq!(good.check(), Ok(()));
        let check_with = |change: fn(&mut Config)| {
            let mut config = good.clone();
            change(&mut config);
            config.check()
        };
        assert_eq!(check_with(|c| c.id = ReplicaId(0)), Err(StartError::Config("id is 0")));
        assert!(check_with(|c| c.heartbeat_interval_ticks = 0).is_err());
        assert!(check_with(|c| c.heartbeat_interval_ticks = 100).is_err());
        assert!(check_with(|c| c.inflight_size_bytes_max = 1).is_err());
        assert!(check_with(|c| c.hint_retry_ticks_max = 1).is_err());
    }
}
