//! Starts one of a member's event-loop threads, which are called cores.
//!
//! A cluster can hold several independent stores (keyspaces). The default one and each fixed one is
//! owned by one core, which opens its files. Core 0 also reads the WALs of the *hosts*, the cores that
//! run the groups of all other keyspaces. Each core then creates its deterministic state machine (the
//! shard) and runs it on the chosen I/O driver.
//!
//! Invariants:
//! - A Raft group stays on one core for the life of the process.
//! - A problem with a WAL, or with the page file of an owned keyspace, is found before the shard runs,
//!   and ends the process.
//!
//! Source: docs/design/runtime.md, docs/design/keyspaces.md.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use rustls::ClientConfig;
use serde_json::json;
use shard::config::Config;
use shard::cross_core::MemberWide;
use shard::effect::LogLevel;
use shard::input::CoreId;
use shard::resource_plan::ResourcePlan;
use shard::{HostOptions, RecoveredWal, Shard, pending_install};

use crate::base::error::{Fault, StartError, system};
use crate::base::log::Logger;
use crate::base::machine;
use crate::config::{IoDriver, WalFaults};
use crate::driver::affinity::CpuPlacement;
use crate::driver::audit::AuditLog;
use crate::driver::checkup::Mailbox;
use crate::driver::clock::Clock;
use crate::driver::mesh::Mesh;
use crate::driver::metered::{ShardProgram, metrics_renderer};
use crate::driver::net::listener::{Acceptor, ListenSocket};
use crate::driver::pages::page_file;
use crate::driver::pages::space_reserve::SpaceReserve;
use crate::driver::pages::try_mincore;
use crate::driver::threads::{self, CoreRole};
use crate::driver::uring::Rings;
use crate::driver::wal::files::{Access, WalDirectory};
use crate::driver::workers::token::TokenKeys;
use crate::driver::{CoreParts, portable};
use crate::files::data_directory::hosted::{self, HostedFiles};
use crate::start::host_wals::{HostWal, HostWalReader};
use crate::start::rendezvous::Rendezvous;

/// Why a core ended without being stopped.
pub enum CoreError {
    /// It could not start.
    Start(StartError),
    /// Its disk or another essential resource failed.
    Fault(Fault),
}

/// The settings and shared resources that every core starts with.
pub struct Plan {
    /// The configuration of core 0. Those of the other cores derive from it and from `keyspaces`.
    pub config: Config,
    /// The keyspaces in the order of their owning cores, starting with the default keyspace.
    pub keyspaces: Vec<KeyspacePlan>,
    /// Where the files of the hosted groups are.
    pub hosted_files: HostedFiles,
    /// The advertised client and binary URLs of the hosted keyspaces that have ports, by name.
    pub hosted_urls: BTreeMap<String, (Vec<String>, Vec<String>)>,
    /// Core 0 leaves the WAL of each host here.
    pub(crate) host_wals: OnceLock<Mutex<BTreeMap<CoreId, HostWal>>>,
    /// Set if this start changes the member's identity file.
    pub rendezvous: Option<Arc<Rendezvous>>,
    /// Records that every keyspace is forced. Returns false if it cannot, and then ends the process.
    pub record_force: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The clock of the process.
    pub clock: Clock,
    /// The queues between the cores.
    pub mesh: Arc<Mesh>,
    /// The memory that the keyspaces lend each other.
    pub budget: MemberWide,
    /// The space reserve on the data directory's file system.
    pub space_reserve: Arc<SpaceReserve>,
    /// The CPUs of the cores.
    pub placement: CpuPlacement,
    /// With `Auto`, each core uses io_uring unless the kernel refuses it.
    pub io_driver: IoDriver,
    /// Faults to inject into WAL writes, for tests.
    pub wal_faults: Option<WalFaults>,
    /// The TLS configuration for dialing peers with https URLs.
    pub peer_tls: Option<Arc<ClientConfig>>,
    /// The bcrypt cost factor for password hashes.
    pub password_cost: u32,
    /// The JWT keys, if tokens are signed.
    pub token_keys: Option<Arc<TokenKeys>>,
    /// The connection with the thread that makes the checkups.
    pub checkups: Mailbox,
    /// The log.
    pub logger: Logger,
    /// The audit log, if there is one.
    pub audit: Option<AuditLog>,
}

/// The files and URLs of one keyspace.
pub struct KeyspacePlan {
    /// The keyspace's name.
    pub name: String,
    /// The directory of its WAL.
    pub wal_path: PathBuf,
    /// Its page file.
    pub page_path: PathBuf,
    /// The URLs advertised for the etcd API.
    pub client_urls: Vec<String>,
    /// The URLs advertised for the binary protocol.
    pub binary_urls: Vec<String>,
}

/// Runs one core on the calling thread until it stops.
///
/// # Errors
/// The core could not start, or had a fatal fault.
pub fn run_core(
    plan: &Plan,
    core: CoreId,
    listeners: Option<Vec<ListenSocket>>,
) -> Result<(), CoreError> {
    let config = plan.config.clone().on_core(core);
    if core.0 == 0 {
        check_mincore(&plan.logger);
    }
    let own = plan.keyspaces.get(usize::from(core.0));
    let logger = match own {
        Some(keyspace) if config.follows_default() => plan.logger.for_keyspace(&keyspace.name),
        _ => plan.logger.clone(),
    };
    let (is_default, serve_logger) = (!config.follows_default(), logger.clone());
    let addresses: Vec<_> =
        listeners.iter().flatten().filter_map(ListenSocket::client_address).collect();
    let mut forced = plan.rendezvous.clone().filter(|_| config.raft.is_force_new_cluster);
    let record_force = Arc::clone(&plan.record_force);
    let mut parts = CoreParts {
        core,
        keyspace_cores: config.serving_cores(),
        clock: plan.clock,
        mesh: Arc::clone(&plan.mesh),
        acceptor: listeners.map(|listeners| Acceptor::new(listeners, config.serving_cores())),
        segments: None,
        pages: None,
        groups_directory: (!config.follows_default())
            .then(|| plan.keyspaces[0].page_path.with_file_name(hosted::DIRECTORY_NAME)),
        space_reserve: Some(Arc::clone(&plan.space_reserve)),
        wal_faults: plan.wal_faults.clone(),
        peer_tls: plan.peer_tls.clone(),
        password_cost: plan.password_cost,
        spare_input_bytes: ResourcePlan::of_cores(config.cores.into())
            .spare_input_bytes_per_core(config.storage.memory_budget_bytes),
        token_keys: plan.token_keys.clone(),
        render_metrics: metrics_renderer(
            config.member_id,
            config.server_version.clone(),
            plan.clock,
            plan.audit.clone(),
            plan.checkups.clone(),
        ),
        on_serve: Box::new(move || {
            if let Some(rendezvous) = forced.take() {
                rendezvous.wait_until_all_ready();
                // This core accepts no client meanwhile, so no member is added without the record.
                if is_default && !record_force() {
                    return;
                }
            }
            announce_ready(&serve_logger, is_default, &addresses);
        }),
        logger,
        audit: plan.audit.clone(),
    };
    let shard = match own {
        Some(keyspace) => {
            open_owner(plan, keyspace, config, &mut parts).map_err(CoreError::Start)?
        }
        None => {
            let (recovered, options) = take_host_wal(plan, &mut parts);
            Shard::host(config, recovered, options)
        }
    };
    // This pins the thread. The threads that read the WALs would have inherited that.
    let rings = prepare_threads(plan, &parts).map_err(CoreError::Start)?;
    if own.is_some() {
        change_identity(plan, is_default).map_err(CoreError::Start)?;
    }
    let checkups = (core.0 == 0).then(|| plan.checkups.clone());
    let program = ShardProgram { shard, clock: plan.clock, checkups };
    let ended = match rings {
        Some(rings) => rings.run(program, parts),
        None => portable::run(program, parts),
    };
    ended.map_err(CoreError::Fault)
}

/// A filter that kills for this call then does so at the first start, instead of under a later load.
fn check_mincore(logger: &Logger) {
    if let Err(error) = try_mincore() {
        logger.warn(
            "mincore is refused, so a read from the disk holds up all requests on its core; allow \
             the call in the seccomp filter",
            &[("error", json!(error.to_string()))],
        );
    }
}

/// Sets up the core's driver and its pin, and starts the threads that it cannot do without.
fn prepare_threads(plan: &Plan, parts: &CoreParts) -> Result<Option<Rings>, StartError> {
    let cpu = plan.placement.cpu_of(parts.core.0);
    let rings = maybe_make_rings(plan.io_driver, cpu, &parts.logger)?;
    plan.placement.settle(parts.core.0, &plan.logger);
    let role = CoreRole {
        is_owner: parts.pages.is_some(),
        is_host: parts.groups_directory.is_some(),
        has_rings: rings.is_some(),
        signs_tokens: parts.token_keys.is_some(),
    };
    let action = "start a core's threads (raise the limit on tasks, or lower --cores)";
    threads::reserve(role).map_err(system(action))?;
    Ok(rings)
}

/// Sets up io_uring for this core. Returns `None` if the core is to use the portable driver.
fn maybe_make_rings(
    requested: IoDriver,
    cpu: Option<usize>,
    logger: &Logger,
) -> Result<Option<Rings>, StartError> {
    if requested == IoDriver::Portable {
        return Ok(None);
    }
    match Rings::new(cpu) {
        Ok(rings) => Ok(Some(rings)),
        Err(error) if requested == IoDriver::Uring => Err(StartError::Driver(error.to_string())),
        Err(error) => {
            // The probe succeeded, but all cores and all processes of the user share these limits.
            let remedy = match error.raw_os_error() {
                Some(libc::EAGAIN) => "raise the limit on tasks, or use fewer cores",
                _ => "raise the memlock limit (ulimit -l), or use fewer cores",
            };
            let fields = [("refused", json!(error.to_string())), ("remedy", json!(remedy))];
            logger
                .warn("io_uring is unavailable for this core; using the portable driver", &fields);
            Ok(None)
        }
    }
}

/// Recovers the shard that owns a keyspace from its files.
fn open_owner(
    plan: &Plan,
    keyspace: &KeyspacePlan,
    config: Config,
    parts: &mut CoreParts,
) -> Result<Shard, StartError> {
    let KeyspacePlan { wal_path, page_path, client_urls, binary_urls, .. } = keyspace;
    let wal_reserve = plan.space_reserve.if_same_disk(wal_path);
    let wal = WalDirectory::open(wal_path, wal_reserve.as_ref())
        .map_err(system("open the WAL directory"))?;
    if wal.access() == Access::Buffered {
        parts.logger.warn(
            "the file system does not support direct I/O; writing the WAL through the page cache, \
                 which is safe but may be slower",
            &[("wal-dir", json!(wal_path.display().to_string()))],
        );
    }
    if page_file::has_staging_file(page_path)
        && let Ok(install) = pending_install(&wal, config.group)
    {
        let reserve = Some(Arc::clone(&plan.space_reserve));
        let is_finished = page_file::finish_install(page_path, install, reserve)
            .map_err(|fault| StartError::Shard(fault.to_string()))?;
        if is_finished {
            let message = "completed a snapshot install that an earlier run had started";
            parts.logger.log(LogLevel::Info, message, &[]);
        }
    }
    let reserve = Some(Arc::clone(&plan.space_reserve));
    let quota_bytes = config.storage.quota_bytes().unwrap_or(u64::MAX);
    let (map, worker, meta) =
        page_file::open(page_path, quota_bytes, reserve).map_err(system("open the page file"))?;
    parts.pages = Some(worker);
    let (client_urls, binary_urls) = (client_urls.clone(), binary_urls.clone());
    let config = Config { client_urls, binary_urls, ..config };
    let place = if config.follows_default() {
        format!("keyspace {}: ", keyspace.name)
    } else {
        String::new()
    };
    let refused =
        |error: shard::StartError| StartError::Shard(format!("{place}{}", error.with_remedy()));
    let recovered = if config.follows_default() {
        parts.segments = Some(wal.worker(wal_reserve));
        let options = HostOptions { member: Some(plan.budget.clone()), ..HostOptions::default() };
        (RecoveredWal::read(&config, &wal, Some(&meta)).map_err(refused)?, options)
    } else {
        let reader = HostWalReader {
            config: &config,
            files: &plan.hosted_files,
            space_reserve: &plan.space_reserve,
            default_wal: &wal,
            meta_pages: &meta,
            logger: &plan.logger,
        };
        let wals = config.hosting_cores().into_iter().zip(reader.open()?).collect();
        plan.host_wals.get_or_init(|| Mutex::new(wals));
        take_host_wal(plan, parts)
    };
    Shard::open_with(config, recovered, Box::new(map), &meta, plan.clock.now_us()).map_err(refused)
}

/// Waits until core 0 has read the WAL of this host. If it cannot, it ends the process.
fn take_host_wal(plan: &Plan, parts: &mut CoreParts) -> (RecoveredWal, HostOptions) {
    let wal = plan.host_wals.wait().lock().expect("a panic ends the process").remove(&parts.core);
    let HostWal { recovered, stored_groups, segments } = wal.expect("every host has a WAL");
    parts.segments = Some(segments);
    let (urls, member) = (plan.hosted_urls.clone(), Some(plan.budget.clone()));
    (recovered, HostOptions { urls, stored_groups, member })
}

/// Waits until every keyspace has opened its files and any identity change is durable.
fn change_identity(plan: &Plan, is_default: bool) -> Result<(), StartError> {
    let Some(rendezvous) = &plan.rendezvous else { return Ok(()) };
    rendezvous.wait_until_all_opened()?;
    if is_default && plan.config.raft.is_force_new_cluster {
        let fields = [("epoch", json!(plan.config.epoch))];
        plan.logger.warn("forcing a new cluster: removing all other members", &fields);
    }
    Ok(())
}

/// Logs that a keyspace is ready. For the default keyspace, also notifies systemd.
fn announce_ready(logger: &Logger, is_default: bool, addresses: &[String]) {
    let fields = [("addresses", json!(addresses))];
    if !is_default {
        return logger.log(LogLevel::Info, "ready to serve clients of the keyspace", &fields);
    }
    // Programs that start etcd wait for exactly this message.
    logger.log(LogLevel::Info, "ready to serve client requests", &fields);
    if let Err(error) = machine::notify_ready() {
        let fields = [("error", json!(error.to_string()))];
        logger.warn("cannot notify systemd of readiness; check NOTIFY_SOCKET", &fields);
    }
}
