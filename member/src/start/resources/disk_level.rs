//! Warns when a disk of the member is filling up, and says how much of it the member's own files take.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use shard::fill_level::FillLevel;

use crate::base::log::Logger;

/// The unit of `st_blocks` (stat(2)).
const BLOCK_SIZE_BYTES: u64 = 512;

/// A file system, and the member's directories on it.
pub(crate) struct Disk {
    directories: Vec<PathBuf>,
    level: FillLevel,
}

impl Disk {
    /// The one or two file systems that hold the data directory and the WAL.
    pub fn all_of(data: &Path, wal: &Path) -> Vec<Disk> {
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let groups = match (device(data) == device(wal), wal.starts_with(data)) {
            (true, true) => vec![vec![data]],
            (true, false) => vec![vec![data, wal]],
            (false, _) => vec![vec![data], vec![wal]],
        };
        let disk = |group: Vec<&Path>| Disk {
            directories: group.into_iter().map(Path::to_owned).collect(),
            level: FillLevel::default(),
        };
        groups.into_iter().map(disk).collect()
    }

    /// Takes a sample. The percentage is that of `df`, which leaves out the blocks that are kept for root.
    pub fn review(&mut self, logger: &Logger) {
        let Ok(disk) = rustix::fs::statvfs(&self.directories[0]) else { return };
        let [used_bytes, free_bytes] = [disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail]
            .map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let total_bytes = used_bytes.saturating_add(free_bytes);
        let Some(percent) = self.level.observe(used_bytes, total_bytes) else { return };
        let own_bytes: u64 = self.directories.iter().map(|it| allocated_bytes(it)).sum();
        let other_bytes = used_bytes.saturating_sub(own_bytes);
        let advice = if own_bytes < other_bytes {
            "other files take most of it; remove some, or enlarge the disk"
        } else {
            "this member's files take most of it; `corestone ctl usage` shows the largest prefixes, \
             and `corestone ctl del` and then `compaction` free them"
        };
        let fields = [
            ("path", json!(self.directories[0].to_string_lossy())),
            ("free-bytes", json!(free_bytes)),
            ("member-bytes", json!(own_bytes)),
            ("other-bytes", json!(other_bytes)),
        ];
        logger.warn(&format!("the disk is {percent} % full; {advice}"), &fields);
    }
}

/// The disk space of the files below `directory`. A file that cannot be examined counts as empty.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = walkdir::WalkDir::new(directory).same_file_system(true).into_iter().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|it| it.blocks() * BLOCK_SIZE_BYTES).sum()
}
