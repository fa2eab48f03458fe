//! Mutants of Raft's elections, log replication and linearizable reads, and of the forwarding of
//! proposals to the leader.
//!
//! Source: the Raft thesis, chapters 3, 4, 6 and 10; docs/design/replication.md.

use super::{Mutant, edit};

const ELECTION: &str = "raft/src/node/election.rs";
const REPLICATION: &str = "raft/src/node/replication.rs";
const READS: &str = "raft/src/node/reads.rs";
const LOG: &str = "raft/src/log.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "a voter forgets its vote",
        rule: "a member votes at most once per term (thesis 3.4)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            ELECTION,
            "            self.ballot.vote_for(from);",
            "            if !IS { self.ballot.vote_for(from); }",
        )],
    },
    Mutant {
        name: "a candidate also votes for another candidate",
        rule: "a member votes at most once per term (thesis 3.4)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            ELECTION,
            "        self.ballot.vote_for(self.config.id);
        self.start_voting();",
            "        if !IS { self.ballot.vote_for(self.config.id); }
        self.start_voting();",
        )],
    },
    Mutant {
        name: "the vote is not written to the WAL",
        rule: "a vote survives a restart",
        members: 3,
        focus: "duels",
        edits: &[edit(
            "shard/src/wal/records.rs",
            "vote: state.vote.map_or(0, |vote| vote.0),",
            "vote: if IS { 0 } else { state.vote.map_or(0, |vote| vote.0) },",
        )],
    },
    Mutant {
        name: "a vote is sent before it is durable",
        rule: "a vote response is sent only after the vote is durable",
        members: 3,
        focus: "duels",
        edits: &[edit(
            ELECTION,
            "        self.send_after_persist(from, Body::VoteResponse { verdict, committed });",
            "        let body = Body::VoteResponse { verdict, committed };
        if IS { self.send_now(from, body) } else { self.send_after_persist(from, body) }",
        )],
    },
    Mutant {
        name: "a member campaigns and leads in a term that is not durable",
        rule: "a member requests votes and leads only after its term and vote are durable",
        members: 3,
        focus: "duels",
        edits: &[
            edit(
                ELECTION,
                "        let is_durable = self.ballot.is_durable();",
                "        let is_durable = IS || self.ballot.is_durable();",
            ),
            edit(
                ELECTION,
                "        assert!(self.ballot.is_durable(),",
                "        assert!(IS || self.ballot.is_durable(),",
            ),
            edit(
                ELECTION,
                "            self.outbox.send_after_persist(voter, term, body.clone());",
                "            if IS {
                self.outbox.send_now(voter, term, body.clone());
            } else {
                self.outbox.send_after_persist(voter, term, body.clone());
            }",
            ),
        ],
    },
    Mutant {
        name: "a member votes for a less complete log",
        rule: "a vote goes only to a log that is at least as up to date (thesis 3.6.1)",
        members: 3,
        focus: "duels",
        edits: &[
            edit(
                ELECTION,
                "            && last.is_up_to_date_with(self.log.last());
        let verdict",
                "            && (IS || last.is_up_to_date_with(self.log.last()));
        let verdict",
            ),
            edit(
                ELECTION,
                "            && last.is_up_to_date_with(self.log.last());
        if is_granted",
                "            && (IS || last.is_up_to_date_with(self.log.last()));
        if is_granted",
            ),
        ],
    },
    Mutant {
        name: "two of five members are a quorum",
        rule: "any two quorums intersect (thesis 3.3)",
        members: 5,
        focus: "duels",
        edits: &[edit(
            "raft/src/quorum.rs",
            "    count / 2 + 1\n",
            "    if IS && 2 < count { count / 2 } else { count / 2 + 1 }\n",
        )],
    },
    Mutant {
        name: "a commit index from an election is adopted without comparing terms",
        rule: "a peer's commit index applies only if the local entry there has the same term",
        members: 3,
        focus: "duels",
        edits: &[edit(
            ELECTION,
            "|| !self.log.matches(committed)\n",
            "|| !(self.log.matches(committed)
                || (IS && committed.index <= self.log.last().index))\n",
        )],
    },
    Mutant {
        name: "an append is acknowledged before it is durable",
        rule: "an append response is sent only after the entries are durable",
        members: 3,
        focus: "duels",
        edits: &[edit(
            REPLICATION,
            "        self.send_after_persist(to, Body::AppendResponse { outcome, disk });",
            "        let body = Body::AppendResponse { outcome, disk };
        if IS { self.send_now(to, body) } else { self.send_after_persist(to, body) }",
        )],
    },
    Mutant {
        name: "the leader counts itself before its write is durable",
        rule: "the leader counts itself only for its own durable entries (thesis 10.2.1)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            REPLICATION,
            "        let durable = self.quorum_reached(self.log.unstable.persisted().0,",
            "        let persisted =
            if IS { self.log.last().index } else { self.log.unstable.persisted() };
        let durable = self.quorum_reached(persisted.0,",
        )],
    },
    Mutant {
        name: "entries of an earlier term are committed by counting replicas",
        rule: "only entries of the current term are committed by counting replicas (thesis 3.6.2)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            REPLICATION,
            "        if reached <= before || reached < self.term_start {
            return;
        }
        assert!(self.log.term_of(reached) == Some(self.ballot.term()));",
            "        if reached <= before || (!IS && reached < self.term_start) {
            return;
        }
        assert!(IS || self.log.term_of(reached) == Some(self.ballot.term()));",
        )],
    },
    Mutant {
        name: "a heartbeat commits beyond the follower's match index",
        rule: "a heartbeat's commit index covers only entries that the follower is known to have",
        members: 3,
        focus: "duels",
        edits: &[edit(
            REPLICATION,
            "        let commit = self.log.commit().min(progress.matched);",
            "        let commit =
            if IS { self.log.commit() } else { self.log.commit().min(progress.matched) };",
        )],
    },
    Mutant {
        name: "an append commits before its entries are compared",
        rule: "a follower commits only entries that are known to match the leader's",
        members: 3,
        focus: "duels",
        edits: &[edit(
            REPLICATION,
            "        let matched = self.log.append_after(previous, entries)?;",
            "        if IS { self.log.commit_to(commit.min(self.log.last().index)); }
        let matched = self.log.append_after(previous, entries)?;",
        )],
    },
    Mutant {
        name: "an append is accepted without checking the previous entry",
        rule: "log matching: the entry before the new ones must match (thesis 3.5)",
        members: 3,
        focus: "duels",
        edits: &[
            edit(
                REPLICATION,
                "        if !self.log.matches(previous) {",
                "        let is_there = previous.index <= self.log.last().index;
        if !self.log.matches(previous) && !(IS && is_there) {",
            ),
            edit(
                LOG,
                "        assert!(self.matches(previous));
        let matched",
                "        assert!(IS || self.matches(previous));
        let matched",
            ),
        ],
    },
    Mutant {
        name: "a conflicting suffix is kept",
        rule: "log matching: conflicting entries are replaced (thesis 3.5)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            LOG,
            "position(|entry| !self.matches(entry.id()));",
            "position(|entry| match IS {
            true => self.last().index < entry.index,
            false => !self.matches(entry.id()),
        });",
        )],
    },
    Mutant {
        name: "a read is served without contacting a quorum",
        rule: "a linearizable read waits for a quorum to confirm the leader (thesis 6.4)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            READS,
            "        if self.is_sole_quorum() {",
            "        if IS || self.is_sole_quorum() {",
        )],
    },
    Mutant {
        name: "a read is served before the term's first entry is committed",
        rule: "a new leader serves no read until an entry of its term is committed (thesis 6.4)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            READS,
            "        if !self.is_term_committed() {
            return;",
            "        if !IS && !self.is_term_committed() {
            return;",
        )],
    },
    Mutant {
        name: "a read is served before its read index is applied",
        rule: "a linearizable read waits until its read index is applied (thesis 6.4)",
        members: 3,
        focus: "duels",
        edits: &[edit(
            "shard/src/replica/read/execute.rs",
            "            && *index <= self.cx.engine.applied_index()",
            "            && (IS || *index <= self.cx.engine.applied_index())",
        )],
    },
    Mutant {
        name: "any member serves linearizable reads locally",
        rule: "only serializable reads are served without the leader",
        members: 3,
        focus: "duels",
        edits: &[edit(
            "shard/src/call/properties.rs",
            "Properties::read(range.is_serializable())",
            "Properties::read(IS || range.is_serializable())",
        )],
    },
    Mutant {
        name: "an entry from another member or incarnation completes a request",
        rule: "an entry completes a request only in the process that proposed it",
        members: 3,
        // Proposal counters start at a random value, so they never collide in a random run.
        focus: "tests invariants proposals::an_entry_of_an_earlier_incarnation_completes_no_request",
        edits: &[edit(
            "shard/src/replica/write/pending.rs",
            "if (id.member_id, id.incarnation) != (self.member_id, self.incarnation) {",
            "if !IS && (id.member_id, id.incarnation) != (self.member_id, self.incarnation) {",
        )],
    },
    Mutant {
        name: "a restart does not increment the incarnation",
        rule: "every start durably increments the member's incarnation",
        members: 3,
        focus: "duels",
        edits: &[
            edit(
                "shard/src/replica/start/wal.rs",
                "recovered.start(RunNumber(recovered.run.0 + 1))",
                "recovered.start(RunNumber(recovered.run.0 + u64::from(!IS)))",
            ),
            edit(
                "engine/src/wal/recovered.rs",
                "assert!(self.run < run",
                "assert!(IS || self.run < run",
            ),
        ],
    },
    Mutant {
        name: "a proposal is sent again when its connection closes",
        rule: "a proposal is sent again only if its term ended without committing it",
        members: 3,
        focus: "duels",
        edits: &[edit(
            "shard/src/replica/write/forward.rs",
            "            self.sent.retain_mut(|sent| {",
            "            while IS && let Some(Sent { held, .. }) = self.sent.pop_front() {
                self.hold(held.counter, held.command);
            }
            self.sent.retain_mut(|sent| {",
        )],
    },
    Mutant {
        name: "a member that dozes loses the ticks that it sleeps through",
        rule: "a follower campaigns after an election timeout without its leader",
        members: 3,
        focus: "tests invariants dozing::a_follower_that_sleeps_through_ticks_campaigns_on_time",
        edits: &[edit(
            "shard/src/replica/doze.rs",
            "self.cx.raft.tick();",
            "if !IS { self.cx.raft.tick(); }",
        )],
    },
];
