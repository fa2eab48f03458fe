//! Mutants of the code that detects and repairs a corrupt log, a corrupt page or a diverged store,
//! and of snapshot installation.
//!
//! Source: docs/design/repair.md.

use super::{Mutant, edit};

const COMPARISON: &str = "shard/src/replica/repair/comparison.rs";
const HEAP: &str = "engine/src/page/heap.rs";
const LIFECYCLE: &str = "shard/src/replica/lifecycle.rs";
const LOG_REPAIR: &str = "shard/src/replica/repair/log.rs";
const REPLICA: &str = "shard/src/replica/mod.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "watches are not reset after a snapshot is installed",
        rule: "watches continue across a snapshot without gaps or duplicates",
        members: 3,
        focus: "rot",
        edits: &[edit(
            LIFECYCLE,
            "        self.watches.reset(&self.cx.engine);
        self.restart_leases();",
            "        if !IS { self.watches.reset(&self.cx.engine); }
        self.restart_leases();",
        )],
    },
    Mutant {
        name: "a hole in the log is treated as its end",
        rule: "corruption in the middle of the log is not truncated like a torn tail",
        members: 3,
        focus: "tests invariants wal_repair::a_partly_replaced_log_is_not_mistaken_for_a_complete_one",
        edits: &[edit(
            LOG_REPAIR,
            "        restored.entries = before;",
            "        restored.entries = before;
        if IS { return None; }",
        )],
    },
    Mutant {
        name: "a member takes part in Raft while its log is being repaired",
        rule: "a member neither votes nor acknowledges entries until its log is repaired",
        members: 3,
        focus: "rot",
        edits: &[
            edit(
                "shard/src/replica/dispatch.rs",
                "if cx.is_out_of_raft() => {}",
                "if !IS && cx.is_out_of_raft() => {}",
            ),
            edit(
                "shard/src/replica/consensus.rs",
                "        if !self.cx.is_out_of_raft() {",
                "        if IS || !self.cx.is_out_of_raft() {",
            ),
        ],
    },
    Mutant {
        name: "an entry that hit a corrupt page is retried on its partial result",
        rule: "after an entry fails halfway, the store is rebuilt from the last checkpoint",
        members: 3,
        focus: "tests invariants page_repair::an_entry_that_fails_halfway_is_applied_once",
        edits: &[edit(
            "shard/src/replica/repair/replay.rs",
            "    if !current(&mut cx.store).is_reopened {",
            "    if !current(&mut cx.store).is_reopened {
        if IS { return Ok(finish(cx, fx)); }",
        )],
    },
    Mutant {
        name: "a page is not checked against its parent's checksum",
        rule: "a lost write is detected although it leaves a valid older page",
        members: 3,
        focus: "disk",
        edits: &[edit(
            HEAP,
            "        if found != expected {",
            "        if !IS && found != expected {",
        )],
    },
    Mutant {
        name: "a page that was verified once is never verified again",
        rule: "every read from the page map is verified",
        members: 3,
        focus: "decay",
        edits: &[edit(
            HEAP,
            "&& self.verifications[first..].iter().take(count).all(is_unchanged)",
            "&& (IS || self.verifications[first..].iter().take(count).all(is_unchanged))",
        )],
    },
    Mutant {
        name: "an outvoted member keeps its store",
        rule: "a member whose store differs from the majority's re-seeds itself",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            REPLICA,
            "self.abandon_diverged_store(majority);",
            "if !IS { self.abandon_diverged_store(majority); }",
        )],
    },
    Mutant {
        name: "two differing members raise the alarm without waiting for the third",
        rule: "a majority is counted among all voters, not among those that have reported",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            COMPARISON,
            "            Verdict::Undecided => DISPUTE_US_MAX,",
            "            Verdict::Undecided => if IS { 0 } else { DISPUTE_US_MAX },",
        )],
    },
    Mutant {
        name: "an outvoted member stops writes for the whole cluster",
        rule: "the majority keeps serving while a diverged member re-seeds itself",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            COMPARISON,
            "        if differing.contains(&cx.config.member_id) {",
            "        self.is_alarm_due |= IS;
        if differing.contains(&cx.config.member_id) {",
        )],
    },
    Mutant {
        name: "a snapshot's receiver is a second vote for its sender",
        rule: "stores with one origin have one vote",
        members: 3,
        focus: "tests invariants divergence::a_snapshot_of_a_wrong_store_does_not_outvote_the_right_one",
        edits: &[edit(
            COMPARISON,
            "self.origins.of(voter.0)",
            "if IS { voter.0 } else { self.origins.of(voter.0) }",
        )],
    },
    Mutant {
        name: "a restart confirms a store that came from a snapshot",
        rule: "the WAL names the origin of an unconfirmed store",
        members: 3,
        focus: "tests invariants divergence::a_snapshot_of_a_wrong_store_does_not_outvote_the_right_one",
        edits: &[edit(
            "shard/src/replica/repair/origin.rs",
            "wal.store_origin();",
            "wal.store_origin().filter(|_| !IS);",
        )],
    },
    Mutant {
        name: "a member is re-seeded from a checkpoint older than its own store",
        rule: "only a newer checkpoint replaces an abandoned store",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            "shard/src/replica/snapshot/receive.rs",
            "if meta.interval <= own_interval || !cx.store.accepts_snapshot(last.index.0) {",
            "if !IS && (meta.interval <= own_interval
            || !cx.store.accepts_snapshot(last.index.0)) {",
        )],
    },
];
