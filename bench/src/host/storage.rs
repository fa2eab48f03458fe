//! Describes the file system and the disk that hold a directory.

use std::collections::BTreeSet;
use std::path::Path;

use member::base::machine::mounts::Mount;
use member::base::machine::process::Process;
use serde::{Deserialize, Serialize};

use super::Disk;

/// Where a directory's data goes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Storage {
    /// The directory, as an absolute path.
    pub directory: String,
    /// The file system's type.
    pub file_system: Option<String>,
    /// The options of the mount and of the file system.
    pub mount_options: Option<String>,
    /// Whether the data stays in memory, so that a sync costs nothing and makes nothing durable.
    pub in_memory: bool,
    /// The disk's name, or several if the file system spans them.
    pub device: Option<String>,
    /// The first disk's model. The next three fields describe that disk too.
    pub model: Option<String>,
    /// Whether the kernel takes it for a spinning disk. Virtual disks often claim to be.
    pub rotational: Option<bool>,
    /// `write back` if it has a volatile cache, otherwise `write through`.
    pub write_cache: Option<String>,
    /// Whether it can make a single write durable without flushing its whole cache.
    pub fua: Option<bool>,
    /// The space that an unprivileged user may still fill.
    pub free_bytes: Option<u64>,
}

impl Storage {
    /// Describes the storage of `directory`, which must exist.
    pub fn describe(directory: &Path) -> Storage {
        let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        let mount = mount_of(&directory);
        let disks = Disk::under(&directory);
        let names: Vec<String> = disks.iter().map(Disk::name).collect();
        let is_memory_disk = |name: &String| name.starts_with("zram") || name.starts_with("ram");
        let is_memory_mount =
            |mount: &Mount| matches!(mount.kind.as_str(), "tmpfs" | "ramfs" | "devtmpfs");
        let attribute = |name: &str| disks.first()?.attribute(name);
        Storage {
            directory: directory.display().to_string(),
            in_memory: mount.as_ref().is_some_and(is_memory_mount)
                || names.iter().any(is_memory_disk),
            file_system: mount.as_ref().map(|mount| mount.kind.clone()),
            mount_options: mount.as_ref().map(options_of),
            device: (!names.is_empty()).then(|| names.join(", ")),
            model: attribute("device/model"),
            rotational: attribute("queue/rotational").map(|value| value == "1"),
            write_cache: attribute("queue/write_cache"),
            fua: attribute("queue/fua").map(|value| value == "1"),
            free_bytes: free_bytes(&directory),
        }
    }
}

/// The space under `directory` that an unprivileged user may still fill. `None` if the file
/// system states no size, as ramfs does.
pub(crate) fn free_bytes(directory: &Path) -> Option<u64> {
    let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks != 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}

/// This process's mounts.
pub(crate) fn mounts() -> Vec<Mount> {
    Process::local(None).mounts().unwrap_or_default()
}

/// The mount that holds `directory`.
pub(super) fn mount_of(directory: &Path) -> Option<Mount> {
    holder(mounts(), &directory.canonicalize().ok()?)
}

fn holder(mounts: Vec<Mount>, directory: &Path) -> Option<Mount> {
    let holders = mounts.into_iter().filter(|mount| directory.starts_with(&mount.point));
    // Of several mounts at one point, this takes the last, which hides the others.
    holders.max_by_key(|mount| mount.point.as_os_str().len())
}

/// The options of a mount and of its file system, in alphabetical order.
fn options_of(mount: &Mount) -> String {
    Vec::from_iter(BTreeSet::from_iter(mount.options.clone())).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_holds_a_directory() {
        let mountinfo = "1 0 8:1 / / rw,noatime shared:1 - ext4 /dev/sda1 rw,discard\n\
                         2 1 8:2 / /my\\040data rw - xfs /dev/sda2 rw\n\
                         3 2 0:9 / /my\\040data rw - tmpfs none rw,size=8k";
        let find = |directory| {
            holder(member::base::machine::mounts::parse(mountinfo), Path::new(directory)).unwrap()
        };
        assert_eq!(find("/my data/x").kind, "tmpfs");
        let root = find("/my database");
        assert_eq!(root.source, Path::new("/dev/sda1"));
        assert_eq!(options_of(&root), "discard,noatime,rw");
    }
}
