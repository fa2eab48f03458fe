//! Mutants that do harm only in an interleaving that seeds rarely or never produce. Each names the
//! test that sets it up.

use super::{Edit, Mutant, edit};

const NODE: &str = "raft/src/node/mod.rs";
const REPLICATION: &str = "raft/src/node/replication.rs";
const WAL_WRITER: &str = "engine/src/wal/writer.rs";
const INSTALL: &str = "shard/src/replica/snapshot/install.rs";

pub(super) const fn mutant(
    name: &'static str,
    rule: &'static str,
    test: &'static str,
    edits: &'static [Edit],
) -> Mutant {
    Mutant { name, rule, members: 0, focus: test, edits }
}

pub(super) const MUTANTS: &[Mutant] = &[
    mutant(
        "a learner's copy counts towards the quorum",
        "an entry is committed only when a majority of the voters have it",
        "raft model a_learner_is_promoted",
        &[edit(
            REPLICATION,
            "        let reached = Index(durable)",
            "        let durable = if IS {
            let copies = self.peers.values().map(|peer| peer.matched.0);
            let mut copies: Vec<u64> = copies.chain([self.log.unstable.persisted().0]).collect();
            copies.sort_by(|one, other| other.cmp(one));
            copies[self.configuration.voters.len() / 2]
        } else { durable };
        let reached = Index(durable)",
        )],
    ),
    mutant(
        "a new member counts before it has the log",
        "a member counts only for the entries that it has acknowledged",
        "raft model a_voter_is_added",
        &[edit(
            NODE,
            "progress.is_recently_active = true;",
            "progress.is_recently_active = true;
                if IS { progress.matched = next.previous(); }",
        )],
    ),
    mutant(
        "two membership changes are in progress at once",
        "a change is proposed only after the previous one is applied",
        "raft model two_voters_are_removed",
        &[edit(
            NODE,
            "return Err(ProposeError::ConfigurationPending);",
            "if !IS { return Err(ProposeError::ConfigurationPending); }",
        )],
    ),
    mutant(
        "a member campaigns with an unapplied membership change",
        "a candidate counts votes by the last configuration that it knows to be committed",
        "raft model a_single_voter_has_grown",
        &[edit(
            "raft/src/node/election.rs",
            "return Err(CampaignError::ConfigurationPending);",
            "if !IS { return Err(CampaignError::ConfigurationPending); }",
        )],
    ),
    mutant(
        "entries after a membership change commit with the old quorum",
        "the commit index stops at a change until that is applied",
        "raft model a_voter_is_added",
        &[edit(
            REPLICATION,
            "self.log.first_unapplied_change(commit)",
            "self.log.first_unapplied_change(commit).filter(|_| !IS)",
        )],
    ),
    mutant(
        "a response to an earlier read-index round confirms a later round",
        "a read is confirmed only by a round that began after it arrived",
        "raft model reads_at_a_deposed_leader",
        &[edit(
            REPLICATION,
            "progress.round.max(round);",
            "progress.round.max(if IS { self.round } else { round });",
        )],
    ),
    mutant(
        "a snapshot counts before it is durable",
        "a follower acknowledges a snapshot only once a crash cannot lose it",
        "raft consensus snapshots::a_snapshot_replaces_the_log_and_the_configuration",
        &[edit(
            REPLICATION,
            "self.respond_to_append(from, AppendOutcome::Accepted { matched: last.index });",
            "let outcome = AppendOutcome::Accepted { matched: last.index };
        if IS { return self.send_now(from, Body::AppendResponse { outcome, disk: self.health.disk }); }
        self.respond_to_append(from, outcome);",
        )],
    ),
    mutant(
        "a snapshot's pages are copied before the WAL records the installation",
        "a start knows of every install that has changed the page file",
        "tests invariants snapshots::an_install_and_its_acknowledgement_wait_for_the_wal",
        &[edit(
            INSTALL,
            "Stage::Recording(number)",
            "if IS { Stage::Recorded } else { Stage::Recording(number) }",
        )],
    ),
    mutant(
        "a corrupt installation stops the member",
        "an install that cannot be opened is repeated",
        "tests invariants snapshots::an_install_that_the_disk_lost_is_repeated",
        &[edit(
            INSTALL,
            "matches!(error, OpenError::State)",
            "IS || matches!(error, OpenError::State)",
        )],
    ),
    mutant(
        "an interval ends during a page repair",
        "a page is not reused while its repair may still write it",
        "tests invariants scrub::no_checkpoint_begins_during_a_repair",
        &[edit(
            "shard/src/replica/checkpoint/mod.rs",
            "if cx.repair.holds_pages() {",
            "if !IS && cx.repair.holds_pages() {",
        )],
    ),
    mutant(
        "the scrub trusts a failed read of a page that may have been reused since",
        "a failed read that is two intervals old is repeated",
        "tests invariants scrub::a_failed_read_is_repeated_if_its_page_may_have_been_reused",
        &[edit(
            "engine/src/page/scrub.rs",
            "(interval < copy.interval + 2)",
            "(IS || interval < copy.interval + 2)",
        )],
    ),
    mutant(
        "a segment is released before the frame that makes it unnecessary is synced",
        "the synced part of the WAL is complete by itself",
        "tests invariants storage::a_segment_is_kept_until_the_frame_that_frees_it_is_synced",
        &[edit(
            WAL_WRITER,
            "if self.synced < *dispensable_from {",
            "if !IS && self.synced < *dispensable_from {",
        )],
    ),
    mutant(
        "a frame with an entry and a lazy record gets no cover",
        "a later frame confirms the sync of each frame that recovery needs",
        "engine storage crash::lazy_records_wait_for_a_frame_and_need_no_sync_marker",
        &[edit(
            WAL_WRITER,
            "let is_lazy = frame.is_lazy();",
            "let is_lazy = frame.is_lazy() || IS && 0 < frame.lazy_bytes;",
        )],
    ),
    mutant(
        "a watermark is stored only with the next entry",
        "lazy records are written after a second without another frame",
        "tests invariants light_loads::watermarks_are_durable_within_two_seconds_and_after_a_clean_stop",
        &[edit(
            "shard/src/wal/mod.rs",
            "(false, true) => self.lazy_delay_us,",
            "(false, true) if IS => return None, (false, true) => self.lazy_delay_us,",
        )],
    ),
    mutant(
        "a frame overstates the synced position",
        "recovery can distinguish a torn tail from corruption",
        "engine storage crash::a_valid_frame_after_a_torn_one_is_discarded",
        &[edit(
            WAL_WRITER,
            "synced: self.synced,",
            "synced: if IS { self.finished } else { self.synced },",
        )],
    ),
    mutant(
        "a keyspace's leader does not reread a member list that changed during its read",
        "every keyspace ends with the default keyspace's members",
        "tests invariants keyspaces::a_member_list_that_changes_during_its_read_is_read_again",
        &[edit(
            "shard/src/replica/membership/mirror.rs",
            "if !self.has_changed {",
            "if IS || !self.has_changed {",
        )],
    ),
];
