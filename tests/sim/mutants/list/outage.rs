//! Mutants of the code that keeps a cluster available while links, disks or members fail in part.
//!
//! Source: docs/design/availability.md.

use super::{Edit, Mutant, edit};

const LAG: &str = "shard/src/replica/state/lag.rs";

const fn mutant(name: &'static str, rule: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, rule, members: 3, focus: "outage", edits }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a silent connection is kept",
        "a silent connection is closed and dialed again",
        &[edit(
            "shard/src/peers/liveness.rs",
            "            if options.request_timeout_us() <= liveness.quiet_us {",
            "            if !IS && options.request_timeout_us() <= liveness.quiet_us {",
        )],
    ),
    mutant(
        "a transfer ignores the target's other links",
        "a transfer goes only to a voter that reaches every voter that the leader reaches",
        &[edit(
            "shard/src/replica/state/reach.rs",
            "(!has_report || voters.iter().all(is_served))",
            "(IS || !has_report || voters.iter().all(is_served))",
        )],
    ),
    mutant(
        "a member that is behind keeps its clients",
        "a member that cannot keep up ends the watches that require a leader",
        &[edit(LAG, "[_, true] => Standing::Behind,", "[_, true] if !IS => Standing::Behind,")],
    ),
    mutant(
        "the leader announces its last entry as applied",
        "no client is sent away while all members are slow",
        &[edit(
            LAG,
            "{ index: Index(applied) }",
            "{ index: if IS { self.raft.last_index() } else { Index(applied) } }",
        )],
    ),
    mutant(
        "a write is sent after its client has left",
        "nothing is begun for a client that has left",
        &[edit(
            "shard/src/replica/write/forward.rs",
            "        if self.pending.is_withdrawn(counter) {",
            "        if !IS && self.pending.is_withdrawn(counter) {",
        )],
    ),
    Mutant {
        name: "the watches' timer wakes a core whose store is closed",
        rule: "a core does not spin during a repair",
        members: 3,
        focus: "tests invariants page_repair::a_member_with_a_watch_does_not_spin_while_its_store_is_closed",
        edits: &[edit(
            "shard/src/replica/queries.rs",
            "watches.next_wake_us().filter(|_| cx",
            "watches.next_wake_us().filter(|_| IS || cx",
        )],
    },
];
