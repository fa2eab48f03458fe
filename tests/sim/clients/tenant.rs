//! A *tenant* is the set of simulated clients that use one Raft group. Their calls form one history,
//! which is checked by itself. This module creates the tenants of all keyspaces but the default one.
//!
//! Some tenants are busy, some pause for long enough that their group becomes quiescent between two
//! calls, and some make no calls before the final probes.

use std::sync::Arc;

use api::keyspace::{KeyspaceRecord, shard_of};

use super::caller::Caller;
use super::grpc::GrpcOptions;
use super::protocol::{ProtocolKind, Selection};
use super::restorer::Restorer;
use super::roamer::{Errand, Roamer};
use super::watcher::Watcher;
use super::workload::{Seen, Workload};
use super::{Program, backup};
use crate::check::History;
use crate::check::restores::Backup;
use crate::faults::outage::OutageKind;
use crate::model::Store;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::group::Group;

/// The clients of one group.
#[derive(Debug, Default)]
pub struct Tenant {
    /// The group.
    pub group: Group,
    /// How the clients name the group. `None` if their port chooses it.
    pub selection: Option<Selection>,
    /// The clients do not log in although the keyspace began with authentication, so none of their
    /// calls may succeed.
    pub is_anonymous: bool,
    /// When the first busy caller began, if there is one.
    pub busy_since_us: Option<u64>,
    /// The calls of the clients.
    pub history: History,
    /// The revisions that they have seen.
    pub seen: Seen,
    /// What the group begins with, if it is restored.
    pub backup: Option<Arc<Backup>>,
    /// What the group begins with, if an earlier release has left it.
    pub inherited: Option<Store>,
    /// What the keys begin with, so that they belong to the group's shard.
    pub(super) key_prefix: String,
}

impl Tenant {
    /// The tenant of one shard of a keyspace.
    pub fn of(record: &KeyspaceRecord, shard: u16, is_anonymous: bool) -> Tenant {
        let shards = record.options.shards;
        let mut tags = (0..).map(|number| format!("{{{number}}}"));
        let tag = tags.find(|tag| shard_of(tag.as_bytes(), shards) == shard).filter(|_| 1 < shards);
        let selection = Selection {
            name: record.name.clone(),
            shard: (1 < shards).then_some(shard),
            logs_in: record.root_password_hash.is_some() && !is_anonymous,
        };
        Tenant {
            group: Group::Hosted(record.group(shard)),
            selection: Some(selection),
            is_anonymous,
            key_prefix: tag.unwrap_or_default(),
            ..Tenant::default()
        }
    }

    /// Draws the group's backup, and returns the client that restores it. With `has_auth`, the backup turns
    /// authentication on.
    pub(super) fn restorer(&mut self, plan: &Plan, has_auth: bool, random: &mut Random) -> Program {
        let (Some(id), Some(selection)) = (self.group.hosted(), &mut self.selection) else {
            unreachable!("only a created keyspace is restored")
        };
        let backup = self.backup.insert(Arc::new(backup::draw(plan, &self.key_prefix, random)));
        let restorer = Restorer::new(
            id.created_index(),
            selection.clone(),
            backup.clone(),
            has_auth,
            random.fork(),
        );
        selection.logs_in |= has_auth;
        Program::Restorer(Box::new(restorer))
    }

    /// Draws the clients that run from `now_us` on. A watcher of all keys comes first.
    pub(super) fn draw_clients(
        &mut self,
        plan: &Plan,
        now_us: u64,
        random: &mut Random,
    ) -> Vec<Program> {
        if self.is_anonymous {
            return vec![Program::Caller(self.caller(plan, 0, ANONYMOUS_THINK_US, random))];
        }
        let protocol = self.protocol(plan, random).without_slow_reads();
        let mut auditor = Watcher::auditor(0, random.fork(), &protocol);
        auditor.expect_interruptions(plan);
        let (least_us, most_us) = plan.think_us;
        let may_quiesce = self.group.hosted().is_some();
        let (callers, think_us) = match random.between(0, 5) {
            0 if may_quiesce => (0, plan.think_us),
            1 | 2 if may_quiesce => (1, (least_us, 2 * plan.election_timeout_us)),
            _ => {
                self.busy_since_us = Some(now_us);
                (2, (least_us, BUSY_THINK_FACTOR * most_us))
            }
        };
        let mut callers: Vec<_> =
            (0..callers).map(|number| self.caller(plan, number, think_us, random)).collect();
        if let Some(backup) = &self.backup {
            auditor.skip_to(backup.compact_revision);
            let think_us = *random.pick(&INSPECTOR_THINK_US);
            for _ in 0..plan.members_max() {
                let mut inspector = self.caller(plan, callers.len(), think_us, random);
                inspector.inspections = backup::inspections(backup);
                callers.push(inspector);
            }
        }
        let callers = callers.into_iter().map(Program::Caller);
        std::iter::once(Program::Watcher(Box::new(auditor))).chain(callers).collect()
    }

    /// The clients that must be served during the plan's outage. They use gRPC, and do not log in.
    pub(super) fn outage_clients(&self, plan: &Plan, random: &mut Random) -> Vec<Program> {
        let is_plain = self.selection.as_ref().is_none_or(|it| it.shard.is_none() && !it.logs_in);
        let Some(kind) = plan.outage.filter(|_| is_plain && !self.is_anonymous) else {
            return Vec::new();
        };
        let options = |random: &mut Random| GrpcOptions {
            keyspace: self.selection.as_ref().map(|it| it.name.clone()),
            ..GrpcOptions::draw(random, true)
        };
        // A created keyspace may become quiescent between two writes.
        let write_us =
            if self.group.hosted().is_some() && random.chance(500) { 1_200_000 } else { 15_000 };
        let mut errands = vec![(Errand::Write, random.slot(plan.members), write_us)];
        match kind {
            OutageKind::SlowCommit => {
                errands.push((Errand::Hold, random.slot(plan.members), 200_000))
            }
            OutageKind::Minority if write_us < 1_000_000 => {
                errands.push((Errand::Renew, random.slot(plan.members), 300_000));
                errands
                    .extend((0..plan.members).map(|member| (Errand::WriteHere, member, 700_000)));
            }
            OutageKind::Minority => {}
        }
        let mut programs = Vec::new();
        for (errand, member, interval_us) in errands {
            let roamer = Roamer::new(errand, member, interval_us, options(random), random.fork());
            programs.push(Program::Roamer(Box::new(roamer)));
        }
        for member in 0..plan.members {
            let protocol =
                ProtocolKind::Grpc(GrpcOptions { requires_leader: true, ..options(random) });
            let mut watcher = Watcher::loyal(member, random.fork(), &protocol);
            watcher.expect_interruptions(plan);
            programs.push(Program::Watcher(Box::new(watcher)));
        }
        programs
    }

    /// A caller. At the end of the run it probes the member that its `number` selects.
    pub(super) fn caller(
        &self,
        plan: &Plan,
        number: usize,
        think_us: (u64, u64),
        random: &mut Random,
    ) -> Box<Caller> {
        let (size_max, shares) = (plan.value_size_bytes_max, plan.shares.clone());
        // The values have other names than those of the default keyspace, whose WAL they may share.
        let mut workload = Workload::new(number as u64 + 501, plan.keys, size_max, shares);
        workload.key_prefix.clone_from(&self.key_prefix);
        if let (0, Some(backup)) = (number, &self.backup) {
            backup.leases.keys().for_each(|id| workload.on_granted(*id));
        }
        let protocol = self.protocol(plan, random);
        Box::new(Caller::new(number, random.fork(), &protocol, workload, think_us, plan))
    }

    fn protocol(&self, plan: &Plan, random: &mut Random) -> ProtocolKind {
        let Some(selection) = self.selection.clone() else {
            return ProtocolKind::draw(plan, random);
        };
        let is_plain = selection.shard.is_none() && !selection.logs_in;
        match ProtocolKind::draw(plan, random) {
            ProtocolKind::Grpc(mut options) if is_plain => {
                options.keyspace = Some(selection.name);
                ProtocolKind::Grpc(options)
            }
            _ => ProtocolKind::Binary(Some(selection)),
        }
    }
}

/// The pauses of a caller that does not log in. They are short, so that it finds a moment without
/// authentication.
const ANONYMOUS_THINK_US: (u64, u64) = (1_000, 200_000);
/// The pauses of the callers that read a restored backup at each member. The longer ones let the group
/// become quiescent.
const INSPECTOR_THINK_US: [(u64, u64); 2] = [(1_000, 400_000), (1_000, 2_000_000)];
/// The factor by which a busy caller's longest pause exceeds that of the default keyspace's callers.
const BUSY_THINK_FACTOR: u64 = 3;
