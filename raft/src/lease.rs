//! The leader lease, which lets a leader serve reads on its own, and the heartbeats that renew it.
//!
//! The leader sends its heartbeats in numbered rounds. If lease reads are enabled, a follower that
//! acknowledges a round promises not to help elect another leader for one election timeout. While a
//! quorum is bound by such promises, the leader can serve reads without contacting any follower.
//!
//! Invariants:
//! - A lease is measured from the tick at which its round was sent. It ends
//!   [`Config::lease_margin_ticks`] before the followers' promises expire.
//! - The lease ends when the caller reports that the process or the machine was suspended. No ticks
//!   occur during a suspension, so the promises may have expired unnoticed.
//! - A follower's promise survives a change of term.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", section 6.4.1.

use std::collections::VecDeque;

use crate::config::Config;
use crate::types::Term;

/// The leader's heartbeat rounds in its current term.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatRounds {
    current: u64,
    /// For each recent tick that had a round, its first round and the tick. Oldest first.
    sent: VecDeque<(u64, u64)>,
    /// Rounds sent before this tick support no lease, because the process may have been suspended.
    lease_from_tick: u64,
}

impl HeartbeatRounds {
    /// The number of the newest round.
    pub(crate) fn current(&self) -> u64 {
        self.current
    }

    /// Restarts the numbering for a new term.
    pub(crate) fn restart(&mut self) {
        self.current = 0;
        self.sent.clear();
    }

    /// Starts a new round at tick `now`.
    pub(crate) fn start(&mut self, now: u64, config: &Config) {
        self.current += 1;
        if self.sent.back().is_none_or(|(_, tick)| *tick < now) {
            self.sent.push_back((self.current, now));
        }
        if config.election_timeout_ticks as usize <= self.sent.len() {
            self.sent.pop_front();
        }
    }

    /// The tick at which `round` was sent, or 0 if it is too old to support a lease.
    pub(crate) fn tick_of(&self, round: u64) -> u64 {
        let sent = self.sent.iter().rev().find(|(first, _)| *first <= round);
        sent.map_or(0, |(_, tick)| *tick)
    }

    /// Ends the lease until a round from a tick after `now` has been acknowledged.
    pub(crate) fn revoke_lease(&mut self, now: u64) {
        self.lease_from_tick = now + 1;
    }

    /// Whether a round that was sent at `sent_tick`, and that a quorum has acknowledged, still
    /// supports a lease. The current tick counts as fully elapsed.
    pub(crate) fn supports_lease(&self, sent_tick: u64, now: u64, config: &Config) -> bool {
        let lease_ticks = u64::from(config.election_timeout_ticks - config.lease_margin_ticks);
        0 < sent_tick && self.lease_from_tick <= sent_tick && now < sent_tick + lease_ticks
    }
}

/// A follower's promise not to vote or campaign while a leader may be serving lease reads. Only a
/// transfer that the leader itself requests overrides it.
#[derive(Debug)]
pub(crate) struct LeasePromise {
    until_tick: u64,
    /// The latest term whose leader announced that it serves lease reads.
    term: Option<Term>,
}

impl LeasePromise {
    /// The promise with which a replica starts in `term`. Unless it has never seen a term, it may
    /// have made a promise before the restart.
    pub(crate) fn at_start(term: Term, config: &Config) -> LeasePromise {
        let until_tick = if Term(0) < term { u64::from(config.restart_quiet_ticks) } else { 0 };
        LeasePromise { until_tick, term: None }
    }

    /// Extends the promise after a message from the leader of `term`, which serves lease reads.
    pub(crate) fn renew(&mut self, term: Term, now: u64, config: &Config) {
        self.term = Some(term);
        self.until_tick = self.until_tick.max(now + u64::from(config.election_timeout_ticks));
    }

    pub(crate) fn is_binding(&self, now: u64) -> bool {
        now < self.until_tick
    }

    /// Whether the leader of `term` has announced that it serves lease reads.
    pub(crate) fn was_made_in(&self, term: Term) -> bool {
        self.term == Some(term)
    }
}
