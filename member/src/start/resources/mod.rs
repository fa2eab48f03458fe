//! Fills in a member's resource plan from its settings, its files and its machine, and refuses a start
//! that cannot fit. `monitor.rs` keeps the measurements current.
//!
//! Invariant: an existing member is refused only for a need that is certain. Any other gets a warning.
//!
//! Source: docs/reference/sizing.md and docs/design/runtime.md.

mod disk_level;
pub(crate) mod monitor;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use engine::wal::limits::SEGMENT_SIZE_BYTES;
use serde_json::json;
use shard::config::MemberOrigin;
use shard::resource_plan::{Resource, ResourcePlan, Shortage};

use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::base::machine::{self, Cpus};
use crate::config::{IoDriver, Settings};
use crate::driver::pages::space_reserve;
use crate::driver::threads;
use crate::driver::wal::reclaim::reclaim;
use crate::files::data_directory::DataDirectory;
use crate::files::data_directory::contents::{is_wal_name, names_in};

/// The plan of a member with `fixed` fixed keyspaces, as far as it follows from the settings.
pub fn plan_of(settings: &Settings, cores: u16, fixed: usize, io_driver: IoDriver) -> ResourcePlan {
    let threads = threads::needs(cores, threads::Uses::of(settings, fixed, io_driver));
    let Settings { listen_client, listen_binary, listen_peer, listen_metrics, .. } = settings;
    let named = settings.keyspaces.iter().flat_map(|it| [&it.listen_client, &it.listen_binary]);
    let lists = named.chain([listen_client, listen_binary, listen_peer, listen_metrics]);
    ResourcePlan {
        fixed: fixed as u64,
        listeners: lists.map(|list| list.len() as u64).sum(),
        has_rings: io_driver != IoDriver::Portable,
        threads_min: threads.necessary as u64,
        threads_max: (threads.necessary + threads.optional) as u64,
        memory_limit_bytes: settings.memory.limit_bytes,
        ..ResourcePlan::of_cores(cores.into())
    }
}

/// Makes and checks the plan of a start. On a full disk, it first frees what the WALs do not need.
pub(crate) fn plan_start(
    settings: &Settings,
    directory: &DataDirectory,
    (cpus, cores): (&Cpus, u16),
    logger: &Logger,
) -> Result<ResourcePlan, StartError> {
    let (files, identity) = (directory.hosted_files(), &directory.identity);
    let (MemberOrigin::Initial { members } | MemberOrigin::Joined { members }) =
        identity.origin(&settings.peer_urls);
    if let Some(problem) =
        settings.memory.problem_at_start(settings.cores, identity.keyspaces.len())
    {
        logger.warn(&problem.to_string(), &[]);
    }
    let plan = plan_within_task_limit(settings, cores, identity.keyspaces.len(), logger);
    let peers = members.iter().filter(|member| member.id != identity.member_id).count();
    let plan = plan.with_groups(files.stored_groups()?.len() as u64, &vec![plan.hosts(); peers]);
    let (base, wals) = (files.wal_base(), wal_directories(files.wal_base()));
    // With fewer cores, the groups' entries are copied before any WAL is removed.
    let needs_space = space_of(base).1 < plan.disk_bytes_min() + SEGMENT_SIZE_BYTES
        || plan.cores < wals.len() as u64;
    for wal in wals.iter().filter(|_| needs_space) {
        if let Err(error) = reclaim(wal) {
            let path = ("wal-dir", json!(wal.display().to_string()));
            let message =
                "cannot free the unused space of a WAL; if the start fails, free disk space";
            logger.warn(message, &[path, ("error", json!(error.to_string()))]);
        }
    }
    let (volume_bytes, free_bytes) = space_of(base);
    let device = |path: &Path| nearest(path).metadata().ok().map(|found| found.dev());
    let reserve_bytes = match device(base) == device(directory.path()) {
        true => {
            settings.space_reserve_bytes.unwrap_or(space_reserve::default_size_bytes(volume_bytes))
        }
        false => 0,
    };
    let plan = ResourcePlan {
        cpus: cpus.mask.len().min(cpus.quota.unwrap_or(usize::MAX)) as u64,
        files_limit: machine::file_limit(),
        reserve_bytes,
        volume_bytes,
        free_bytes,
        ..plan
    };
    for shortage in plan.start_shortages(wals.len() as u64) {
        if directory.is_new || is_certain(&plan, shortage) {
            return Err(StartError::Resources(shortage));
        }
        logger.warn(&format!("under load, this member {shortage}"), &[]);
    }
    log(&plan, logger);
    Ok(plan)
}

/// Does without io_uring if that is allowed, and if the threads fit only then.
fn plan_within_task_limit(
    settings: &Settings,
    cores: u16,
    fixed: usize,
    logger: &Logger,
) -> ResourcePlan {
    let tasks_limit = threads::task_limit(None).found.map_or(u64::MAX, |it| it.available() as u64);
    let [requested, portable] = [settings.io_driver, IoDriver::Portable]
        .map(|driver| ResourcePlan { tasks_limit, ..plan_of(settings, cores, fixed, driver) });
    match (settings.io_driver, requested.tasks_shortage(), portable.tasks_shortage()) {
        (IoDriver::Auto, Some(shortage), None) => {
            logger.warn(
                &format!("using the portable driver, because with io_uring this member {shortage}"),
                &[],
            );
            portable
        }
        _ => requested,
    }
}

/// Whether even an idle member cannot do with what there is. The plan has margins, and a member that has
/// filled its own volume must start.
fn is_certain(plan: &ResourcePlan, Shortage { resource, needed, available }: Shortage) -> bool {
    match resource {
        Resource::Disk => plan.volume_bytes < plan.wal_bytes_min() / 2,
        Resource::Memory => available < needed / 3,
        Resource::Tasks => true,
        // Groups can wait for descriptors, and a core can do without its rings.
        Resource::Files => plan.files_limit < 2 * plan.cores,
    }
}

fn log(plan: &ResourcePlan, logger: &Logger) {
    let fields = [
        ("wals", json!(plan.wals())),
        ("wal-budget-bytes", json!(plan.wal_budget_bytes())),
        ("idle-memory-bytes", json!(plan.memory_bytes_idle())),
        ("busy-memory-bytes", json!(plan.memory_bytes_busy())),
        ("files", json!(plan.files())),
        ("clients-max", json!(plan.clients_max())),
        ("threads-min", json!(plan.threads_min)),
        ("threads-max", json!(plan.threads_max)),
    ];
    logger.info("resource plan", &fields);
}

fn wal_directories(base: &Path) -> Vec<PathBuf> {
    let names = names_in(base).unwrap_or_default().into_iter().filter(|name| is_wal_name(name));
    names.map(|name| base.join(name)).filter(|path| path.is_dir()).collect()
}

/// The size and the free space of the volume that holds `path`, or `u64::MAX` if they are unknown.
fn space_of(path: &Path) -> (u64, u64) {
    match rustix::fs::statvfs(nearest(path)) {
        Ok(disk) if 0 < disk.f_blocks => (
            disk.f_blocks.saturating_mul(disk.f_frsize),
            disk.f_bavail.saturating_mul(disk.f_frsize),
        ),
        _ => (u64::MAX, u64::MAX),
    }
}

/// A directory, or its nearest parent if it does not exist yet.
fn nearest(path: &Path) -> &Path {
    path.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."))
}
