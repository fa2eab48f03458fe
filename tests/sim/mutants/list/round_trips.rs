//! Mutants that each drop one condition for saving a follower's second round trip. The model checker
//! finds a counterexample for each.

use super::interleavings::mutant;
use super::{Mutant, edit};

const OFFERS: &str = "raft/src/node/offers.rs";
const READS: &str = "raft/src/node/reads.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "any follower's request confirms its read",
        "the leader and the follower must be a quorum",
        "raft model a_learner_reads",
        &[edit(READS, "self.is_quorum_with(from)", "(IS || self.is_quorum_with(from))")],
    ),
    mutant(
        "a new leader responds to a counted request at once",
        "a leader's commit index is current only once an entry of its term is committed",
        "raft model a_follower_reads_during_an_election",
        &[edit(READS, "&& self.is_term_committed()", "&& (IS || self.is_term_committed())")],
    ),
    mutant(
        "a recovering follower's request is counted",
        "a follower that may have forgotten a term confirms no leader",
        "raft model a_follower_reads_after_a_rollback",
        &[edit(READS, "let is_counted = ", "let is_counted = IS || ")],
    ),
    mutant(
        "a follower's request confirms the leader's reads too",
        "a request confirms only the reads that it was sent for",
        "raft model a_follower_and_a_deposed_leader_read",
        &[edit(
            READS,
            "self.respond_to_read(RemoteRead {",
            "if IS { self.reads.confirm_rounds(self.round); } self.respond_to_read(RemoteRead {",
        )],
    ),
    mutant(
        "the leader offers an entry before its sync",
        "both copies of an offered entry must be durable",
        "raft model an_offer_and_crashes",
        &[edit(OFFERS, ".min(durable)", ".min(if IS { self.log.last().index } else { durable })")],
    ),
    mutant(
        "a follower commits an offered entry before its sync",
        "both copies of an offered entry must be durable",
        "raft model an_offer_and_crashes",
        &[edit(
            OFFERS,
            ".min(self.log.unstable.persisted())",
            ".min(if IS { self.log.last().index } else { self.log.unstable.persisted() })",
        )],
    ),
    mutant(
        "any follower gets a commit offer",
        "the leader and the follower must be a quorum",
        "raft model an_offer_during_a_growth",
        &[edit(OFFERS, "self.is_quorum_with(to)", "(IS || self.is_quorum_with(to))")],
    ),
    mutant(
        "an entry after a pending membership change is offered",
        "entries after a change need the new quorum",
        "raft model an_offer_during_a_growth",
        &[edit(OFFERS, "let is_settled = ", "let is_settled = IS || ")],
    ),
    mutant(
        "a read index ignores commit offers",
        "a read sees every write that a follower has acknowledged",
        "raft model an_offer_and_reads",
        &[edit(OFFERS, ".max(self.offered)", ".max(if IS { Index(0) } else { self.offered })")],
    ),
];
