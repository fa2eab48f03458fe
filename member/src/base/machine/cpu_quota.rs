//! Finds the cgroup CPU quota that applies to a process.
//!
//! Source: cgroups(7), and the kernel's documentation of CFS bandwidth control.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The CPU time that a cgroup may use in each period.
#[derive(Clone, Debug)]
pub struct CpuQuota {
    /// The directory of the cgroup that sets the quota.
    pub cgroup: PathBuf,
    quota_us: u64,
    period_us: u64,
}

impl CpuQuota {
    /// The quota in CPUs.
    pub fn cpus(&self) -> f64 {
        self.quota_us as f64 / self.period_us as f64
    }

    /// The quota in CPUs, rounded up.
    pub fn whole_cpus(&self) -> usize {
        usize::try_from(self.quota_us.div_ceil(self.period_us)).unwrap_or(usize::MAX)
    }
}

/// The tightest quota from a process's cgroup up to `root`, where the hierarchies are mounted.
/// `groups` is the text of the process's `cgroup` file in /proc.
pub fn tightest(root: &Path, groups: &str) -> Option<CpuQuota> {
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let quota_of = match controllers {
            "" => quota_v2,
            _ if controllers.split(',').any(|name| name == "cpu") => quota_v1,
            _ => return None,
        };
        let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        let quotas = ancestors.filter_map(|group| quota_of(&root.join(controllers).join(group)));
        Some(quotas.collect::<Vec<_>>())
    };
    let quotas = groups.lines().filter_map(of_hierarchy).flatten();
    quotas.min_by(|one, other| one.cpus().total_cmp(&other.cpus()))
}

fn quota_v2(group: &Path) -> Option<CpuQuota> {
    let text = read_to_string(group.join("cpu.max")).ok()?;
    let (quota, period) = text.split_once(' ')?;
    parse(group, quota, period)
}

fn quota_v1(group: &Path) -> Option<CpuQuota> {
    let read = |name: &str| read_to_string(group.join(name)).ok();
    parse(group, &read("cpu.cfs_quota_us")?, &read("cpu.cfs_period_us")?)
}

/// Returns `None` for `max` and -1, which mean that there is no quota.
fn parse(group: &Path, quota: &str, period: &str) -> Option<CpuQuota> {
    let positive = |text: &str| text.trim().parse().ok().filter(|us: &u64| 0 < *us);
    Some(CpuQuota {
        cgroup: group.into(),
        quota_us: positive(quota)?,
        period_us: positive(period)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroup_quota(root: &Path, groups: &str) -> Option<usize> {
        tightest(root, groups).map(|quota| quota.whole_cpus())
    }

    #[test]
    fn the_tightest_quota_up_to_the_root_counts() {
        let root = tempfile::tempdir().unwrap();
        let leaf = root.path().join("pods/one");
        std::fs::create_dir_all(&leaf).unwrap();
        std::fs::write(leaf.join("cpu.max"), "max 100000\n").unwrap();
        std::fs::write(root.path().join("pods/cpu.max"), "150000 100000\n").unwrap();
        assert_eq!(cgroup_quota(root.path(), "0::/pods/one\n"), Some(2));
        std::fs::write(leaf.join("cpu.max"), "50000 100000\n").unwrap();
        assert_eq!(cgroup_quota(root.path(), "0::/pods/one\n"), Some(1));
        assert_eq!(cgroup_quota(root.path(), "0::/\n"), None);
    }

    #[test]
    fn cgroup_v1_quotas_count_too() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("cpu,cpuacct/docker/x");
        std::fs::create_dir_all(&group).unwrap();
        std::fs::write(group.join("cpu.cfs_quota_us"), "210000\n").unwrap();
        std::fs::write(group.join("cpu.cfs_period_us"), "100000\n").unwrap();
        let groups = "12:memory:/docker/x\n4:cpu,cpuacct:/docker/x\n";
        assert_eq!(cgroup_quota(root.path(), groups), Some(3));
        std::fs::write(group.join("cpu.cfs_quota_us"), "-1\n").unwrap();
        assert_eq!(cgroup_quota(root.path(), groups), None);
    }
}
