//! Injects targeted faults: short sequences of partitions, pauses and crashes aimed at the leader
//! or a candidate at critical moments.
//!
//! Independent random faults rarely coincide in the way that consensus bugs need. For example, a
//! lost vote shows only if the winner disappears before its first entry and another candidate runs
//! in the same term.
//!
//! Invariants:
//! - Every sequence could also arise from independent faults.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.7.

use raft::Role;

use crate::sim::clients::session::Phase;
use crate::sim::trace::Level;
use crate::sim::world::World;
use crate::sim::world::network::Host;
use crate::sim::world::queue::Event;

/// The targeted fault that is waiting for a member to change its Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// No fault is waiting.
    None,
    /// Disturb the next election.
    Election,
    /// Let a second leader replace the first, then let the first return.
    Return {
        /// The slot of the first leader.
        first: usize,
        /// The slot of the second leader, once it is elected.
        second: Option<usize>,
    },
}

/// One action of a targeted fault. Members are identified by slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Blocks traffic between two members in both directions.
    Partition {
        /// One member.
        member: usize,
        /// The other member.
        other: usize,
        /// The duration.
        for_us: u64,
    },
    /// Blocks all traffic between a member and its peers.
    Isolate {
        /// The member.
        member: usize,
        /// The duration.
        for_us: u64,
    },
    /// Pauses a process.
    Pause {
        /// The member.
        member: usize,
        /// The duration.
        for_us: u64,
    },
    /// Slows down a member's WAL syncs.
    SlowWal {
        /// The member.
        member: usize,
        /// The latency added to each sync.
        extra_us: u64,
        /// The duration.
        for_us: u64,
    },
    /// Cuts a member's power while its next WAL write is in flight.
    PowerCutDuringWrite {
        /// The member.
        member: usize,
    },
    /// Cuts a member's power.
    PowerCut {
        /// The member.
        member: usize,
    },
    /// Kills a process.
    Kill {
        /// The member.
        member: usize,
    },
}

impl World {
    /// Starts a targeted fault against the current leader or, if there is none, the next election.
    pub(crate) fn start_targeted(&mut self) {
        let Some(leader) = self.leading_member() else {
            self.trigger = Trigger::Election;
            return;
        };
        let count = self.members.len();
        let near = (leader + 1 + self.random.slot(count - 1)) % count;
        let others: Vec<usize> = (0..count).filter(|s| *s != leader && *s != near).collect();
        let far = if others.is_empty() { near } else { *self.random.pick(&others) };
        let timeout_us = self.plan.election_timeout_us;
        let long_us = self.random.between(2 * timeout_us, 5 * timeout_us);
        let short_us = self.random.between(timeout_us / 10, timeout_us);
        match self.random.between(0, 5) {
            // The leader resumes and believes that it still leads, after the others elected and
            // wrote.
            0 => {
                let for_us = self.random.between(timeout_us / 2, 4 * timeout_us);
                self.apply_after(0, Action::Pause { member: leader, for_us });
                for other in (0..count).filter(|other| *other != leader) {
                    // Delayed messages reach it either while it still believes so, or later.
                    let more = *self.random.pick(&[timeout_us / 20, timeout_us / 4, timeout_us]);
                    let for_us = for_us + self.random.between(0, more);
                    self.apply_after(0, Action::Partition { member: leader, other, for_us });
                }
            }
            // The member that lacks the newest entries is the first to notice that the leader is
            // gone.
            1 => {
                self.apply_after(
                    0,
                    Action::Partition { member: leader, other: far, for_us: short_us },
                );
                let action = match self.random.between(0, 3) {
                    0 => Action::PowerCut { member: leader },
                    1 => Action::Kill { member: leader },
                    _ => Action::Isolate { member: leader, for_us: long_us },
                };
                self.apply_after(short_us * 3 / 4, action);
            }
            // The leader loses unsynced entries, and the one follower that has them is then
            // isolated.
            2 => {
                let extra_us = self.random.between(5_000, 200_000);
                self.apply_after(
                    0,
                    Action::Partition { member: leader, other: far, for_us: short_us },
                );
                self.apply_after(0, Action::SlowWal { member: leader, extra_us, for_us: short_us });
                let at_us = self.random.between(short_us / 4, short_us);
                self.apply_after(at_us, Action::PowerCut { member: leader });
                self.apply_after(at_us, Action::Isolate { member: near, for_us: long_us });
            }
            // The leader's entries conflict with those of its successor, which is isolated when the
            // first one leads again.
            3 => {
                let for_us = self.random.between(3 * timeout_us / 2, 5 * timeout_us / 2);
                self.apply_after(0, Action::Isolate { member: leader, for_us });
                self.trigger = Trigger::Return { first: leader, second: None };
            }
            // Provoke an election and disturb it.
            _ => {
                let for_us = self.random.between(timeout_us * 3 / 4, 5 * timeout_us / 2);
                self.apply_after(0, Action::Isolate { member: leader, for_us });
                self.trigger = Trigger::Election;
            }
        }
    }

    /// Fires the waiting fault if the member in `slot` has just become a candidate or the leader.
    pub(crate) fn on_role_changed(&mut self, slot: usize) {
        if self.phase != Phase::Faults {
            return;
        }
        let role = self.members[slot].raft_status().map(|status| status.role);
        match (self.trigger, role) {
            (Trigger::Election, Some(Role::Candidate)) => self.disturb_candidate(slot),
            (Trigger::Election, Some(Role::Leader)) => self.disturb_new_leader(slot),
            (Trigger::Return { first, second: None }, Some(Role::Leader)) if slot != first => {
                let timeout_us = self.plan.election_timeout_us;
                let for_us = self.random.between(2 * timeout_us, 4 * timeout_us);
                self.apply(Action::Isolate { member: slot, for_us });
                self.trigger = Trigger::Return { first, second: Some(slot) };
            }
            (Trigger::Return { first, second: Some(second) }, Some(Role::Leader))
                if slot == first =>
            {
                self.disturb_returning_leader(first, second);
            }
            _ => {}
        }
    }

    fn disturb_candidate(&mut self, slot: usize) {
        let voter = self.random_other_member(slot);
        let member = if self.random.chance(700) { voter } else { slot };
        let extra_us = self.random.between(1_000, 60_000);
        self.apply(Action::SlowWal { member, extra_us, for_us: 2 * extra_us });
        if self.random.chance(700) {
            self.apply(Action::PowerCutDuringWrite { member });
        }
    }

    fn disturb_new_leader(&mut self, slot: usize) {
        self.trigger = Trigger::None;
        let voter = self.random_other_member(slot);
        let timeout_us = self.plan.election_timeout_us;
        let for_us = self.random.between(timeout_us, 4 * timeout_us);
        let soon_us = *self.random.pick(&[0, 0, 1_000, 20_000]);
        let action = match self.random.chance(700) {
            true => Action::Isolate { member: slot, for_us },
            false => Action::PowerCut { member: slot },
        };
        self.apply_after(soon_us, action);
        let soon_us = *self.random.pick(&[0, 1_000, 20_000]);
        let action = match self.random.between(0, 3) {
            0 => Action::Kill { member: voter },
            1 => Action::PowerCut { member: voter },
            _ => Action::Isolate { member: voter, for_us },
        };
        self.apply_after(soon_us, action);
    }

    /// The scenario of figure 3.7 in the Raft dissertation: the first leader leads again and
    /// replicates its old entries, then loses power before an entry of its new term is durable. The
    /// members that voted for it are isolated.
    fn disturb_returning_leader(&mut self, first: usize, second: usize) {
        self.trigger = Trigger::None;
        let extra_us = self.random.between(10_000, 100_000);
        self.apply(Action::SlowWal { member: first, extra_us, for_us: 2 * extra_us });
        let after_us = self.random.between(1_000, extra_us);
        self.apply_after(after_us, Action::PowerCut { member: first });
        let timeout_us = self.plan.election_timeout_us;
        let others = (0..self.members.len()).filter(|slot| *slot != first && *slot != second);
        for member in others.collect::<Vec<usize>>() {
            let for_us = self.random.between(3 * timeout_us, 6 * timeout_us);
            self.apply_after(after_us, Action::Isolate { member, for_us });
        }
    }

    fn random_other_member(&mut self, slot: usize) -> usize {
        let others: Vec<usize> = (0..self.members.len()).filter(|s| *s != slot).collect();
        *self.random.pick(&others)
    }

    /// The running member that leads the highest term.
    fn leading_member(&self) -> Option<usize> {
        let statuses = self.members.iter().enumerate().filter_map(|(slot, member)| {
            let status = member.raft_status()?;
            (status.role == Role::Leader).then_some((status.term, slot))
        });
        statuses.max().map(|(_, slot)| slot)
    }

    fn apply_after(&mut self, after_us: u64, action: Action) {
        self.queue.push(self.now_us + after_us, Event::Targeted { action });
    }

    /// Performs one action.
    pub(crate) fn apply(&mut self, action: Action) {
        if self.phase != Phase::Faults {
            return;
        }
        self.trace.log(Level::Faults, self.now_us, || format!("targeted fault: {action:?}"));
        let until = |for_us: u64| self.now_us + for_us;
        match action {
            Action::Partition { member, other, for_us } => self.partition(member, other, for_us),
            Action::Isolate { member, for_us } => {
                for other in (0..self.members.len()).filter(|other| *other != member) {
                    self.partition(member, other, for_us);
                }
            }
            Action::Pause { member, for_us } => {
                let until_us = until(for_us);
                if let Some(process) = &mut self.members[member].process {
                    process.paused_until_us = until_us;
                }
            }
            Action::SlowWal { member, extra_us, for_us } => {
                self.members[member].slow_wal = (extra_us, until(for_us));
            }
            Action::PowerCutDuringWrite { member } => {
                self.members[member].loses_power_in_next_write = true
            }
            Action::PowerCut { member } => self.cut_power(member),
            Action::Kill { member } => self.kill(member),
        }
    }

    fn partition(&mut self, member: usize, other: usize, for_us: u64) {
        let heals_us = self.now_us + for_us;
        for (from, to) in [(member, other), (other, member)] {
            let cut = self.network.cut(Host::Member(from), Host::Member(to));
            self.queue.push(heals_us, Event::Heals { cut });
        }
        if self.random.chance(300) {
            // Break the connections, so that bytes in flight are lost instead of delayed.
            for link in self.network.links_between(Host::Member(member), Host::Member(other)) {
                let at_us = self.now_us + self.random.between(0, for_us);
                self.queue.push(at_us, Event::Breaks { link });
            }
        }
    }
}
