//! Finds the directories of a process's cgroup and its ancestors, in versions 1 and 2 of cgroups.
//!
//! Source: cgroups(7).

use std::path::{Path, PathBuf};

use super::mounts::Mount;

/// The directory of one cgroup.
#[derive(Clone, Debug)]
pub struct Cgroup {
    /// The directory.
    pub path: PathBuf,
    /// Whether it has the files of version 2.
    pub is_v2: bool,
}

/// Lists a process's cgroups up to the mount point, in each mounted hierarchy that may have
/// `controller`, which is named as in version 1. `cgroups` is the text of the process's `cgroup`
/// file in /proc.
pub fn ancestry(mounts: &[Mount], cgroups: &str, controller: &str) -> Vec<Cgroup> {
    let of_mount = |mount: &Mount| {
        let is_v2 = match mount.kind.as_str() {
            "cgroup2" => true,
            "cgroup" if mount.has_option(controller) => false,
            _ => return None,
        };
        let path = path_in(cgroups, if is_v2 { "" } else { controller })?;
        // A container often has only its own part of the hierarchy mounted.
        let own = Path::new(path).strip_prefix(&mount.root).ok()?;
        let ancestors = own.ancestors().map(|it| Cgroup { path: mount.point.join(it), is_v2 });
        Some(ancestors.collect::<Vec<_>>())
    };
    mounts.iter().filter_map(of_mount).flatten().collect()
}

/// The process's cgroup in the hierarchy of `controller`, which is empty for version 2.
fn path_in<'a>(cgroups: &'a str, controller: &str) -> Option<&'a str> {
    cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}
