//! Plays the operator who upgrades a cluster and marks keyspaces open, in the runs that turn authentication on, and
//! checks how the hosted groups follow the default keyspace.
//!
//! During the faults, half of the keyspaces whose clients do not log in get and lose the mark. Afterwards they all
//! get it, so the final probes fail if any member shuts their clients out.

use std::collections::BTreeMap;

use api::keyspace::{HostedId, SettingsChange};
use api::policy::{Configuration, PolicyChange, RecordChange};
use api::protection::{Inheritance, Rule};
use net::etcd::proto::corestonepb::UpgradeRequest;
use shard::HostedReplica;
use shard::call::KeyspaceCall;

use super::World;
use super::hosting::call_as_root;
use crate::check::Violation;
use crate::clients::session::Phase;

const INTERVAL_US: u64 = 400_000;

/// The operator's timer, and what each group has inherited by the indexes at which a replica was examined.
#[derive(Debug, Default)]
pub struct Protection {
    next_us: u64,
    inherited: BTreeMap<HostedId, BTreeMap<u64, Inheritance>>,
}

impl Protection {
    /// Checks that a group follows the default keyspace's states in order, and is closed while it must be.
    pub fn check(&mut self, replica: &HostedReplica<'_>) -> Result<(), Violation> {
        let (index, now) = replica.inheritance();
        let seen = self.inherited.entry(replica.id).or_default();
        let (before, after) = (seen.range(..=index).next_back(), seen.range(index..).next());
        let is_in_order = before.is_none_or(|(_, it)| it.as_of <= now.as_of)
            && after.is_none_or(|(_, it)| now.as_of <= it.as_of);
        if !is_in_order || (now.rule == Rule::Required && !replica.auth().is_enabled()) {
            let name = &replica.hosted.keyspace.name;
            let what = format!(
                "{name} has {now:?} at {index}, between {before:?} and {after:?}, or is open"
            );
            return Err(Violation::new("protection", what));
        }
        seen.insert(index, now);
        Ok(())
    }
}

/// Sends the operator's calls, if they are due.
pub(super) fn operate(world: &mut World) {
    let Some(plan) = world.plan.keyspaces.as_ref().filter(|it| it.has_auth) else { return };
    if world.now_us < world.checks.protection.next_us || Phase::Calm < world.phase {
        return;
    }
    world.checks.protection.next_us = world.now_us + INTERVAL_US;
    let (is_calm, is_old) = (world.phase == Phase::Calm, plan.first_version.is_some());
    let (keyspaces, mut request) = (&mut world.clients.keyspaces, UpgradeRequest::default());
    for record in keyspaces.existing() {
        // A delayed mark must not reach a later keyspace of the name, whose clients may log in.
        let is_chosen =
            record.created_index % 2 == 0 && keyspaces.requested[&record.name].drops.possible == 0;
        match record.root_password_hash.is_none() && (is_calm || is_chosen) {
            true => request.keep_open.push(record.name.clone()),
            false => request.inherit_root.push(record.name.clone()),
        }
    }
    request.keep_open.extend(world.plan.has_fixed_keyspace.then(|| "fixed".to_owned()));
    keyspaces.marked_names.extend(request.keep_open.iter().cloned());
    let mut calls = Vec::new();
    for name in &request.keep_open {
        let is_open = Some(is_calm || world.random.chance(600));
        let (record, policy) = (
            RecordChange::Update(SettingsChange::default()),
            PolicyChange { is_open, ..PolicyChange::default() },
        );
        calls.push(KeyspaceCall::Configure(
            Configuration { name: name.clone(), record, policy }.into(),
        ));
    }
    if is_old && (is_calm || world.random.chance(100)) {
        request.keep_open.sort();
        request.inherit_root.sort();
        calls.push(KeyspaceCall::Upgrade(request.into()));
    }
    let slot = *world.random.pick(world.members.present());
    calls.into_iter().for_each(|call| call_as_root(world, slot, call));
}
