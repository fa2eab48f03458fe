//! Recovery of a replica that may have forgotten votes or entries, for example because its disk was put
//! back from a copy.
//!
//! The replica asks every other voter for its term and the end of its log. Any candidate that it once
//! voted for is among them, and so is another holder of every entry that was committed with its help.
//!
//! Invariants:
//! - Until all have reported, the replica acknowledges nothing and grants no vote.
//! - It never votes in a term that was reported.
//! - Until its log has caught up with every reported log it does not campaign, and it votes only for a
//!   candidate whose log has. That lets a group elect a leader when several replicas recover at once.
//! - A leader that reports forgets what the replica had acknowledged.
//!
//! Source: Michael, Ports, Sharma and Szekeres, "Recovering Shared Objects Without Stable Storage" (2017),
//! on why a replica that lost its state must hear from others before it takes part.

use std::collections::BTreeMap;

use crate::node::RaftNode;
use crate::types::{Configuration, EntryId, Index, ReplicaId, Role, Term};

/// What a replica reports to one that recovers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Its term.
    pub term: Term,
    /// The end of its log.
    pub last: EntryId,
    /// Its applied index.
    pub applied: Index,
    /// The configuration at that index. The recovering replica's own may be out of date.
    pub configuration: Configuration,
}

/// How far a replica's recovery has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryStage {
    /// None was begun.
    NotBegun,
    /// Reports are missing.
    Collecting,
    /// The replica follows a leader again, but its log is behind one that was reported.
    CatchingUp,
    /// The replica is a full member again, and would be after a restart.
    Done,
}

/// The state behind [`RecoveryStage`].
#[derive(Clone, Debug)]
pub(crate) enum Recovery {
    NotBegun,
    Collecting(BTreeMap<ReplicaId, RecoveryReport>),
    /// The end of each voter's log.
    CatchingUp(BTreeMap<ReplicaId, EntryId>),
    Done,
}

impl Recovery {
    /// Whether this replica may vote for a candidate whose log ends with `last`.
    fn allows_vote(&self, last: EntryId) -> bool {
        match self {
            Recovery::NotBegun | Recovery::Done => true,
            Recovery::Collecting(_) => false,
            Recovery::CatchingUp(ends) => ends.values().all(|end| last.is_up_to_date_with(*end)),
        }
    }

    pub(crate) fn allows_campaign(&self) -> bool {
        matches!(self, Recovery::NotBegun | Recovery::Done)
    }

    /// Whether the replica may once have been in a later term than its present one.
    pub(crate) fn is_collecting(&self) -> bool {
        matches!(self, Recovery::Collecting(_))
    }
}

impl RaftNode {
    /// Begins a recovery: this replica may have forgotten votes or entries. The caller asks the others
    /// for their [`RaftNode::recovery_report`], and calls this again after each restart until the stage
    /// is [`RecoveryStage::Done`].
    #[cold]
    pub fn begin_recovery(&mut self) {
        if !self.recovery.is_collecting() {
            self.recovery = Recovery::Collecting(BTreeMap::new());
            self.become_follower(self.ballot.term, None);
        }
    }

    /// Tells the highest index that a connected replica knows to be committed. This replica then votes for
    /// no shorter log, its own included. Such a log could not win anyway, unless a majority was put back
    /// from copies: then this makes the newest copy lead.
    pub fn set_committed_elsewhere(&mut self, index: Index) {
        self.committed_elsewhere = index;
    }

    /// Whether a log that ends with `last` may lead, as far as other replicas have reported.
    pub(crate) fn is_complete_enough(&self, last: EntryId) -> bool {
        self.committed_elsewhere <= last.index && self.recovery.allows_vote(last)
    }

    /// The report for `asker`, which recovers.
    pub fn recovery_report(&mut self, asker: ReplicaId) -> RecoveryReport {
        if self.role == Role::Leader && self.peers.contains_key(&asker) {
            let mut progress = self.new_progress(self.log.last().index.next());
            progress.is_recently_active = true;
            self.peers.insert(asker, progress);
            self.is_flush_due = true;
        }
        RecoveryReport {
            term: self.ballot.term,
            last: self.log.last(),
            applied: self.log.applied(),
            configuration: self.configuration.clone(),
        }
    }

    /// Takes a report that `from` made after this replica's start.
    pub fn on_recovery_report(&mut self, from: ReplicaId, report: RecoveryReport) {
        match &mut self.recovery {
            Recovery::Collecting(reports) => {
                reports.insert(from, report);
                if self.missing_reports().is_empty() {
                    self.begin_catching_up();
                }
            }
            // The voter lost entries that it had not synced: they were not committed with its help.
            Recovery::CatchingUp(ends) => {
                if let Some(end) = ends.get_mut(&from)
                    && end.is_up_to_date_with(report.last)
                {
                    *end = report.last;
                }
            }
            Recovery::NotBegun | Recovery::Done => {}
        }
    }

    /// The voters whose reports are missing, by the newest configuration that is known.
    pub fn missing_reports(&self) -> Vec<ReplicaId> {
        let Recovery::Collecting(reports) = &self.recovery else { return Vec::new() };
        let newer = reports.values().filter(|report| self.log.applied() < report.applied);
        let newest = newer.max_by_key(|report| report.applied);
        let configuration = newest.map_or(&self.configuration, |report| &report.configuration);
        let voters = configuration.voters.iter().chain(&configuration.voters_outgoing);
        voters.copied().filter(|id| *id != self.config.id && !reports.contains_key(id)).collect()
    }

    fn begin_catching_up(&mut self) {
        let Recovery::Collecting(reports) = &self.recovery else { return };
        let terms = reports.values().map(|report| report.term);
        let term = terms.fold(self.ballot.term, Term::max);
        let ends = reports.iter().map(|(id, report)| (*id, report.last)).collect();
        self.recovery = Recovery::CatchingUp(ends);
        if self.ballot.term < term {
            self.become_follower(term, None);
        }
        // The vote of this term may be given away already. Recording one keeps it from being given twice.
        self.ballot.vote.get_or_insert(self.config.id);
    }

    /// How far the recovery has come. It ends here, once the log has caught up durably.
    pub fn poll_recovery(&mut self) -> RecoveryStage {
        match self.recovery {
            Recovery::NotBegun => RecoveryStage::NotBegun,
            Recovery::Collecting(_) => RecoveryStage::Collecting,
            Recovery::CatchingUp(_) if !self.has_caught_up() => RecoveryStage::CatchingUp,
            Recovery::CatchingUp(_) | Recovery::Done => {
                self.recovery = Recovery::Done;
                RecoveryStage::Done
            }
        }
    }

    fn has_caught_up(&self) -> bool {
        let index = self.log.unstable.persisted();
        let durable = self.log.term_of(index).map(|term| EntryId { index, term });
        self.ballot_durable == self.ballot
            && durable.is_some_and(|last| self.recovery.allows_vote(last))
    }
}
