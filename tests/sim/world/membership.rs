//! Mirrors membership changes in the simulator: starts added members, retires removed ones, and
//! wipes data directories at the operator's request.
//!
//! A wiped directory loses all its entries and votes. A process is then started in the empty
//! directory under the old member ID, and the cluster must refuse it. The host may later be reused
//! for a new member.
//!
//! Invariants:
//! - Only one directory is wiped at a time, and only with at least three voters, so every
//!   acknowledged write keeps a copy.
//! - A member is wiped only if every other voter has recorded its data-directory ID. Otherwise it
//!   would be indistinguishable from a new member.
//! - A member that was bootstrapped alone is never wiped.
//!
//! Source: docs/design/replication.md.

use engine::wal::recovery::recover;
use raft::{Configuration, Role};
use shard::config::{InitialMember, MemberOrigin};

use super::World;
use super::process::{Member, Standing, host_of};
use super::queue::Event;
use super::sectors::Survival;
use crate::check::Violation;
use crate::check::log_lines::Cause;
use crate::check::members::{Ledger, View};
use crate::sim::clients::Program;
use crate::sim::coverage::Counter;
use crate::sim::trace::Level;

impl World {
    /// The slot of the newest member with this peer URL.
    pub(crate) fn slot_at(&self, url: &str) -> Option<usize> {
        let is_there = |member: &Member| member.config.peer_urls.iter().any(|own| own == url);
        self.members.iter().rposition(is_there)
    }

    /// Starts each member of `list` that is new, with an empty data directory.
    pub(crate) fn enroll(&mut self, list: &[api::Member]) {
        for new in list {
            if self.members.iter().any(|member| member.config.member_id == new.id) {
                continue;
            }
            // A host runs only one member.
            if let Some(before) = self.slot_at(&new.peer_urls[0]) {
                self.dismiss(before);
                self.end_process(before, false);
            }
            let own = initial_member(new);
            let others = list.iter().filter(|other| other.id != new.id).map(initial_member);
            let origin = MemberOrigin::Joined { members: others.collect() };
            let (now_us, random) = (self.now_us, &mut self.random);
            let member = Member::with_empty_disk(&self.plan, now_us, own, origin, random);
            self.trace.log(Level::Faults, now_us, || {
                format!("member {} is {:x}, a new one", self.members.len(), new.id)
            });
            self.begin(member);
        }
    }

    fn begin(&mut self, member: Member) {
        let slot = self.members.len();
        if member.standing == Standing::Present {
            self.present.push(slot);
        }
        self.members.push(member);
        let at_us = self.now_us + self.random.between(1_000, 400_000);
        self.queue.push(at_us, Event::Starts { member: slot });
    }

    /// Marks a member as permanently gone, so that it is not restarted.
    pub(crate) fn dismiss(&mut self, slot: usize) {
        self.members[slot].standing = Standing::Gone;
        self.present.retain(|known| *known != slot);
    }

    /// Called when a removed member has exited. Sometimes it is restarted, as a supervisor would.
    pub(crate) fn on_removed_ended(&mut self, slot: usize) {
        self.coverage.add(Counter::RemovedEnded);
        let is_over = self.phase != crate::sim::clients::session::Phase::Faults;
        if is_over || self.random.chance(700) {
            self.dismiss(slot);
        }
    }

    /// Called when a member logs that it was removed.
    pub(crate) fn on_removal_logged(&mut self, slot: usize) {
        self.members[slot].is_removed = true;
        if self.members[slot].is_leading {
            self.coverage.add(Counter::LeaderRemoved);
        }
    }

    /// Wipes a member's directory, if the invariants in the module header allow it.
    pub(crate) fn maybe_wipe(&mut self, client: usize, id: u64, expected: &[u64]) {
        let Some(slot) = self.wipeable(id, expected) else { return };
        self.coverage.add(Counter::DirectoryWiped);
        self.causes.push(Cause::LostState);
        self.trace.log(Level::Faults, self.now_us, || {
            format!("the directory of member {slot} is wiped; {} starts there", self.members.len())
        });
        self.dismiss(slot);
        self.end_process(slot, true);
        self.members[slot].disk.lose_power(Survival::Nothing, &mut self.random);
        let wiped = &self.members[slot].config;
        let own = InitialMember {
            id: wiped.member_id,
            name: wiped.name.clone(),
            peer_urls: wiped.peer_urls.clone(),
        };
        let host = host_of(&wiped.peer_urls[0]).expect("the simulator chose the URL");
        let origin = wiped.origin.clone();
        let mut impostor =
            Member::with_empty_disk(&self.plan, self.now_us, own, origin, &mut self.random);
        impostor.standing = Standing::Impostor;
        self.begin(impostor);
        if let Program::Operator(operator) = &mut self.clients[client].program {
            operator.on_wiped(id);
            operator.on_host_free(host);
        }
    }

    fn wipeable(&self, id: u64, expected: &[u64]) -> Option<usize> {
        let slot = self.members.iter().rposition(|member| member.config.member_id == id)?;
        if matches!(&self.members[slot].config.origin, MemberOrigin::Initial { members } if members.len() < 2)
        {
            // With no peers in its flags it would bootstrap a cluster of its own, as etcd does.
            return None;
        }
        let configuration = self.configuration()?;
        let members: Vec<u64> = configuration.members().map(|member| member.0).collect();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        let voters: Vec<u64> = configuration.voters.iter().map(|voter| voter.0).collect();
        let is_small = voters.len() < 3 || !configuration.voters_outgoing.is_empty();
        if is_small || members != expected || !voters.contains(&id) {
            return None;
        }
        let is_met = |other: &u64| {
            let is_other = |slot: &&usize| self.members[**slot].config.member_id == *other;
            let other = self.present.iter().find(is_other);
            let recovered = other.and_then(|other| recover(&self.members[*other].disk).ok());
            recovered.is_some_and(|recovered| recovered.metadata.contains_key(&id))
        };
        let is_known = voters.iter().filter(|voter| **voter != id).all(is_met);
        (self.present.contains(&slot) && is_known).then_some(slot)
    }

    /// The newest configuration that a running member has applied.
    pub(crate) fn configuration(&self) -> Option<Configuration> {
        let statuses = self.members.iter().filter_map(|member| {
            let status = member.raft_status()?;
            (member.standing != Standing::Impostor).then_some(status)
        });
        statuses.max_by_key(|status| status.applied).map(|status| status.configuration)
    }

    /// Drops from `present` the members that are not in the final configuration.
    pub(crate) fn settle_members(&mut self) {
        let Some(configuration) = self.configuration() else { return };
        let members = &self.members;
        self.present.retain(|slot| {
            let id = members[*slot].config.member_id;
            configuration.members().any(|member| member.0 == id)
        });
    }

    /// Checks that a process started in a wiped directory is not accepted by the cluster.
    ///
    /// # Errors
    /// It leads or serves clients.
    pub(crate) fn check_impostor(&self, slot: usize, is_serving: bool) -> Result<(), Violation> {
        if self.members[slot].standing != Standing::Impostor {
            return Ok(());
        }
        let status = self.members[slot].raft_status();
        if is_serving || status.is_some_and(|status| status.role == Role::Leader) {
            let what = format!("member {slot} was wiped and then accepted under its old ID");
            return Err(Violation::new("members", what));
        }
        Ok(())
    }

    /// Checks the membership at the end of a run.
    ///
    /// # Errors
    /// See `check::members`.
    pub fn check_members(&self, ledger: &Ledger) -> Result<(), Violation> {
        let view = |slot: usize| {
            let member = &self.members[slot];
            let status = member.raft_status()?;
            Some(View {
                id: member.config.member_id,
                voters: status.configuration.voters.iter().map(|voter| voter.0).collect(),
                learners: status.configuration.learners.iter().map(|member| member.0).collect(),
            })
        };
        let views: Vec<View> = self.present.iter().filter_map(|slot| view(*slot)).collect();
        let others = (0..self.members.len()).filter(|slot| !self.present.contains(slot));
        let others: Vec<View> = others.filter_map(view).collect();
        ledger.check(&views, &others)
    }
}

fn initial_member(member: &api::Member) -> InitialMember {
    let peer_urls = member.peer_urls.clone();
    let host = host_of(&peer_urls[0]).expect("the simulator chose the URL");
    InitialMember { id: member.id, name: format!("m{host}"), peer_urls }
}
