//! The workloads that `compare` knows: their names, their loads and their data.
//!
//! Invariant: a name keeps its meaning, because `--only` takes it and report.json stores it.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::Arguments;
use crate::cluster::Kind;
use crate::load::{DataSet, KUBERNETES_OBJECT_SIZES_BYTES, Operation, Pacing};
use crate::results::{Focus, Load};

/// The clients that list the whole data set in `put-beside-lists`.
pub(super) const LISTERS: usize = 4;
const WATCHERS: usize = 1000;
const LEASES: usize = 1000;
/// The keys whose history `watch-replay` receives.
const REPLAYED_KEYS: u64 = 100;
/// Longer than the second after which corestone counts as idle.
const RARE_TICK: Duration = Duration::from_secs(2);
const PAGE_KEYS: u32 = 500;
/// Each call in flight of the Kubernetes mix needs an object of its own.
const OBJECTS_MIN: u64 = 64;
/// These cover the three ways in which corestone stores a value: inline, packed and in pages of its own.
const MIXED_SIZES_BYTES: RangeInclusive<usize> = 300..=8192;

/// The watches of `watch-resume` and `watch-resume-oldest`.
pub(super) fn resuming_watches(arguments: &Arguments) -> usize {
    if arguments.quick { 200 } else { 2000 }
}

/// A named load, and how it is measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub name: &'static str,
    /// `{keys}`, `{watches}`, `{idle}` and `{rate}` stand for numbers, and `{size}` for the size of a value.
    description: &'static str,
    pub method: Method,
    pub operation: Operation,
    pub data: Data,
    pub connections: usize,
    pub pacing: Pacing,
    /// The length of a round, in multiples of `--seconds`.
    pub length: u32,
    /// The shortest run that measures it at all.
    pub extent: Extent,
    /// The shortest run that measures it on a second cluster size.
    pub larger_cluster: Extent,
    /// The shortest run that measures it over the binary protocol.
    pub binary: Extent,
}

/// How a workload is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Rounds(Focus),
    /// Rounds, while other clients list the data set.
    BesideLists,
    /// Rounds, while many other connections are idle.
    BesideIdle,
    /// Rounds, while the disk limits each member's requests per second.
    FewIops,
    /// Rounds at a fixed rate, each of which covers whole periods between compactions.
    Compacting,
    /// Rounds of a few writes with long pauses, whose checkpoint comes late.
    Rare,
    /// Rounds in which the load is set up but makes no call. A second counts as an operation.
    Rest,
    /// Rounds, in each of which watches resume in the data set's history.
    Resume(Start),
    Sweep,
    Timeline(Disturbance),
    /// A timeline of its calls, before and after a burst of puts.
    Burst,
    /// Rounds at a fixed rate, each of which may end with a job. The pacing finds the capacity.
    Steady(Rate, Option<Disturbance>),
}

/// Where in the history the watches resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Scattered,
    Oldest,
    /// At the oldest revision, where a single watch begins that receives every event.
    Replay,
}

/// The rate of a steady workload, as a part of a server's capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rate {
    HalfOfOwn,
    HalfOfSlowest,
}

/// What happens in the middle of a timeline, or as the job of a steady workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    Backup,
    Compaction,
    Hash,
    NewMember,
    LeaderKill,
    /// The leader falls silent, and its connections stay open, as when its host fails.
    LeaderFreeze,
}

impl Method {
    pub fn ends_leader(self) -> bool {
        self.disturbance().is_some_and(Disturbance::ends_leader)
    }

    pub fn disturbance(self) -> Option<Disturbance> {
        match self {
            Method::Timeline(disturbance) => Some(disturbance),
            Method::Steady(_, job) => job,
            Method::Rounds(_)
            | Method::BesideLists
            | Method::BesideIdle
            | Method::FewIops
            | Method::Compacting
            | Method::Rare
            | Method::Rest
            | Method::Resume(_)
            | Method::Burst
            | Method::Sweep => None,
        }
    }
}

impl Disturbance {
    /// Its name in a report, after "through a".
    pub fn noun(self) -> &'static str {
        match self {
            Disturbance::Backup => "backup",
            Disturbance::Compaction => "compaction",
            Disturbance::Hash => "hash",
            Disturbance::NewMember => "new member's catch-up",
            Disturbance::LeaderKill => "leader kill",
            Disturbance::LeaderFreeze => "frozen leader",
        }
    }

    /// Whether the cluster loses its leader for good.
    pub fn ends_leader(self) -> bool {
        matches!(self, Disturbance::LeaderKill | Disturbance::LeaderFreeze)
    }
}

/// How much a run covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    Quick,
    Default,
    All,
}

/// A data set. Each has its own prefix, so that one cluster can hold them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    /// Values of 256 bytes, written in advance.
    Small,
    /// The same with ten times the keys, up to a million.
    Many,
    /// Like `Many`, with one revision for each key. A quick run has no more keys than in `Small`.
    History,
    /// As many revisions as `Small` has keys, all of a few keys.
    Versions,
    /// Values of 1 KiB, written in advance.
    Large,
    /// Values of 300 bytes, written in advance, overwritten in random order, and compacted.
    Used,
    /// Values of 1 KiB on as many keys as in `Many`, written in advance and then aged by random puts and
    /// compactions.
    Aged,
    /// The same with values of 300 bytes to 8 KiB, and three times the keys of `Small`, up to 300,000.
    AgedMix,
    /// Values of 1 to 16 KiB, written in advance.
    Objects,
    /// Starts empty. The fields are the prefix and the default size of a value.
    Empty(&'static str, usize),
    /// Starts empty, and has values of 8 KiB.
    Swapped,
    /// One key with a short number.
    Counter,
}

impl Data {
    pub fn needs_fill(self) -> bool {
        !matches!(self, Data::Empty(..) | Data::Swapped | Data::Counter)
    }

    /// The keys that are written, or the revisions of `Versions`.
    pub fn keys(self, arguments: &Arguments) -> u64 {
        match (self, arguments.keys()) {
            (Data::Objects, keys) => (keys / 20).max(OBJECTS_MIN),
            (Data::History | Data::Aged | Data::AgedMix, keys) if arguments.quick => keys,
            (Data::Many | Data::History | Data::Aged, keys) => (10 * keys).min(1_000_000).max(keys),
            (Data::AgedMix, keys) => (3 * keys).min(300_000).max(keys),
            (Data::Counter, _) => 1,
            (_, keys) => keys,
        }
    }

    /// The sizes of its values, if they differ.
    fn value_sizes_bytes(self) -> Option<RangeInclusive<usize>> {
        match self {
            Data::Objects => Some(KUBERNETES_OBJECT_SIZES_BYTES),
            Data::AgedMix => Some(MIXED_SIZES_BYTES),
            _ => None,
        }
    }

    /// The size of a value, or the mean size.
    pub fn value_bytes(self, arguments: &Arguments) -> usize {
        let mean = |sizes: RangeInclusive<usize>| sizes.start().midpoint(*sizes.end());
        match self {
            Data::Small | Data::Many | Data::History | Data::Versions => {
                arguments.value_bytes.unwrap_or(256)
            }
            Data::Large | Data::Aged => arguments.value_bytes.unwrap_or(1024),
            Data::Used => arguments.value_bytes.unwrap_or(300),
            Data::Empty(_, default) => arguments.value_bytes.unwrap_or(default),
            Data::Objects => mean(KUBERNETES_OBJECT_SIZES_BYTES),
            Data::AgedMix => mean(MIXED_SIZES_BYTES),
            Data::Swapped => 8192,
            Data::Counter => 8,
        }
    }

    /// A generous estimate of what one version of a key adds to either server's store.
    pub fn version_bytes(self, arguments: &Arguments) -> u64 {
        (arguments.key_bytes + self.value_bytes(arguments)) as u64 * 3 / 2 + 128
    }

    /// The same for the whole data set.
    pub fn stored_bytes(self, arguments: &Arguments) -> u64 {
        self.keys(arguments) * self.version_bytes(arguments)
    }

    /// The keys and values under a cluster's `prefix`.
    pub fn under(self, prefix: &str, arguments: &Arguments) -> DataSet {
        let name = match self {
            Data::Small => "s",
            Data::Many => "m",
            Data::History => "h",
            Data::Versions => "v",
            Data::Large => "l",
            Data::Used => "u",
            Data::Aged => "a",
            Data::AgedMix => "b",
            Data::Objects => "o",
            Data::Swapped => "x",
            Data::Counter => "n",
            Data::Empty(name, _) => name,
        };
        let sizes = [arguments.key_bytes, self.value_bytes(arguments)];
        let prefix = format!("{prefix}{name}/");
        let keys = if self == Data::Versions { REPLAYED_KEYS } else { self.keys(arguments) };
        let data = DataSet::new(&prefix, keys, sizes, arguments.distribution);
        match self.value_sizes_bytes() {
            Some(sizes_bytes) => data.with_value_sizes(sizes_bytes),
            None => data,
        }
    }
}

impl Workload {
    pub fn describe(&self, arguments: &Arguments) -> String {
        let size = match self.data.value_bytes(arguments) {
            bytes if bytes % 1024 == 0 => format!("{} KiB", bytes / 1024),
            bytes => format!("{bytes} B"),
        };
        let mut load = self.description.replace("{size}", &size);
        for (name, count) in [
            ("{keys}", self.data.keys(arguments)),
            ("{watches}", resuming_watches(arguments) as u64),
            ("{idle}", self.idle_connections(arguments) as u64),
            ("{rate}", arguments.used_rate as u64),
        ] {
            load = load.replace(name, &indicatif::HumanCount(count).to_string());
        }
        match self.method {
            Method::Steady(_, Some(job)) => format!("{load}, through a {}", job.noun()),
            _ => load,
        }
    }

    /// The connections that it holds open beside those of its load.
    pub fn idle_connections(&self, arguments: &Arguments) -> usize {
        match self.method {
            Method::BesideIdle if arguments.quick => 200,
            Method::BesideIdle => 10_000,
            _ => 0,
        }
    }

    /// Its pacing, with the rate from the command line where that applies.
    pub fn pacing(&self, arguments: &Arguments) -> Pacing {
        match self.method {
            Method::Compacting => Pacing::Open { per_s: arguments.used_rate as u32 },
            _ => self.pacing,
        }
    }

    /// The time whose calls are sent together.
    pub fn tick(&self, arguments: &Arguments) -> Option<Duration> {
        if self.method == Method::Rare { Some(RARE_TICK) } else { arguments.tick }
    }

    /// The load's parameters on a cluster with this key prefix.
    pub fn load(&self, prefix: &str, arguments: &Arguments) -> Load {
        let data = self.data.under(prefix, arguments);
        let (calls_in_flight, rate_per_s) = match self.pacing(arguments) {
            _ if matches!(self.method, Method::Sweep | Method::Steady(..) | Method::Resume(_)) => {
                (None, None)
            }
            Pacing::Closed { outstanding } => (Some(outstanding), None),
            Pacing::Open { per_s } => (None, Some(f64::from(per_s))),
        };
        Load {
            connections: self.connections,
            calls_in_flight,
            rate_per_s,
            keys: data.keys(),
            key_bytes: data.key_size_bytes(),
            value_bytes: self
                .data
                .value_sizes_bytes()
                .is_none()
                .then(|| self.data.value_bytes(arguments)),
            distribution: format!("{:?}", arguments.distribution).to_lowercase(),
        }
    }

    /// What counts as one operation.
    pub fn unit(&self) -> &'static str {
        match self.operation {
            _ if self.method == Method::Rest => "second",
            _ if self.method == Method::Resume(Start::Replay) => "event",
            _ if matches!(self.method, Method::Resume(_)) => "catch-up",
            Operation::Put | Operation::RefusedPut | Operation::Watch { .. } => "put",
            Operation::Get | Operation::SerializableGet => "get",
            Operation::Swap => "swap",
            Operation::List { .. } => "list",
            Operation::Lease => "lease",
            Operation::KeepAlive { .. } => "renewal",
            Operation::Login => "login",
            Operation::Lock { .. } => "lock",
            Operation::Counter { .. } => "increment",
            Operation::Queue { .. } => "item",
            Operation::Jobs { .. } => "job",
            Operation::Mixed { .. } | Operation::Kubernetes { .. } => "request",
        }
    }

    /// About how many versions of keys an operation writes.
    pub fn writes_per_operation(&self) -> f64 {
        match self.operation {
            _ if matches!(self.method, Method::Resume(_)) => 0.0,
            Operation::Get | Operation::SerializableGet | Operation::List { .. } => 0.0,
            Operation::KeepAlive { .. } => 0.0,
            Operation::Mixed { get_percent } => 1.0 - f64::from(get_percent) / 100.0,
            Operation::Lease | Operation::Queue { .. } => 2.0,
            Operation::Lock { .. } => 3.0,
            Operation::Jobs { .. } => 4.0,
            _ => 1.0,
        }
    }

    pub fn lists(&self) -> bool {
        self.method == Method::BesideLists || matches!(self.operation, Operation::List { .. })
    }

    pub fn writes(&self) -> bool {
        0.0 < self.writes_per_operation()
    }

    /// Whether it writes as fast as the server allows, so that it leaves much history behind, and
    /// more in the faster server.
    pub fn writes_in_bulk(&self) -> bool {
        let is_closed = matches!(self.pacing, Pacing::Closed { outstanding } if 1 < outstanding);
        (self.writes() && is_closed) || self.method == Method::Burst
    }

    /// The measured time of one round.
    pub fn round(&self, arguments: &Arguments) -> Duration {
        let round = arguments.round() * if arguments.quick { 1 } else { self.length };
        if self.method == Method::Rare { round.max(RARE_TICK * 5 / 4) } else { round }
    }

    /// The operation on a server of `kind`, with compactions where they belong to the workload and are
    /// allowed.
    pub fn operation(&self, kind: Kind, arguments: &Arguments) -> Operation {
        let is_computed = kind == Kind::Corestone;
        match self.operation {
            Operation::Counter { .. } => Operation::Counter { is_computed },
            Operation::Queue { .. } => Operation::Queue { is_computed },
            Operation::Jobs { .. } => Operation::Jobs { is_computed },
            Operation::Kubernetes { .. } => {
                let period = self.round(arguments) / 4;
                Operation::Kubernetes { compact_every: arguments.may_compact().then_some(period) }
            }
            other => other,
        }
    }
}

const fn closed(outstanding: usize) -> Pacing {
    Pacing::Closed { outstanding }
}

/// The puts of a burst.
pub(super) fn burst_of(workload: &Workload) -> Workload {
    Workload { data: workload.data, pacing: closed(1024), ..PUT }
}

const fn steady_through(name: &'static str, job: Disturbance) -> Workload {
    Workload { name, method: Method::Steady(Rate::HalfOfOwn, Some(job)), ..STEADY }
}

const PUT: Workload = Workload {
    name: "put",
    description: "Put of {size}, 256 calls on 16 connections",
    method: Method::Rounds(Focus::Cpu),
    operation: Operation::Put,
    data: Data::Empty("p", 256),
    connections: 16,
    pacing: closed(256),
    length: 1,
    extent: Extent::Quick,
    larger_cluster: Extent::Default,
    binary: Extent::Default,
};

const GET: Workload = Workload {
    name: "get",
    description: "Linearizable get of {size}, 64 calls",
    operation: Operation::Get,
    data: Data::Small,
    pacing: closed(64),
    ..PUT
};

const LIST: Workload = Workload {
    name: "list-whole",
    description: "List of {keys} keys of {size} in one response",
    operation: Operation::List { page_keys: None },
    data: Data::Large,
    connections: 1,
    pacing: closed(1),
    larger_cluster: Extent::All,
    binary: Extent::All,
    ..PUT
};

/// The servers get different calls, so it stays out of a default run's summary.
const COUNTER: Workload = Workload {
    name: "counter",
    description: "256 clients increment one key, by Add or etcd's compare-and-swap",
    operation: Operation::Counter { is_computed: true },
    data: Data::Counter,
    length: 3,
    extent: Extent::All,
    larger_cluster: Extent::All,
    binary: Extent::All,
    ..PUT
};

/// Its operation and pacing write the history.
const RESUME: Workload = Workload {
    name: "watch-resume",
    description: "{watches} watches resume at scattered places in {keys} revisions",
    method: Method::Resume(Start::Scattered),
    data: Data::History,
    connections: 200,
    pacing: closed(1024),
    extent: Extent::All,
    larger_cluster: Extent::All,
    binary: Extent::All,
    ..PUT
};

const KEEP_ALIVE: Workload = Workload {
    name: "keep-alive",
    description: "100 renewals/s of 1,000 leases",
    operation: Operation::KeepAlive { leases: LEASES },
    data: Data::Empty("i", 256),
    pacing: Pacing::Open { per_s: 100 },
    length: 5,
    extent: Extent::Default,
    binary: Extent::All,
    ..PUT
};

const BACKUP: Workload = Workload {
    name: "backup",
    description: "1,000 puts/s through a backup of {keys} keys of {size}",
    method: Method::Timeline(Disturbance::Backup),
    data: Data::Large,
    pacing: Pacing::Open { per_s: 1000 },
    larger_cluster: Extent::All,
    ..PUT
};

const LEADER_KILL: Workload = Workload {
    name: "leader-kill",
    description: "500 puts/s through a SIGKILL of the leader",
    method: Method::Timeline(Disturbance::LeaderKill),
    data: Data::Empty("p", 256),
    pacing: Pacing::Open { per_s: 500 },
    larger_cluster: Extent::Quick,
    ..BACKUP
};

const STEADY: Workload = Workload {
    name: "steady",
    description: "Puts of {size} on {keys} keys, at half of each server's capacity",
    method: Method::Steady(Rate::HalfOfOwn, None),
    data: Data::Small,
    pacing: closed(1024),
    length: 30,
    extent: Extent::All,
    larger_cluster: Extent::All,
    binary: Extent::All,
    ..PUT
};

/// Its length is the time between two compactions. Its own pacing ages the store.
const STEADY_USED: Workload = Workload {
    name: "steady-used-1kib",
    description: "{rate} puts/s of {size} on {keys} used keys, through compactions",
    method: Method::Compacting,
    data: Data::Aged,
    ..STEADY
};

/// All workloads, in the order in which they run. Those that share a data set are neighbours, with
/// the readers first, so that the data is written once.
pub(super) const WORKLOADS: [Workload; 49] = [
    GET,
    Workload {
        name: "get-serializable",
        description: "Serializable get of {size}, 64 calls",
        operation: Operation::SerializableGet,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    Workload {
        name: "get-saturation",
        description: "Linearizable get of {size} at saturation, 1,024 calls",
        method: Method::Rounds(Focus::Saturation),
        pacing: closed(1024),
        larger_cluster: Extent::All,
        binary: Extent::Quick,
        ..GET
    },
    Workload {
        name: "sweep-get",
        description: "Linearizable gets of {size} at rising rates",
        method: Method::Sweep,
        pacing: closed(256),
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    Workload {
        name: "get-used",
        description: "Linearizable get of {size} among {keys} updated keys, 64 calls",
        data: Data::Used,
        extent: Extent::Default,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    Workload {
        name: "list-used",
        description: "List of {keys} updated keys of {size} in one response",
        data: Data::Used,
        extent: Extent::Default,
        ..LIST
    },
    Workload {
        name: "get-1kib",
        data: Data::Large,
        extent: Extent::Default,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    LIST,
    Workload {
        name: "list-paged",
        description: "List of {keys} keys of {size} in pages of 500",
        operation: Operation::List { page_keys: Some(PAGE_KEYS) },
        ..LIST
    },
    Workload {
        name: "put-beside-lists",
        description: "500 puts/s beside 4 lists of {keys} keys of {size}",
        method: Method::BesideLists,
        data: Data::Large,
        connections: 4,
        pacing: Pacing::Open { per_s: 500 },
        length: 3,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "mixed",
        description: "80 % gets and 20 % puts of {size}, 64 calls",
        operation: Operation::Mixed { get_percent: 80 },
        data: Data::Large,
        length: 2,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    RESUME,
    Workload {
        name: "watch-resume-oldest",
        description: "{watches} watches resume at the oldest of {keys} revisions",
        method: Method::Resume(Start::Oldest),
        ..RESUME
    },
    Workload {
        name: "watch-replay",
        description: "One watch replays {keys} revisions of 100 keys of {size}",
        method: Method::Resume(Start::Replay),
        data: Data::Versions,
        connections: 1,
        extent: Extent::Default,
        ..RESUME
    },
    KEEP_ALIVE,
    Workload {
        name: "idle-leases",
        description: "A second without calls, while 1,000 leases exist",
        method: Method::Rest,
        pacing: Pacing::Open { per_s: 1 },
        ..KEEP_ALIVE
    },
    Workload {
        name: "put-rare",
        description: "Two puts of {size} every 2 s",
        method: Method::Rare,
        connections: 1,
        pacing: Pacing::Open { per_s: 1 },
        length: 10,
        extent: Extent::Default,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "put-beside-idle",
        description: "500 puts/s of {size} beside {idle} idle connections",
        method: Method::BesideIdle,
        connections: 4,
        pacing: Pacing::Open { per_s: 500 },
        length: 3,
        extent: Extent::All,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "put-single",
        description: "Put of {size}, one call at a time",
        method: Method::Rounds(Focus::Latency),
        connections: 1,
        pacing: closed(1),
        ..PUT
    },
    Workload {
        name: "watch-fan-out",
        description: "1,000 watchers of one prefix, 200 puts/s of {size}",
        operation: Operation::Watch { watchers: WATCHERS },
        data: Data::Empty("w", 256),
        pacing: Pacing::Open { per_s: 200 },
        length: 2,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload { length: 2, larger_cluster: Extent::Quick, ..PUT },
    Workload {
        name: "put-1kib",
        data: Data::Empty("y", 1024),
        length: 2,
        extent: Extent::Default,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "put-connections",
        description: "Put of {size} over 1,000 connections, one call each",
        connections: 1000,
        pacing: closed(1000),
        length: 2,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "put-saturation",
        description: "Put of {size} at saturation, 1,024 calls",
        method: Method::Rounds(Focus::Saturation),
        pacing: closed(1024),
        larger_cluster: Extent::All,
        binary: Extent::Quick,
        ..PUT
    },
    Workload {
        name: "put-large-store",
        description: "Put of {size} on {keys} keys, 1,024 calls",
        data: Data::Many,
        pacing: closed(1024),
        length: 10,
        extent: Extent::Default,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "put-few-iops",
        description: "3,000 puts/s of {size} on {keys} keys, on disks of 500 IOPS",
        method: Method::FewIops,
        data: Data::Many,
        pacing: Pacing::Open { per_s: 3000 },
        length: 60,
        extent: Extent::All,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "sweep-put",
        description: "Puts of {size} at rising rates",
        method: Method::Sweep,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "swap",
        description: "Compare-and-swap of {size}, 64 calls",
        operation: Operation::Swap,
        data: Data::Empty("c", 256),
        pacing: closed(64),
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "swap-large",
        description: "Compare-and-swap of 8 KiB, 64 calls",
        operation: Operation::Swap,
        data: Data::Swapped,
        pacing: closed(64),
        length: 2,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "lease",
        description: "Lease grant, put, renewal and revocation, 64 at a time",
        operation: Operation::Lease,
        data: Data::Empty("e", 256),
        pacing: closed(64),
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    Workload {
        name: "lock",
        description: "Lock, put and unlock; 32 clients contend for 4 locks",
        operation: Operation::Lock { locks: 4 },
        data: Data::Empty("k", 256),
        pacing: closed(32),
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..PUT
    },
    COUNTER,
    Workload {
        name: "queue",
        description: "64 producers and 8 consumers of {size}, by Append or etcd's recipe",
        operation: Operation::Queue { is_computed: true },
        data: Data::Empty("q", 256),
        pacing: closed(64),
        ..COUNTER
    },
    Workload {
        name: "jobs",
        description: "64 consumers take jobs of {size} from a backlog, by Claim or etcd's recipe",
        operation: Operation::Jobs { is_computed: true },
        data: Data::Empty("j", 256),
        pacing: closed(64),
        ..COUNTER
    },
    Workload {
        name: "kubernetes",
        description: "Kubernetes-like mix on {keys} objects, 64 calls",
        operation: Operation::Kubernetes { compact_every: None },
        data: Data::Objects,
        pacing: closed(64),
        length: 2,
        binary: Extent::All,
        larger_cluster: Extent::All,
        ..PUT
    },
    Workload { name: "steady-short", length: 6, extent: Extent::Quick, ..STEADY },
    STEADY,
    Workload {
        name: "steady-equal",
        description: "Puts of {size} on {keys} keys, at half of the slowest server's capacity",
        method: Method::Steady(Rate::HalfOfSlowest, None),
        ..STEADY
    },
    steady_through("steady-backup", Disturbance::Backup),
    steady_through("steady-compaction", Disturbance::Compaction),
    steady_through("steady-hash", Disturbance::Hash),
    steady_through("steady-new-member", Disturbance::NewMember),
    STEADY_USED,
    Workload {
        name: "steady-used-mix",
        description: "{rate} puts/s of 300 B to 8 KiB on {keys} used keys, through compactions",
        data: Data::AgedMix,
        ..STEADY_USED
    },
    BACKUP,
    Workload {
        name: "compaction",
        description: "1,000 puts/s through a compaction of {keys} old values",
        method: Method::Timeline(Disturbance::Compaction),
        ..BACKUP
    },
    Workload {
        name: "burst",
        description: "2,000 gets/s among {keys} keys of {size}, after a burst of puts",
        method: Method::Burst,
        data: Data::Many,
        pacing: Pacing::Open { per_s: 2000 },
        extent: Extent::All,
        larger_cluster: Extent::All,
        binary: Extent::All,
        ..GET
    },
    LEADER_KILL,
    Workload {
        name: "leader-freeze",
        description: "500 puts/s through a SIGSTOP of the leader",
        method: Method::Timeline(Disturbance::LeaderFreeze),
        extent: Extent::All,
        ..LEADER_KILL
    },
];
