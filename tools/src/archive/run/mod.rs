//! `corestone backup run`: follows every keyspace and shard of a cluster, each in its own task, and
//! starts and stops those tasks as keyspaces are created and dropped.
//!
//! Invariants:
//! - A failure of the cluster or of the storage is logged and outlasted. The command ends only on a
//!   signal, if the cluster is not the one that the archive belongs to, or if it has a keyspace that
//!   no member serves.
//! - Before it ends, each task gets some time to write what it has received.

mod appender;
mod arguments;
mod bases;
mod catalog;
mod clock;
mod cluster;
mod context;
mod cutter;
mod dropped;
mod follower;
mod health;
mod key_digest;
mod leases;
mod marker;
mod metrics;
mod observer;
mod proof;
mod retention;
mod session;
mod siblings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::keyspace::{DEFAULT_NAME, KeyspaceInfo, KeyspaceKind, KeyspaceOptions, is_valid_name};
pub(super) use arguments::RunArguments;
use catalog::Catalog;
use clock::uptime_us;
use cluster::Cluster;
use context::{Context, Job, Warning};
use cutter::Cutter;
use dropped::Dropped;
use futures_util::FutureExt;
use member::base::log::{LogLevel, Logger};
use member::checkup::ClientFiles;
use member::config::url::ListenAddress;
use member::driver::net::bind::BoundSocket;
use member::files::data_directory::random_u64;
use rustix::fs::Mode;
use serde_json::json;
use siblings::Siblings;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::error::{ArchiveError, failed};
use super::group::Group;
use super::listing::Listing;
use super::store::{Scratch, Store};
use crate::common::signals::StopSignals;

/// A member serves four backups at a time, and its operators may need some of them.
const BASES_IN_PROGRESS_MAX: usize = 2;
/// Each needs as much memory and temporary space as a restore.
const COMPARISONS_MAX: usize = 1;
const TLS_FILES_INTERVAL: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time between two searches for dropped keyspaces that have expired.
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// How often a cluster without keyspaces is asked again. It may have been replaced by corestone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn run(
    mut arguments: RunArguments,
    scratch: Scratch,
) -> Result<ExitCode, ArchiveError> {
    arguments.security.read_login_variables();
    arguments.choose_endpoints().await?;
    // The archive holds every value and password hash.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    member::base::machine::raise_file_limit();
    let is_json = arguments.log_format == "json";
    let logger = Logger::start(&arguments.log_level, is_json, &["stderr".to_owned()]);
    scratch.file()?;
    let context = Arc::new(Context {
        cluster: Cluster::new(&arguments)?,
        store: Store::open_or_create(&arguments.to)?,
        marker: Default::default(),
        clock: Default::default(),
        clock_warning: Default::default(),
        run: random_u64().map_err(|error| failed("cannot call getrandom", error))?,
        scratch,
        retention: arguments.retention,
        base_interval: arguments.base_interval,
        flush_interval: arguments.flush_interval,
        base_slots: Semaphore::new(BASES_IN_PROGRESS_MAX),
        comparison_slots: Semaphore::new(COMPARISONS_MAX),
        groups: 0.into(),
        metrics: Default::default(),
        logger: logger.map_err(|error| failed("cannot start the log", error))?,
    });
    context.metrics.listed_at_us.set(uptime_us());
    let mut signals =
        StopSignals::catch().map_err(|error| failed("cannot catch signals", error))?;
    let mut server = JoinSet::new();
    server.spawn(check_tls_files(arguments.security.files(), Arc::clone(&context)));
    if let Some(address) = arguments.listen_metrics {
        let unusable = |error| failed(format_args!("cannot listen on {address}"), error);
        let listener = listen(address).map_err(unusable)?;
        let url = format!("http://{}/metrics", listener.local_addr().map_err(unusable)?);
        context.logger.log(LogLevel::Info, "serving metrics", &[("url", json!(url))]);
        server.spawn(metrics::serve(listener, Arc::clone(&context)));
    }
    let mut jobs = Jobs::new(Arc::clone(&context), arguments.keyspace);
    let ended = tokio::select! {
        ended = jobs.supervise() => ended,
        _ = signals.next() => Ok(()),
    };
    let stopped = jobs.stop().await;
    context.logger.flush();
    ended.and(stopped).map(|()| ExitCode::SUCCESS)
}

/// Gives notice of certificates that expire, until it is dropped.
async fn check_tls_files(mut files: ClientFiles, context: Arc<Context>) {
    loop {
        context.metrics.set_certificates(files.check(&context.logger));
        sleep(TLS_FILES_INTERVAL).await;
    }
}

/// Binds as a member does, so that a wildcard address takes IPv4 and IPv6.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = BoundSocket::bind(&ListenAddress::Tcp(address), false)?;
    bound.listen()?;
    TcpListener::from_std(bound.socket().try_clone()?.into())
}

/// The tasks that follow the groups.
struct Jobs {
    context: Arc<Context>,
    /// The names of the keyspaces to follow. If there is none, all are followed.
    selected: Vec<String>,
    /// By the first shard of each keyspace. Dropping a sender stops the keyspace's tasks.
    running: BTreeMap<Group, (watch::Sender<()>, Arc<Siblings>)>,
    catalog: watch::Sender<Catalog>,
    /// The uptime at which the last list of keyspaces was requested, or else that of the start.
    listed_at_us: i64,
    /// What an earlier process has left in the archive, until this one has a list.
    earlier: Option<Listing>,
    tasks: JoinSet<Result<(), ArchiveError>>,
    expiry: JoinSet<Dropped>,
}

impl Jobs {
    fn new(context: Arc<Context>, selected: Vec<String>) -> Jobs {
        let (running, catalog, earlier, tasks, expiry) = Default::default();
        let listed_at_us = uptime_us();
        Jobs { context, selected, running, catalog, listed_at_us, earlier, tasks, expiry }
    }

    async fn supervise(&mut self) -> Result<(), ArchiveError> {
        let context = Arc::clone(&self.context);
        if self.is_selected(DEFAULT_NAME) {
            // The lag counts from now, also if the cluster is never reached.
            context.metrics.add(&Group::default_keyspace());
        }
        // A mistake in the destination is reported without waiting for the cluster.
        marker::owner(&context.store).await?;
        let cluster_id = identify(&context).await?;
        context.marker.claim(&context.store, cluster_id).await?;
        let mut marker = JoinSet::new();
        marker.spawn(marker::keep(Arc::clone(&context), cluster_id));
        let fields = [
            ("cluster-id", json!(format!("{cluster_id:x}"))),
            ("archive", json!(context.store.location())),
        ];
        context.logger.log(LogLevel::Info, "started the continuous backup", &fields);
        self.earlier = Listing::read(&context.store).await.unwrap_or(Some(Listing::default()));
        self.follow_only(Vec::new(), cluster_id);
        let (mut settings, default) = (JoinSet::new(), context.cluster.default_route(cluster_id));
        settings.spawn(catalog::keep_settings(
            Arc::clone(&context),
            default,
            self.catalog.subscribe(),
        ));
        let wants_others =
            self.selected.is_empty() || self.selected.iter().any(|it| it != DEFAULT_NAME);
        let mut finder = Finder { has_keyspaces: None };
        let (mut warning, mut absent) = (Warning::default(), Warning::default());
        // It starts after the first attempt to list, so that it records no doubt without a cause.
        let mut listing = Some(catalog::keep_listing(
            Arc::clone(&context),
            self.catalog.subscribe(),
            !self.selected.is_empty(),
        ));
        loop {
            let asked_at_us = uptime_us();
            match if wants_others { finder.others(&context).await } else { Ok(None) } {
                Ok(others) => {
                    context.metrics.listed_at_us.set(uptime_us());
                    if let Some(others) = others {
                        let firsts = Vec::from_iter(others.iter().map(Group::first_of));
                        self.expire_all_but(firsts.iter().flat_map(Group::siblings).collect());
                        self.follow_only(others, cluster_id);
                        (self.listed_at_us, self.earlier) = (asked_at_us, None);
                    }
                    self.catalog
                        .send_if_modified(|it| !std::mem::replace(&mut it.is_complete, true));
                    let is_absent =
                        |name: &&String| self.running.keys().all(|it| it.keyspace != **name);
                    if let Some(name) = self.selected.iter().find(is_absent) {
                        let message = "a keyspace in --keyspace does not exist; waiting for it";
                        absent.log(
                            &context.logger,
                            message,
                            format!("there is no keyspace {name}"),
                        );
                    }
                }
                Err(error) => {
                    let message = "cannot list the keyspaces, so some may not be backed up";
                    warning.log(&context.logger, message, error);
                }
            }
            if let Some(listing) = listing.take() {
                self.tasks.spawn(listing.map(Ok));
            }
            tokio::select! {
                () = sleep(context.poll_interval()) => {}
                Some(ended) = self.tasks.join_next() => outcome(ended)?,
                Some(ended) = marker.join_next() => return outcome(ended.map(Err)),
            }
            while self.tasks.try_join_next().map(outcome).transpose()?.is_some() {}
        }
    }

    fn is_selected(&self, name: &str) -> bool {
        self.selected.is_empty() || self.selected.iter().any(|it| it == name)
    }

    /// Follows those of `keyspaces` and the default one that are selected, and stops all other tasks.
    fn follow_only(&mut self, mut keyspaces: Vec<KeyspaceInfo>, cluster_id: u64) {
        let (name, options) = (DEFAULT_NAME.to_owned(), KeyspaceOptions::default());
        keyspaces.push(KeyspaceInfo { name, id: 0, kind: KeyspaceKind::Default, options });
        keyspaces.retain(|info| self.is_selected(&info.name));
        let (context, firsts) =
            (&self.context, BTreeSet::from_iter(keyspaces.iter().map(Group::first_of)));
        context
            .groups
            .store(firsts.iter().map(|it| usize::from(it.shards)).sum(), Ordering::Relaxed);
        self.running.retain(|first, _| {
            let exists = firsts.contains(first);
            if !exists {
                first.siblings().for_each(|group| context.metrics.remove(&group));
                let message =
                    "the keyspace was dropped; its archive stays until the retention ends";
                context.logger.for_keyspace(&first.keyspace).log(LogLevel::Info, message, &[]);
            }
            exists
        });
        let mut followed = Vec::new();
        for info in keyspaces {
            let first = Group::first_of(&info);
            let absent_at_us = match &self.earlier {
                // No restore leaves it out.
                _ if first.is_default() => i64::MAX,
                Some(earlier) if !earlier.rules_out(&first) => i64::MIN,
                _ => self.listed_at_us,
            };
            let begin = || start(context, &info, (cluster_id, absent_at_us), &mut self.tasks);
            let (_, siblings) = self.running.entry(first).or_insert_with(begin);
            followed.push((info, Arc::clone(siblings)));
        }
        self.catalog.send_if_modified(|Catalog { keyspaces, .. }| {
            let is_same = keyspaces.iter().map(|it| &it.0).eq(followed.iter().map(|it| &it.0));
            *keyspaces = followed;
            !is_same
        });
    }

    /// Starts a search for expired keyspaces other than `existing`, unless there was one recently.
    fn expire_all_but(&mut self, existing: BTreeSet<Group>) {
        let mut dropped = self.expiry.try_join_next().and_then(Result::ok).unwrap_or_default();
        if !self.expiry.is_empty() {
            return;
        }
        let context = Arc::clone(&self.context);
        self.expiry.spawn(async move {
            dropped.expire_all_but(&context, &existing).await;
            sleep(EXPIRY_INTERVAL_MAX.min(context.retention / 4)).await;
            dropped
        });
    }

    async fn stop(mut self) -> Result<(), ArchiveError> {
        self.running.clear();
        drop(self.catalog);
        let finish = async {
            let mut ended = Ok(());
            while let Some(next) = self.tasks.join_next().await {
                ended = ended.and(outcome(next));
            }
            ended
        };
        let reason = "the last changes could not be written; the next start fetches them again";
        timeout(STOP_TIMEOUT, finish).await.map_err(|_| ArchiveError::Failed(reason.to_owned()))?
    }
}

/// Starts the tasks of a keyspace. Dropping the sender stops them.
fn start(
    context: &Arc<Context>,
    keyspace: &KeyspaceInfo,
    (cluster_id, absent_at_us): (u64, i64),
    tasks: &mut JoinSet<Result<(), ArchiveError>>,
) -> (watch::Sender<()>, Arc<Siblings>) {
    let siblings = Arc::new(Siblings::new(keyspace.options.shards));
    let (mut jobs, mut senders) = (Vec::new(), Vec::new());
    for route in context.cluster.routes(keyspace, cluster_id) {
        let (sender, stop) = watch::channel(());
        let metrics = context.metrics.add(&route.group);
        let logger = context.logger.for_keyspace(&route.group.to_string());
        let (context, siblings) = (Arc::clone(context), Arc::clone(&siblings));
        let job = Job { context, route, siblings, absent_at_us, metrics, logger, stop };
        tasks.spawn(follower::follow(job.clone()));
        jobs.push(job);
        senders.push(sender);
    }
    if jobs.len() < 2 {
        return (senders.pop().unwrap_or_default(), siblings);
    }
    let (sender, stop) = watch::channel(());
    tasks.spawn(Cutter::new(jobs).run(stop, senders).map(Ok));
    (sender, siblings)
}

fn outcome(
    ended: Result<Result<(), ArchiveError>, tokio::task::JoinError>,
) -> Result<(), ArchiveError> {
    ended.map_err(|error| failed("a task has ended", error))?
}

/// Finds the keyspaces other than the default one.
struct Finder {
    /// Whether the cluster can have such keyspaces, and when it was asked.
    has_keyspaces: Option<(bool, Instant)>,
}

impl Finder {
    /// `None` if the cluster cannot have further keyspaces.
    async fn others(&mut self, context: &Context) -> Result<Option<Vec<KeyspaceInfo>>, String> {
        let known = self.has_keyspaces.filter(|(has, at)| *has || at.elapsed() < RECHECK_INTERVAL);
        let known = match known {
            Some(known) => known,
            None => (context.cluster.has_keyspaces().await?, Instant::now()),
        };
        if !self.has_keyspaces.insert(known).0 {
            return Ok(None);
        }
        let keyspaces = context.cluster.keyspaces().await?;
        Ok(Some(keyspaces.iter().filter(|it| is_valid_name(&it.name)).cloned().collect()))
    }
}

/// Waits for the cluster, and returns its ID. A refused login ends the wait.
async fn identify(context: &Context) -> Result<u64, ArchiveError> {
    let mut warning = Warning::default();
    loop {
        match context.cluster.identify().await {
            Ok(cluster_id) => return Ok(cluster_id),
            Err(status)
                if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) =>
            {
                let remedy = "give --user the name and password of a user with the role root";
                return Err(ArchiveError::Refused(format!("{}; {remedy}", status.message())));
            }
            Err(status) => {
                warning.log(
                    &context.logger,
                    "cannot reach the cluster; trying again",
                    status.message(),
                );
                sleep(context.poll_interval()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};

    #[tokio::test]
    async fn a_wildcard_address_takes_every_family_that_the_host_has() {
        let listener = super::listen((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        listener.accept().await.unwrap();
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        assert_eq!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).is_ok(), has_ipv6);
    }
}
