//! Limits the disk requests of each local member, as a small cloud volume would.
//!
//! Invariant: the limit begins after the data is written.

use std::path::Path;

use crate::cluster::cgroup::{Cgroup, Cgroups};
use crate::error::BenchError;
use crate::host::Disk;

/// The reads per second of a member, and its writes per second.
const REQUESTS_PER_S: u32 = 500;

/// The means to limit the disks under a directory.
pub(super) struct Volumes {
    cgroups: Cgroups,
    /// The numbers of the disks.
    devices: Vec<String>,
}

impl Volumes {
    /// Call this before starting any process. The error says why the host does not allow a limit.
    pub fn open(directory: &Path) -> Result<Volumes, BenchError> {
        let disks = Disk::under(directory);
        let devices: Vec<_> = disks.iter().filter_map(|disk| disk.attribute("dev")).collect();
        if devices.is_empty() {
            let message = "the data directory is not on a local disk; choose another --directory.";
            return Err(BenchError::Usage(message.to_owned()));
        }
        let volumes = Volumes { cgroups: Cgroups::open_for_disks()?, devices };
        volumes.limit(&volumes.create()?)?;
        Ok(volumes)
    }

    /// A cgroup for one member, which has no limit yet.
    pub fn create(&self) -> Result<Cgroup, BenchError> {
        self.cgroups.create_unlimited()
    }

    pub fn limit(&self, cgroup: &Cgroup) -> Result<(), BenchError> {
        let limit = |device: &String| self.cgroups.limit_requests(cgroup, device, REQUESTS_PER_S);
        self.devices.iter().try_for_each(limit)
    }
}
