//! Runs one member from startup to exit: opens the data directory, binds the listeners, starts the
//! event-loop threads, and waits for a signal or a fatal error.
//!
//! Invariants:
//! - Until the startup checks have passed, the member changes nothing on disk, except to create and
//!   lock a new data directory, to import etcd's data, or to free unused WAL space on a full disk. Only a
//!   new member listens meanwhile, on its client ports.
//! - A new member writes its identity file (the member and cluster IDs) only after all ports are
//!   bound.
//! - An existing identity file is changed only after the member has opened the files of all its
//!   key-value stores.
//! - The first fatal error on any event loop ends the process.
//! - After a signal, the process ends within five seconds. It exits as if killed by that signal, or
//!   with status 0 if it is process 1 of a container.
//!
//! Source: docs/design/runtime.md.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use serde_json::json;
use shard::config::MemberOrigin;
use shard::cross_core::MemberWide;
use shard::input::CoreId;
use shard::start_wait::StartWait;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::base::ETCD_VERSION;
use crate::base::error::{Fault, StartError, system};
use crate::base::log::Logger;
use crate::base::machine::{self, Cpus};
use crate::config::follow::Follow;
use crate::config::{IoDriver, Settings, member_id};
use crate::driver::affinity::{Choice, CpuPlacement};
use crate::driver::audit::AuditLog;
use crate::driver::clock::{Clock, unix_us};
use crate::driver::mesh::Mesh;
use crate::driver::net::listener::ListenSocket;
use crate::driver::net::slots::ClientSlots;
use crate::driver::pages::space_reserve::{SpaceReserve, retry_if_full};
use crate::driver::waker::Waker;
use crate::driver::workers::token::TokenKeys;
use crate::driver::{threads, uring};
use crate::files::data_directory::force_mark::ForceMark;
use crate::files::data_directory::{
    DEFAULT_KEYSPACE, DataDirectory, IDENTITY_NAME, contents, failed, new_path,
};
use crate::files::identity::StoredOrigin;
use crate::files::presence;
use crate::start::cores::{CoreError, KeyspacePlan, Plan, run_core};
use crate::start::listeners::{
    EarlyPorts, bind_hosted, bind_keyspaces, bind_remaining, hosted_urls, listen_options,
};
use crate::start::lone_member::Economies;
use crate::start::rendezvous::Rendezvous;
use crate::start::resources::monitor::Allocator;
use crate::start::shard_config::shard_config;
use crate::start::{address_choice, bootstrap, force, keyspace_flags, resources};
use crate::tls::TlsFiles;
use crate::{checkup, etcd_import, standby};

/// How a member ended.
#[derive(Debug)]
pub enum Ended {
    /// It received this signal, and either stopped cleanly or ran out of time.
    Signal(i32),
    /// It was removed from its cluster.
    Removed,
    /// A core had a fatal fault.
    Fault(Fault),
    /// It could not start.
    Start(StartError),
}

/// An event for the main thread.
enum ProcessEvent {
    CoreEnded(Result<(), CoreError>),
    Signal(i32),
}

/// Runs a member until it ends.
pub fn run(settings: &Settings, logger: &Logger, allocator: Allocator) -> Ended {
    match Member::start(settings, logger, allocator) {
        Ok(member) => {
            let ended = member.wait();
            member.audit.iter().for_each(AuditLog::flush);
            // Cores may still be writing, so keep the directory locked until the process exits.
            std::mem::forget(member);
            ended
        }
        Err(error) => Ended::Start(error),
    }
}

struct Member {
    mesh: Arc<Mesh>,
    events: Receiver<ProcessEvent>,
    cores: u16,
    logger: Logger,
    audit: Option<AuditLog>,
    /// Held until the process has ended.
    directory: DataDirectory,
}

impl Member {
    fn start(
        settings: &Settings,
        logger: &Logger,
        allocator: Allocator,
    ) -> Result<Member, StartError> {
        let is_starting = exit_on_signals_as_process_one()?;
        for warning in &settings.warnings {
            logger.warn(warning, &[]);
        }
        logger.info("settings in effect", &crate::config::report(settings));
        new_path::check(&settings.data_directory, settings.wal_directory.as_deref())?;
        address_choice::check_stored(settings)?;
        let audit = settings.audit_log.as_deref().map(|path| AuditLog::start(path, logger.clone()));
        let audit = audit.transpose().map_err(system("open the file of --audit-log"))?;
        machine::warn_of_unread_limits(logger);
        let files = machine::raise_file_limit();
        let cpus = Cpus::of_this_process().map_err(system("read the affinity mask"))?;
        // Check the TLS files first, so that a member is never bootstrapped with unusable ones.
        for files in [&settings.tls, &settings.peer_tls].into_iter().flatten() {
            files.check()?;
            files.reload_log.attach(logger);
        }
        // Only peers are dialed, so only their settings need CAs for dialing, possibly the
        // system's.
        if let Some(files) = settings.peer_tls.as_ref().filter(|files| files.self_signed.is_none())
        {
            files.load_for_dialing()?;
        }
        let token_keys = settings.token_files.as_ref().map(TokenKeys::load).transpose()?;
        let token_keys = token_keys.map(Arc::new);
        let source = settings.follow.as_ref().map(Follow::load).transpose()?;
        let mut early = EarlyPorts::default();
        let mut directory =
            open_directory(settings, cpus.cores(settings.cores), &mut early, logger)?;
        let knows_keyspaces = keyspace_flags::apply(settings, &mut directory, logger)?;
        let cores = cpus.cores_with_keyspaces(settings.cores, directory.identity.keyspaces.len());
        let resources = resources::plan_start(settings, &directory, (&cpus, cores), logger)?;
        for files in [&settings.tls, &settings.peer_tls].into_iter().flatten() {
            files.generate_if_missing()?;
        }
        let client_options = listen_options(settings, settings.tls.as_ref())?;
        let peer_options = listen_options(settings, settings.peer_tls.as_ref())?;
        let origin = directory.identity.origin(&settings.peer_urls);
        let listeners =
            bind_remaining(settings, early, [&client_options, &peer_options], &origin, logger)?;
        let mut listeners_by_core = vec![listeners];
        listeners_by_core[0].extend(bind_hosted(settings, &directory.identity, &client_options)?);
        listeners_by_core.extend(bind_keyspaces(settings, &directory.identity, &client_options)?);
        force::update_mark(settings, &directory)?;
        directory.commit_new_identity()?;
        let keyspaces = keyspace_plans(settings, &directory, logger)?;
        if knows_keyspaces {
            directory.mark_fixed_keyspaces_known();
        }
        // Open the reserve before writing anything else, because the disk may be full.
        let budget = MemberWide::new(resources);
        presence::begin(directory.path().join(IDENTITY_NAME), budget.clone(), logger.clone());
        let economies = Economies::begin(settings, &directory, &budget, logger)?;
        let space_reserve = Arc::clone(&economies.reserve);
        let wal_path = &keyspaces[0].wal_path;
        let requested = if resources.has_rings { settings.io_driver } else { IoDriver::Portable };
        let io_driver = choose_driver(requested, wal_path, &space_reserve, logger)?;
        let uses = threads::Uses::of(settings, directory.identity.keyspaces.len(), io_driver);
        threads::limit_optional(
            &threads::needs(cores, uses).within(threads::task_limit(None).found.as_ref()),
        );
        // The CPUs may have changed during a long bootstrap.
        let cpus = Cpus::of_this_process().unwrap_or(cpus);
        let placement =
            CpuPlacement::claim(settings.pin, &cpus, cores, &directory.identity, logger);
        log_start(
            settings,
            &directory,
            (&cpus, placement.choice()),
            cores,
            io_driver,
            files,
            logger,
        );
        let wakers: io::Result<Vec<_>> = (0..cores).map(|_| Waker::new()).collect();
        let wakers = wakers.map_err(system("create an eventfd"))?;
        let mesh = Mesh::with_client_slots(wakers, ClientSlots::new(resources.slots()));
        let (event_sender, events) = channel();
        watch_signals(event_sender.clone(), Arc::clone(&mesh), logger.clone())?;
        is_starting.store(false, Ordering::SeqCst);
        let rendezvous = directory
            .pending_change()
            .map(|change| Arc::new(Rendezvous::new(change, keyspaces.len())));
        let peer_tls = match directory.is_new {
            true => bootstrap::first_peer_tls(settings)?,
            false => settings.peer_tls.clone(),
        };
        let peer_tls = peer_tls.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
        let checkups =
            checkup::start(settings, peer_tls.clone(), mesh.waker(CoreId(0)).clone(), logger)
                .map_err(system("start a thread"))?;
        let mut config = shard_config(settings, &directory, origin, cores)?;
        config.storage.space_reserve_bytes = space_reserve.usual_bytes();
        let plan = Arc::new(Plan {
            config,
            budget,
            keyspaces,
            hosted_files: directory.hosted_files(),
            hosted_urls: hosted_urls(settings, &directory.identity),
            host_wals: Default::default(),
            rendezvous,
            record_force: force_recorder(settings, &directory, &space_reserve, &event_sender),
            clock: Clock::start(),
            mesh: Arc::clone(&mesh),
            space_reserve,
            placement,
            io_driver,
            wal_faults: settings.wal_faults.clone(),
            password_cost: settings.password_cost,
            token_keys,
            peer_tls,
            checkups,
            logger: logger.clone(),
            audit: audit.clone(),
        });
        let failures = event_sender.clone();
        let (budget, clock) = (plan.budget.clone(), plan.clock);
        let review = move || {
            // A pause between the two readings would look like a wrong clock.
            let (before_us, unix_us, now_us) = (clock.now_us(), unix_us(), clock.now_us());
            if now_us - before_us < 10_000 {
                budget.set_time_of_day(unix_us, now_us);
            }
            if let Err(error) = economies.review() {
                let _ = failures.send(ProcessEvent::CoreEnded(Err(CoreError::Start(error.into()))));
            }
        };
        resources::monitor::start(
            &plan,
            review,
            directory.path(),
            settings.memory.budget_bytes(),
            allocator,
        )
        .map_err(system("start a thread"))?;
        if let Some(source) = source {
            standby::start(source, &mesh, directory.path().to_owned(), logger.clone())
                .map_err(system("start a thread"))?;
        }
        let mut listeners_by_core = listeners_by_core.into_iter();
        for core in 0..cores {
            start_core(&plan, CoreId(core), listeners_by_core.next(), event_sender.clone())?;
        }
        Ok(Member { mesh, events, cores, logger: logger.clone(), audit, directory })
    }

    fn wait(&self) -> Ended {
        let mut running = self.cores;
        let mut signal: Option<(i32, Instant)> = None;
        loop {
            let events = match signal {
                None => self.events.recv().ok(),
                Some((_, until)) => {
                    let left = until.saturating_duration_since(Instant::now());
                    self.events.recv_timeout(left).ok()
                }
            };
            match (events, signal) {
                (Some(ProcessEvent::Signal(number)), None) => {
                    self.mesh.request_shutdown();
                    signal = Some((number, Instant::now() + STOP_WAIT_MAX));
                }
                (Some(ProcessEvent::Signal(number)), Some(_)) => return Ended::Signal(number),
                (Some(ProcessEvent::CoreEnded(Ok(()))), _) => {
                    running -= 1;
                    match (running, signal) {
                        (0, Some((number, _))) => {
                            return match self.directory.record_clean_stop() {
                                Ok(()) => Ended::Signal(number),
                                Err(error) => Ended::Start(error.into()),
                            };
                        }
                        (0, None) => return Ended::Removed,
                        _ => {}
                    }
                }
                (Some(ProcessEvent::CoreEnded(Err(CoreError::Fault(Fault::Copy)))), _) => {
                    if let Err(error) = self.directory.mark_as_copy() {
                        let message = "cannot mark the data directory as a copy; keep its \
                                       supervisor from starting it again";
                        self.logger.warn(message, &[("error", json!(error.to_string()))]);
                    }
                    return Ended::Start(self.directory.copy_error().into());
                }
                (Some(ProcessEvent::CoreEnded(Err(CoreError::Fault(Fault::PossibleCopy)))), _) => {
                    return Ended::Start(self.directory.possible_copy_error().into());
                }
                (Some(ProcessEvent::CoreEnded(Err(CoreError::Fault(fault)))), _) => {
                    return Ended::Fault(fault);
                }
                (Some(ProcessEvent::CoreEnded(Err(CoreError::Start(error)))), _) => {
                    return Ended::Start(error);
                }
                (None, Some((number, _))) => {
                    let message = "shutdown did not finish within five seconds; exiting anyway, \
                                   and the next start recovers from the WAL";
                    self.logger.warn(message, &[]);
                    return Ended::Signal(number);
                }
                (None, None) => return Ended::Fault(Fault::ThreadEnded("signal")),
            }
        }
    }
}

/// Makes [`Plan::record_force`].
fn force_recorder(
    settings: &Settings,
    directory: &DataDirectory,
    reserve: &Arc<SpaceReserve>,
    failures: &Sender<ProcessEvent>,
) -> Arc<dyn Fn() -> bool + Send + Sync> {
    let (mark, peer_urls) = (ForceMark::of(directory), settings.peer_urls.clone());
    let (reserve, failures) = (Arc::clone(reserve), failures.clone());
    Arc::new(move || {
        let Err(error) = retry_if_full(Some(&reserve), || mark.write(&peer_urls)) else {
            return true;
        };
        let error = failed(&mark.path(), "write")(error).into();
        let _ = failures.send(ProcessEvent::CoreEnded(Err(CoreError::Start(error))));
        false
    })
}

fn start_core(
    plan: &Arc<Plan>,
    core: CoreId,
    listeners: Option<Vec<ListenSocket>>,
    event_sender: Sender<ProcessEvent>,
) -> Result<(), StartError> {
    let plan = Arc::clone(plan);
    let run = move || {
        let ended = run_core(&plan, core, listeners);
        // If the main thread is gone, the process is exiting anyway.
        let _ = event_sender.send(ProcessEvent::CoreEnded(ended));
    };
    let thread = std::thread::Builder::new().name(format!("core-{}", core.0)).spawn(run);
    thread.map(drop).map_err(system("start a thread"))
}

/// Opens the data directory, bootstrapping an identity if it has none. New and changed identities
/// are written later. A bootstrap may take long, so it opens the `early` ports for probes.
fn open_directory(
    settings: &Settings,
    cores: u16,
    early: &mut EarlyPorts,
    logger: &Logger,
) -> Result<DataDirectory, StartError> {
    etcd_import::prepare_directory(settings, cores, early, logger)?;
    let etcd_default = settings.etcd_default_directory.as_deref();
    if let Some(etcd_default) = etcd_default {
        contents::check_etcd_default(etcd_default, &settings.data_directory)?;
    }
    let wal_base = settings.wal_directory.as_deref();
    let mut directory = DataDirectory::open(&settings.data_directory, wal_base, || {
        settings.bootstrap_refusal.clone().map_or(Ok(()), Err)?;
        *early = EarlyPorts::open(settings, StartWait::Bootstrap);
        let identity = bootstrap::create_identity(settings, cores, logger)?;
        address_choice::check(settings, &identity)?;
        Ok::<_, StartError>(identity)
    })?;
    directory.report_failed_writes(logger);
    contents::report(directory.path(), directory.is_new, etcd_default, logger);
    if settings.bootstrap_refusal.is_some() {
        logger.warn(
            "discovery is ignored: this member is already bootstrapped; remove the discovery flags",
            &[],
        );
    }
    force::decide(settings, &mut directory, logger)?;
    directory.check_copy_mark()?;
    Ok(directory)
}

/// The files and URLs of each keyspace, starting with the default one.
fn keyspace_plans(
    settings: &Settings,
    directory: &DataDirectory,
    logger: &Logger,
) -> Result<Vec<KeyspacePlan>, StartError> {
    let plan = |name: &str, client_urls: &[String], binary_urls: &[String]| {
        Ok::<_, StartError>(KeyspacePlan {
            name: name.to_owned(),
            wal_path: directory.wal_directory(name)?,
            page_path: directory.page_file(name),
            client_urls: client_urls.to_vec(),
            binary_urls: binary_urls.to_vec(),
        })
    };
    let mut plans = vec![plan(DEFAULT_KEYSPACE, &settings.client_urls, &settings.binary_urls)?];
    for name in &directory.identity.keyspaces {
        let Some(named) = settings.keyspaces.iter().find(|named| named.name == *name) else {
            let fields = [("keyspace", json!(name))];
            logger.warn("keyspace has no listen URL; set --listen-keyspace-urls", &fields);
            plans.push(plan(name, &[], &[])?);
            continue;
        };
        plans.push(plan(name, &named.client_urls, &named.binary_urls)?);
    }
    Ok(plans)
}

/// Chooses the I/O driver, probing io_uring unless the portable driver was requested.
fn choose_driver(
    requested: IoDriver,
    wal_path: &std::path::Path,
    reserve: &Arc<SpaceReserve>,
    logger: &Logger,
) -> Result<IoDriver, StartError> {
    if requested == IoDriver::Portable {
        return Ok(requested);
    }
    match uring::probe::probe(wal_path, reserve.if_same_disk(wal_path).as_ref()) {
        Ok(()) => Ok(requested),
        Err(failure) if requested == IoDriver::Uring => {
            Err(StartError::Driver(failure.to_string()))
        }
        Err(failure) => {
            let fields = [
                ("refused", json!(failure.to_string())),
                ("cost", json!("in a cluster, commits take up to 25% longer")),
                ("remedy", json!(failure.remedy())),
            ];
            logger.warn("io_uring is unavailable; using the portable driver", &fields);
            Ok(IoDriver::Portable)
        }
    }
}

fn log_start(
    settings: &Settings,
    directory: &DataDirectory,
    (cpus, placement): (&Cpus, &Choice),
    cores: u16,
    io_driver: IoDriver,
    files: u64,
    logger: &Logger,
) {
    let identity = &directory.identity;
    let id_from_flags = member_id(&settings.peer_urls, &settings.cluster_token);
    // A member that joined, was imported or used discovery may not have its ID from these flags.
    let is_joiner = matches!(identity.birth, Some(StoredOrigin::Joiner(_)));
    let is_from_flags = !is_joiner && !directory.is_imported() && settings.discovery.is_none();
    if is_from_flags && identity.member_id != id_from_flags {
        logger.warn(
            "the member ID in the data directory differs from the one that the flags imply; using \
                 the stored ID",
            &[
                ("member-id", json!(format!("{:x}", identity.member_id))),
                ("of-flags", json!(format!("{id_from_flags:x}"))),
            ],
        );
    }
    let urls = |list: &[crate::config::url::ListenAddress]| {
        json!(list.iter().map(ToString::to_string).collect::<Vec<_>>())
    };
    let fields = [
        ("corestone-version", json!(env!("CARGO_PKG_VERSION"))),
        ("etcd-version", json!(ETCD_VERSION)),
        ("name", json!(settings.name)),
        ("data-dir", json!(directory.path().display().to_string())),
        ("is-new", json!(directory.is_new)),
        ("member-id", json!(format!("{:x}", identity.member_id))),
        ("initial-cluster", json!(initial_cluster_of(&identity.origin(&settings.peer_urls)))),
        ("initial-advertise-peer-urls", json!(settings.peer_urls)),
        ("cluster-id", json!(format!("{:x}", identity.cluster_id))),
        ("listen-peer", urls(&settings.listen_peer)),
        ("listen-client", urls(&settings.listen_client)),
        ("listen-binary", urls(&settings.listen_binary)),
        ("advertise-client-urls", json!(settings.client_urls)),
        ("advertise-binary-urls", json!(settings.binary_urls)),
        ("io-driver", json!(if io_driver == IoDriver::Portable { "portable" } else { "uring" })),
        ("keyspaces", json!(identity.keyspaces)),
        ("cores", json!(cores)),
        ("cpu-mask", json!(cpus.mask.len())),
        ("cpu-quota", json!(cpus.quota)),
        ("memory-limit-bytes", json!(settings.memory.limit_bytes)),
        ("memory-budget-bytes", json!(settings.memory.budget_bytes())),
        ("pinned", json!(matches!(placement, Choice::Pinned(_)))),
        ("placement", json!(placement.to_string())),
        ("core-cpus", json!(placement.numbers())),
        ("numa-nodes", json!(placement.nodes())),
        ("files-max", json!(files)),
    ];
    logger.info("starting corestone", &fields);
    if cfg!(debug_assertions) {
        let message = "this build is only partly optimized, so do not measure it; for real use, run \
                       `cargo install --locked --path server`";
        logger.info(message, &[]);
    }
    if let Some(url) = settings.client_urls.first().filter(|_| settings.has_console) {
        logger.info("the console is enabled", &[("url", json!(format!("{url}/ui/")))]);
    }
}

/// Formats the members of `origin` in the syntax of `--initial-cluster`.
fn initial_cluster_of(origin: &MemberOrigin) -> String {
    let (MemberOrigin::Initial { members } | MemberOrigin::Joined { members }) = origin;
    let pairs = members.iter().flat_map(|member| {
        member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
    });
    pairs.collect::<Vec<_>>().join(",")
}

/// Makes a signal end process 1 of a container for as long as the returned flag is set. The kernel
/// ignores its default action there, and a member may wait for discovery without a limit.
fn exit_on_signals_as_process_one() -> Result<Arc<AtomicBool>, StartError> {
    let is_enabled = Arc::new(AtomicBool::new(std::process::id() == 1));
    for signal in [SIGTERM, SIGINT].into_iter().filter(|_| is_enabled.load(Ordering::SeqCst)) {
        signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&is_enabled))
            .map_err(system("watch for signals"))?;
    }
    Ok(is_enabled)
}

fn watch_signals(
    event_sender: Sender<ProcessEvent>,
    mesh: Arc<Mesh>,
    logger: Logger,
) -> Result<(), StartError> {
    let mut signals = Signals::new([SIGTERM, SIGINT]).map_err(system("watch for signals"))?;
    let watch = move || {
        for number in signals.forever() {
            let name = if number == SIGTERM { "terminated" } else { "interrupt" };
            logger.info("received signal; shutting down", &[("signal", json!(name))]);
            mesh.request_shutdown();
            if event_sender.send(ProcessEvent::Signal(number)).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(watch)
        .map_err(system("start a thread"))?;
    Ok(())
}

const STOP_WAIT_MAX: Duration = Duration::from_secs(5);
