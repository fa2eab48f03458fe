//! Checks the rules that only *hosted* groups have, those of the keyspaces that clients create:
//! - A member never opens a group again after it has begun to remove it.
//! - In the end, every member runs exactly the groups that exist, and has files of no other.
//! - A group without requests becomes quiescent, and still replaces a leader that is lost.
//! - In the end, every replica of a keyspace enforces the same quota and policy.
//! - No keyspace's store ever holds the hash of the cluster's root password.
//! - A WAL that groups share does not grow with the writes of one while another is idle.

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::HostedId;
use shard::HostedReplica;
use shard::metrics::Scalar;

use super::group::Group;
use super::membership::Members;
use super::storage::logs_of;
use crate::check::Violation;

/// What has been observed of each member's hosted groups, by the member's slot.
#[derive(Debug, Default)]
pub struct HostedChecks {
    removed: BTreeSet<(usize, HostedId)>,
    /// The groups that have been quiescent since the clients stopped.
    quiescent: BTreeSet<(usize, HostedId)>,
}

impl HostedChecks {
    /// Checks that a member may open a group.
    pub fn on_open(&self, slot: usize, id: HostedId) -> Result<(), Violation> {
        require(!self.has_removed(slot, Group::Hosted(id)), || {
            format!("member {slot} opens {} again after its drop", Group::Hosted(id))
        })
    }

    /// A member has begun to remove a group.
    pub fn on_remove(&mut self, slot: usize, id: HostedId) {
        self.removed.insert((slot, id));
    }

    /// Whether a member has begun to remove a group.
    pub fn has_removed(&self, slot: usize, group: Group) -> bool {
        group.hosted().is_some_and(|id| self.removed.contains(&(slot, id)))
    }

    /// Forgets a member's removals, because its disk was restored from an older copy.
    pub fn on_rolled_back(&mut self, slot: usize) {
        self.removed.retain(|(member, _)| *member != slot);
    }

    /// Records that a group is quiescent at a member, and returns whether that is new.
    pub fn on_quiescent(&mut self, slot: usize, id: HostedId) -> bool {
        self.quiescent.insert((slot, id))
    }

    /// Checks the members at the end of a run, in which the groups `existing` have not been dropped.
    pub fn check_end(&self, members: &Members, existing: &[HostedId]) -> Result<(), Violation> {
        let hosted = existing.iter().copied().map(Group::Hosted);
        for slot in members.present().iter().copied() {
            let member = &members[slot];
            let Some(process) = &member.process else { continue };
            let wanted: BTreeSet<_> =
                process.owners.iter().copied().chain(hosted.clone()).collect();
            for (what, found) in [
                ("runs", process.groups().into_iter().collect::<BTreeSet<_>>()),
                ("has files of", member.disk.stores.keys().copied().collect()),
                ("has logs of", logs_of(member.disk.recover_wals()).into_keys().collect()),
            ] {
                require(found == wanted, || {
                    format!("member {slot} {what} {found:?} instead of {wanted:?}")
                })?;
            }
            for replica in process.hosted() {
                let group = Group::Hosted(replica.id);
                require(replica.is_serving, || format!("member {slot} does not serve {group}"))?;
                require(self.quiescent.contains(&(slot, replica.id)), || {
                    format!("at member {slot}, {group} is idle but has not become quiescent")
                })?;
            }
        }
        Ok(())
    }
}

/// Checks that no user of a replica has the cluster's hash.
pub fn check_secrets(replica: &HostedReplica<'_>) -> Result<(), Violation> {
    let (keyspace, mut users) = (&replica.hosted.keyspace, replica.auth().users().values());
    require(
        users.all(|user| keyspace.root_password_hash.as_ref() != Some(&user.password_hash)),
        || format!("{} holds the cluster's password hash", keyspace.name),
    )
}

/// Checks the quotas and the policies that the replicas enforce.
pub fn check_quotas(members: &Members) -> Result<(), Violation> {
    let (mut quotas, mut policies) = (BTreeMap::new(), BTreeMap::new());
    let processes = members.present().iter().filter_map(|slot| members[*slot].process.as_ref());
    for replica in processes.flat_map(|process| process.hosted()) {
        let (keyspace, enforced) =
            (&replica.hosted.keyspace, replica.metrics.value(Scalar::QuotaBytes));
        let policy =
            policies.entry(keyspace.created_index).or_insert_with(|| replica.policy().cloned());
        require(policy.as_ref() == replica.policy(), || {
            format!("{} has the policies {policy:?} and {:?}", keyspace.name, replica.policy())
        })?;
        let listed = keyspace.options.quota_bytes as u64;
        let agreed = *quotas.entry(keyspace.created_index).or_insert(listed);
        require(listed == agreed && [0, enforced].contains(&listed), || {
            format!(
                "{} has the quotas {agreed} and {listed}, and enforces {enforced}",
                keyspace.name
            )
        })?;
    }
    Ok(())
}

/// Checks that a running member leads each group.
pub fn check_leaders(members: &Members, existing: &[HostedId]) -> Result<(), Violation> {
    existing.iter().copied().map(Group::Hosted).try_for_each(|group| {
        require(members.leader(group).is_some(), || {
            format!("{group} has not replaced the leader that it lost while it was quiescent")
        })
    })
}

/// Checks the size of the WALs that hold hosted groups. All entries of the run together take at most
/// `entry_bytes`.
pub fn check_wal_sizes(members: &Members, entry_bytes: u64) -> Result<(), Violation> {
    for slot in members.present().iter().copied() {
        let (member, sizes) = (&members[slot], members[slot].config.storage.wal_segment_sizes);
        let Some(process) = &member.process else { continue };
        // Each further segment in use may have a spare one.
        let segments_max = SEGMENTS_MAX + 2 * (2 * entry_bytes).div_ceil(sizes.other_bytes);
        for core in process.hosted().map(|replica| process.core_of(Group::Hosted(replica.id))) {
            let segments = member.disk.wals[core].segment_sizes().len() as u64;
            require(segments <= segments_max, || {
                format!("WAL {core} of member {slot} has {segments} segments, not {segments_max}")
            })?;
        }
    }
    Ok(())
}

fn require(holds: bool, what: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new("keyspaces", what())) }
}

/// The files of a WAL that needs few entries: three in use, two spare ones and the next.
const SEGMENTS_MAX: u64 = 6;
