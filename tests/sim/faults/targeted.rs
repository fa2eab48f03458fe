//! Injects targeted faults into a simulator run: short sequences of partitions, pauses and crashes
//! aimed at the leader or a candidate at critical moments.
//!
//! Independent random faults rarely coincide in the way that exposes a consensus bug. For example,
//! suppose that a member forgets its vote in a crash. That bug shows only if the election's winner
//! disappears before replicating any entry, and a second candidate then campaigns in the same term.
//!
//! Invariant: random faults could also produce each of these sequences.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.7.

use raft::Role;

use crate::clients::session::Phase;
use crate::random::Random;
use crate::trace::Level;
use crate::world::group::Group;
use crate::world::network::Host;
use crate::world::queue::Event;
use crate::world::{World, lifecycle};

/// The targeted fault that is waiting for a member to change its Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Trigger {
    /// No fault is waiting.
    #[default]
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

/// The actions chosen for one targeted fault, and the facts about the cluster that they depend on.
struct Script {
    member_count: usize,
    election_timeout_us: u64,
    /// Each action with its delay. One without a delay precedes all queued events.
    actions: Vec<(Option<u64>, Action)>,
}

impl Script {
    fn new(world: &World) -> Script {
        Script {
            member_count: world.members.count(),
            election_timeout_us: world.plan.election_timeout_us,
            actions: Vec::new(),
        }
    }

    fn now(&mut self, action: Action) {
        self.actions.push((None, action));
    }

    fn after(&mut self, delay_us: u64, action: Action) {
        self.actions.push((Some(delay_us), action));
    }

    fn other_member(&self, slot: usize, random: &mut Random) -> usize {
        let others: Vec<usize> = (0..self.member_count).filter(|other| *other != slot).collect();
        *random.pick(&others)
    }
}

/// Chooses targeted faults, and remembers the one that waits for a role change.
#[derive(Default)]
pub struct TargetedFaults {
    trigger: Trigger,
    /// The group whose leader and candidates the faults are aimed at.
    group: Group,
}

impl TargetedFaults {
    /// Chooses a fault against `leader` or, if there is none, waits for the next election.
    fn start(&mut self, leader: Option<usize>, script: &mut Script, random: &mut Random) {
        let Some(leader) = leader else {
            self.trigger = Trigger::Election;
            return;
        };
        let count = script.member_count;
        let near = (leader + 1 + random.slot(count - 1)) % count;
        let others: Vec<usize> = (0..count).filter(|s| *s != leader && *s != near).collect();
        let far = if others.is_empty() { near } else { *random.pick(&others) };
        let timeout_us = script.election_timeout_us;
        let long_us = random.between(2 * timeout_us, 5 * timeout_us);
        let short_us = random.between(timeout_us / 10, timeout_us);
        match random.between(0, 5) {
            // The leader resumes and believes that it still leads, after the others elected and
            // wrote.
            0 => {
                let for_us = random.between(timeout_us / 2, 4 * timeout_us);
                script.after(0, Action::Pause { member: leader, for_us });
                for other in (0..count).filter(|other| *other != leader) {
                    // Delayed messages reach it either while it still believes so, or later.
                    let more = *random.pick(&[timeout_us / 20, timeout_us / 4, timeout_us]);
                    let for_us = for_us + random.between(0, more);
                    script.after(0, Action::Partition { member: leader, other, for_us });
                }
            }
            // The member that lacks the newest entries is the first to notice that the leader is
            // gone.
            1 => {
                script.after(0, Action::Partition { member: leader, other: far, for_us: short_us });
                let action = match random.between(0, 3) {
                    0 => Action::PowerCut { member: leader },
                    1 => Action::Kill { member: leader },
                    _ => Action::Isolate { member: leader, for_us: long_us },
                };
                script.after(short_us * 3 / 4, action);
            }
            // The leader loses unsynced entries, and the one follower that has them is then
            // isolated.
            2 => {
                let extra_us = random.between(5_000, 200_000);
                script.after(0, Action::Partition { member: leader, other: far, for_us: short_us });
                script.after(0, Action::SlowWal { member: leader, extra_us, for_us: short_us });
                let at_us = random.between(short_us / 4, short_us);
                script.after(at_us, Action::PowerCut { member: leader });
                script.after(at_us, Action::Isolate { member: near, for_us: long_us });
            }
            // The leader's entries conflict with those of its successor, which is isolated when the
            // first one leads again.
            3 => {
                let for_us = random.between(3 * timeout_us / 2, 5 * timeout_us / 2);
                script.after(0, Action::Isolate { member: leader, for_us });
                self.trigger = Trigger::Return { first: leader, second: None };
            }
            // Provoke an election and disturb it.
            _ => {
                let for_us = random.between(timeout_us * 3 / 4, 5 * timeout_us / 2);
                script.after(0, Action::Isolate { member: leader, for_us });
                self.trigger = Trigger::Election;
            }
        }
    }

    /// Chooses the actions of the waiting fault, if this role change triggers it.
    fn on_role_changed(
        &mut self,
        slot: usize,
        role: Role,
        script: &mut Script,
        random: &mut Random,
    ) {
        match (self.trigger, role) {
            (Trigger::Election, Role::Candidate) => Self::disturb_candidate(slot, script, random),
            (Trigger::Election, Role::Leader) => self.disturb_new_leader(slot, script, random),
            (Trigger::Return { first, second: None }, Role::Leader) if slot != first => {
                let timeout_us = script.election_timeout_us;
                let for_us = random.between(2 * timeout_us, 4 * timeout_us);
                script.now(Action::Isolate { member: slot, for_us });
                self.trigger = Trigger::Return { first, second: Some(slot) };
            }
            (Trigger::Return { first, second: Some(second) }, Role::Leader) if slot == first => {
                self.disturb_returning_leader(first, second, script, random);
            }
            _ => {}
        }
    }

    fn disturb_candidate(slot: usize, script: &mut Script, random: &mut Random) {
        let voter = script.other_member(slot, random);
        let member = if random.chance(700) { voter } else { slot };
        let extra_us = random.between(1_000, 60_000);
        script.now(Action::SlowWal { member, extra_us, for_us: 2 * extra_us });
        if random.chance(700) {
            script.now(Action::PowerCutDuringWrite { member });
        }
    }

    fn disturb_new_leader(&mut self, slot: usize, script: &mut Script, random: &mut Random) {
        self.trigger = Trigger::None;
        let voter = script.other_member(slot, random);
        let timeout_us = script.election_timeout_us;
        let for_us = random.between(timeout_us, 4 * timeout_us);
        let soon_us = *random.pick(&[0, 0, 1_000, 20_000]);
        let action = match random.chance(700) {
            true => Action::Isolate { member: slot, for_us },
            false => Action::PowerCut { member: slot },
        };
        script.after(soon_us, action);
        let soon_us = *random.pick(&[0, 1_000, 20_000]);
        let action = match random.between(0, 3) {
            0 => Action::Kill { member: voter },
            1 => Action::PowerCut { member: voter },
            _ => Action::Isolate { member: voter, for_us },
        };
        script.after(soon_us, action);
    }

    /// The scenario of figure 3.7 in the Raft dissertation: the first leader leads again and
    /// replicates its old entries, then loses power before an entry of its new term is durable. The
    /// members that voted for it are isolated.
    fn disturb_returning_leader(
        &mut self,
        first: usize,
        second: usize,
        script: &mut Script,
        random: &mut Random,
    ) {
        self.trigger = Trigger::None;
        let extra_us = random.between(10_000, 100_000);
        script.now(Action::SlowWal { member: first, extra_us, for_us: 2 * extra_us });
        let after_us = random.between(1_000, extra_us);
        script.after(after_us, Action::PowerCut { member: first });
        let timeout_us = script.election_timeout_us;
        let others = (0..script.member_count).filter(|slot| *slot != first && *slot != second);
        for member in others.collect::<Vec<usize>>() {
            let for_us = random.between(3 * timeout_us, 6 * timeout_us);
            script.after(after_us, Action::Isolate { member, for_us });
        }
    }
}

/// Starts a targeted fault against a group's leader or, if there is none, its next election.
pub(crate) fn start(world: &mut World) {
    let mut script = Script::new(world);
    let group = world.members[world.members.present()[0]].disk.pick_group(&mut world.random);
    world.targeted.group = group;
    world.targeted.start(world.members.leader(group), &mut script, &mut world.random);
    perform(world, script);
}

/// Fires the waiting fault if the member in `slot` has just become a candidate or the leader.
pub(crate) fn on_role_changed(world: &mut World, slot: usize, group: Group) {
    if world.phase != Phase::Faults || group != world.targeted.group {
        return;
    }
    let Some(status) = world.members[slot].raft_status(group) else { return };
    let mut script = Script::new(world);
    world.targeted.on_role_changed(slot, status.role, &mut script, &mut world.random);
    perform(world, script);
}

fn perform(world: &mut World, script: Script) {
    for (delay_us, action) in script.actions {
        match delay_us {
            None => apply(world, action),
            Some(delay_us) => world.queue.push(world.now_us + delay_us, Event::Targeted { action }),
        }
    }
}

/// Performs one action.
pub(crate) fn apply(world: &mut World, action: Action) {
    if world.phase != Phase::Faults {
        return;
    }
    world.trace.log(Level::Faults, world.now_us, || format!("targeted fault: {action:?}"));
    let until = |for_us: u64| world.now_us + for_us;
    match action {
        Action::Partition { member, other, for_us } => partition(world, member, other, for_us),
        Action::Isolate { member, for_us } => {
            for other in (0..world.members.count()).filter(|other| *other != member) {
                partition(world, member, other, for_us);
            }
        }
        Action::Pause { member, for_us } => {
            let until_us = until(for_us);
            if let Some(process) = &mut world.members[member].process {
                process.paused_until_us = until_us;
            }
        }
        Action::SlowWal { member, extra_us, for_us } => {
            world.members[member].slow_wal = (extra_us, until(for_us));
        }
        Action::PowerCutDuringWrite { member } => {
            world.members[member].loses_power_in_next_write = true
        }
        Action::PowerCut { member } => lifecycle::cut_power(world, member),
        Action::Kill { member } => lifecycle::kill(world, member),
    }
}

fn partition(world: &mut World, member: usize, other: usize, for_us: u64) {
    let heals_us = world.now_us + for_us;
    for (from, to) in [(member, other), (other, member)] {
        let cut = world.network.cut(Host::Member(from), Host::Member(to));
        world.queue.push(heals_us, Event::Heals { cut });
    }
    if world.random.chance(300) {
        // Break the connections, so that bytes in flight are lost instead of delayed.
        for link in world.network.links_between(Host::Member(member), Host::Member(other)) {
            let at_us = world.now_us + world.random.between(0, for_us);
            world.queue.push(at_us, Event::Breaks { link });
        }
    }
}
