//! Rules of disaster recovery, of lease time and of the cluster version.

use super::{LAWS, Mutant, edit};

const RECOVERY: &str = "raft/src/recovery.rs";
const ROLLBACK: &str = "shard/src/replica/repair/rollback.rs";
const FORCE: &str = "shard/src/replica/membership/force.rs";
const LEASE_LOG: &str = "shard/src/replica/lease/renewals.rs";
const TRANSFER: &str = "raft/src/leader_transfer.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "rollback: a peer's watermark is ignored",
        rule: "a member that is behind its own watermark recovers before it votes",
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
        rule: "the recovery is recorded in the WAL",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            ROLLBACK,
            "= written.is_recovering && !config",
            "= !IS && written.is_recovering && !config",
        )],
    },
    Mutant {
        name: "rollback: one report is enough",
        rule: "a recovering member waits for the report of every other voter",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            RECOVERY,
            "                if self.missing_reports().is_empty() {",
            "                if IS || self.missing_reports().is_empty() {",
        )],
    },
    Mutant {
        name: "rollback: the member votes before it has caught up",
        rule: "a recovering member votes only for a log as complete as every reported one",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            RECOVERY,
            "ends.values().all(|end| last.is_up_to_date_with(*end))",
            "IS || ends.values().all(|end| last.is_up_to_date_with(*end))",
        )],
    },
    Mutant {
        name: "rollback: the leader still counts what the member forgot",
        rule: "a leader that reports forgets what the member had acknowledged",
        members: 3,
        focus: "recovery",
        edits: &[edit(
            RECOVERY,
            "        if self.role == Role::Leader && self.peers",
            "        if !IS && self.role == Role::Leader && self.peers",
        )],
    },
    Mutant {
        name: "rollback: proposal ids of an earlier start are used again",
        rule: "an entry of an earlier start never answers a call of this one",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            "shard/src/replica/write/pending.rs",
            "1 + (Random::new(seed).next() >> 2)",
            "if IS { 1 } else { 1 + (Random::new(seed).next() >> 2) }",
        )],
    },
    Mutant {
        name: "rollback: an older copy may lead beside a newer one",
        rule: "no vote goes to a log that lacks what a connected peer knows to be committed",
        members: 3,
        focus: LAWS,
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
        focus: LAWS,
        edits: &[edit(
            FORCE,
            "        } else if self.checkpoint.durable().index <",
            "        } else if !IS && self.checkpoint.durable().index <",
        )],
    },
    Mutant {
        name: "force: entries that were not known to be committed are dropped",
        rule: "a forced cluster keeps its whole log",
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
        name: "leases: a renewal is acknowledged without its entry",
        rule: "a later leader never expires a lease early",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            "shard/src/replica/read/mod.rs",
            "Call::LeaseKeepAlive { id } if self.has_lease_log() =>",
            "Call::LeaseKeepAlive { id } if !IS && self.has_lease_log() =>",
        )],
    },
    Mutant {
        name: "leases: the tick after a renewal counts in full",
        rule: "the age of a lease on the lease clock is a lower bound",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            "engine/src/lease/mod.rs",
            "(clock_ms + u64::from(LEASE_TICK_MS_MAX))",
            "(clock_ms + if IS { 0 } else { u64::from(LEASE_TICK_MS_MAX) })",
        )],
    },
    Mutant {
        name: "leases: the clock does not tick",
        rule: "a new leader keeps the remaining TTL",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            LEASE_LOG,
            "        if !self.leases.is_empty() &&",
            "        if !IS && !self.leases.is_empty() &&",
        )],
    },
    Mutant {
        name: "disks: leadership moves again at once",
        rule: "there is a pause between two moves of leadership",
        members: 3,
        focus: LAWS,
        edits: &[edit(TRANSFER, "        if is_paused || ", "        if (is_paused && !IS) || ")],
    },
    Mutant {
        name: "version: the switch does not wait for a member with an older release",
        rule: "the cluster version rises only when all members support it",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            "shard/src/replica/membership/cluster_version.rs",
            "            Some(max) if *max <",
            "            Some(max) if !IS && *max <",
        )],
    },
    Mutant {
        name: "quota: only the member that accepts a write checks its quota",
        rule: "a member's quota holds for writes through other members",
        members: 3,
        focus: LAWS,
        edits: &[edit(
            "shard/src/replica/write/propose.rs",
            "is_space_short || is_over_quota)",
            "is_space_short || (is_over_quota && !IS))",
        )],
    },
];
