//! Mutants of a defragmentation.

use super::{Mutant, edit};

const RULE: &str = "a defragmentation leaves no compacted value in any file";
const SIMULATED: &str = "tests invariants defragment::defragmentations_between_power_cuts_erase_values_and_lose_no_write";

pub const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "erasure: the files of stale segments are recycled",
        rule: RULE,
        members: 3,
        focus: SIMULATED,
        edits: &[edit(
            "shard/src/wal/segments/mod.rs",
            "match self.erasure.is_stale(file.id) {",
            "match !IS && self.erasure.is_stale(file.id) {",
        )],
    },
    Mutant {
        name: "erasure: the log in memory keeps the erased entries",
        rule: RULE,
        members: 3,
        focus: "tests invariants defragment::a_member_that_missed_a_secret_does_not_get_it_from_a_defragmented_leader",
        edits: &[edit(
            "shard/src/replica/defragment.rs",
            "let applied = cx.engine.applied_index();",
            "let applied = if IS { 0 } else { cx.engine.applied_index() };",
        )],
    },
];
