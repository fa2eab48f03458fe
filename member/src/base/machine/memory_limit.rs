//! Finds out how much memory this process may use, from the machine's RAM and the cgroup limits.
//!
//! Source: cgroups(7), proc_pid_mountinfo(5), and the kernel's documentation of the memory
//! controller in cgroup versions 1 and 2.

use std::fs::read_to_string;
use std::path::Path;

use super::cgroup::{self, Cgroup};
use super::mounts;

/// The machine's memory, or the lowest limit of the process's cgroup and its ancestors.
pub fn memory_limit_bytes() -> usize {
    let read = |path| read_to_string(path).unwrap_or_default();
    let total_kib = value_of("MemTotal:", &read("/proc/meminfo"));
    let total = total_kib.map_or(MEMORY_BYTES_UNKNOWN, |kib| kib * 1024);
    let limit = cgroup_limit(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"));
    usize::try_from(total.min(limit.unwrap_or(u64::MAX))).unwrap_or(usize::MAX)
}

/// The lowest memory limit of `cgroups`, which are a process's cgroup and its ancestors.
pub fn lowest_limit(cgroups: &[Cgroup]) -> Option<u64> {
    let limit_of = |it: &Cgroup| if it.is_v2 { limit_v2(&it.path) } else { limit_v1(&it.path) };
    cgroups.iter().filter_map(limit_of).min()
}

fn cgroup_limit(mountinfo: &str, cgroups: &str) -> Option<u64> {
    lowest_limit(&cgroup::ancestry(&mounts::parse(mountinfo), cgroups, "memory"))
}

fn limit_v2(cgroup: &Path) -> Option<u64> {
    ["memory.max", "memory.high"].iter().filter_map(|name| number_in(&cgroup.join(name))).min()
}

/// `memory.stat` also covers ancestors that are not mounted.
fn limit_v1(cgroup: &Path) -> Option<u64> {
    let stat = read_to_string(cgroup.join("memory.stat")).unwrap_or_default();
    let inherited = value_of("hierarchical_memory_limit", &stat);
    number_in(&cgroup.join("memory.limit_in_bytes")).into_iter().chain(inherited).min()
}

fn number_in(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

/// The number after `name` in a text with one name per line.
pub fn value_of(name: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Assumed where /proc is not mounted.
const MEMORY_BYTES_UNKNOWN: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit in a hierarchy of `files`, of which the part below `root` is mounted.
    fn limit(file_system: &str, root: &str, cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount_point = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount_point.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let mount_point = mount_point.path().display();
        let mountinfo = format!(
            "20 1 8:1 / / rw - ext4 /dev/sda rw\n\
             30 20 0:26 {root} {mount_point} rw shared:4 - {file_system}\n"
        );
        cgroup_limit(&mountinfo, cgroups)
    }

    const V1: &str = "cgroup cgroup rw,blkio,memory";
    const V2: &str = "cgroup2 cgroup2 rw,nsdelegate";

    #[test]
    fn version_2_takes_the_lowest_limit_up_to_the_root() {
        let files = [
            ("pods/one/memory.max", "max\n"),
            ("pods/one/memory.high", "9000\n"),
            ("pods/memory.max", "8000\n"),
            ("pods/two/memory.high", "7000\n"),
        ];
        assert_eq!(limit(V2, "/", "0::/pods/one\n", &files), Some(8000));
        assert_eq!(limit(V2, "/", "0::/pods/two\n", &files), Some(7000));
        assert_eq!(limit(V2, "/", "0::/\n", &files), None);
    }

    #[test]
    fn version_1_takes_the_lowest_limit_up_to_the_root() {
        let files = [
            ("pods/one/memory.limit_in_bytes", "9223372036854771712\n"),
            ("pods/memory.limit_in_bytes", "8000\n"),
            ("other/memory.limit_in_bytes", "10\n"),
        ];
        let cgroups = "5:cpu:/other\n4:blkio,memory:/pods/one\n0::/other\n";
        assert_eq!(limit(V1, "/", cgroups, &files), Some(8000));
        assert_eq!(limit("cgroup cgroup rw,cpu", "/", cgroups, &files), None);
    }

    #[test]
    fn a_container_finds_its_own_limit_and_one_of_an_ancestor_that_it_cannot_see() {
        let cgroups = "4:memory:/docker/x/service\n";
        let own = ("service/memory.limit_in_bytes", "6000\n");
        assert_eq!(limit(V1, "/docker/x", cgroups, &[own]), Some(6000));
        let stat = ("memory.stat", "cache 1\nhierarchical_memory_limit 5000\n");
        assert_eq!(limit(V1, "/docker/x", cgroups, &[own, stat]), Some(5000));
        assert_eq!(limit(V1, "/docker/y", cgroups, &[own, stat]), None);
    }
}
