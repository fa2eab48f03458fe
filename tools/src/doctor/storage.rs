//! Gathers what is known about a member's data directory and WAL directory, and applies the checks
//! of directories, file systems, disks and syncs to them.
//!
//! Invariant: a file system or disk that both directories share is judged once.

use std::path::{Path, PathBuf};

use member::base::machine::mounts::Mount;
use member::config::Settings;
use member::files::data_directory::IDENTITY_NAME;
use member::files::data_directory::lone_marks::LoneMark;
use shard::limits::QUOTA_DEFAULT_BYTES;
use shard::resource_plan::ResourcePlan;

use super::directory::{Directory, Needs};
use super::disk::{self, Disk, Stack};
use super::file_system;
use super::finding::{Check, Finding};
use super::host::Host;
use super::keyspaces::Keyspaces;
use super::probe::{self, Job, ProbeError};
use super::sync::{Medium, Syncs};

/// The storage of a member.
#[derive(Debug)]
pub(super) struct Storage {
    data: Location,
    /// Set if `--wal-dir` is.
    wal: Option<Location>,
    syncs: Syncs,
}

/// One directory, and what is below it.
#[derive(Debug)]
struct Location {
    path: PathBuf,
    directory: Result<Directory, ProbeError>,
    mount: Option<Mount>,
    stack: Stack,
}

impl Location {
    fn read(host: &Host, path: &Path, is_data: bool) -> Location {
        let directory = probe::run::<Directory>(&Job::ReadDirectory { path: path.into(), is_data });
        let (mut mount, mut stack) = (None, Stack::default());
        if let Ok(Directory { existing, device, .. }) = &directory {
            mount = file_system::mount_of(&host.mounts(), existing, device);
            stack = Stack::read(host, device, mount.as_ref());
        }
        Location { path: path.to_path_buf(), directory, mount, stack }
    }

    /// The directory in which a test file may be created, or why there is none.
    fn for_tests(&self) -> Result<&Path, &'static str> {
        let directory = self.directory.as_ref().map_err(|_| "the directory cannot be examined")?;
        directory.obstacle().map_or(Ok(&directory.existing), Err)
    }

    fn device(&self) -> Option<&str> {
        self.directory.as_ref().ok().map(|directory| directory.device.as_str())
    }

    fn judge_directory(&self) -> Finding {
        match &self.directory {
            Ok(directory) => directory.judge(&self.path),
            Err(error @ ProbeError::TimedOut) => Check::Directory.failure(
                format!("reading the directory failed: {error}"),
                "A member would hang too.",
                "Look for disk errors in dmesg, or for a file server that does not respond.",
            ),
            Err(error) => Check::Directory.unknown(format!("it was not examined: {error}")),
        }
    }

    fn judge_file_system(&self, needs: Needs) -> Vec<Finding> {
        let mut findings = file_system::judge_options(self.mount.as_ref());
        findings.push(file_system::judge_type(self.mount.as_ref()));
        findings.push(match &self.directory {
            Ok(directory) => directory.judge_space(needs),
            Err(_) => Check::FreeSpace.unknown("the directory cannot be examined"),
        });
        if self.stack.disks.is_empty() {
            findings.extend(disk::judge_hidden());
        }
        findings
    }

    fn medium(&self) -> Medium {
        let mount = self.mount.as_ref();
        Medium {
            is_in_memory: mount.is_some_and(file_system::is_in_memory),
            // A cache in front of a platter may well be durable.
            has_platter: matches!(&self.stack.disks[..], [disk] if disk.syncs_to_platter()),
            may_skip_unnamed: mount.is_some_and(|it| ["btrfs", "zfs"].contains(&it.kind.as_str())),
        }
    }
}

impl Storage {
    /// Examines the directories, and times syncs in the WAL's if `wants` has a check for that.
    pub(super) fn examine(
        host: &Host,
        settings: &Settings,
        wants: &impl Fn(Check) -> bool,
    ) -> Storage {
        let mut data = Location::read(host, &settings.data_directory, true);
        if settings.imports_etcd_data {
            data.directory.iter_mut().for_each(Directory::allow_import);
        }
        let wal = settings.wal_directory.as_ref().filter(|wal| **wal != data.path);
        let wal = wal.map(|path| Location::read(host, path, false));
        let syncs = match wal.as_ref().unwrap_or(&data).for_tests() {
            _ if !wants(Check::SyncLatency) => Syncs::Untested("sync-latency is skipped".into()),
            Ok(directory) => Syncs::test(directory),
            Err(reason) => Syncs::Untested(reason.to_owned()),
        };
        Storage { data, wal, syncs }
    }

    fn locations(&self) -> impl Iterator<Item = &Location> {
        [&self.data].into_iter().chain(&self.wal)
    }

    fn wal(&self) -> &Location {
        self.wal.as_ref().unwrap_or(&self.data)
    }

    /// The WAL's directory or its nearest parent, if syncs have been seen to work there.
    pub(super) fn writable_wal(&self) -> Option<&Path> {
        self.median_sync_us().and(self.wal().for_tests().ok())
    }

    pub(super) fn median_sync_us(&self) -> Option<u64> {
        match self.syncs {
            Syncs::Measured { latency, .. } => Some(latency.p50_us),
            Syncs::Failed(_) | Syncs::Untested(_) => None,
        }
    }

    /// The disks below both directories, each once.
    pub(super) fn disks(&self) -> Vec<&Disk> {
        let mut disks: Vec<_> = self.locations().flat_map(|it| &it.stack.disks).collect();
        disks.sort_by_key(|disk| &disk.name);
        disks.dedup_by(|one, other| one.name == other.name);
        disks
    }

    /// The numbers of the block devices at all levels.
    pub(super) fn device_numbers(&self) -> Vec<String> {
        self.locations().flat_map(|location| location.stack.numbers.clone()).collect()
    }

    /// Whether the member has this mark of a lone member, or would be created as one.
    fn will_have(&self, mark: LoneMark, settings: &Settings) -> bool {
        match self.data.path.join(IDENTITY_NAME).exists() {
            true => mark.is_in(&self.data.path),
            false => settings.founds_alone(),
        }
    }

    pub(super) fn judge(
        &self,
        settings: &Settings,
        held: &Keyspaces,
        plan: ResourcePlan,
    ) -> Vec<Finding> {
        let quota_bytes = match settings.quota_backend_bytes {
            0 => QUOTA_DEFAULT_BYTES,
            // Without a quota, no amount of space is known to be enough.
            bytes => u64::try_from(bytes).unwrap_or(0),
        };
        let created_bytes = held.quota_bytes(quota_bytes);
        let needs = Needs {
            plan: Some(plan),
            quota_bytes: Some(
                quota_bytes.saturating_mul(1 + plan.fixed).saturating_add(created_bytes),
            ),
            reserve_bytes: settings.space_reserve_bytes,
            has_small_reserve: self.will_have(LoneMark::SmallReserve, settings),
        };
        let mut findings = Vec::new();
        let mut add = |location: &Location, more: Vec<Finding>| {
            findings.extend(more.into_iter().map(|it| it.about(location.path.display())));
        };
        self.locations().for_each(|location| add(location, vec![location.judge_directory()]));
        match self.wal.as_ref().filter(|wal| wal.device() != self.data.device()) {
            Some(wal) => {
                add(&self.data, self.data.judge_file_system(Needs { plan: None, ..needs }));
                add(wal, wal.judge_file_system(Needs { quota_bytes: None, ..needs }));
            }
            None => add(&self.data, self.data.judge_file_system(needs)),
        }
        let latency = match settings.wants_no_syncs && self.will_have(LoneMark::NoSyncs, settings) {
            true => Check::SyncLatency.warning(
                "--unsafe-no-fsync is on, so commits wait for no sync",
                "A power cut can lose writes, or make the data directory unusable.",
                "Remove the flag, unless this member is for tests.",
            ),
            false => self.syncs.judge_latency(self.wal().medium(), settings.election_timeout_ms),
        };
        add(self.wal(), vec![self.syncs.judge_direct_io(), latency]);
        findings.extend(self.disks().into_iter().flat_map(Disk::judge));
        findings
    }
}
