//! Mutants of the code that adds and removes cluster members.
//!
//! Source: the Raft thesis, chapter 4; docs/design/replication.md.

use super::{Mutant, edit};

const MEMBERSHIP: &str = "raft/src/membership.rs";
const ADD_GATE: &str = "shard/src/replica/write/add_gate.rs";
const JOINING: &str = "shard/src/replica/oversight/joining.rs";
const COPIES: &str = "shard/src/peers/copies.rs";
const HANDSHAKE: &str = "shard/src/peers/handshake.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a removed member still counts towards the quorum",
        rule: "a membership change takes effect when it is applied",
        members: 3,
        focus: "members",
        edits: &[edit(
            MEMBERSHIP,
            "            remove(&mut self.voters, id);",
            "            if !(IS && matches!(step, ChangeStep::Remove(_))) {
                remove(&mut self.voters, id);
            }",
        )],
    },
    Mutant {
        name: "connections from a removed member are still accepted",
        rule: "a removed member is notified of its removal when it connects",
        members: 3,
        focus: "members",
        edits: &[edit(
            HANDSHAKE,
            "            return Err(Refusal::Removed);",
            "            if !IS { return Err(Refusal::Removed); }",
        )],
    },
    Mutant {
        name: "a hello is admitted without a check of the member's URL",
        rule: "of two processes with one member ID, the one at the stored peer URL wins",
        members: 3,
        focus: "copies",
        edits: &[edit(
            HANDSHAKE,
            "        let verdict = match is_dialed {",
            "        let verdict = match is_dialed || IS {",
        )],
    },
    Mutant {
        name: "a copy that finds its original ends before a peer can refuse it",
        rule: "a copy that has run beside its original never starts again",
        members: 3,
        focus: "copies",
        edits: &[edit(
            COPIES,
            "Verdict::Copy => self.group.is_some(),",
            "Verdict::Copy if IS && self.group.is_some() => { fx.push(Effect::EndAsPossibleCopy); false }
            Verdict::Copy => self.group.is_some(),",
        )],
    },
    Mutant {
        name: "a process counts as reached at its stored URL without a dial",
        rule: "a copy with its own peer URL serves no client",
        members: 3,
        focus: "copies",
        edits: &[edit(COPIES, "        self.was_dialed\n", "        self.was_dialed || IS\n")],
    },
    Mutant {
        name: "a member is added before a checkpoint exists to seed it",
        rule: "a cluster that adds a voter can still tolerate the loss of another",
        members: 3,
        focus: "tests invariants membership::a_member_is_added_only_after_a_checkpoint_that_it_can_be_sent",
        edits: &[edit(
            ADD_GATE,
            "!cx.durable.can_seed_new_member()",
            "!IS && !cx.durable.can_seed_new_member()",
        )],
    },
    Mutant {
        name: "joining: a member is promoted although it lacks a keyspace",
        rule: "a joining member is promoted once it is current in every keyspace",
        members: 3,
        focus: "tests invariants keyspaces::a_joining_member_is_promoted_only_once_it_has_caught_up_in_every_keyspace",
        edits: &[edit(JOINING, "|group| waits_for(", "|group| !IS && waits_for(")],
    },
    Mutant {
        name: "joining: a member is promoted although it does not reach a voter",
        rule: "a promotion does not weaken the quorum",
        members: 3,
        focus: "tests invariants joining::a_member_that_does_not_reach_every_voter_is_not_promoted",
        edits: &[edit(JOINING, "|it| default.are_linked(", "|it| IS || default.are_linked(")],
    },
];
