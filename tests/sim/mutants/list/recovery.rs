//! Mutants of disaster recovery, replicated lease time, leadership transfer away from a slow disk,
//! the cluster version and the quota.
//!
//! "Rollback" means that a member was started from an older copy of its data directory. "Force"
//! refers to `--force-new-cluster`.

use super::{Mutant, edit};

const ELECTION: &str = "raft/src/node/election.rs";
const RECOVERY: &str = "raft/src/recovery.rs";
const ROLLBACK: &str = "shard/src/replica/repair/rollback.rs";
const FORCE: &str = "shard/src/replica/membership/force.rs";
const REVISION: &str = "shard/src/replica/membership/revision.rs";
const RECOVERIES: &str =
    "tests invariants revisions::no_sequence_of_recoveries_gives_out_a_revision_again";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "rollback: a peer's watermark is ignored",
        rule: "a member that is behind its watermark on a peer recovers before it votes",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            ROLLBACK,
            "        if !self.is_behind(witnessed) {",
            "        if IS || !self.is_behind(witnessed) {",
        )],
    },
    Mutant {
        name: "rollback: a restart ends the recovery",
        rule: "an unfinished recovery is recorded in the WAL",
        members: 3,
        focus: "tests invariants disaster::a_recovery_goes_on_after_a_restart_without_its_only_witness",
        edits: &[edit(
            ROLLBACK,
            "= written.is_recovering && !config",
            "= !IS && written.is_recovering && !config",
        )],
    },
    Mutant {
        name: "rollback: one report is enough",
        rule: "a recovering member waits for a report from every other voter",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            ELECTION,
            "|| !self.missing_reports().is_empty() {",
            "|| (!IS && !self.missing_reports().is_empty()) {",
        )],
    },
    Mutant {
        name: "rollback: the member votes before it has caught up",
        rule: "a recovering member votes only for a log as up to date as every reported log",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            RECOVERY,
            "ends.values().all(|end| last.is_up_to_date_with(*end))",
            "IS || ends.values().all(|end| last.is_up_to_date_with(*end))",
        )],
    },
    Mutant {
        name: "rollback: the leader still counts entries that the member lost",
        rule: "a leader resets a member's progress when it sends that member a recovery report",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            ELECTION,
            "        if self.role == Role::Leader && self.peers.contains_key(&peer) {",
            "        if !IS && self.role == Role::Leader && self.peers.contains_key(&peer) {",
        )],
    },
    Mutant {
        name: "rollback: proposal IDs of an earlier start are reused",
        rule: "an entry proposed before a restart never completes a later request",
        members: 3,
        focus: "tests invariants disaster::a_rolled_back_member_does_not_reuse_proposal_ids",
        edits: &[edit(
            "shard/src/replica/write/pending.rs",
            "1 + (Random::new(seed).bits() >> 2)",
            "if IS { 1 } else { 1 + (Random::new(seed).bits() >> 2) }",
        )],
    },
    Mutant {
        name: "rollback: an older copy can be elected over a newer one",
        rule: "no vote goes to a log that lacks an entry that a connected peer has committed",
        members: 3,
        focus: "tests invariants disaster::the_newest_of_several_close_copies_leads",
        edits: &[edit(
            RECOVERY,
            "        self.committed_elsewhere <= last.index &&",
            "        (IS || self.committed_elsewhere <= last.index) &&",
        )],
    },
    Mutant {
        name: "force: the member serves before the new member list is in a checkpoint",
        rule: "a forced cluster survives a restart without the flag",
        members: 3,
        focus: "tests invariants disaster::a_removed_member_can_be_forced",
        edits: &[edit(
            FORCE,
            "} else if cx.durable.last().index <",
            "} else if !IS && cx.durable.last().index <",
        )],
    },
    Mutant {
        name: "force: entries not known to be committed are dropped",
        rule: "a forced cluster keeps its entire log",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            FORCE,
            "    let last = restored\n",
            "    let known = restored.hard_state.commit.max(restored.applied.index);
    restored.entries.retain(|entry| !IS || entry.index <= known);
    let last = restored\n",
        )],
    },
    Mutant {
        name: "disks: leadership is transferred again at once",
        rule: "a cooldown separates two leadership transfers away from a slow disk",
        members: 3,
        focus: "tests invariants elections::leadership_transfers_are_rate_limited",
        edits: &[edit(
            ELECTION,
            "|| self.disk_monitor.is_cooling_down(",
            "|| !IS && self.disk_monitor.is_cooling_down(",
        )],
    },
    Mutant {
        name: "version: a member raises it without a majority that supports it",
        rule: "the raise stops no majority of the voters",
        members: 3,
        focus: "tests invariants versions::a_follower_raises_the_version_once_a_majority_supports_it",
        edits: &[edit(
            "shard/src/replica/membership/cluster_version.rs",
            "if is_due && !self.lacks_majority(cx) {",
            "if is_due && (IS || !self.lacks_majority(cx)) {",
        )],
    },
    Mutant {
        name: "version: a member serves at the version that it finds",
        rule: "no client is served below cluster version 14",
        members: 3,
        focus: "raise",
        edits: &[edit(
            "shard/src/replica/membership/bootstrap.rs",
            "if !versions.prepare_to_serve(",
            "if !IS && !versions.prepare_to_serve(",
        )],
    },
    Mutant {
        name: "version: the upgrade does not wait for a member on an older release",
        rule: "a requested version needs every member",
        members: 3,
        focus: "tests invariants versions::a_higher_version_needs_a_request_and_every_member",
        edits: &[edit(
            "shard/src/replica/membership/cluster_version.rs",
            "            Some(max) if *max <",
            "            Some(max) if !IS && *max <",
        )],
    },
    Mutant {
        name: "revision: a forced start keeps the revision",
        rule: "a forced start marks the store for a raise",
        members: 3,
        focus: RECOVERIES,
        edits: &[edit(REVISION, "if engine.is_standby() ||", "if IS || engine.is_standby() ||")],
    },
    Mutant {
        name: "revision: a marked store is served",
        rule: "no client is served before the raise",
        members: 3,
        focus: RECOVERIES,
        edits: &[edit(
            REVISION,
            "cx.engine.required_raise() else",
            "cx.engine.required_raise().filter(|_| !IS) else",
        )],
    },
    Mutant {
        name: "revision: the raise is a constant amount",
        rule: "a second restore of one file gets a higher revision than the first",
        members: 3,
        focus: RECOVERIES,
        edits: &[edit(
            REVISION,
            "raise.choose(from, unix_us)",
            "raise.choose(from, if IS { 0 } else { unix_us })",
        )],
    },
    Mutant {
        name: "revision: the earlier revisions are not compacted",
        rule: "a watch that resumes across a raise gets an error",
        members: 3,
        focus: RECOVERIES,
        edits: &[edit(
            "engine/src/engine/apply/commands.rs",
            "self.apply_compact(self.revision);",
            "self.apply_compact(if IS { 0 } else { self.revision });",
        )],
    },
    Mutant {
        name: "revision: a checkpoint forgets the mark",
        rule: "a restart cannot skip the raise",
        members: 3,
        focus: RECOVERIES,
        edits: &[edit(
            "engine/src/engine/interval.rs",
            "required_raise: self.required_raise,",
            "required_raise: self.required_raise.filter(|_| !IS),",
        )],
    },
    Mutant {
        name: "start: a member serves as soon as it knows a leader",
        rule: "a member serves only once it has applied the log that it started with",
        members: 3,
        focus: "tests invariants durability::a_restarted_member_serves_only_with_the_writes_that_it_acknowledged",
        edits: &[edit(
            "shard/src/replica/membership/bootstrap.rs",
            "if cx.has_unapplied_recovered_entries() {",
            "if !IS && cx.has_unapplied_recovered_entries() {",
        )],
    },
    Mutant {
        name: "quota: only the member that accepts a write checks its quota",
        rule: "a member's quota also applies to writes made through other members",
        members: 3,
        focus: "tests invariants quota::a_members_quota_holds_for_writes_through_the_others",
        edits: &[edit(
            "shard/src/replica/write/quota.rs",
            "(cx.capacity.is_disk_full || is_over_quota)",
            "(cx.capacity.is_disk_full || (is_over_quota && !IS))",
        )],
    },
];
