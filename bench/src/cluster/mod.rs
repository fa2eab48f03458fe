//! The clusters that a benchmark measures, behind one interface: those that it starts on this
//! host, and those that already run elsewhere.
//!
//! Invariants:
//! - A local cluster leaves no process and no directory, however this process ends.
//! - On a remote cluster, only keys under one random prefix and the benchmark's leases are changed.
//!   They are removed when the [`Cluster`] is finished or dropped, or else the user is shown how.
//! - Every call blocks, has a timeout, and must be made outside async code.

mod access;
mod certificates;
pub mod cgroup;
mod files;
mod flush;
mod local;
mod log;
pub mod member;
pub mod metrics;
mod prefix;
mod program;
pub mod relay;
mod remote;
mod resources;
mod scratch;
mod usage;

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use self::access::Access;
pub use self::certificates::Certificates;
pub(crate) use self::files::{allocated_size_bytes, drop_from_cache};
use self::flush::Observation;
pub use self::flush::{FlushEvidence, Verdict};
use self::local::Local;
pub use self::local::{LocalOptions, Protection};
pub(crate) use self::local::{PREFIX, enable_auth, go_heap_limit, go_settings};
use self::member::{Member, Placement};
pub use self::program::{Kind, Program};
use self::remote::Remote;
pub use self::remote::{RemoteOptions, Target};
pub(crate) use self::resources::unusable_directory;
pub use self::resources::{check_directory, raise_file_limit};
pub use self::usage::{Usage, cpu_time_of};
use crate::client::{Endpoint, Protocol, Security};
use crate::error::BenchError;
use crate::floor::DiskFloor;
use crate::host::{Disk, DiskCounters};
use crate::interrupt;

/// A cluster as a report states it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// The product's name, or the target's.
    pub name: String,
    /// The product.
    pub kind: Kind,
    /// Its version.
    pub version: String,
    /// The number of voting members, including those that are not among the endpoints.
    pub members: usize,
    /// The client URLs.
    pub endpoints: Vec<String>,
    /// The flags of a local cluster's first member, with `DIR` for a temporary directory.
    pub flags: Vec<String>,
    /// The CPUs that a local cluster's members share.
    pub cpus: Vec<usize>,
    /// Sentences on what limits or changes the measurements.
    pub notes: Vec<String>,
}

/// A cluster under test.
#[derive(Debug)]
pub struct Cluster {
    reach: Reach,
    site: Site,
    lease_ids: Range<i64>,
    is_finished: bool,
}

/// What a cluster is, and how to reach it.
#[derive(Debug)]
struct Reach {
    description: Description,
    prefix: String,
    /// The load's credentials.
    security: Security,
    binary_endpoints: Vec<Endpoint>,
    access: Access,
}

#[derive(Debug)]
enum Site {
    Local(Local),
    Remote(Remote),
}

impl Cluster {
    /// Starts a cluster on this host, and waits until every member serves.
    ///
    /// # Errors
    /// If the program or the directory is unusable, or a member does not start.
    pub fn start(options: &LocalOptions) -> Result<Cluster, BenchError> {
        Cluster::start_at(options, &[])
    }

    /// Like [`Cluster::start`], with placements for the first members.
    pub(crate) fn start_at(
        options: &LocalOptions,
        placements: &[Placement],
    ) -> Result<Cluster, BenchError> {
        let (local, reach) = Local::start(options, placements)?;
        Cluster::new(reach, Site::Local(local))
    }

    /// Connects to a running cluster, and picks an empty prefix there. Nothing is written yet.
    ///
    /// # Errors
    /// If a URL is unreachable, the credentials do not suffice, or the cluster is out of space.
    pub fn connect(options: &RemoteOptions) -> Result<Cluster, BenchError> {
        let (remote, reach) = Remote::connect(options).map_err(|error| match error {
            BenchError::Interrupted => error,
            _ => BenchError::Other(format!("target {}: {error}", options.target.name)),
        })?;
        let cluster = Cluster::new(reach, Site::Remote(remote))?;
        cluster.check()?;
        Ok(cluster)
    }

    fn new(reach: Reach, site: Site) -> Result<Cluster, BenchError> {
        Ok(Cluster { reach, site, lease_ids: prefix::choose_lease_ids()?, is_finished: false })
    }

    /// Gives it another name than its product's.
    #[must_use]
    pub fn named(mut self, name: &str) -> Cluster {
        name.clone_into(&mut self.reach.description.name);
        self
    }

    /// Where a local cluster's members keep their data.
    pub fn directory(&self) -> Option<&Path> {
        self.local().map(|local| local.directory.as_path())
    }

    /// The cluster as a report states it.
    pub fn description(&self) -> &Description {
        &self.reach.description
    }

    /// Whether this process started it.
    pub fn is_local(&self) -> bool {
        self.local().is_some()
    }

    /// The members that this process started.
    pub fn members(&self) -> &[Member] {
        self.local().map_or(&[], |local| &local.members)
    }

    /// The prefix of every key that the benchmark may write. It ends in a slash.
    pub fn prefix(&self) -> &str {
        &self.reach.prefix
    }

    /// The IDs that the benchmark must give its leases.
    pub fn lease_ids(&self) -> Range<i64> {
        self.lease_ids.clone()
    }

    /// The credentials for the load.
    pub fn security(&self) -> &Security {
        &self.reach.security
    }

    /// The credentials for compactions and backups: root's, if a local cluster has users.
    pub fn admin_security(&self) -> &Security {
        &self.reach.access.security
    }

    /// Each member's endpoint, or none if the cluster does not serve `protocol`.
    pub fn endpoints(&self, protocol: Protocol) -> &[Endpoint] {
        match protocol {
            Protocol::Grpc => &self.reach.access.endpoints,
            Protocol::Binary => &self.reach.binary_endpoints,
        }
    }

    /// Waits for a leader, and returns its index among the endpoints. It is `None` if the leader of
    /// a remote cluster is not among them.
    ///
    /// # Errors
    /// If no leader is elected in time.
    pub fn leader(&self) -> Result<Option<usize>, BenchError> {
        let access = &self.reach.access;
        let is_partial = access.endpoints.len() < self.description().members;
        let mut cause = "it has lost its quorum".to_owned();
        let leader = poll(LEADER_TIMEOUT, || {
            self.local().map_or(Ok(()), Local::check)?;
            let mut is_elsewhere = false;
            for member in self.running() {
                match access.status(member) {
                    Ok(status) if status.is_leader => return Ok(Some(Some(member))),
                    Ok(status) => is_elsewhere |= is_partial && status.has_leader,
                    Err(error) => cause = error.to_string(),
                }
            }
            Ok(is_elsewhere.then_some(None))
        })?;
        let name = &self.description().name;
        leader.ok_or_else(|| BenchError::Other(format!("{name} has no leader: {cause}")))
    }

    /// What all members have used. Subtract an earlier value with [`Usage::since`].
    pub fn usage(&self) -> Usage {
        self.usage_by_member().into_iter().fold(Usage::ZERO, Usage::plus)
    }

    /// What each member has used. A local member is not involved in this, and its counters continue
    /// through a restart. A remote member is asked for its metrics.
    pub fn usage_by_member(&self) -> Vec<Usage> {
        match &self.site {
            Site::Local(local) => local.usage(),
            Site::Remote(_) => {
                self.running().map(|it| Usage::of_metrics(&self.reach.access.scrape(it))).collect()
            }
        }
    }

    /// What all processes have done on the disks of a local cluster, if the kernel counts that.
    pub(crate) fn disk_counters(&self) -> Option<DiskCounters> {
        DiskCounters::of(&Disk::under(&self.local()?.directory))
    }

    /// The WAL syncs that the running members have counted. Asking costs them CPU time.
    pub fn wal_syncs(&self) -> Option<u64> {
        let mut counts = self.running().map(|member| self.reach.access.scrape(member).wal_syncs());
        counts.try_fold(0, |sum: u64, count| sum.checked_add(count?))
    }

    /// The bytes by which the benchmark may still grow the store: what a local cluster's quota and
    /// disk allow, or the rest of the benchmark's half of a remote cluster's free space.
    ///
    /// # Errors
    /// If a member does not respond.
    pub fn space_left_bytes(&self) -> Result<u64, BenchError> {
        let mut free = u64::MAX;
        for member in self.running() {
            let status = self.reach.access.status(member).map_err(|error| self.explain(error))?;
            free = free.min(status.free_bytes(self.description().kind));
        }
        Ok(match &self.site {
            Site::Local(local) => free.min(local.space_left_bytes()),
            Site::Remote(remote) => free.saturating_sub(remote.reserved_bytes),
        })
    }

    /// Checks that the cluster can still be measured.
    ///
    /// # Errors
    /// If a local member has exited, its disk is full, or the NOSPACE alarm is raised.
    pub fn check(&self) -> Result<(), BenchError> {
        self.local().map_or(Ok(()), Local::check)?;
        if !self.running().next().is_some_and(|it| self.reach.access.is_out_of_space(it)) {
            return Ok(());
        }
        let remedy = match self.is_local() {
            true => "use fewer or smaller keys or shorter rounds, or free some disk space",
            false => "compact and defragment it, then run `etcdctl alarm disarm`",
        };
        Err(BenchError::Other(format!(
            "{} refuses writes, because its quota or its disk is full (alarm NOSPACE); {remedy}",
            self.description().name
        )))
    }

    /// Replaces the error of a load by its cause, if [`Cluster::check`] finds one.
    pub fn explain(&self, error: BenchError) -> BenchError {
        match error {
            BenchError::Interrupted => error,
            _ => self.check().err().unwrap_or(error),
        }
    }

    /// Kills a local member with SIGKILL.
    ///
    /// # Errors
    /// If the cluster is remote.
    pub fn kill(&mut self, member: usize) -> Result<(), BenchError> {
        self.member(member)?.kill()
    }

    /// Starts a killed member again, and returns the time until it served.
    ///
    /// # Errors
    /// If the cluster is remote, or the member does not become ready.
    pub fn restart(&mut self, member: usize) -> Result<Duration, BenchError> {
        self.member(member)?.restart()
    }

    /// Sends `puts` puts one at a time, and judges whether each was flushed before its response.
    /// The cluster should be idle otherwise. `floor` is that of a local cluster's disk.
    ///
    /// # Errors
    /// If a put fails.
    pub fn flush_evidence(
        &self,
        puts: u32,
        floor: Option<&DiskFloor>,
    ) -> Result<FlushEvidence, BenchError> {
        let mut client = self.reach.access.open(self.leader()?.unwrap_or(0))?;
        let key = format!("{}flush", self.prefix()).into_bytes();
        let disks = self.local().map_or_else(Vec::new, |local| Disk::under(&local.directory));
        let (syncs_before, disks_before) = (self.wal_syncs(), DiskCounters::of(&disks));
        let mut times = Vec::new();
        for _ in 0..puts.max(1) {
            interrupt::check()?;
            let put = client.run(async |it| {
                let sent = Instant::now();
                it.put(&key, b"durable", 0).await.map(|_| sent.elapsed())
            });
            times.push(put.map_err(|error| self.explain(error))?);
        }
        let disk = DiskCounters::of(&disks).zip(disks_before).map(|(now, then)| now.since(then));
        let syncs = self.wal_syncs().zip(syncs_before);
        client.run(async |it| it.delete(&key, b"").await)?;
        let observation = Observation {
            puts: times,
            members: [self.description().members, self.reach.access.endpoints.len()],
            wal_syncs: syncs.and_then(|(now, then)| now.checked_sub(then)),
            in_memory: self.local().is_some_and(|local| local.in_memory),
            disk,
            needs_flushes: disks.iter().all(Disk::needs_flushes),
            fastest_durable_write_us: floor.map(|floor| floor.fastest_us),
        };
        Ok(observation.into_evidence())
    }

    /// Measures the median round trip to each running member, in the order of the endpoints.
    ///
    /// # Errors
    /// If a member does not respond.
    pub fn network_floor_us(&self) -> Result<Vec<f64>, BenchError> {
        self.running().map(|member| self.reach.access.round_trip_us(member)).collect()
    }

    /// Deletes the keys under the prefix and revokes the benchmark's leases, even after Ctrl-C. The
    /// load must have stopped.
    ///
    /// # Errors
    /// If no member can do it.
    pub fn clear(&self) -> Result<(), BenchError> {
        prefix::clear(&self.reach.access, self.prefix(), &self.lease_ids)
    }

    /// Ends a local cluster, or clears a remote one.
    ///
    /// # Errors
    /// If a remote cluster cannot be cleared. The error says how to do it by hand.
    pub fn finish(mut self) -> Result<(), BenchError> {
        self.clean_up()
    }

    fn clean_up(&mut self) -> Result<(), BenchError> {
        if std::mem::replace(&mut self.is_finished, true) || self.is_local() {
            return Ok(());
        }
        self.clear().map_err(|error| {
            let name = &self.description().name;
            let leftovers = prefix::leftovers(name, &self.reach.access, self.prefix());
            BenchError::Other(format!("cannot clean up {name}: {error}\n{leftovers}"))
        })
    }

    fn local(&self) -> Option<&Local> {
        match &self.site {
            Site::Local(local) => Some(local),
            Site::Remote(_) => None,
        }
    }

    fn member(&mut self, member: usize) -> Result<&mut Member, BenchError> {
        match &mut self.site {
            Site::Local(local) => Ok(&mut local.members[member]),
            Site::Remote(_) => {
                Err(BenchError::Usage("the members of a target cannot be killed".to_owned()))
            }
        }
    }

    /// The indexes of the members that have not been killed.
    fn running(&self) -> impl Iterator<Item = usize> {
        let is_running =
            |member: &usize| self.local().is_none_or(|it| !it.members[*member].is_stopped());
        (0..self.reach.access.endpoints.len()).filter(is_running)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.clean_up() {
            interrupt::print(&error.to_string());
        }
    }
}

/// Repeats `attempt` until it returns a value or `timeout` has passed. Each pause is a twentieth of
/// the time so far, so that the length of a short wait is measured closely.
pub(crate) fn poll<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<Option<T>, BenchError>,
) -> Result<Option<T>, BenchError> {
    let begin = Instant::now();
    loop {
        let value = attempt()?;
        if value.is_some() || timeout <= begin.elapsed() {
            return Ok(value);
        }
        let pause = begin.elapsed() / 20;
        interrupt::sleep(pause.clamp(Duration::from_micros(500), Duration::from_millis(100)))?;
    }
}

fn random_hex(bytes: usize) -> Result<String, BenchError> {
    let mut random = vec![0; bytes];
    let source = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    source.fill(&mut random).map_err(|_| BenchError::Other("no random numbers".to_owned()))?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn is_permission_denied(error: &BenchError) -> bool {
    matches!(error, BenchError::Call(text) if text.contains("permission denied"))
}

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
