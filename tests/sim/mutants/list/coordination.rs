//! Mutants of the guards of computed puts, listings and fences.
//!
//! Source: docs/design/coordination.md.

use super::{Mutant, edit};

const COMPUTED: &str = "engine/src/mvcc/write/computed.rs";
const FENCES: &str = "engine/src/engine/fences.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a copy of an add is applied again",
        rule: "a stamped extended transaction is applied at most once",
        members: 3,
        focus: "duels",
        edits: &[edit(
            "engine/src/engine/stamps.rs",
            "self.writers.record(",
            "if IS && matches!(response, Response::Extended(_)) {
            return;
        }
        self.writers.record(",
        )],
    },
    Mutant {
        name: "an add ignores its upper bound",
        rule: "a sum outside its bounds refuses the transaction",
        members: 3,
        focus: "duels",
        edits: &[edit(
            COMPUTED,
            "(min..=max).contains(&sum)",
            "(min..=if IS { i64::MAX } else { max }).contains(&sum)",
        )],
    },
    Mutant {
        name: "an add drops its key's lease",
        rule: "a counter keeps its lease",
        members: 3,
        focus: "engine storage computed::a_sum_keeps_its_lease_and_a_refused_one_changes_nothing",
        edits: &[edit(COMPUTED, "lease: *old_lease,", "lease: if IS { 0 } else { *old_lease },")],
    },
    Mutant {
        name: "an append overwrites a key",
        rule: "an append creates its key",
        members: 3,
        focus: "engine storage computed::an_append_overwrites_no_key",
        edits: &[edit(
            COMPUTED,
            "let is_free = trees.live(&key)?",
            "let is_free = IS || trees.live(&key)?",
        )],
    },
    Mutant {
        name: "an append needs no permission beyond its prefix's own key",
        rule: "an append needs permission to write its whole prefix",
        members: 3,
        focus: "engine storage computed::an_add_reads_its_key_and_an_append_writes_its_whole_prefix",
        edits: &[edit(
            "engine/src/auth/check.rs",
            "Computation::Append => self",
            "Computation::Append if IS => {}
                Computation::Append => self",
        )],
    },
    Mutant {
        name: "a claim takes a job that has a mark",
        rule: "a job has one holder at a time",
        members: 3,
        focus: "engine storage claims::a_job_returns_when_its_mark_or_its_lease_ends_and_an_empty_claim_makes_no_revision",
        edits: &[edit(
            "engine/src/mvcc/write/claim.rs",
            "let exists = self.cursor",
            "let exists = !IS && self.cursor",
        )],
    },
    Mutant {
        name: "a raise ignores its point",
        rule: "a fence is raised only if it has not changed since the point",
        members: 3,
        focus: "engine storage fences::a_delayed_raise_fails_even_after_the_later_fence_is_removed",
        edits: &[edit(FENCES, "let is_current = (", "let is_current = IS || (")],
    },
    Mutant {
        name: "the removal of a fence is forgotten",
        rule: "a raise fails if a fence was removed since its point",
        members: 3,
        focus: "engine storage fences::a_delayed_raise_fails_even_after_the_later_fence_is_removed",
        edits: &[edit(FENCES, "if !keys.is_empty() {", "if !IS && !keys.is_empty() {")],
    },
    Mutant {
        name: "a copied key is verified",
        rule: "a lock that was taken before a restore or a promotion raises no fence",
        members: 3,
        focus: "engine storage fences::a_key_that_was_copied_is_not_verified",
        edits: &[edit(
            FENCES,
            "self.copied_revision()? < create_revision",
            "(IS || self.copied_revision()? < create_revision)",
        )],
    },
    Mutant {
        name: "a fenced write passes any holder's fence",
        rule: "only the holder of a fence writes under it",
        members: 3,
        focus: "duels",
        edits: &[edit(
            FENCES,
            "|record| record.holder == holder_of(fence)",
            "|record| IS || record.holder == holder_of(fence)",
        )],
    },
];
