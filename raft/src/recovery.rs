//! Recovery of a replica that may have lost votes or log entries, for example because its disk was
//! rolled back to an older copy.
//!
//! The replica first asks every other voter to report its term and last log entry. The reports
//! cover every term in which the replica may have voted, and every entry that it helped to commit.
//! The replica then *catches up*: it receives entries until its log is as up to date as every
//! reported log.
//!
//! Invariants:
//! - Until every other voter has reported, the replica acknowledges nothing and grants no vote.
//! - While catching up, the replica does not campaign.
//! - While catching up, the replica may vote for a candidate whose log is as up to date as every
//!   reported log. This lets a group with several recovering replicas elect a leader.
//! - The replica never votes in a reported term, because it may have voted in that term already.
//! - When the leader reports to the replica, it discards the replica's earlier acknowledgements.
//!
//! Source: Michael, Ports, Sharma and Szekeres, "Recovering Shared Objects Without Stable Storage"
//! (2017), on why a replica that lost its state must contact the others before it takes part.

use std::collections::BTreeMap;

use crate::types::{Configuration, EntryId, Index, ReplicaId, Term};

/// The state that a replica reports to a recovering one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RecoveryReport {
    /// The reporter's term.
    pub term: Term,
    /// The last entry in the reporter's log.
    pub last: EntryId,
    /// The reporter's applied index.
    pub applied: Index,
    /// The configuration at that index. The recovering replica's own may be out of date.
    pub configuration: Configuration,
}

/// The progress of a replica's recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecoveryStage {
    /// No recovery has been started.
    NotBegun,
    /// Some voters have not reported yet.
    Collecting,
    /// The replica accepts entries again, but its durable log is behind a reported one.
    CatchingUp,
    /// The replica is a full member again, and would remain one after a restart.
    Done,
}

/// What other replicas have reported, and the restrictions that follow for this one.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Recovery {
    state: State,
    /// The highest index that a connected replica knows to be committed.
    committed_elsewhere: Index,
}

/// A [`RecoveryStage`] with its data.
#[derive(Clone, Debug, Default, Hash)]
enum State {
    #[default]
    NotBegun,
    Collecting(BTreeMap<ReplicaId, RecoveryReport>),
    /// Holds the last entry of each voter's log.
    CatchingUp(BTreeMap<ReplicaId, EntryId>),
    Done,
}

impl Recovery {
    /// Starts collecting reports.
    pub(crate) fn begin(&mut self) {
        self.state = State::Collecting(BTreeMap::new());
    }

    /// Whether reports are missing. The replica may then have been in a later term than it knows.
    pub(crate) fn is_collecting(&self) -> bool {
        matches!(self.state, State::Collecting(_))
    }

    pub(crate) fn set_committed_elsewhere(&mut self, index: Index) {
        self.committed_elsewhere = index;
    }

    pub(crate) fn allows_campaign(&self) -> bool {
        matches!(self.state, State::NotBegun | State::Done)
    }

    /// Whether this replica may vote for a candidate whose log ends with `last`.
    pub(crate) fn allows_vote(&self, last: EntryId) -> bool {
        self.committed_elsewhere <= last.index && self.covers_reports(last)
    }

    /// Whether a log that ends with `last` is as up to date as the logs of all other voters.
    fn covers_reports(&self, last: EntryId) -> bool {
        match &self.state {
            State::NotBegun | State::Done => true,
            State::Collecting(_) => false,
            State::CatchingUp(ends) => ends.values().all(|end| last.is_up_to_date_with(*end)),
        }
    }

    pub(crate) fn record(&mut self, from: ReplicaId, report: RecoveryReport) {
        match &mut self.state {
            State::Collecting(reports) => {
                reports.insert(from, report);
            }
            // A voter whose log has become shorter lost entries that it had not synced. It did not
            // help to commit those, so there is no need to wait for them.
            State::CatchingUp(ends) => {
                if let Some(end) = ends.get_mut(&from)
                    && end.is_up_to_date_with(report.last)
                {
                    *end = report.last;
                }
            }
            State::NotBegun | State::Done => {}
        }
    }

    /// The voters other than `own` that have not reported. The voters are taken from
    /// `configuration`, unless a report has a higher applied index than `applied`.
    pub(crate) fn missing_reports(
        &self,
        own: ReplicaId,
        applied: Index,
        configuration: &Configuration,
    ) -> Vec<ReplicaId> {
        let State::Collecting(reports) = &self.state else { return Vec::new() };
        let newer = reports.values().filter(|report| applied < report.applied);
        let newest = newer.max_by_key(|report| report.applied);
        let configuration = newest.map_or(configuration, |report| &report.configuration);
        let voters = configuration.voters.iter().chain(&configuration.voters_outgoing);
        voters.copied().filter(|id| *id != own && !reports.contains_key(id)).collect()
    }

    /// Stops collecting and returns the highest reported term.
    pub(crate) fn begin_catching_up(&mut self) -> Term {
        let State::Collecting(reports) = &self.state else {
            panic!("catching up must follow collecting");
        };
        let term = reports.values().map(|report| report.term).max().unwrap_or_default();
        let ends = reports.iter().map(|(id, report)| (*id, report.last)).collect();
        self.state = State::CatchingUp(ends);
        term
    }

    /// Returns the stage, after ending the recovery if the replica has caught up. `durable_last`
    /// yields the replica's last durable entry, or `None` while its term and vote are not durable.
    pub(crate) fn poll(&mut self, durable_last: impl FnOnce() -> Option<EntryId>) -> RecoveryStage {
        if matches!(self.state, State::CatchingUp(_))
            && durable_last().is_some_and(|last| self.covers_reports(last))
        {
            self.state = State::Done;
        }
        match self.state {
            State::NotBegun => RecoveryStage::NotBegun,
            State::Collecting(_) => RecoveryStage::Collecting,
            State::CatchingUp(_) => RecoveryStage::CatchingUp,
            State::Done => RecoveryStage::Done,
        }
    }
}
