//! Counts notable events of simulator runs (elections, crashes, repairs and so on), to show whether
//! the seeds reach the interesting code.
//!
//! Invariants:
//! - Counting does not affect a run, and no checker reads the counts.

use std::fmt;

use api::Computed;
use api::extended::suffix_of;
use api::list::is_folder;
use shard::io_policy::IoHint;

use crate::check::{Call, Outcome};
use crate::model::failure::{FENCED, OUT_OF_BOUNDS, RESTORING};
use crate::model::{Extended, FenceStep, Request, Response};

/// A kind of event that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Counter {
    Election,
    Kill,
    PowerCut,
    ConnectionDied,
    OutageChecked,
    DiskLimited,
    EventsDropped,
    AlarmEnded,
    DiskError,
    DiskFull,
    FailedWriteCached,
    Checkpoint,
    SegmentRecycled,
    SegmentDeleted,
    HolePunched,
    EarlyWrites,
    EarlyWriteRebuilt,
    SnapshotFetchBegun,
    SnapshotFetchInterrupted,
    SnapshotInstalled,
    WalRepaired,
    FrameCorrupted,
    PageCorrupted,
    LivePageCorrupted,
    StoreDiverged,
    Reseed,
    PageRepaired,
    PageRepairedFromMemory,
    WriteLost,
    WriteMisdirected,
    PageUnreadable,
    FrameUnreadable,
    StagingUnreadable,
    StartFromSnapshot,
    MemberLost,
    VoterAdded,
    LearnerAdded,
    LearnerPromoted,
    MemberJoined,
    AbsentMemberJoined,
    MemberRemoved,
    LeaderRemoved,
    RemovedEnded,
    ChangeRefused,
    DirectoryWiped,
    DirectoryRefused,
    RolledBack,
    CopyRefused,
    CopyReplaced,
    Forced,
    PeerPortQueried,
    MaintenanceRequest,
    HashCompared,
    ErasureChecked,
    BackupOutlivedCompaction,
    SpillRead,
    SpillFault,
    CrossCoreMessage,
    GrpcCall,
    GrpcWatch,
    CallAbandoned,
    DeadlinePassed,
    WriteRepeated,
    WriteForgotten,
    Added,
    SumOutOfBounds,
    Appended,
    Claimed,
    ClaimRepeated,
    PutWithTtl,
    ComputedRepeated,
    ComputedOverGrpc,
    ComputedInShard,
    FolderListed,
    FencedWrite,
    FencedWriteRefused,
    RaiseRefused,
    StepWait,
    StepCoalesce,
    StepContinue,
    StepWriteFirst,
    StepBackpressure,
    ReadPostponed,
    ColdStart,
    PageEvicted,
    PageDropped,
    PageFault,
    Fetch,
    BackgroundFetch,
    FetchOvertook,
    DirectRead,
    ReadHung,
    ReadFailed,
    PageDecayed,
    ScrubbedDisk,
    VersionSwitched,
    OldEntry,
    Repacked,
    SweepRequested,
    KeyspaceCreated,
    KeyspaceDropped,
    KeyspaceUpdated,
    KeyspaceProtected,
    GroupOpened,
    GroupRemoved,
    GroupQuiescent,
    QuiescentMemberLost,
    HostedCall,
    CutTaken,
    CutSaved,
    CutFailed,
    FixedCall,
    AnonymousCall,
    HandOver,
    SessionMoved,
    WalUpdatedForMove,
    MoveInterrupted,
    GroupRestored,
    RestoredShard,
    RestoredWithAuth,
    RestoreAbandoned,
    RefusedDuringRestore,
    BackupRead,
    BatchRepeated,
    BatchAfterWrites,
    ForeignBatchRefused,
    StandbyStep,
    StandbyEvents,
}

const _: () = assert!(NAMES.len() == Counter::StandbyEvents as usize + 1);

/// The printed names of the counters, in the same order.
const NAMES: &[&str] = &[
    "elections",
    "kills",
    "power cuts",
    "connections died",
    "outages checked",
    "disks that limited the writes",
    "full stores that dropped events",
    "alarms that ended by themselves",
    "disk errors",
    "disks full",
    "failed writes cached",
    "checkpoints",
    "segments recycled",
    "segments deleted",
    "holes punched",
    "batches of early writes",
    "corrupt early writes rebuilt",
    "snapshot fetches begun",
    "snapshot fetches interrupted",
    "snapshots installed",
    "logs repaired",
    "frames corrupted",
    "pages corrupted",
    "pages corrupted under a process",
    "stores diverged",
    "re-seeds begun",
    "pages repaired",
    "pages repaired from memory",
    "writes lost",
    "writes misdirected",
    "pages unreadable",
    "frames unreadable",
    "staging files unreadable",
    "starts from a snapshot",
    "members lost with their frames",
    "voters added",
    "learners added",
    "learners promoted",
    "members joined",
    "absent members joined",
    "members removed",
    "of them leaders",
    "removed processes ended",
    "changes of members refused",
    "directories wiped",
    "second data directories refused",
    "directories rolled back",
    "copies refused",
    "copies replaced by their originals",
    "clusters forced",
    "peer port queries",
    "maintenance requests",
    "hashes compared",
    "erasures checked",
    "backups that outlived a compaction",
    "reads of spill files",
    "faults of spill files",
    "messages between cores",
    "calls over gRPC",
    "watches over gRPC",
    "calls canceled",
    "deadlines exceeded",
    "repeated writes with a result",
    "writes refused as forgotten",
    "adds",
    "sums out of bounds",
    "appends",
    "claims that took jobs",
    "claims that were repeated",
    "puts with a TTL",
    "computed puts that were repeated",
    "computed puts over gRPC",
    "computed puts in sharded keyspaces",
    "listings with a folder",
    "fenced writes",
    "fenced writes refused",
    "raises of a fence refused",
    "steps that wait",
    "steps that coalesce",
    "steps that continue",
    "steps that write first",
    "steps with backpressure",
    "client reads postponed",
    "cold starts",
    "pages evicted",
    "pages dropped by the kernel",
    "page faults",
    "fetches",
    "background fetches",
    "fetches that overtook another",
    "direct reads",
    "page reads that hung",
    "page reads that failed",
    "pages corrupted on the disk only",
    "corrupted disks intact in the end",
    "version switches",
    "entries of earlier releases",
    "steps of repacking",
    "lazy sweeps tightened",
    "keyspaces created",
    "keyspaces dropped",
    "updated keyspaces seen",
    "probes that a protected keyspace refused",
    "hosted groups opened",
    "hosted groups removed",
    "hosted groups quiescent in the end",
    "members lost while quiescent",
    "calls served by hosted groups",
    "cuts taken",
    "backups saved at a cut",
    "cuts failed",
    "calls served by a fixed keyspace",
    "calls without a login to protected keyspaces",
    "peer connections handed over",
    "client connections moved",
    "WALs updated for a move",
    "moves interrupted",
    "groups restored",
    "of them in sharded keyspaces",
    "of them with authentication",
    "restores abandoned",
    "calls refused during a restore",
    "reads of a whole restored backup",
    "import batches repeated",
    "import batches repeated after later writes",
    "batches of another restore refused",
    "steps of a standby",
    "batches of events from a standby",
];

/// The value of every counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    counts: [u64; NAMES.len()],
}

impl Default for Coverage {
    fn default() -> Coverage {
        Coverage { counts: [0; NAMES.len()] }
    }
}

impl Coverage {
    /// Increments a counter.
    pub fn add(&mut self, counter: Counter) {
        self.counts[counter as usize] += 1;
    }

    /// Increases a counter by `count`.
    pub fn add_many(&mut self, counter: Counter, count: u64) {
        self.counts[counter as usize] += count;
    }

    /// The value of a counter.
    pub fn count(&self, counter: Counter) -> u64 {
        self.counts[counter as usize]
    }

    /// Counts a step by the hint that it ended with.
    pub fn on_hint(&mut self, hint: IoHint) {
        self.add(match hint {
            IoHint::Wait => Counter::StepWait,
            IoHint::Coalesce { .. } => Counter::StepCoalesce,
            IoHint::Continue => Counter::StepContinue,
            IoHint::WriteFirst => Counter::StepWriteFirst,
            IoHint::Backpressure => Counter::StepBackpressure,
        });
    }

    /// Counts the calls and the refusals that etcd lacks.
    pub fn on_call(&mut self, call: &Call) {
        match (&call.request, &call.outcome) {
            (_, Outcome::Refused(failure)) if failure.is(RESTORING) => {
                self.add(Counter::RefusedDuringRestore)
            }
            (Request::Extended(Extended { fence, .. }), Outcome::Done { response, .. }) => {
                self.add_many(Counter::FencedWrite, fence.is_some().into());
                for computed in response.computed() {
                    self.add(match computed {
                        Computed::Sum(_) => Counter::Added,
                        // The other keys say where a claim continues.
                        Computed::Key(key) if suffix_of(key).is_none() => continue,
                        Computed::Key(_) => Counter::Appended,
                        Computed::Lease { .. } => Counter::PutWithTtl,
                    });
                }
            }
            (Request::Extended(_), Outcome::Refused(failure)) => {
                self.add_many(Counter::SumOutOfBounds, failure.is(OUT_OF_BOUNDS).into());
                self.add_many(Counter::FencedWriteRefused, failure.is(FENCED).into());
            }
            (Request::Fence(_, FenceStep::Raise { .. }), Outcome::Refused(failure)) => {
                self.add_many(Counter::RaiseRefused, failure.is(FENCED).into());
            }
            (Request::List(_), Outcome::Done { response: Response::Range(listed), .. }) => {
                self.add_many(
                    Counter::FolderListed,
                    listed.kvs.iter().any(|it| is_folder(&it)).into(),
                );
            }
            _ => {}
        }
    }

    /// Counts the event that a member's log line reports, if any.
    pub fn on_log(&mut self, message: &str, fields: &[(&'static str, serde_json::Value)]) {
        let leads = || fields.iter().any(|(name, value)| *name == "role" && value == "Leader");
        match message {
            "role changed" if leads() => self.add(Counter::Election),
            "fetching a snapshot from another member" => self.add(Counter::SnapshotFetchBegun),
            "fetching a snapshot was interrupted; it will be retried" => {
                self.add(Counter::SnapshotFetchInterrupted);
            }
            _ if message.contains("cluster version was raised") => {
                self.add(Counter::VersionSwitched)
            }
            _ if message.contains("so it is swept early") => self.add(Counter::SweepRequested),
            "installed a snapshot" => self.add(Counter::SnapshotInstalled),
            "repaired a corrupt page from another member; check this disk" => {
                self.add(Counter::PageRepaired)
            }
            "repaired a corrupt page from memory; check this disk" => {
                self.add(Counter::PageRepairedFromMemory)
            }
            "refused a peer's connection"
                if fields.iter().any(|(_, value)| value == "DataDirectory") =>
            {
                self.add(Counter::DirectoryRefused);
            }
            _ if message.starts_with("the disk limits") => self.add(Counter::DiskLimited),
            _ if message.contains("keep the store full") => self.add(Counter::EventsDropped),
            _ if message.starts_with("alarm ended") => self.add(Counter::AlarmEnded),
            _ if message.starts_with("re-seeding the store") => self.add(Counter::Reseed),
            _ if message.contains("rebuilding it from the log") => {
                self.add(Counter::EarlyWriteRebuilt)
            }
            "repaired the WAL" => self.add(Counter::WalRepaired),
            "re-seeded this member from another member's snapshot; check this disk" => {
                self.add(Counter::StartFromSnapshot)
            }
            _ => {}
        }
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (slot, (name, count)) in NAMES.iter().zip(self.counts).enumerate() {
            let comma = if slot == 0 { "" } else { ", " };
            write!(f, "{comma}{count} {name}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_printed_with_their_names() {
        let mut coverage = Coverage::default();
        coverage.add(Counter::WalRepaired);
        coverage.on_log("role changed", &[("role", "Leader".into())]);
        coverage.on_log("role changed", &[("role", "Follower".into())]);
        let mut sum = coverage;
        sum.merge(&coverage);
        assert_eq!((sum.count(Counter::Election), sum.count(Counter::WalRepaired)), (2, 2));
        let text = sum.to_string();
        assert!(
            text.starts_with("2 elections, 0 ") && text.contains(", 2 logs repaired, "),
            "{text}"
        );
    }
}
