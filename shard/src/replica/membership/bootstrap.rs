//! Proposes the log entries that must be applied before a member serves clients.
//!
//! The first entries of a new Raft group record its storage settings, its cluster version and its
//! initial members. The cluster version determines which formats the replicated data may use. After
//! those entries, each member proposes one with its own name and client URLs. In a group that an earlier
//! release left at a low cluster version, it first proposes to raise that (`cluster_version.rs`).
//!
//! A new cluster may begin with keyspaces. Its leader then lists the initial members without their names,
//! creates the keyspaces, and is the first to propose its name. A list in which no member has a name thus shows a
//! later leader that the bootstrap is unfinished. A restore or an import writes the names, so it creates nothing.
//!
//! Invariants:
//! - The entries are proposed one at a time, each after the previous one is applied.
//! - A keyspace that inherits a root or was given its own gets that user and turns
//!   authentication on before it lists its members, so it never serves a client without it.
//! - A member serves only once it has applied the log that it started with. Serializable reads and
//!   backups would otherwise lack writes and auth changes that it has acknowledged.
//! - A standby becomes one before it lists its members, so it never takes a write.
//! - The first keyspaces are created before any member serves, so one that a client drops stays dropped.

use api::policy::{Policy, Root};
use api::{AuthChange, Command, Member};
use engine::auth::{Auth, ROOT};
use engine::command::standby::Step;

use super::cluster_version::Versions;
use super::mirror::placeholder_url;
use super::{keyspaces, possible_copy, revision};
use crate::bootstrap;
use crate::config::{InitialMember, MemberOrigin};
use crate::effect::Effects;
use crate::replica::auth::isolation::hash_to_store;
use crate::replica::state::context::Context;
use crate::replica::write::propose::Proposals;

/// How far a start has come.
pub(crate) enum Progress {
    Waiting,
    /// This member was removed from the cluster.
    Removed,
    /// The member list has this member's current name and URLs, or `possible_copy.rs` will propose them.
    Published,
}

/// Proposes the next entry that the start needs. `is_recovering` is the rollback guard's state.
pub(crate) fn advance(
    cx: &mut Context,
    proposals: &mut Proposals,
    versions: &Versions,
    policy: Option<&Policy>,
    is_recovering: bool,
    fx: &mut Effects,
) -> Progress {
    if cx.members.is_forcing {
        return Progress::Waiting;
    }
    if cx.members.was_removed(cx.config.member_id) {
        return Progress::Removed;
    }
    if is_recovering || cx.leader().is_none() || proposals.is_task_pending() || !cx.apply.is_empty()
    {
        return Progress::Waiting;
    }
    if cx.has_unapplied_recovered_entries() {
        return Progress::Waiting;
    }
    if cx.engine.genesis().is_none() || cx.members.list().is_empty() {
        if cx.is_leader() && cx.has_applied_own_term() {
            propose_first_entry(cx, proposals, versions, policy);
        }
        return Progress::Waiting;
    }
    if is_unfinished(cx) {
        if !cx.is_leader() || !cx.has_applied_own_term() {
            return Progress::Waiting;
        }
        if let Some(name) = keyspaces::next_of_bootstrap(cx) {
            let create = Command::KeyspaceCreate { name: &name, options: Default::default() };
            proposals.propose_task(cx, &create);
            return Progress::Waiting;
        }
    }
    if !revision::prepare_to_serve(cx, proposals, fx) {
        return Progress::Waiting;
    }
    // An added member that is not on its own list has not caught up with its addition yet.
    if !cx.members.list().iter().any(|member| member.id == cx.config.member_id) {
        return Progress::Waiting;
    }
    let is_done = is_published(cx) || possible_copy::is_suspected(cx);
    if !versions.prepare_to_serve(cx, proposals, is_done) {
        return Progress::Waiting;
    }
    if is_done {
        return Progress::Published;
    }
    publish(cx, proposals);
    Progress::Waiting
}

/// Whether the member list has no other name or URLs for this member than its current ones.
pub(super) fn is_published(cx: &Context) -> bool {
    let config = &cx.config;
    let own = cx.members.list().iter().find(|member| member.id == config.member_id);
    own.is_none_or(|Member { name, client_urls, binary_urls, .. }| {
        (name, client_urls, binary_urls) == (&config.name, &config.client_urls, &config.binary_urls)
    })
}

/// Proposes this member's name and URLs. The caller has checked that no task is pending.
pub(super) fn publish(cx: &mut Context, proposals: &mut Proposals) {
    let config = cx.config.clone();
    let publish = Command::MemberPublish {
        member_id: config.member_id,
        name: &config.name,
        client_urls: config.client_urls.iter().map(String::as_str).collect(),
        binary_urls: config.binary_urls.iter().map(String::as_str).collect(),
    };
    proposals.propose_task(cx, &publish);
}

/// Whether this is a new cluster whose first keyspaces may still be missing.
fn is_unfinished(cx: &Context) -> bool {
    let is_unpublished = |member: &Member| member.name.is_empty() && member.client_urls.is_empty();
    !cx.config.follows_default() && cx.members.list().iter().all(is_unpublished)
}

/// Proposes the next of a new group's first entries.
pub(super) fn propose_first_entry(
    cx: &mut Context,
    proposals: &mut Proposals,
    versions: &Versions,
    policy: Option<&Policy>,
) {
    let config = cx.config.clone();
    if cx.engine.genesis().is_none() {
        return proposals.propose_task(cx, &bootstrap::genesis(&config));
    }
    let version = versions.for_new_group(config.follows_default());
    if cx.engine.cluster_version() < version {
        return proposals.propose_task(cx, &Command::ClusterUpgrade(version));
    }
    let own = policy.and_then(|policy| policy.first_root.clone());
    let inherited =
        |hash: &str| Root { password_hash: hash.to_owned(), common_name: String::new() };
    let root = own.or_else(|| hash_to_store(&cx.config).map(inherited));
    if let Some(change) = root.as_ref().and_then(|root| next_auth_change(cx.engine.auth(), root)) {
        return proposals.propose_task(cx, &Command::Auth(change));
    }
    let is_restored = config.hosted.as_ref().is_some_and(|it| it.keyspace.options.is_restored);
    if is_restored && !cx.engine.has_begun_import() {
        return proposals.propose_task(cx, &Command::ImportBegin);
    }
    if config.raft.has_source && !config.follows_default() && cx.engine.standby().is_none() {
        return proposals.propose_task(cx, &Command::Standby { step: &Step::Begin.encode(0) });
    }
    let mut members = match config.origin {
        // The other members were lost before this one received anything.
        _ if config.raft.is_force_new_cluster => {
            vec![InitialMember {
                id: config.member_id,
                name: config.name,
                peer_urls: config.peer_urls,
            }]
        }
        MemberOrigin::Initial { members } => members,
        // A member that joins finds the list in the snapshot that it is sent.
        MemberOrigin::Joined { .. } => return,
    };
    // The cluster has removed such a member since it created the keyspace.
    for member in members.iter_mut().filter(|member| member.peer_urls.is_empty()) {
        member.peer_urls.push(placeholder_url(member.id));
    }
    if keyspaces::next_of_bootstrap(cx).is_some() {
        members.iter_mut().for_each(|member| member.name.clear());
    }
    proposals.propose_task(cx, &bootstrap::members(&members));
}

/// The next step towards authentication with these credentials for root. It depends only on
/// the applied state, so a new leader continues where the last one stopped.
fn next_auth_change<'h>(auth: &Auth, root: &'h Root) -> Option<AuthChange<'h>> {
    let Root { password_hash, common_name: name } = root;
    Some(match auth.users().get(ROOT) {
        _ if auth.is_enabled() => return None,
        None => AuthChange::UserAdd { name: ROOT, password_hash },
        Some(_) if !auth.roles().contains_key(ROOT) => AuthChange::RoleAdd { role: ROOT },
        Some(root) if !root.roles.contains(ROOT) => {
            AuthChange::UserGrantRole { name: ROOT, role: ROOT }
        }
        Some(_) => match auth.users().get(name) {
            None if !name.is_empty() => AuthChange::UserAdd { name, password_hash: "" },
            Some(user) if !user.roles.contains(ROOT) => {
                AuthChange::UserGrantRole { name, role: ROOT }
            }
            _ => AuthChange::Enable,
        },
    })
}
