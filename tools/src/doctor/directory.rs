//! Examines a member's data or WAL directory: whether the member can use it, how much space it has,
//! and which member it holds. The functions that read run in a child process, because a disk may
//! hang.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use engine::wal::limits::{SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES};
use member::base::error::DirectoryError;
use member::base::safe_text::shell_word;
use member::driver::pages::space_reserve::{self, SMALL_SIZE_BYTES};
use member::files::data_directory::contents::{self, RESERVE_NAME};
use member::files::data_directory::hosted::{self, HostedFiles};
use member::files::data_directory::{DEFAULT_KEYSPACE, IDENTITY_NAME, LOCK_NAME, read_identity};
use member::files::identity::{KnownMember, StoredOrigin};
use member::files::reading::members::recorded_members;
use member::files::reading::paths::KeyspacePaths;
use member::files::wal_base;
use rustix::fs::{Access, AtFlags, CWD, accessat, major, minor, statvfs};
use serde::{Deserialize, Serialize};
use shard::resource_plan::ResourcePlan;

use super::finding::{Check, Finding};
use super::host::{entries, name_of, text_of};
use super::probe::ProbeError;
use super::units::size;

/// The member in a data directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredMember {
    /// The number of keyspaces besides the default one.
    pub other_keyspaces: usize,
    /// The other members.
    pub peers: Vec<KnownMember>,
    /// The store could not be read, so `peers` are those of the member's first start.
    pub are_peers_initial: bool,
}

/// Reads the member in `data`, if there is one and it is readable.
pub(super) fn read_member(data: &Path, wal: Option<&Path>) -> Option<StoredMember> {
    let identity = read_identity(&data.join(IDENTITY_NAME)).ok()??;
    let paths = KeyspacePaths::open(data, wal, DEFAULT_KEYSPACE).ok();
    let recorded = paths.as_ref().and_then(recorded_members);
    let are_peers_initial = recorded.is_none();
    let initial = identity.birth.map(|(StoredOrigin::Founder(it) | StoredOrigin::Joiner(it))| it);
    let mut peers = recorded.or(initial).unwrap_or_default();
    peers.retain(|member| member.id != identity.member_id);
    let other_keyspaces = identity.keyspaces.len();
    Some(StoredMember { other_keyspaces, peers, are_peers_initial })
}

/// The process that the lock file names, if it has that file open. Testing the lock itself could
/// make a member's start fail.
pub(super) fn lock_holder(data: &Path) -> Option<u32> {
    let lock = data.join(LOCK_NAME);
    let pid: u32 = text_of(&lock)?.parse().ok()?;
    let lock = lock.canonicalize().ok()?;
    let files = entries(Path::new(&format!("/proc/{pid}/fd")));
    files.iter().any(|file| file.read_link().is_ok_and(|target| target == lock)).then_some(pid)
}

/// Why a member would refuse this combination of a data directory, a WAL directory and etcd's
/// default data directory.
pub(super) fn conflict(data: &Path, wal: Option<&Path>, etcd: Option<&Path>) -> Option<String> {
    if let Err(error) = member::files::data_directory::new_path::check(data, wal) {
        return Some(error.to_string());
    }
    let wal = wal.unwrap_or(data);
    let identity = read_identity(&data.join(IDENTITY_NAME)).ok().flatten();
    let fixed = identity.iter().flat_map(|identity| &identity.keyspaces).map(String::as_str);
    let checked = etcd.map_or(Ok(()), |etcd| contents::check_etcd_default(etcd, data));
    let checked = checked.and_then(|()| match data.join(IDENTITY_NAME).try_exists() {
        Ok(true) => wal_base::check_logs(wal, data, [DEFAULT_KEYSPACE].into_iter().chain(fixed))
            .and_then(|()| HostedFiles::new(data, wal).hosts_with_wals().map(drop)),
        Ok(false) => wal_base::check_unused(wal, data),
        // The data directory's own finding reports this.
        Err(_) => Ok(()),
    });
    checked.err().map(|error| error.to_string())
}

pub(super) fn judge_conflict(data: &Path, conflict: &str) -> Finding {
    let (why, change) = ("A member does not start with these directories.", "Correct that.");
    Check::Directory.failure(conflict, why, change).about(data.display())
}

pub(super) fn judge_unread_member(data: &Path, error: &ProbeError) -> Finding {
    let found = format!("the member's files were not read, so its peers are not known: {error}");
    Check::Directory.unknown(found).about(data.display())
}

/// A directory that a member would use.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Directory {
    /// The directory or, if it is missing, its nearest parent, without symbolic links.
    pub existing: PathBuf,
    /// The device number of its file system, as `MAJOR:MINOR`.
    pub device: String,
    is_missing: bool,
    /// Why this user cannot create files in `existing`.
    write_error: Option<String>,
    /// Why a member would refuse the directory.
    refusal: Option<String>,
    has_member: bool,
    /// The refusal is for etcd's data, which `--import-etcd-data` would convert.
    is_importable: bool,
    space: Option<Space>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Space {
    total_bytes: u64,
    free_bytes: u64,
    /// `None` if the file system has no fixed number of inodes.
    free_inodes: Option<u64>,
    /// What the member's space reserve, page files and WALs already take.
    reserve_bytes: u64,
    store_bytes: u64,
    wal_bytes: u64,
}

/// What a member keeps in a directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    /// The member's plan; `None` if the directory holds no WALs.
    pub plan: Option<ResourcePlan>,
    /// The size to which the stores may grow; `None` if the directory holds only WALs.
    pub quota_bytes: Option<u64>,
    /// The value of `--space-reserve-bytes`.
    pub reserve_bytes: Option<u64>,
    /// Without that flag, the reserve is a lone member's, which grows only if there is space.
    pub has_small_reserve: bool,
}

impl Directory {
    pub(super) fn read(path: &Path, is_data: bool) -> Directory {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
        let nearest = absolute.ancestors().find(|it| it.exists()).unwrap_or(Path::new("/"));
        // A path behind a closed directory may well exist.
        let is_missing = nearest != absolute && !is_hidden(&absolute);
        let existing = nearest.canonicalize().unwrap_or_else(|_| nearest.to_path_buf());
        let device = existing.metadata().map_or(0, |metadata| metadata.dev());
        let access = accessat(CWD, &existing, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
        let is_directory = existing.is_dir();
        let identity = (is_data && !is_missing && is_directory && access.is_ok())
            .then(|| contents::check(path).and_then(|()| read_identity(&path.join(IDENTITY_NAME))));
        Directory {
            device: format!("{}:{}", major(device), minor(device)),
            is_missing,
            write_error: access.err().map(|error| error.to_string()),
            has_member: matches!(identity, Some(Ok(Some(_)))),
            is_importable: matches!(identity, Some(Err(DirectoryError::Etcd { .. })))
                && path.join(contents::ETCD_DATABASE).exists(),
            refusal: match identity {
                _ if !is_directory => Some(format!("{} is not a directory", existing.display())),
                Some(Err(error)) => Some(error.to_string()),
                _ => None,
            },
            space: Space::read(&existing, path),
            existing,
        }
    }

    /// Withdraws the refusal of etcd's data.
    pub(super) fn allow_import(&mut self) {
        self.refusal.take_if(|_| self.is_importable);
    }

    /// Why no test file may be written, if none may. On a nearly full disk, one could take the
    /// space that a running member needs.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        if self.write_error.is_some() {
            return Some("the directory is not writable");
        }
        let is_full = self.space.is_some_and(|space| space.free_bytes < SEGMENT_SIZE_BYTES);
        is_full.then_some("the disk is nearly full")
    }

    pub(super) fn judge(&self, path: &Path) -> Finding {
        let existing = self.existing.display();
        let why = "A member does not start with this directory.";
        if let Some(refusal) = &self.refusal {
            let change = "Correct that, or choose another directory.";
            return Check::Directory.failure(refusal, why, change);
        }
        let Some(error) = &self.write_error else {
            return Check::Directory.pass(match (self.is_missing, self.has_member) {
                (true, _) => format!("missing; a member can create it in {existing}"),
                (false, true) => "writable, and holds a member".to_owned(),
                (false, false) => "writable".to_owned(),
            });
        };
        let found = format!("this user cannot write to {existing}: {error}");
        let change = "Run this command as the member's user. If this is that user, give it the \
                      directory, on a writable file system.";
        let finding = Check::Directory.failure(found, why, change);
        if !self.is_missing {
            // The directory may well belong to a member that runs as another user.
            return finding;
        }
        let path = shell_word(&std::path::absolute(path).unwrap_or_default().to_string_lossy());
        finding.command(format!("sudo install -d -m 700 -o \"$(id -un)\" {path}"))
    }

    pub(super) fn judge_space(&self, needs: Needs) -> Finding {
        let Some(space) = self.space else {
            return Check::FreeSpace.unknown("the file system does not report its size");
        };
        let default = space_reserve::default_size_bytes(space.total_bytes);
        let reserve_bytes = needs.quota_bytes.map_or(0, |_| needs.reserve_bytes.unwrap_or(default));
        let plan = needs.plan.map(|plan| ResourcePlan {
            volume_bytes: space.total_bytes,
            reserve_bytes,
            ..plan
        });
        // What a member has yet to take, if its WALs take `wal_bytes` and need one more segment each.
        let missing_bytes = |plan: Option<ResourcePlan>, wal_bytes: fn(&ResourcePlan) -> u64| {
            let of_wals = plan.map_or(0, |plan| {
                let more_bytes = wal_bytes(&plan).saturating_sub(space.wal_bytes);
                more_bytes.max(plan.wals() * SEGMENT_FIRST_SIZE_BYTES) + plan.headroom_bytes()
            });
            of_wals + reserve_bytes.saturating_sub(space.reserve_bytes)
        };
        let optional_bytes = match needs.has_small_reserve && needs.reserve_bytes.is_none() {
            true => reserve_bytes.saturating_sub(SMALL_SIZE_BYTES.max(space.reserve_bytes)),
            false => 0,
        };
        let least_bytes = missing_bytes(plan, ResourcePlan::wal_bytes_min) - optional_bytes;
        let sharded = plan.map(|plan| ResourcePlan { groups: plan.cores, ..plan });
        let sharded_bytes = missing_bytes(sharded, ResourcePlan::wal_bytes_min) - optional_bytes;
        let growth_bytes = needs.quota_bytes.unwrap_or(0).saturating_sub(space.store_bytes);
        let enough_bytes = growth_bytes
            .saturating_add(missing_bytes(plan, ResourcePlan::wal_bytes_usual))
            .max(sharded_bytes);
        let found = format!("{} free of {}", size(space.free_bytes), size(space.total_bytes));
        let provide =
            format!("Provide {} more", size(enough_bytes.saturating_sub(space.free_bytes)));
        let finding = match space.free_inodes {
            Some(inodes) if inodes < INODES_MIN => Check::FreeSpace.failure(
                format!("{found}, but only {inodes} inodes"),
                "A member exits if it cannot create a WAL segment.",
                "Delete files, or use another file system.",
            ),
            _ if space.free_bytes < least_bytes => Check::FreeSpace.failure(
                found,
                format!(
                    "A member needs {} for its next WAL segments and its space reserve \
                     (--space-reserve-bytes). On a full disk it refuses writes, and waits for space \
                     once its reserve is used up.",
                    size(least_bytes)
                ),
                format!("{provide}: delete files, or use a larger disk."),
            ),
            _ if space.free_bytes < sharded_bytes => {
                let why = format!(
                    "A keyspace with a shard on each core needs {}, and would be refused.",
                    size(sharded_bytes)
                );
                Check::FreeSpace.warning(found, why, format!("{provide}, or lower --cores."))
            }
            _ if space.free_bytes < enough_bytes && needs.quota_bytes.is_some() => {
                let why = "The disk can fill up before the store reaches its quota.";
                let change = format!("{provide}, or lower --quota-backend-bytes.");
                Check::FreeSpace.warning(found, why, change)
            }
            _ if space.free_bytes < enough_bytes => {
                let why = "A separate WAL disk has no reserve, so a member exits when it fills up.";
                Check::FreeSpace.warning(found, why, format!("{provide}."))
            }
            _ => Check::FreeSpace.pass(found),
        };
        finding
            .value("free_bytes", space.free_bytes)
            .value("wanted_bytes", enough_bytes)
            .value("wal_budget_bytes", plan.map(|plan| plan.wal_budget_bytes()))
    }
}

fn is_hidden(path: &Path) -> bool {
    path.try_exists().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

impl Space {
    fn read(existing: &Path, path: &Path) -> Option<Space> {
        let disk = statvfs(existing).ok().filter(|disk| 0 < disk.f_blocks)?;
        let length = |file: &Path| file.metadata().map_or(0, |metadata| metadata.len());
        let mut page_files = [entries(path), entries(&path.join(hosted::DIRECTORY_NAME))].concat();
        page_files.retain(|file| file.extension().is_some_and(|it| it == "pages"));
        let wals = entries(path).into_iter().filter(|it| contents::is_wal_name(&name_of(it)));
        Some(Space {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            free_inodes: (0 < disk.f_files).then_some(disk.f_favail),
            reserve_bytes: length(&path.join(RESERVE_NAME)),
            store_bytes: page_files.iter().map(|file| length(file)).sum(),
            wal_bytes: wals.flat_map(|wal| entries(&wal)).map(|file| length(&file)).sum(),
        })
    }
}

const INODES_MIN: u64 = 64;

#[cfg(test)]
mod tests {
    use super::super::finding::Status::*;
    use super::*;

    #[test]
    fn a_directory_is_judged_as_a_member_would_without_being_created() {
        let base = tempfile::tempdir().unwrap();
        let judge = |name: &str| {
            let path = base.path().join(name);
            Directory::read(&path, true).judge(&path)
        };
        judge("a/b").assert(Pass, "missing");
        assert!(entries(base.path()).is_empty());
        std::fs::create_dir_all(base.path().join("old/member")).unwrap();
        judge("old").assert(Failure, "belongs to etcd");
        let old = base.path().join("old");
        std::fs::create_dir(old.join("member/snap")).unwrap();
        std::fs::write(old.join(contents::ETCD_DATABASE), "").unwrap();
        let mut importing = Directory::read(&old, true);
        importing.allow_import();
        importing.judge(&old).assert(Pass, "writable");
        std::fs::write(base.path().join("file"), "").unwrap();
        judge("file/data").assert(Failure, "is not a directory");
        std::fs::write(base.path().join(IDENTITY_NAME), "{}").unwrap();
        judge("").assert(Failure, "no format version");
        let write_error = Some("Permission denied".to_owned());
        let closed = Directory { is_missing: true, write_error, ..Directory::default() };
        closed.judge(Path::new("/my data")).assert(Failure, "\"$(id -un)\" '/my data'");
    }

    #[test]
    fn another_members_wal_is_a_conflict() {
        let base = tempfile::tempdir().unwrap();
        let (data, wal) = (base.path().join("data"), base.path().join("wal"));
        assert_eq!(conflict(&data, Some(&wal), None), None);
        std::fs::create_dir_all(wal.join("wal-0")).unwrap();
        assert!(conflict(&data, Some(&wal), None).unwrap().contains(wal.to_str().unwrap()));
    }

    #[test]
    fn free_space_must_cover_the_wal_the_reserve_and_the_quota() {
        let plan = Some(ResourcePlan::of_cores(1));
        let data = Needs {
            plan,
            quota_bytes: Some(2 << 30),
            reserve_bytes: None,
            has_small_reserve: false,
        };
        let wal = Needs { quota_bytes: None, ..data };
        let free =
            |mib: u64| Space { total_bytes: 1 << 40, free_bytes: mib << 20, ..Space::default() };
        let judge = |space, needs| {
            Directory { space: Some(space), ..Directory::default() }.judge_space(needs)
        };
        judge(free(4096), data).assert(Pass, "4 GiB free of 1 TiB");
        judge(free(1024), data).assert(Warning, "--quota-backend-bytes");
        judge(free(330), data).assert(Failure, "336 MiB");
        let wide = Needs { plan: Some(ResourcePlan::of_cores(64)), ..data };
        judge(free(1024), wide).assert(Warning, "lower --cores");
        judge(free(300), Needs { has_small_reserve: true, ..data }).assert(Warning, "quota");
        judge(free(400), Needs { reserve_bytes: Some(0), ..data }).assert(Warning, "quota");
        let grown = Space { reserve_bytes: 320 << 20, store_bytes: 2 << 30, ..free(600) };
        judge(grown, data).assert(Pass, "600 MiB");
        judge(free(1024), wal).assert(Pass, "1 GiB");
        judge(free(400), wal).assert(Warning, "Provide 112 MiB");
        judge(Space { wal_bytes: 512 << 20, ..free(400) }, wal).assert(Pass, "400 MiB");
        judge(Space { free_inodes: Some(3), ..free(4096) }, data).assert(Failure, "3 inodes");
        Directory::default().judge_space(data).assert(Unknown, "does not report");
    }
}
