//! Finds the disks under a directory, and reads the kernel's counts of their requests and flushes.
//!
//! Invariant: a [`Disk`] is a whole device at the bottom of the stack, never a partition, a
//! logical volume or a RAID array, because the kernel counts flushes only there.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::read;
use super::storage::mount_of;

/// The unit of the kernel's counts, whatever the disk's own sectors are.
const SECTOR_BYTES: u64 = 512;

/// A disk's directory in /sys.
#[derive(Clone, Debug)]
pub(crate) struct Disk(PathBuf);

/// Completed requests, of all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskCounters {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
    /// `None` if the kernel has never counted one, as before Linux 5.5.
    pub(crate) flushes: Option<u64>,
}

impl DiskCounters {
    /// The sum over `disks`, if there are any and all have counters.
    pub(crate) fn of(disks: &[Disk]) -> Option<DiskCounters> {
        disks.iter().map(Disk::counters).reduce(|sum, more| {
            let (sum, more) = (sum?, more?);
            let flushes = sum.flushes.zip(more.flushes).map(|(sum, more)| sum + more);
            Some(DiskCounters {
                reads: sum.reads + more.reads,
                writes: sum.writes + more.writes,
                written_bytes: sum.written_bytes + more.written_bytes,
                flushes,
            })
        })?
    }

    pub(crate) fn since(self, before: DiskCounters) -> DiskCounters {
        let flushes = self.flushes.map(|now| now.saturating_sub(before.flushes.unwrap_or(0)));
        DiskCounters {
            reads: self.reads.saturating_sub(before.reads),
            writes: self.writes.saturating_sub(before.writes),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
            flushes,
        }
    }
}

impl Disk {
    /// The disks that hold `directory`. There are none for tmpfs, overlays and network mounts.
    pub(crate) fn under(directory: &Path) -> Vec<Disk> {
        let in_sys = |number: u64| {
            let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
            Path::new(&format!("/sys/dev/block/{major}:{minor}")).canonicalize().ok()
        };
        // Btrfs gives its files a device number that is no disk's.
        let of_source = || in_sys(std::fs::metadata(mount_of(directory)?.source).ok()?.rdev());
        let device = directory.metadata().ok().and_then(|metadata| in_sys(metadata.dev()));
        let mut disks = device.or_else(of_source).map_or_else(Vec::new, lowest_devices);
        disks.sort();
        disks.dedup();
        disks.into_iter().map(Disk).collect()
    }

    pub(crate) fn name(&self) -> String {
        self.0.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(crate) fn attribute(&self, name: &str) -> Option<String> {
        read(self.0.join(name))
    }

    /// Whether a write is durable only after a flush: the cache is volatile, and there is no FUA.
    pub(crate) fn needs_flushes(&self) -> bool {
        self.attribute("queue/write_cache").as_deref() == Some("write back")
            && self.attribute("queue/fua").as_deref() != Some("1")
    }

    /// The counters, unless the kernel keeps none for this disk.
    fn counters(&self) -> Option<DiskCounters> {
        if self.attribute("queue/iostats").as_deref() == Some("0") {
            return None;
        }
        let stat = self.attribute("stat")?;
        let column = |number: usize| stat.split_whitespace().nth(number)?.parse::<u64>().ok();
        Some(DiskCounters {
            reads: column(0)?,
            writes: column(4)?,
            written_bytes: column(6)? * SECTOR_BYTES,
            flushes: column(15).filter(|count| *count != 0),
        })
    }
}

fn lowest_devices(mut device: PathBuf) -> Vec<PathBuf> {
    if device.join("partition").exists() {
        device.pop();
    }
    let lower = device.join("slaves").read_dir().into_iter().flatten().flatten();
    let lower = lower.filter_map(|entry| entry.path().canonicalize().ok());
    let lowest: Vec<PathBuf> = lower.flat_map(lowest_devices).collect();
    if lowest.is_empty() { vec![device] } else { lowest }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_on_a_partition_resolves_to_the_whole_disk() {
        let sys = tempfile::tempdir().unwrap();
        let path = |name: &str| sys.path().canonicalize().unwrap().join(name);
        std::fs::create_dir_all(path("sda/sda1")).unwrap();
        std::fs::create_dir_all(path("dm-0/slaves")).unwrap();
        std::fs::write(path("sda/sda1/partition"), "1").unwrap();
        std::fs::write(path("sda/stat"), " 1 2 3 4 50 6 7 8 9 10 11 12 13 14 15 160 17").unwrap();
        std::os::unix::fs::symlink(path("sda/sda1"), path("dm-0/slaves/sda1")).unwrap();
        assert_eq!(lowest_devices(path("dm-0")), [path("sda")]);
        let counters =
            DiskCounters { reads: 1, writes: 50, written_bytes: 7 * 512, flushes: Some(160) };
        assert_eq!(Disk(path("sda")).counters(), Some(counters));
    }
}
