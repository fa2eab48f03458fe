//! The results of `corestone-bench memory` and `corestone-bench large`, exactly as `--json` stores
//! them.
//!
//! Invariants:
//! - Within one [`FORMAT_VERSION`], fields are only added.
//! - A field's name ends in its unit, and what was not measured is `None` (`null`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::results::{Host, Latency};

/// The version of the file that this program writes.
pub const FORMAT_VERSION: u32 = 1;

/// One run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// [`FORMAT_VERSION`].
    pub format_version: u32,
    /// Why the run has not measured everything.
    pub incomplete: Option<String>,
    /// When the run began, in RFC 3339 and UTC.
    pub started_at: String,
    /// The machine.
    pub host: Host,
    /// The number of keys in the store.
    pub keys: u64,
    /// The length of a value.
    pub value_bytes: u64,
    /// The memory limit of each member.
    pub limit_bytes: u64,
    /// The calls in flight.
    pub clients: u64,
    /// The CPUs that the members shared.
    pub server_cpus: Vec<usize>,
    /// The CPUs of the load generator.
    pub generator_cpus: Vec<usize>,
    /// corestone, and then etcd if it was measured.
    pub servers: Vec<Server>,
    /// corestone's results divided by etcd's.
    pub ratios: Option<Ratios>,
    /// Reasons to distrust the measurements, for people to read.
    pub warnings: Vec<String>,
}

/// A program under test.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Server {
    /// `corestone` or `etcd`.
    pub name: String,
    /// The version that it reports.
    pub version: String,
    /// The arguments of its first member.
    pub flags: Vec<String>,
    /// The environment variables that the run set for it.
    pub variables: BTreeMap<String, String>,
    /// The size of the pages in use after the fill.
    pub store_bytes: Option<u64>,
    /// Its phases, in the order in which they ran.
    pub phases: Vec<Phase>,
}

impl Server {
    /// The first phase with this name, unless it failed.
    pub fn phase(&self, name: &str) -> Option<&Phase> {
        self.phases.iter().find(|phase| phase.name == name).filter(|phase| phase.error.is_none())
    }
}

/// One measured part of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Phase {
    /// For example `gets`.
    pub name: String,
    /// Why the phase failed. The other fields then cover the time until the failure.
    pub error: Option<String>,
    /// How long it took. For a start, the time from spawning the process to the first read.
    pub duration_s: f64,
    /// The keys that a fill wrote or a verification compared.
    pub keys: Option<u64>,
    /// The size of a backup, or of the store that a new member received.
    pub transferred_bytes: Option<u64>,
    /// The random gets or puts.
    pub load: Option<Calls>,
    /// The gets of one key, at a fixed rate.
    pub hot_key: Option<Calls>,
    /// The size of the pages in use at the end.
    pub store_bytes: Option<u64>,
    /// All that the member read from the disk, divided by the random gets.
    pub read_per_get_bytes: Option<f64>,
    /// The same, divided only by the share of the gets that the page cache was too small to serve.
    pub read_per_cold_get_bytes: Option<f64>,
    /// What the idle member still read from the disk after its first scrub.
    pub idle_read_bytes_per_s: Option<f64>,
    /// The member, and then the new member if there is one.
    pub members: Vec<Usage>,
}

/// The calls of one load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Calls {
    /// Successful calls per second.
    pub calls_per_s: f64,
    /// Their latencies.
    pub latency: Latency,
    /// The number of failed calls.
    pub failures: u64,
    /// The error of the first.
    pub failure: Option<String>,
    /// Whether the generator was the limit, so that the server may be faster.
    pub generator_limited: bool,
}

/// What one member used in a phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// The largest sample of the cgroup's anonymous memory. Absent without a limit.
    pub peak_anonymous_bytes: Option<u64>,
    /// The same for its page cache.
    pub peak_cache_bytes: Option<u64>,
    /// The same for all of its memory.
    pub peak_total_bytes: Option<u64>,
    /// How often the kernel killed the member for lack of memory.
    pub memory_kills: Option<u64>,
    /// User and system time.
    pub cpu_s: Option<f64>,
    /// What the member read from the disk.
    pub read_bytes: Option<u64>,
    /// What it sent to the disk.
    pub written_bytes: Option<u64>,
    /// The growth of some of the member's counters, by the metric's name.
    pub counters: BTreeMap<String, u64>,
}

/// corestone's results divided by etcd's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ratios {
    /// Of random gets per second.
    pub gets: Option<f64>,
    /// Of random puts per second.
    pub puts: Option<f64>,
    /// Of the hot key's median latency beside the gets.
    pub hot_key_p50: Option<f64>,
    /// Of its p99.
    pub hot_key_p99: Option<f64>,
}
