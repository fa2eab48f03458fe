//! Judges the member at the other end of a connection, by its silence and by what it says about itself.
//!
//! Time is counted in *ticks* of a quarter of the keep-alive interval, so a pause of the client's own
//! process does not look like silence.
//!
//! Source: docs/format/wire.md.

use api::wire::{Condition, ShardReport};

/// The ticks between two probes of a member that serves.
pub(crate) const PROBE_TICKS: u32 = 2;
/// A member that has sent nothing for this long after a probe is silent.
const SILENT_TICKS: u32 = 2;
/// One report of trouble may only show an election that is about to end.
const REPORTS_MIN: u32 = 2;

/// How badly a member serves. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Trouble(u32);

impl Trouble {
    pub(crate) const NONE: Trouble = Trouble(0);
    pub(crate) const SILENT: Trouble = Trouble(u32::MAX);

    /// A voter is better than a learner even without a leader, because it serves once there is one.
    pub(crate) fn of(shards: &[ShardReport]) -> Trouble {
        let weight = |shard: &ShardReport| match shard.condition {
            Condition::Serving => 0,
            Condition::NoLeader | Condition::Impaired => 1,
            Condition::Learner => 2,
        };
        Trouble(shards.iter().map(weight).sum())
    }
}

pub(crate) struct Health {
    /// A shard without a report counts as serving.
    shards: Vec<ShardReport>,
    /// The reports of trouble in a row.
    reports: u32,
    is_probing: bool,
    ticks_since_probe: u32,
    /// The ticks during a probe since anything was received.
    pub(crate) silent_ticks: u32,
}

impl Health {
    pub(crate) fn new(shards: &[ShardReport]) -> Health {
        let reports = u32::from(Trouble::of(shards) != Trouble::NONE);
        Health {
            shards: shards.to_vec(),
            reports,
            is_probing: false,
            ticks_since_probe: 0,
            silent_ticks: 0,
        }
    }

    /// Returns whether to send a probe.
    pub(crate) fn on_tick(&mut self) -> bool {
        if self.is_probing {
            self.silent_ticks += 1;
            return false;
        }
        self.ticks_since_probe += 1;
        self.is_probing = PROBE_TICKS <= self.ticks_since_probe || 0 < self.reports;
        self.is_probing
    }

    pub(crate) fn on_report(&mut self, shards: &[ShardReport]) {
        let earlier = self.reports;
        *self = Health::new(shards);
        if 0 < self.reports {
            self.reports = earlier.saturating_add(1);
        }
    }

    pub(crate) fn trouble(&self) -> Trouble {
        if SILENT_TICKS <= self.silent_ticks {
            Trouble::SILENT
        } else if REPORTS_MIN <= self.reports {
            Trouble::of(&self.shards)
        } else {
            Trouble::NONE
        }
    }

    pub(crate) fn condition(&self, shard: Option<u16>) -> Condition {
        self.shards
            .get(usize::from(shard.unwrap_or(0)))
            .map_or(Condition::Serving, |it| it.condition)
    }

    /// Whether the member is silent, or has said for a while that it cannot serve this shard.
    pub(crate) fn fails(&self, shard: Option<u16>) -> bool {
        SILENT_TICKS <= self.silent_ticks
            || (REPORTS_MIN <= self.reports && self.condition(shard) != Condition::Serving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_election_is_no_trouble() {
        let mut health = Health::new(&[]);
        let fails = [1, 0, 1, 1, 1, 0].map(|condition| {
            health.on_report(&ShardReport::decode_all(&[0, condition], false));
            (health.fails(Some(0)), health.fails(Some(1)))
        });
        assert_eq!(fails, [false, false, false, true, true, false].map(|it| (false, it)));
    }

    #[test]
    fn a_member_is_silent_two_ticks_after_a_probe() {
        let mut health = Health::new(&[]);
        let ticks = [(); 4].map(|()| (health.on_tick(), health.trouble() == Trouble::SILENT));
        assert_eq!(ticks, [(false, false), (true, false), (false, false), (false, true)]);
    }
}
