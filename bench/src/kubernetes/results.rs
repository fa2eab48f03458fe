//! The format of the file that `corestone-bench kubernetes --json` writes.
//!
//! Invariant: within one [`FORMAT_VERSION`], fields and names are only added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::results::{Host, Latency};

/// The version of this format.
pub const FORMAT_VERSION: u32 = 1;

/// A whole run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Results {
    /// [`FORMAT_VERSION`].
    pub format_version: u32,
    /// Why the run has not reached its end.
    pub incomplete: Option<String>,
    /// When it started, in RFC 3339.
    pub started_at: String,
    /// The machine.
    pub host: Host,
    /// Whether `--scaled` was given.
    pub scaled: bool,
    /// The size of each cluster.
    pub members: usize,
    /// The memory limit of each member.
    pub limit_bytes: Option<u64>,
    /// The measured part of a trial.
    pub measurement_s: f64,
    /// The CPUs that the members shared.
    pub server_cpus: Vec<usize>,
    /// The CPUs on which the generator's thread could run.
    pub generator_cpus: Vec<usize>,
    /// Reasons to read the results with care.
    pub warnings: Vec<String>,
    /// The servers, in the order in which they were measured.
    pub servers: Vec<Server>,
}

/// The trials of one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Server {
    /// `corestone` or `etcd`.
    pub name: String,
    /// Its version.
    pub version: String,
    /// The flags of the first member in the last trial.
    pub flags: Vec<String>,
    /// The environment variables that the benchmark set for it.
    pub variables: BTreeMap<String, String>,
    /// The result of a finished search.
    pub capacity: Option<Capacity>,
    /// Every trial, in order.
    pub trials: Vec<Trial>,
}

/// The largest cluster that a server sustained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The largest confirmed size, or 0 if there is none.
    pub nodes: u32,
    /// The smallest size that failed twice in a row.
    pub failed_nodes: Option<u32>,
    /// Whether the generator, the disk's size or `--max-nodes` ended the search.
    pub at_least: bool,
}

/// One size on a fresh cluster. Latencies and counts cover the measurement, or the part of it
/// before a failure ended the trial.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Trial {
    /// The number of Kubernetes nodes.
    pub nodes: u32,
    /// The criteria that were missed. The trial passed if there is none.
    pub failures: Vec<Failure>,
    /// The last phase that began.
    pub phase: Phase,
    /// The time of all phases.
    pub duration_s: f64,
    /// The time from when a request was due until its response.
    pub requests: BTreeMap<Request, Latency>,
    /// The time from when a create or an update was due until a watch received it.
    pub watch_delivery: Latency,
    /// The list of all Pods, if it completed.
    pub list: Option<PodList>,
    /// The operation of `--with`, if it completed.
    pub operation: Option<Completed>,
    /// The acknowledged creates, updates and deletes of objects.
    pub writes: u64,
    /// The Events that expired, including those of the warm-up.
    pub expired_events: u64,
    /// All CPU time of all members, divided by the writes. Unknown if the load ended early.
    pub cpu_per_write_us: Option<f64>,
    /// The most resident memory of one member under the load, including mapped files.
    pub peak_resident_bytes: u64,
    /// The same without mapped files.
    pub peak_anonymous_bytes: u64,
    /// The most disk space of one member's data directory.
    pub peak_file_bytes: u64,
    /// The share of a core that the generator used in the measurement, or else in the warm-up.
    pub generator_cpu_share: f64,
    /// The p99 of how late the generator was in that time, without its waits for the server.
    pub generator_delay_us: f64,
    /// Whether one of these two is so high that a failure may be the generator's.
    pub generator_limited: bool,
}

/// A part of a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The objects are written.
    #[default]
    Fill,
    /// The load runs until the history has its full size.
    WarmUp,
    /// The load runs, and its latencies count.
    Measurement,
    /// What the watches received is compared with what was written.
    Verification,
}

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// A node's heartbeat.
    LeaseUpdate,
    /// A node's status.
    NodeUpdate,
    /// A new Pod.
    PodCreate,
    /// A change to a new Pod.
    PodUpdate,
    /// The end of a node's oldest Pod.
    PodDelete,
    /// A new Event, with the grant of its lease if it needs one.
    EventCreate,
    /// A read of one object.
    Get,
    /// A read of the current revision.
    ConsistentRead,
    /// A count of one resource.
    Count,
    /// The call that starts a compaction.
    Compaction,
    /// Any write that was due during the operation of `--with`. It also counts under its own kind.
    WriteDuringOperation,
}

/// What an operator does under the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Download a backup and verify its checksum, without storing it
    Backup,
    /// Add a learner on the members' CPUs, and wait until it has caught up
    NewMember,
}

/// An operation that ended in time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Completed {
    /// Which one.
    pub operation: Operation,
    /// How long it took.
    pub duration_s: f64,
    /// The size of the backup, or of the new member's store.
    pub size_bytes: u64,
}

/// A list of all Pods.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PodList {
    /// The time from when it was due until its end.
    pub duration_s: f64,
    /// The revision that was read.
    pub revision: i64,
    /// The Pods received.
    pub pods: u64,
    /// The size of their keys and values.
    pub size_bytes: u64,
    /// Whether it was read in pages, because the server has no RangeStream.
    pub paged: bool,
}

/// A missed criterion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Which one.
    pub criterion: Criterion,
    /// What happened, for people to read.
    pub message: String,
}

/// A way in which a trial can fail. Likely causes sort before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Criterion {
    /// The files outgrew the space for them.
    DiskSpace,
    /// A member exited.
    Crash,
    /// The Raft term changed.
    Election,
    /// A request failed or got no response.
    Error,
    /// A watch ended.
    WatchCanceled,
    /// A watch received an event out of order, or twice.
    EventOrder,
    /// A watch's events were not exactly the store's changes.
    EventMismatch,
    /// A kind of request was too slow.
    RequestLatency,
    /// Events arrived too late.
    WatchLatency,
    /// The list of all Pods failed, was incomplete or was too slow.
    List,
    /// The operation of `--with` failed, or outlasted the load.
    Operation,
}
