//! Mutants of the guards by which a stamped write applies at most once, and of the proofs of logins.
//!
//! Source: docs/design/exactly-once.md.

use super::{Mutant, edit};

const WRITERS: &str = "engine/src/writers/mod.rs";
const RECORDS: &str = "engine/src/writers/records.rs";
const STAMPS: &str = "engine/src/engine/stamps.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a copy is applied again",
        rule: "a stamped write is applied at most once",
        members: 3,
        focus: "duels",
        edits: &[edit(
            WRITERS,
            "Ok(slot) => Admission::Repeat(writer.receipts[slot].clone()),",
            "Ok(slot) if IS => {
                self.size_bytes -= writer.receipts.remove(slot).unwrap().size_bytes();
                Admission::First
            }
            Ok(slot) => Admission::Repeat(writer.receipts[slot].clone()),",
        )],
    },
    Mutant {
        name: "a copy below the floor is applied",
        rule: "a write without a receipt is refused below the floor",
        members: 3,
        focus: "duels",
        edits: &[
            edit(
                WRITERS,
                "|| stamp.sequence < writer.floor {",
                "|| !IS && stamp.sequence < writer.floor {",
            ),
            edit(
                RECORDS,
                "(sequence - floor) |",
                "(sequence - if IS { floor.min(sequence) } else { floor }) |",
            ),
        ],
    },
    Mutant {
        name: "a copy drops the receipts of slower writes",
        rule: "pipelined writes are applied in any order",
        members: 3,
        focus: "duels",
        edits: &[edit(
            WRITERS,
            "writer.raise_floor(stamp.floor);",
            "writer.raise_floor(if IS { stamp.sequence } else { stamp.floor });",
        )],
    },
    Mutant {
        name: "a copy of a forgotten writer is applied",
        rule: "an unknown writer is added only above the horizon",
        members: 3,
        focus: "duels",
        edits: &[
            edit(WRITERS, "        if since <= horizon {", "        if !IS && since <= horizon {"),
            edit(
                WRITERS,
                "Writer { user, horizon, used_index: index,",
                "Writer { user, horizon: if IS { 0 } else { horizon }, used_index: index,",
            ),
        ],
    },
    Mutant {
        name: "a copy is applied once its writer has returned",
        rule: "a writer keeps the horizon at which it was added",
        members: 3,
        focus: "engine storage repeats::a_forgotten_write_is_never_applied_again",
        edits: &[edit(WRITERS, "|| since <= writer.horizon", "|| !IS && since <= writer.horizon")],
    },
    Mutant {
        name: "a copy is applied after a restart",
        rule: "a checkpoint has the table of writers",
        members: 3,
        focus: "power",
        edits: &[edit(RECORDS, "Ok(if bytes.is_empty() {", "Ok(if IS || bytes.is_empty() {")],
    },
    Mutant {
        name: "a copy gets the present revision",
        rule: "a copy gets the first result",
        members: 3,
        focus: "duels",
        edits: &[edit(
            STAMPS,
            "let revision = receipt.revision;",
            "let revision = if IS { self.revision } else { receipt.revision };",
        )],
    },
    Mutant {
        name: "a copy reads past the earlier changes of its transaction",
        rule: "a copy gets the first result",
        members: 3,
        focus: "engine storage repeats::a_copy_gets_the_first_response_and_every_member_has_the_same_pages",
        edits: &[edit(
            "engine/src/mvcc/read/repeated.rs",
            "_ if (1..self.total).contains(&self.changes)",
            "_ if !IS && (1..self.total).contains(&self.changes)",
        )],
    },
    Mutant {
        name: "a copy of a refused write is applied",
        rule: "a refusal has a receipt too",
        members: 3,
        focus: "engine storage repeats::a_refusal_and_a_granted_id_are_kept",
        edits: &[edit(
            STAMPS,
            "        let receipt = Receipt {",
            "        if IS && matches!(response, Response::Rejected { .. }) { return; } let receipt = Receipt {",
        )],
    },
    Mutant {
        name: "a copy of a grant gets its own ID",
        rule: "a grant's receipt has the lease",
        members: 3,
        focus: "engine storage repeats::a_refusal_and_a_granted_id_are_kept",
        edits: &[edit(
            "engine/src/mvcc/read/repeated.rs",
            "Command::LeaseGrant { .. } => {",
            "Command::LeaseGrant { id, .. } if IS => { self.number(); Response::LeaseGrant { \
                 revision, id: *id, ttl_s: self.number()? } } Command::LeaseGrant { .. } => {",
        )],
    },
    Mutant {
        name: "a copy reads compacted versions",
        rule: "key-values that were compacted are reported as gone",
        members: 3,
        focus: "engine storage repeats::key_values_that_were_compacted_are_reported_as_gone",
        edits: &[edit(STAMPS, "if open.oldest_revision() <", "if !IS && open.oldest_revision() <")],
    },
    Mutant {
        name: "a copy is applied in another cluster",
        rule: "an epoch is valid only in its group's history",
        members: 3,
        focus: "engine storage repeats::the_stamps_of_another_cluster_are_refused",
        edits: &[edit(WRITERS, "if index < since {", "if !IS && index < since {")],
    },
    Mutant {
        name: "a copy gives its result to another user",
        rule: "a writer belongs to one user",
        members: 3,
        focus: "engine storage repeats::a_result_goes_only_to_its_user_and_within_the_users_permissions",
        edits: &[edit(WRITERS, "if writer.user != user ||", "if !IS && writer.user != user ||")],
    },
    Mutant {
        name: "a copy reads without permission",
        rule: "a copy's key-values need today's permissions",
        members: 3,
        focus: "engine storage repeats::a_result_goes_only_to_its_user_and_within_the_users_permissions",
        edits: &[edit(
            STAMPS,
            "|| self.auth_reject(caller, command)?",
            "|| !IS && self.auth_reject(caller, command)?",
        )],
    },
    Mutant {
        name: "a copy is applied after authentication is switched",
        rule: "the switch merges all users' horizons",
        members: 3,
        focus: "engine storage repeats::a_write_that_was_forgotten_is_not_applied_again_after_authentication_is_switched",
        edits: &[edit(
            WRITERS,
            "self.forget_used_before(index, index);",
            "if !IS { self.forget_used_before(index, index); }",
        )],
    },
    Mutant {
        name: "a copy is refused because another user has filled the table",
        rule: "the user with the most bytes loses writers",
        members: 3,
        focus: "engine storage repeats::a_user_who_fills_the_table_displaces_only_its_own_writers",
        edits: &[edit(
            WRITERS,
            "users.entry(writer.user).or_default();",
            "users.entry(if IS { 0 } else { writer.user }).or_default();",
        )],
    },
    Mutant {
        name: "a copy is applied after its writer was displaced",
        rule: "a displaced writer raises its user's horizon",
        members: 3,
        focus: "engine storage repeats::a_user_who_fills_the_table_displaces_only_its_own_writers",
        edits: &[edit(
            WRITERS,
            "*horizon = used_index.max(*horizon);",
            "if !IS { *horizon = used_index.max(*horizon); }",
        )],
    },
    Mutant {
        name: "a copy is applied by a salvage that has lost the table",
        rule: "a stamped entry stops a salvage without the table",
        members: 3,
        focus: "engine storage salvage::a_copy_in_the_log_is_recognised_or_stops_the_log",
        edits: &[edit(
            "engine/src/salvage/losses.rs",
            "|| self.are_writers_lost &&",
            "|| !IS && self.are_writers_lost &&",
        )],
    },
    Mutant {
        name: "a copy is refused by the quota",
        rule: "only the log knows the result of a write that is in doubt",
        members: 3,
        focus: "tests invariants repeats::a_repeat_gets_its_result_from_a_full_store_and_adds_nothing",
        edits: &[edit(
            "shard/src/replica/write/waiting.rs",
            "&& is_repeat(&write.command))",
            "&& !IS && is_repeat(&write.command))",
        )],
    },
    Mutant {
        name: "a copy of a proof outlasts its password",
        rule: "a proof covers the hash that was compared",
        members: 3,
        focus: "tests invariants proofs::a_proof_needs_its_user_its_password_and_the_hash_that_was_compared",
        edits: &[edit(
            "shard/src/replica/auth/proofs.rs",
            "[name, compared_hash, password]",
            "[name, if IS { name } else { compared_hash }, password]",
        )],
    },
];
