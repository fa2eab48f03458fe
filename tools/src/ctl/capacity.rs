//! Checks a sharded keyspace against every member's resource plan before it is created.
//!
//! Invariant: a member that does not report its resources prevents no creation.
//!
//! Source: docs/reference/sizing.md.

use api::keyspace::{HostedId, SHARDS_MAX};
use member::config::CORES_MAX;
use net::etcd::proto::corestonepb::MemberSummary;
use shard::resource_plan::ResourcePlan;

use super::admin::client::AdminClient;
use super::admin::others::survey;
use super::options::CtlOptions;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::terminal::note;

/// Refuses a keyspace that a member cannot hold, and notes the members that could give it more cores.
pub(super) async fn check(name: &str, shards: u16, options: &CtlOptions) -> Result<(), Failure> {
    // A survey wakes every group, which is too much for each of thousands of small keyspaces.
    if !(2..=SHARDS_MAX).contains(&shards) {
        return Ok(());
    }
    // The creation itself reports a cluster that cannot be reached, and a name that is taken.
    let Ok(mut client) = AdminClient::try_connect(options).await else { return Ok(()) };
    let members = survey(&mut client).await.unwrap_or_default();
    if members.iter().flat_map(|member| &member.groups).any(|group| group.keyspace == name) {
        return Ok(());
    }
    check_members(&members, shards)
}

/// Like [`check`], for members that were surveyed already.
pub(super) fn check_members(members: &[MemberSummary], shards: u16) -> Result<(), Failure> {
    let mut notes = Vec::new();
    for member in members {
        let Some(plan) = plan_of(member) else { continue };
        let who = format!("member {}", member.name.escape_debug());
        let peers = members.iter().filter(|peer| peer.id != member.id);
        let hosts: Vec<_> = peers.map(|peer| plan_of(peer).unwrap_or(plan).hosts()).collect();
        if let Some(shortage) = plan.creation_shortage(shards.into(), &hosts) {
            return Err(Failure::new(EXIT_ERROR, shortage.refusal_of_keyspace(&who)));
        }
        if plan.hosts() < shards.into() && plan.cores < plan.cpus.min(CORES_MAX.cast_unsigned()) {
            notes.push(format!("{who} runs the {shards} shards on {} of its {} CPUs; to use more, restart it with a \
                 higher --cores", plan.hosts(), plan.cpus));
        }
    }
    notes.iter().for_each(|text| note(text));
    Ok(())
}

pub(super) fn plan_of(member: &MemberSummary) -> Option<ResourcePlan> {
    let groups =
        member.groups.iter().filter_map(|group| HostedId::from_group(group.id)).count() as u64;
    Some(ResourcePlan { groups, ..member.resources?.into() })
}
