//! Rules of what happens to a member that lost something, or was away for too long.
//!
//! Source: replication.md, Damage; storage.md, State transfer and "Reading through the map".

use super::{Mutant, edit};

const COMPARISON: &str = "shard/src/replica/checkpoint/comparison.rs";
const HEAP: &str = "engine/src/page/heap.rs";
const INSTALL: &str = "shard/src/replica/snapshot/install.rs";
const MENDING: &str = "shard/src/replica/repair/log.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "watches do not hear that the state was replaced",
        rule: "transfer 2: watchers go on without gap or repetition",
        members: 3,
        focus: "rot",
        edits: &[edit(
            INSTALL,
            "        self.reset_watches();",
            "        if !IS { self.reset_watches(); }",
        )],
    },
    Mutant {
        name: "a hole is the log's end",
        rule: "damage 1: a corrupt middle is not cut off as if it were torn",
        members: 3,
        focus: "rot",
        edits: &[edit(
            MENDING,
            "        restored.entries = before;",
            "        restored.entries = before;
        if IS { return None; }",
        )],
    },
    Mutant {
        name: "who mends its log votes and answers",
        rule: "damage 1: until it is mended a member takes no part",
        members: 3,
        focus: "rot",
        edits: &[
            edit(
                "shard/src/replica/messages.rs",
                "                    if self.is_mending() => {}",
                "                    if !IS && self.is_mending() => {}",
            ),
            edit(
                "shard/src/replica/mod.rs",
                "        if self.is_mending() {
            return;
        }
        self.send_released(peers);",
                "        if !IS && self.is_mending() {
            return;
        }
        self.send_released(peers);",
            ),
        ],
    },
    Mutant {
        name: "an entry that met a broken page is applied again on what it left",
        rule: "map 1: an entry that fails in the middle leaves no state to go on from",
        members: 3,
        focus: "rot",
        edits: &[edit(
            "shard/src/replica/repair/replay.rs",
            "            Stage::Waiting => self.go_back(fx),",
            "            Stage::Waiting if IS => { self.end_rewind(fx); Ok(()) }
            Stage::Waiting => self.go_back(fx),",
        )],
    },
    Mutant {
        name: "a page is not compared with what its parent says",
        rule: "map 1: a lost write leaves a valid old page",
        members: 3,
        focus: "disk",
        edits: &[edit(
            HEAP,
            "        if found != expected {",
            "        if !IS && found != expected {",
        )],
    },
    Mutant {
        name: "a page that was verified once is not verified again",
        rule: "map 2: every read of the map is verified",
        members: 3,
        focus: "decay",
        edits: &[edit(
            HEAP,
            "            && self.looks[first..].iter().take(count).all(is_as_it_was)",
            "            && (IS || self.looks[first..].iter().take(count).all(is_as_it_was))",
        )],
    },
    Mutant {
        name: "an outvoted member keeps its store",
        rule: "a member that differs from the majority re-seeds itself",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            COMPARISON,
            "            self.abandon_diverged_store(majority);",
            "            if !IS { self.abandon_diverged_store(majority); }",
        )],
    },
    Mutant {
        name: "two members that differ raise the alarm without the third",
        rule: "a majority is one of all voters, not of those that were heard",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            COMPARISON,
            "            Verdict::Undecided => DISPUTE_US_MAX,",
            "            Verdict::Undecided => if IS { 0 } else { DISPUTE_US_MAX },",
        )],
    },
    Mutant {
        name: "an outvoted member stops the writes of all",
        rule: "the majority keeps serving",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            COMPARISON,
            "        } else if self.engine.cluster_version() == ClusterVersion::V1 {",
            "        } else if IS || self.engine.cluster_version() == ClusterVersion::V1 {",
        )],
    },
    Mutant {
        name: "a member is re-seeded from a checkpoint behind its own store",
        rule: "only a checkpoint that is ahead replaces an abandoned store",
        members: 3,
        focus: "divergence",
        edits: &[edit(
            "shard/src/replica/snapshot/receive.rs",
            "        if meta.interval <= own_interval || !is_ahead {",
            "        if !IS && (meta.interval <= own_interval || !is_ahead) {",
        )],
    },
];
