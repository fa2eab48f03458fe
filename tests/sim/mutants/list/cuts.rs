//! Mutants of the code that takes a cut of a keyspace's shards.
//!
//! Source: docs/design/keyspaces.md.

use super::{Edit, Mutant, edit};

const HOLD: &str = "shard/src/replica/cut/hold.rs";
const COORDINATOR: &str = "shard/src/replica/cut/coordinator.rs";

/// A mutant that `test` detects.
const fn mutant(
    name: &'static str,
    rule: &'static str,
    test: &'static str,
    edits: &'static [Edit],
) -> Mutant {
    Mutant { name, rule, members: 3, focus: test, edits }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a cut notes each shard's last entry, and holds no write",
        "all leaders hold their writes at one moment",
        "tests invariants cuts::cuts_show_one_moment_of_shards_that_are_written_through_faults",
        &[
            edit(HOLD, "throttle.is_held_for_cut = true;", "throttle.is_held_for_cut = !IS;"),
            edit(HOLD, "&& are_read && !has_write", "&& (IS || are_read && !has_write)"),
        ],
    ),
    mutant(
        "a cut trusts a hold that has ended",
        "a write between the mark and the release fails the cut",
        "tests invariants cuts::a_hold_ends_by_itself_and_a_write_after_that_fails_the_cut",
        &[edit(HOLD, "command::is_write(&entry.data)", "!IS && command::is_write(&entry.data)")],
    ),
    mutant(
        "a cut does not confirm its leaders",
        "a leader that was replaced without knowing it fails the cut",
        "tests invariants cuts::a_leader_that_was_replaced_unnoticed_gives_no_cut",
        &[edit(
            COORDINATOR,
            "Phase::Release => Phase::Confirm,",
            "Phase::Release => if IS { Phase::Collect } else { Phase::Confirm },",
        )],
    ),
];
