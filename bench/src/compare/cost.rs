//! Turns a cluster's counters at two moments into what each call between them has cost.

use super::window::microseconds;
use crate::cluster::{Cluster, Usage};
use crate::host::DiskCounters;

/// What a cluster's members and their disks have done so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counters {
    pub usage: Usage,
    disks: Option<DiskCounters>,
}

/// The cost of one call. A field is absent if the cluster does not report it, or if there was no call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub cpu_us: Option<f64>,
    pub written_bytes: Option<f64>,
    pub disk_requests: Option<f64>,
}

impl Counters {
    pub fn read(cluster: &Cluster) -> Counters {
        Counters { usage: cluster.usage(), disks: cluster.disk_counters() }
    }

    /// Divides the work since `before` among `calls`.
    pub fn cost_since(&self, before: &Counters, calls: u64) -> Cost {
        let used = self.usage.since(&before.usage);
        let of_disks = self.disks.zip(before.disks).map(|(after, before)| after.since(before));
        // The members' count includes whole folios, and the disks' count includes other processes.
        let written_bytes =
            used.written_bytes.zip(of_disks).map(|(own, all)| own.min(all.written_bytes));
        let per_call = |total: f64| (0 < calls).then(|| total / calls as f64);
        Cost {
            cpu_us: used.cpu.map(microseconds).and_then(per_call),
            written_bytes: written_bytes.and_then(|bytes| per_call(bytes as f64)),
            disk_requests: of_disks.and_then(|it| per_call((it.reads + it.writes) as f64)),
        }
    }
}
