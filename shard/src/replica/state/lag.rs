//! Finds out whether this replica keeps up with its group, so that it can send its clients to other members
//! if it does not.
//!
//! The leader announces how far it has applied the log. A follower *lags* if it has not applied as much
//! some seconds later, whatever the cause: its disk, its link or its CPU. It reports that, so that the clients
//! which can move do so. Once it lags by the request timeout, it is *behind*, and refuses calls.
//!
//! Invariants:
//! - The measure is the leader's own progress, so no member is behind while all are slow.
//! - A pause of this process does not count. A change of leader does not begin the count again.
//!
//! Source: docs/design/availability.md.

use net::peer::PeerMessage;
use raft::Index;
use serde_json::json;

use super::context::{Context, Stage};
use crate::cross_core::Standing;
use crate::effect::Effects;
use crate::peers::GroupPeers;

const ANNOUNCEMENT_INTERVAL_US: u64 = 500_000;
/// The most that the time between two ticks counts for. A resting replica is stepped this often.
const TICK_US_MAX: u64 = 2 * crate::limits::EXPIRY_SCAN_US;

#[derive(Debug, Default)]
pub(crate) struct Lag {
    standing: Standing,
    /// The newest index that the leader has announced, or that this member has as the leader.
    announced: u64,
    /// An announced index that is not applied here, and for how long that has been so.
    awaited: Option<(u64, u64)>,
    leaderless_us: u64,
    ticked_us: u64,
    next_announcement_us: u64,
}

impl Lag {
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.standing == Standing::Behind
    }

    /// Whether it lags, or is even behind.
    pub fn is_lagging(&self) -> bool {
        matches!(self.standing, Standing::Lagging | Standing::Behind)
    }

    /// Whether the leader has applied entries that this replica has not.
    pub fn is_catching_up(&self) -> bool {
        self.awaited.is_some()
    }

    pub fn on_announced(&mut self, index: u64) {
        self.announced = index;
        self.awaited.get_or_insert((index, 0));
    }

    /// Judges a follower by the lags at which it is lagging and behind. It stays so until it is below half.
    fn follow(&mut self, applied: u64, elapsed_us: u64, limits_us: [u64; 2]) -> Standing {
        let standing_at = |lag_us| match limits_us.map(|limit_us| limit_us <= lag_us) {
            [_, true] => Standing::Behind,
            [true, _] => Standing::Lagging,
            _ => Standing::Current,
        };
        let before = if self.is_lagging() { self.standing } else { Standing::Current };
        match &mut self.awaited {
            Some((index, waited_us)) if applied < *index => {
                *waited_us += elapsed_us;
                standing_at(*waited_us).max(before)
            }
            awaited => {
                let next = (applied < self.announced).then_some((self.announced, 0));
                let last = std::mem::replace(awaited, next).filter(|_| next.is_some());
                standing_at(last.map_or(0, |(_, waited_us)| 2 * waited_us)).min(before)
            }
        }
    }
}

impl Context {
    /// Announces the leader's progress, or judges a follower's. Call it at each tick.
    pub(crate) fn review_lag(
        &mut self,
        is_quiescent: bool,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (now_us, applied) = (self.step.now_us(), self.engine.applied_index());
        // A learner, and a member with a stuck disk, do not campaign, and so never forget a leader.
        let has_leader = self.leader().is_some_and(|id| self.members.reach.is_responding(id));
        let is_leader = self.is_leader();
        let (is_serving, options, lag) =
            (self.stage() == Stage::Serving, &self.config.raft, &mut self.lag);
        let elapsed_us = (now_us - std::mem::replace(&mut lag.ticked_us, now_us)).min(TICK_US_MAX);
        lag.leaderless_us = if has_leader { 0 } else { lag.leaderless_us + elapsed_us };
        let standing = if is_leader {
            lag.awaited = None;
            if lag.next_announcement_us <= now_us && !(is_quiescent && lag.announced == applied) {
                (lag.announced, lag.next_announcement_us) =
                    (applied, now_us + ANNOUNCEMENT_INTERVAL_US);
                for member in self.members.connected() {
                    // The next announcement replaces a lost one.
                    let _ = peers.send(member, &PeerMessage::Applied { index: Index(applied) });
                }
            }
            Standing::Current
        } else if !is_serving || 3 * options.election_timeout_us <= lag.leaderless_us {
            (lag.announced, lag.awaited) = (0, None);
            if is_serving { Standing::Leaderless } else { Standing::Current }
        } else {
            lag.follow(applied, elapsed_us, [options.patience_us(), options.request_timeout_us()])
        };
        if lag.standing != standing {
            self.change_standing(standing, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn change_standing(&mut self, standing: Standing, fx: &mut Effects) {
        let was_lagging = self.lag.is_lagging();
        self.lag.standing = standing;
        self.memory.flags().set_standing(standing);
        self.step.refresh_gauges();
        let applied = ("applied-index", json!(self.engine.applied_index()));
        if standing == Standing::Behind {
            let message = "this member is behind the leader, and sends its clients to other members \
                           until it has caught up; check its disk, its CPU and its network";
            fx.warn(message, vec![applied, ("leader-applied-index", json!(self.lag.announced))]);
        } else if standing == Standing::Lagging {
            let message = "this member lags behind the leader, so its clients wait or leave; check its \
                           disk, its CPU and its network";
            fx.warn(message, vec![applied, ("leader-applied-index", json!(self.lag.announced))]);
        } else if was_lagging && standing == Standing::Current && self.lag.leaderless_us == 0 {
            fx.info(
                "this member has caught up with the leader, and serves clients again",
                vec![applied],
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader applies one entry in each 100 ms. Returns the ticks at which the follower's state changes.
    fn changes(applied_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut lag = Lag::default();
        let changes = |tick: &u64| {
            if tick.is_multiple_of(5) {
                lag.on_announced(*tick);
            }
            let standing = lag.follow(applied_at(*tick), 100_000, [3_000_000, 7_000_000]);
            std::mem::replace(&mut lag.standing, standing) != standing
        };
        (1..400).filter(changes).collect()
    }

    #[test]
    fn a_follower_is_behind_only_while_it_lags_by_seconds() {
        assert_eq!(changes(|tick| tick.saturating_sub(25)), [0; 0]);
        assert_eq!(changes(|tick| tick.saturating_sub(50)), [34], "it does not flap");
        assert_eq!(changes(|tick| if tick < 200 { tick.min(100) } else { tick }), [134, 174, 200]);
        assert_eq!(changes(|tick| tick.saturating_sub(80)), [34, 74]);
    }
}
