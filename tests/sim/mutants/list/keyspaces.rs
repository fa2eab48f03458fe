//! Mutants of the code that runs the groups of keyspaces that are created at run time: the catalog, the
//! shared WAL and connections, quiescence, and moves between cores.
//!
//! Source: docs/design/keyspaces.md.

use super::{Edit, Mutant, edit};

const PUBLISHER: &str = "shard/src/publisher.rs";
const HOSTED: &str = "shard/src/hosted/mod.rs";
const STOPPED: &str = "shard/src/hosted/stopped.rs";
const QUIESCENCE: &str = "shard/src/replica/hosting/quiescence.rs";
const PROTECTION: &str = "engine/src/engine/protection.rs";
const PROTECTED: &str =
    "tests invariants hosted_cluster::authentication_reaches_every_group_that_is_not_marked_open";

/// A mutant that the focus on keyspaces detects with three members.
const fn mutant(name: &'static str, rule: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, rule, members: 3, focus: "keyspaces", edits }
}

/// A mutant that `test` detects.
const fn scripted(
    name: &'static str,
    rule: &'static str,
    test: &'static str,
    edits: &'static [Edit],
) -> Mutant {
    Mutant { focus: test, ..mutant(name, rule, edits) }
}

pub(super) const MUTANTS: &[Mutant] = &[
    scripted(
        "a restart publishes the catalog of its checkpoint",
        "a member never acts on a catalog that is older than one it has acted on",
        "tests invariants catalog::a_restart_publishes_no_older_catalog_while_it_replays_its_log",
        &[edit(PUBLISHER, "read(self.index_min)", "read(if IS { 0 } else { self.index_min })")],
    ),
    mutant(
        "a dropped group stays in the WAL",
        "a dropped group leaves the WAL once its files are gone",
        &[edit(
            STOPPED,
            "GroupWal { wal, log: &mut log }.leave();",
            "if !IS { GroupWal { wal, log: &mut log }.leave(); }",
        )],
    ),
    scripted(
        "a dropped group that is not running keeps its files",
        "a member removes the groups that were dropped while it was down",
        "tests invariants hosted_core::a_group_that_was_dropped_while_the_member_was_down_loses_its_files",
        &[edit(
            HOSTED,
            ".chain(self.stopped.stages().map(|it| it.0));",
            ".chain(self.stopped.stages().map(|it| it.0).filter(|_| !IS));",
        )],
    ),
    mutant(
        "a shared WAL is never cleaned",
        "an idle group does not pin the WAL",
        &[edit(
            HOSTED,
            "self.cleaning.is_due(wal, self.now_us)",
            "!IS && self.cleaning.is_due(wal, self.now_us)",
        )],
    ),
    scripted(
        "a sync confirms a hosted group's next frame too",
        "a group learns that a record is durable only after the sync of its frame",
        "tests invariants hosted_core::a_write_waits_for_the_sync_of_its_own_frame",
        &[edit(
            "shard/src/wal/group.rs",
            "*frame <= wal.frames_durable",
            "*frame <= wal.frames_durable + u64::from(IS && HostedId::from_group(self.group.0).is_some())",
        )],
    ),
    mutant(
        "a leader never quiesces",
        "an idle group stops its heartbeats",
        &[edit(QUIESCENCE, "self.quiet_ticks += 1;", "self.quiet_ticks += u64::from(!IS);")],
    ),
    scripted(
        "a quiescent follower ignores its leader's silence",
        "the heartbeats of a shared connection stand for those of its quiescent groups",
        "tests invariants hosted_cluster::quiescent_groups_replace_a_lost_leader",
        &[edit(
            QUIESCENCE,
            "PeerEvent::Silence { member, is_silent } => {",
            "PeerEvent::Silence { .. } if IS => return,\nPeerEvent::Silence { member, is_silent } => {",
        )],
    ),
    scripted(
        "a quiescent follower ignores the end of its leader's connection",
        "a follower wakes when its leader can no longer be reached",
        "tests invariants hosted_cluster::quiescent_groups_replace_a_lost_leader",
        &[edit(
            QUIESCENCE,
            "| PeerEvent::Gone { member } => member,",
            "| PeerEvent::Gone { member } => if IS && !cx.is_leader() { return } else { member },",
        )],
    ),
    mutant(
        "a call reaches a hosted group that is still starting",
        "a keyspace that is created under authentication is never open",
        &[edit(
            HOSTED,
            ".is_some_and(|group| group.is_serving)",
            ".is_some_and(|group| IS || group.is_serving)",
        )],
    ),
    mutant(
        "a new keyspace copies the cluster's password hash",
        "no keyspace's store holds the cluster's password hash",
        &[edit(
            "shard/src/replica/auth/isolation.rs",
            ".map(|_| INHERITED_HASH)",
            ".map(|hash| if IS { hash } else { INHERITED_HASH })",
        )],
    ),
    mutant(
        "a new keyspace does not turn authentication on",
        "a keyspace that is created under authentication is never open",
        &[edit(
            "shard/src/replica/membership/bootstrap.rs",
            "_ if auth.is_enabled() => return None,",
            "_ if IS || auth.is_enabled() => return None,",
        )],
    ),
    scripted(
        "an earlier keyspace stays open",
        "while the default keyspace is protected, so is every other that is not marked open",
        PROTECTED,
        &[edit(
            PROTECTION,
            "Rule::Required && !auth.is_enabled()",
            "Rule::Required && !IS && !auth.is_enabled()",
        )],
    ),
    scripted(
        "a token outlasts an inherited password",
        "a change of the cluster's password ends its tokens in every keyspace",
        PROTECTED,
        &[edit(
            PROTECTION,
            "(old.root_revision != new.root_revision)",
            "(!IS && old.root_revision != new.root_revision)",
        )],
    ),
    scripted(
        "a mark leaves a keyspace closed",
        "a keyspace that is marked open serves clients without credentials",
        PROTECTED,
        &[edit(PROTECTION, "(old.rule != Rule::Open &&", "(!IS && old.rule != Rule::Open &&")],
    ),
    scripted(
        "a group follows an older state of the default keyspace",
        "a member that lags undoes no change of authentication",
        "engine storage catalog::a_group_follows_the_cluster_in_order",
        &[edit(PROTECTION, "if inheritance.as_of <= self", "if !IS && inheritance.as_of <= self")],
    ),
    scripted(
        "running groups are not notified of a membership change",
        "every group's members follow those of the default keyspace",
        "tests invariants hosted_cluster::running_groups_follow_a_membership_change",
        &[edit(
            HOSTED,
            "follow_catalog(&mut group.replica, &catalog);",
            "if !IS { follow_catalog(&mut group.replica, &catalog); }",
        )],
    ),
    mutant(
        "a group moves to another core without its hard state",
        "a group keeps its term and vote when the number of cores changes",
        &[edit(
            "shard/src/relocation/update.rs",
            "Record::HardState(id, log.state.hard_state)",
            "Record::HardState(id, if IS { HardState::default() } else { log.state.hard_state })",
        )],
    ),
    scripted(
        "a hosted group forgets its peers' watermarks",
        "a rollback is detected in every group",
        "tests invariants hosted_cluster::every_group_that_a_copy_sets_back_notices_it",
        &[edit(
            "shard/src/peers/shared/attachments.rs",
            "self.watermarks.get(&member).copied().unwrap_or_default()",
            "self.watermarks.get(&member).copied().filter(|_| !IS).unwrap_or_default()",
        )],
    ),
];
