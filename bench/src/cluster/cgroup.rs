//! Creates cgroups that limit memory or disk requests below this process's own, in version 1 or 2, and
//! reads the memory that they use.
//!
//! Version 2 lets a cgroup limit its children only while it has no processes itself. This process
//! therefore moves into a child of its own for as long as [`Cgroups`] lives, and must have been
//! alone in its cgroup.
//!
//! Invariants:
//! - The processes of a [`Cgroup`] with a memory limit cannot swap.
//! - A [`Cgroup`] is removed however this process ends: a shell waits for a pipe to close, as in
//!   `scratch.rs`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use member::base::machine::mounts::Mount;
use procfs::process::Process;
use procfs::{Current, Meminfo, ProcessCGroup};

use super::resources::shown;
use super::scratch::shell;
use crate::error::{BenchError, io_error};
use crate::host::{mounts, read};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// The names of a controller in version 1, in version 2, and in an error.
type Controller = [&'static str; 3];
const MEMORY: Controller = ["memory", "memory", "memory"];
const DISKS: Controller = ["blkio", "io", "disk"];

/// The cgroup in which this process started. It must outlive the cgroups that it creates.
#[derive(Debug)]
pub struct Cgroups {
    directory: PathBuf,
    version: Version,
    controller: Controller,
    /// The child that this process has moved into.
    leaf: Option<PathBuf>,
}

impl Cgroups {
    /// Finds the cgroup, and checks that it can have children with a memory limit. Call this before
    /// starting any process.
    ///
    /// # Errors
    /// If it cannot. The error says how to get the permission.
    pub fn open() -> Result<Cgroups, BenchError> {
        let cgroups = Cgroups::with(MEMORY)?;
        cgroups.create(1 << 30)?;
        Ok(cgroups)
    }

    /// Like [`Cgroups::open`], for [`Cgroups::limit_requests`].
    ///
    /// # Errors
    /// As for that function.
    pub fn open_for_disks() -> Result<Cgroups, BenchError> {
        Cgroups::with(DISKS)
    }

    fn with(controller: Controller) -> Result<Cgroups, BenchError> {
        let own = Process::myself().and_then(|process| process.cgroups());
        let found = own.ok().and_then(|own| locate(&own.0, &mounts(), controller));
        let Some((version, directory)) = found else {
            return Err(refusal(
                controller,
                "no cgroup file system with that controller is mounted",
            ));
        };
        let mut cgroups = Cgroups { directory, version, controller, leaf: None };
        if version == Version::Two {
            cgroups.enable_controller().map_err(|error| cgroups.refusal(&error))?;
        }
        Ok(cgroups)
    }

    /// Creates an empty cgroup with a memory limit and without swap.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn create(&self, limit_bytes: u64) -> Result<Cgroup, BenchError> {
        let cgroup = self.create_unlimited()?;
        cgroup.gauge.limit(limit_bytes).map_err(|error| self.refusal(&error))?;
        Ok(cgroup)
    }

    /// Creates an empty cgroup.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn create_unlimited(&self) -> Result<Cgroup, BenchError> {
        let directory = self.new_child().map_err(|error| self.refusal(&error))?;
        let sweeper = shell(SWEEPER).arg(&directory).stdin(Stdio::piped()).spawn();
        let sweeper = sweeper.inspect_err(|_| drop(std::fs::remove_dir(&directory)));
        let sweeper = sweeper.map_err(io_error("starting /bin/sh"))?;
        Ok(Cgroup { gauge: Gauge { directory, version: self.version }, sweeper })
    }

    /// Limits a cgroup's reads per second on the disk with the number `device`, and its writes.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn limit_requests(&self, of: &Cgroup, device: &str, per_s: u32) -> Result<(), BenchError> {
        let set =
            |file, limit| std::fs::write(of.directory().join(file), format!("{device} {limit}"));
        let outcome = match self.version {
            Version::One => ["blkio.throttle.read_iops_device", "blkio.throttle.write_iops_device"]
                .into_iter()
                .try_for_each(|file| set(file, per_s.to_string())),
            Version::Two => set("io.max", format!("riops={per_s} wiops={per_s}")),
        };
        outcome.map_err(|error| self.refusal(&error))
    }

    fn new_child(&self) -> io::Result<PathBuf> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let child = self.directory.join(format!("corestone-bench-{}-{number}", std::process::id()));
        std::fs::create_dir(&child).map(|()| child)
    }

    fn enable_controller(&mut self) -> io::Result<()> {
        let control = self.directory.join("cgroup.subtree_control");
        if read(&control).is_some_and(|all| all.split(' ').any(|it| it == self.controller[1])) {
            return Ok(());
        }
        let leaf = self.leaf.insert(self.new_child()?);
        std::fs::write(leaf.join("cgroup.procs"), std::process::id().to_string())?;
        std::fs::write(control, format!("+{}", self.controller[1]))
    }

    fn refusal(&self, error: &io::Error) -> BenchError {
        refusal(self.controller, &format!("{}: {error}", shown(&self.directory)))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        if let Some(leaf) = &self.leaf {
            let write = |file, text: &str| std::fs::write(self.directory.join(file), text);
            let _ = write("cgroup.subtree_control", &format!("-{}", self.controller[1]));
            let _ = write("cgroup.procs", &std::process::id().to_string());
            let _ = std::fs::remove_dir(leaf);
        }
    }
}

/// A cgroup. Drop it after its processes have ended.
#[derive(Debug)]
pub struct Cgroup {
    gauge: Gauge,
    sweeper: Child,
}

impl Cgroup {
    /// Its directory in the cgroup file system.
    pub fn directory(&self) -> &Path {
        &self.gauge.directory
    }

    /// Reads what it uses.
    pub fn gauge(&self) -> &Gauge {
        &self.gauge
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Waiting closes the sweeper's pipe first.
        let _ = self.sweeper.wait();
    }
}

/// Reads a cgroup's counters, from any thread.
#[derive(Clone, Debug)]
pub struct Gauge {
    directory: PathBuf,
    version: Version,
}

/// The memory that is charged to a cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    /// Heaps and stacks, which the kernel cannot reclaim.
    pub anonymous_bytes: u64,
    /// The page cache.
    pub cache_bytes: u64,
    /// Both, and the kernel's own memory, such as page tables.
    pub total_bytes: u64,
}

impl Gauge {
    /// The present charge.
    pub fn charge(&self) -> Option<Charge> {
        let [anonymous, cache, total] = match self.version {
            Version::One => ["rss", "cache", "memory.usage_in_bytes"],
            Version::Two => ["anon", "file", "memory.current"],
        };
        let stat = read(self.directory.join("memory.stat"))?;
        Some(Charge {
            anonymous_bytes: counter(&stat, anonymous)?,
            cache_bytes: counter(&stat, cache)?,
            total_bytes: read(self.directory.join(total))?.parse().ok()?,
        })
    }

    /// How many of its processes the kernel has killed for lack of memory.
    pub fn kills(&self) -> Option<u64> {
        let file = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        counter(&read(self.directory.join(file))?, "oom_kill")
    }

    fn limit(&self, bytes: u64) -> io::Result<()> {
        let set = |file, value: u64| std::fs::write(self.directory.join(file), value.to_string());
        let (limit, swap) = match self.version {
            Version::One => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::Two => ("memory.max", "memory.swap.max"),
        };
        set(limit, bytes)?;
        // A kernel that does not account for swap lacks the file of version 2.
        let swap_bytes = Meminfo::current().ok().map(|memory| memory.swap_total);
        set(swap, 0).or_else(|error| if swap_bytes == Some(0) { Ok(()) } else { Err(error) })
    }
}

/// The directory of a process's cgroup with a controller, from its files `cgroup` and `mountinfo` in /proc.
fn locate(
    own: &[ProcessCGroup],
    mounts: &[Mount],
    [name, ..]: Controller,
) -> Option<(Version, PathBuf)> {
    let (version, cgroup) = match own.iter().find(|it| it.controllers.iter().any(|it| it == name)) {
        Some(cgroup) => (Version::One, cgroup),
        None => (Version::Two, own.iter().find(|it| it.controllers.is_empty())?),
    };
    mounts.iter().find_map(|mount| {
        let is_wanted = match version {
            Version::One => mount.kind == "cgroup" && mount.has_option(name),
            Version::Two => mount.kind == "cgroup2",
        };
        // A container may have mounted only its own part of the hierarchy.
        let below = Path::new(&cgroup.pathname).strip_prefix(&mount.root).ok()?;
        is_wanted.then(|| (version, mount.point.join(below)))
    })
}

/// The number in the line `name 123`.
fn counter(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn refusal([.., name]: Controller, cause: &str) -> BenchError {
    BenchError::Usage(format!(
        "cannot create a {name} cgroup ({cause}). With cgroup v2, give this program a cgroup of its \
         own: `systemd-run --user --scope -p Delegate=yes corestone-bench ...`, or as root without \
         --user. With cgroup v1, run it as root. A container needs a writable /sys/fs/cgroup."
    ))
}

/// Removal fails until the cgroup's processes have exited.
const SWEEPER: &str = r#"trap '' HUP INT TERM; read -r line; tries=0
until rmdir -- "$1" || [ $((tries += 1)) -ge 300 ]; do sleep 0.1; done"#;

#[cfg(test)]
mod tests {
    use procfs::{FromRead, ProcessCGroups};

    use super::*;

    #[test]
    fn the_memory_controller_is_found_in_either_version() {
        let mounts = "37 36 0:33 / /c/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /pod /c/memory rw shared:9 - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /c/unified rw - cgroup2 cgroup2 rw";
        let mounts = member::base::machine::mounts::parse(mounts);
        let find = |own: &str| {
            locate(&ProcessCGroups::from_read(own.as_bytes()).unwrap().0, &mounts, MEMORY)
        };
        let hybrid = "4:memory:/pod/a:b\n1:cpu:/\n0::/other";
        assert_eq!(find(hybrid), Some((Version::One, "/c/memory/a:b".into())));
        assert_eq!(find("0::/a.scope"), Some((Version::Two, "/c/unified/a.scope".into())));
        assert_eq!(find("4:memory:/elsewhere"), None);
    }

    #[test]
    fn version_2_has_its_own_files() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        std::fs::write(file("memory.stat"), "anon_thp 9\nanon 1\nfile_mapped 9\nfile 2\n").unwrap();
        std::fs::write(file("memory.current"), "4\n").unwrap();
        std::fs::write(file("memory.events"), "oom 7\noom_kill 5\noom_group_kill 0\n").unwrap();
        let gauge = Gauge { directory: directory.path().to_owned(), version: Version::Two };
        let charge = Charge { anonymous_bytes: 1, cache_bytes: 2, total_bytes: 4 };
        assert_eq!((gauge.charge(), gauge.kills()), (Some(charge), Some(5)));
        gauge.limit(4096).unwrap();
        let limits = ["memory.max", "memory.swap.max"].map(|name| read(file(name)).unwrap());
        assert_eq!(limits, ["4096", "0"]);
    }

    #[test]
    fn a_refusal_says_what_to_do() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        let cgroups = Cgroups { directory, version: Version::One, controller: MEMORY, leaf: None };
        let refusal = cgroups.create(1 << 30).unwrap_err().to_string();
        assert!(refusal.contains("missing") && refusal.contains("Delegate=yes"), "{refusal}");
    }
}
