//! Fills a new store with etcd's members, its database, and the entries that the database lacks.
//!
//! The whole log is applied, even its end that this member did not know to be committed. The leader
//! may have acknowledged those writes just before it stopped. `agreement` decides whether the
//! result becomes the cluster's store.
//!
//! Invariant: the members have no client URLs until they have run as corestone and published them.

use api::{Command, Response};

use super::members::Membership;
use super::original::Original;
use super::replay::Replay;
use crate::config::Settings;
use crate::restore::SnapshotError;
use crate::restore::build::{self, Restored};
use crate::restore::contents::Contents;
use crate::restore::new_store::NewStore;

/// Loads `original` into `store`, which lists the voters of `membership` and is otherwise empty.
pub(super) fn fill(
    store: &mut NewStore,
    original: &Original,
    membership: &Membership,
    settings: &Settings,
) -> Result<Restored, SnapshotError> {
    let database = &original.database;
    for command in other_members(membership) {
        if let Response::Rejected { .. } = store.apply(&command)? {
            return Err(database.refuse("its members have conflicting IDs or peer URLs"));
        }
    }
    let contents = Contents::read(database)?;
    let mut warnings = build::fill_keys(store, database, &contents, false)?;
    let mut replay = Replay::new(store, database, contents, settings)?;
    let entries = original.log.entries.iter().filter(|entry| !entry.is_member_change());
    for entry in entries.filter(|entry| original.applied.index < entry.index) {
        replay.apply(entry)?;
    }
    replay.finish(&mut warnings)?;
    if membership.has_v2_keys || original.log.has_v2_writes {
        warnings.push("the keys of etcd's v2 API are left out".to_owned());
    }
    Ok(Restored { revision: store.engine.revision(), term: original.term(), warnings })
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
