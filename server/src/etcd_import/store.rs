//! Fills a new store with etcd's members, its database, and the entries that the database lacks.
//!
//! The whole log is applied, even its end that this member did not know to be committed. The leader
//! may have acknowledged those writes just before it stopped. `agreement` decides whether the
//! result becomes the cluster's store.
//!
//! Invariant: the members have no client URLs until they have run as corestone and published them.

use api::{AlarmAction, AlarmType, Command, Response};
use engine::auth::ROOT;
use net::etcd::proto::etcdserverpb::AlarmMember;
use prost::Message;

use super::members::Membership;
use super::original::Original;
use super::replay::{self, alarm_type, apply_as};
use crate::backup::SnapshotError;
use crate::backup::contents::Contents;
use crate::backup::new_store::NewStore;
use crate::backup::restore::{self, Restored};

/// Loads `original` into `store`, which lists the voters of `membership` and is otherwise empty.
pub(super) fn fill(
    store: &mut NewStore,
    original: &Original,
    membership: &Membership,
    password_cost: u32,
) -> Result<Restored, SnapshotError> {
    let database = &original.database;
    for command in other_members(membership) {
        if let Response::Rejected { .. } = store.apply(&command)? {
            return Err(database.refuse("its members have conflicting IDs or peer URLs"));
        }
    }
    let mut warnings = restore::fill(store, database, &Contents::read(database)?, 0)?.warnings;
    // The alarms decide which of the later entries etcd rejects.
    database.for_each("alarm", |key, _| {
        let corrupt = |_| database.refuse("an alarm's record is corrupt");
        let AlarmMember { member_id, alarm } = AlarmMember::decode(key).map_err(corrupt)?;
        let Some(alarm) = alarm_type(alarm) else { return Ok(()) };
        apply_as(store, ROOT, Command::Alarm { action: AlarmAction::Activate, member_id, alarm })
    })?;
    let entries = original.log.entries.iter().filter(|entry| !entry.is_member_change());
    for entry in entries.filter(|entry| original.applied.index < entry.index) {
        replay::apply(store, &entry.data, password_cost).map_err(|error| {
            database.refuse(format_args!(
                "it lacks entry {} of the WAL, which cannot be applied: {error}; start etcd, wait \
                 until it is healthy, and stop it with SIGTERM",
                entry.index
            ))
        })?;
    }
    review_alarms(store, &mut warnings)?;
    if membership.has_v2_keys {
        warnings.push("the keys of etcd's v2 API are left out".to_owned());
    }
    Ok(Restored { revision: store.engine.revision(), warnings })
}

/// The commands that record the removed IDs and the learners.
fn other_members(membership: &Membership) -> Vec<Command<'_>> {
    let mut commands = Vec::new();
    for &member_id in &membership.removed_ids {
        let peer_urls = vec!["http://removed.invalid:2380"];
        commands.push(Command::MemberAdd { member_id, peer_urls, is_learner: true });
        commands.push(Command::MemberRemove { member_id });
    }
    for learner in membership.members.values().filter(|member| member.is_learner) {
        let (member_id, name) = (learner.id, learner.name.as_str());
        let peer_urls = learner.peer_urls().iter().map(String::as_str).collect();
        commands.push(Command::MemberAdd { member_id, peer_urls, is_learner: true });
        let (client_urls, binary_urls) = (Vec::new(), Vec::new());
        commands.push(Command::MemberPublish { member_id, name, client_urls, binary_urls });
    }
    commands
}

/// Clears NOSPACE, which was about the size of etcd's file. CORRUPT is about the data, and stays.
fn review_alarms(store: &mut NewStore, warnings: &mut Vec<String>) -> Result<(), SnapshotError> {
    for (member_id, alarm) in store.engine.alarms().to_vec() {
        let outcome = match alarm {
            AlarmType::NoSpace => {
                let action = AlarmAction::Deactivate;
                apply_as(store, ROOT, Command::Alarm { action, member_id, alarm })?;
                "NOSPACE is cleared; it is raised again if the new store exceeds its quota"
            }
            AlarmType::Corrupt => {
                "CORRUPT is kept; check the data, then run `corestone ctl alarm disarm`"
            }
        };
        warnings.push(format!("member {member_id:x}: the alarm {outcome}"));
    }
    Ok(())
}
