//! Runs one member of corestone or etcd as a child process that is pinned to some CPUs.
//!
//! Invariants:
//! - The process and its data directory end with the [`Member`], or with this process. Only a
//!   directory that a [`Placement`] names is kept.
//! - A process that exits by itself is reaped only when the member is stopped or dropped, so its
//!   ID is never that of another process.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::cgroup::Cgroup;
use super::files::{allocated_size_bytes, copy_files, drop_from_cache};
use super::log::Log;
use super::metrics::Metrics;
pub use super::program::Program;
use super::relay::Relay;
use super::resources::full_disk;
use super::scratch::Scratch;
pub use super::usage::cpu_time_of;
use super::{Usage, poll};
use crate::affinity::{Cores, run_on};
use crate::client::{BlockingClient, Consistency, Endpoint, Security};
use crate::error::{BenchError, io_error};
use crate::host;

/// How a member is started.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// The server to run.
    pub program: Program,
    /// The number of cores for the member. 0 means all, in which case the load shares the last one.
    pub cores: usize,
    /// The directory in which the data directory is created.
    pub directory: PathBuf,
    /// Extra command-line flags.
    pub flags: Vec<String>,
}

/// Where a member runs and keeps its data.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The directory of the cgroup that its process joins.
    pub cgroup: Option<PathBuf>,
    /// A directory that outlasts the member, and may hold the data of an earlier one.
    pub kept: Option<PathBuf>,
    /// Environment variables for its process.
    pub variables: Vec<(String, String)>,
    /// Its CPUs, instead of those that all members share.
    pub cpus: Option<Vec<usize>>,
}

impl Placement {
    /// In `cgroup`, with a temporary directory.
    pub fn within(cgroup: &Cgroup) -> Placement {
        Placement { cgroup: Some(cgroup.directory().to_owned()), ..Placement::default() }
    }

    fn directory<'a>(&'a self, scratch: &'a Scratch) -> &'a Path {
        self.kept.as_deref().unwrap_or(scratch.path())
    }
}

/// How members and their clients connect.
#[derive(Clone, Debug, Default)]
pub(super) struct Transport {
    /// The benchmark's credentials. If they include TLS, every port of a member uses it.
    pub(super) security: Security,
    /// Whether etcd serves HTTP on its third port, and only gRPC on its client port.
    pub(super) separate_http: bool,
}

/// A member's process and data directory.
#[derive(Debug)]
pub struct Member {
    options: MemberOptions,
    identity: Identity,
    /// A change applies to the next process.
    pub placement: Placement,
    process: Process,
    scratch: Scratch,
    /// What the member's earlier processes used.
    earlier: Usage,
    /// The time from spawning the process to the first successful linearizable read.
    pub ready_after: Duration,
}

/// A member that is yet to be added to a running cluster.
#[derive(Debug)]
pub struct Joiner {
    options: MemberOptions,
    identity: Identity,
}

impl Joiner {
    /// The URL with which to add it.
    pub fn peer_url(&self) -> String {
        self.identity.urls()[1].clone()
    }

    /// Starts it once it has been added, without waiting for it.
    ///
    /// # Errors
    /// If the directory or the process cannot be created.
    pub fn launch(self, placement: Placement) -> Result<Member, BenchError> {
        Member::launch_as(&self.options, self.identity, placement)
    }
}

/// A member's name, ports and initial cluster.
#[derive(Clone, Debug)]
struct Identity {
    name: String,
    /// The client port, the peer port, and the port of corestone's binary protocol or etcd's HTTP.
    ports: [u16; 3],
    /// The port that peers dial instead of the peer port.
    relay_port: Option<u16>,
    initial_cluster: String,
    transport: Transport,
}

impl Identity {
    /// Allocates identities for the members of a new cluster.
    fn of_cluster(
        size: usize,
        transport: &Transport,
        relays: &[Relay],
    ) -> Result<Vec<Identity>, BenchError> {
        let identity = |(number, ports): (usize, _)| Identity {
            name: format!("m{number}"),
            ports,
            relay_port: relays.get(number).map(|relay| relay.port),
            initial_cluster: String::new(),
            transport: transport.clone(),
        };
        let all: Vec<Identity> = free_ports(size)?.into_iter().enumerate().map(identity).collect();
        let peers: Vec<_> =
            all.iter().map(|it| format!("{}={}", it.name, it.dialed_url())).collect();
        Ok(all.into_iter().map(|it| Identity { initial_cluster: peers.join(","), ..it }).collect())
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.transport.security.has_tls() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    fn urls(&self) -> [String; 3] {
        self.ports.map(|port| self.url(port))
    }

    fn dialed_url(&self) -> String {
        self.url(self.relay_port.unwrap_or(self.ports[1]))
    }

    fn flags(&self, options: &MemberOptions, directory: &Path) -> Vec<String> {
        let [client, peer, third] = self.urls();
        let mut flags = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", directory.join("data").display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={}", self.dialed_url()),
            format!("--initial-cluster={}", self.initial_cluster),
        ];
        if !options.flags.iter().any(|flag| flag.starts_with("--quota-backend-bytes")) {
            flags.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
        }
        if let Program::Corestone(_) = options.program {
            flags.push(format!("--listen-binary-urls={third}"));
        } else if self.transport.separate_http {
            flags.push(format!("--listen-client-http-urls={third}"));
        }
        flags.extend_from_slice(&options.flags);
        flags
    }
}

/// One run of a member's program. Dropping it kills the process.
#[derive(Debug)]
struct Process {
    child: Child,
    log: Log,
    spawned: Instant,
    is_reaped: bool,
}

impl Process {
    fn spawn(
        options: &MemberOptions,
        identity: &Identity,
        placement: &Placement,
        scratch: &Scratch,
    ) -> Result<Process, BenchError> {
        let mut command = options.program.command_in(placement.cgroup.as_deref());
        command.args(identity.flags(options, placement.directory(scratch))).stderr(Stdio::piped());
        command.envs(placement.variables.iter().cloned());
        scratch.adopt(&mut command)?;
        let spawned = Instant::now();
        let allowed = Cores::allowed()?;
        let cpus = placement.cpus.as_deref().unwrap_or_else(|| allowed.of_member(options.cores));
        let mut child =
            run_on(cpus, || command.spawn().map_err(|error| options.program.cannot_run(&error)))?;
        let log = Log::follow(child.stderr.take().expect("standard error is piped"));
        Ok(Process { child, log, spawned, is_reaped: false })
    }

    /// How the process ended, if it has exited and is not reaped yet.
    fn ending(&self) -> Option<String> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), options).ok()??;
        self.log.drain();
        Some(match status.terminating_signal() {
            Some(9) => "was killed, perhaps for lack of memory".to_owned(),
            Some(signal) => format!("was ended by signal {signal}"),
            None => format!("exited with status {}", status.exit_status().unwrap_or_default()),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both do nothing if the process is reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Memory of a process, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Private memory: heap, stacks.
    pub anonymous_bytes: u64,
    /// Mapped files that are in memory.
    pub file_bytes: u64,
}

impl Memory {
    /// The total resident memory.
    pub fn resident_bytes(&self) -> u64 {
        self.anonymous_bytes + self.file_bytes
    }
}

impl Member {
    /// Starts a member with an empty data directory and waits until it is ready.
    ///
    /// # Errors
    /// If it is not ready within [`TIMEOUT`].
    pub fn start(options: &MemberOptions) -> Result<Member, BenchError> {
        let mut member = Member::launch(options)?;
        member.wait_until_ready()?;
        Ok(member)
    }

    /// Starts a member with an empty data directory, without waiting for it.
    ///
    /// # Errors
    /// If the directory or the process cannot be created.
    pub fn launch(options: &MemberOptions) -> Result<Member, BenchError> {
        Member::launch_at(options, Placement::default())
    }

    /// Like [`Member::launch`], with a cgroup or a kept directory.
    ///
    /// # Errors
    /// As for [`Member::launch`].
    pub fn launch_at(options: &MemberOptions, placement: Placement) -> Result<Member, BenchError> {
        let identity = Identity::of_cluster(1, &Transport::default(), &[])?.remove(0);
        Member::launch_as(options, identity, placement)
    }

    /// Chooses the name and the ports of one more member for this member's cluster.
    ///
    /// # Errors
    /// If no port is free.
    pub fn joiner(&self) -> Result<Joiner, BenchError> {
        let ports = free_ports(1)?[0];
        let mut identity =
            Identity { name: "new".to_owned(), ports, relay_port: None, ..self.identity.clone() };
        identity.initial_cluster += &format!(",{}={}", identity.name, identity.urls()[1]);
        let mut options = self.options.clone();
        options.flags.push("--initial-cluster-state=existing".to_owned());
        Ok(Joiner { options, identity })
    }

    fn launch_as(
        options: &MemberOptions,
        identity: Identity,
        placement: Placement,
    ) -> Result<Member, BenchError> {
        let scratch = Scratch::create(&options.directory)?;
        let process = Process::spawn(options, &identity, &placement, &scratch)?;
        let (options, earlier, ready_after) = (options.clone(), Usage::ZERO, Duration::ZERO);
        Ok(Member { options, identity, placement, process, scratch, earlier, ready_after })
    }

    /// Starts all members of a cluster on the same cores, and waits until each is ready.
    ///
    /// # Errors
    /// If a member is not ready within [`TIMEOUT`].
    pub fn start_cluster(options: &MemberOptions, size: usize) -> Result<Vec<Member>, BenchError> {
        let mut members = Member::launch_cluster(options, size, &Transport::default(), &[])?;
        wait_for_cluster(&mut members)?;
        Ok(members)
    }

    /// Like [`Member::start_cluster`], with relays that add `round_trip` between any two members.
    ///
    /// # Errors
    /// If a relay cannot be started, or a member is not ready within [`TIMEOUT`].
    pub fn start_cluster_apart(
        options: &MemberOptions,
        size: usize,
        round_trip: Duration,
    ) -> Result<(Vec<Member>, Vec<Relay>), BenchError> {
        let relays: Result<Vec<_>, _> = (0..size).map(|_| Relay::bind()).collect();
        let (relays, mut members) = (relays.map_err(io_error("starting a relay"))?, Vec::new());
        let identities = Identity::of_cluster(size, &Transport::default(), &relays)?;
        for (identity, relay) in identities.into_iter().zip(&relays) {
            relay.serve(identity.ports[1], round_trip).map_err(io_error("starting a relay"))?;
            members.push(Member::launch_as(options, identity, Placement::default())?);
        }
        wait_for_cluster(&mut members)?;
        Ok((members, relays))
    }

    pub(super) fn launch_cluster(
        options: &MemberOptions,
        size: usize,
        transport: &Transport,
        placements: &[Placement],
    ) -> Result<Vec<Member>, BenchError> {
        let mut placements = placements.iter().cloned();
        let launch =
            |identity| Member::launch_as(options, identity, placements.next().unwrap_or_default());
        Identity::of_cluster(size, transport, &[])?.into_iter().map(launch).collect()
    }

    /// Whether the member reports itself as leader.
    ///
    /// # Errors
    /// If its metrics cannot be read.
    pub fn is_leader(&self) -> Result<bool, BenchError> {
        Ok(self.metrics()?.count("etcd_server_is_leader") == Some(1))
    }

    /// Scrapes the member's client port.
    pub(crate) fn metrics(&self) -> Result<Metrics, BenchError> {
        Metrics::fetch(&self.endpoint(), &self.identity.transport.security)
    }

    /// Waits until the sum of the metrics `names` reaches `at_least`, for at most [`TIMEOUT`].
    pub(crate) fn wait_for(&self, names: &[&str], at_least: f64) -> Result<(), BenchError> {
        let sum = |metrics: Metrics| names.iter().map(|name| metrics.sum(name)).sum::<f64>();
        // Ignore errors, because the member may still be starting.
        let reached = || self.metrics().is_ok_and(|metrics| at_least <= sum(metrics));
        let late = || self.failure(&format!("did not bring {} to {at_least} in time", names[0]));
        poll(TIMEOUT, || Ok(reached().then_some(())))?.ok_or_else(late)
    }

    /// Restarts the member after [`Member::stop`] or [`Member::kill`], and returns the time until
    /// it was ready.
    ///
    /// # Errors
    /// If it is not ready within [`TIMEOUT`].
    pub fn restart(&mut self) -> Result<Duration, BenchError> {
        self.relaunch()?;
        self.wait_until_ready()?;
        Ok(self.ready_after)
    }

    /// Restarts the member without waiting for it.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn relaunch(&mut self) -> Result<(), BenchError> {
        self.kill()?;
        self.process =
            Process::spawn(&self.options, &self.identity, &self.placement, &self.scratch)?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// If the signal cannot be sent or the process exits with an error.
    pub fn stop(&mut self) -> Result<(), BenchError> {
        let status = self.end(Signal::TERM)?;
        // Either server may re-raise the signal after a clean shutdown.
        let by_signal = status.signal() == Some(Signal::TERM.as_raw());
        match status.success() || by_signal {
            true => Ok(()),
            false => Err(BenchError::Member(format!("{status}: {}", self.log_tail()))),
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn kill(&mut self) -> Result<(), BenchError> {
        self.end(Signal::KILL).map(drop)
    }

    /// Stops the process with SIGSTOP. Only [`Member::kill`] may follow.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub fn freeze(&self) -> Result<(), BenchError> {
        kill_process(Pid::from_child(&self.process.child), Signal::STOP)
            .map_err(io_error("freezing the member"))
    }

    fn end(&mut self, signal: Signal) -> Result<ExitStatus, BenchError> {
        if !self.process.is_reaped {
            self.earlier = Usage { resident_bytes: Some(0), ..self.usage() };
            kill_process(Pid::from_child(&self.process.child), signal)
                .map_err(io_error("stopping the member"))?;
        }
        let status = self.process.child.wait().map_err(io_error("waiting for the member"))?;
        self.process.is_reaped = true;
        self.process.log.drain();
        Ok(status)
    }

    /// Moves a stopped member's data under `directory`, for example onto a separate disk.
    ///
    /// # Errors
    /// If the data cannot be copied.
    pub fn move_data(&mut self, directory: &Path) -> Result<(), BenchError> {
        let to = Scratch::create(directory)?;
        copy_files(&self.directory().join("data"), &to.path().join("data"))
            .map_err(io_error("moving the data directory"))?;
        (self.scratch, self.placement.kept) = (to, None);
        Ok(())
    }

    /// When the member's latest process was spawned.
    pub fn spawned(&self) -> Instant {
        self.process.spawned
    }

    /// Drops a stopped member's files from the page cache.
    ///
    /// # Errors
    /// If a file cannot be opened or synced.
    pub fn drop_cached_files(&self) -> Result<(), BenchError> {
        drop_from_cache(self.directory())
    }

    pub(crate) fn directory(&self) -> &Path {
        self.placement.directory(&self.scratch)
    }

    /// Where it serves the etcd API.
    pub fn endpoint(&self) -> Endpoint {
        self.endpoint_at(0)
    }

    /// Where it serves the binary protocol, or `None` for etcd.
    pub fn binary_endpoint(&self) -> Option<Endpoint> {
        matches!(self.options.program, Program::Corestone(_)).then(|| self.endpoint_at(2))
    }

    /// One of [`Member::urls`].
    pub(super) fn endpoint_at(&self, port: usize) -> Endpoint {
        Endpoint::parse(&self.urls()[port]).expect("a member's own URL is valid")
    }

    /// Connects over gRPC.
    ///
    /// # Errors
    /// If the member is unreachable.
    pub fn client(&self) -> Result<BlockingClient, BenchError> {
        BlockingClient::open(&self.endpoint(), &self.identity.transport.security)
    }

    /// The process ID.
    pub fn process(&self) -> u32 {
        self.process.child.id()
    }

    /// The client URL, the peer URL, and the URL of corestone's binary protocol or etcd's HTTP.
    pub(crate) fn urls(&self) -> [String; 3] {
        self.identity.urls()
    }

    /// The member's flags, with `DIR` in place of its temporary directory.
    pub(crate) fn flags(&self) -> Vec<String> {
        self.identity.flags(&self.options, Path::new("DIR"))
    }

    /// Sets the credentials with which the member is probed after a restart.
    pub(super) fn set_security(&mut self, security: &Security) {
        self.identity.transport.security = security.clone();
    }

    /// Whether the member was stopped or killed on purpose.
    pub(crate) fn is_stopped(&self) -> bool {
        self.process.is_reaped
    }

    /// What all of the member's processes have used.
    pub(super) fn usage(&self) -> Usage {
        match self.is_stopped() {
            true => self.earlier,
            false => self.earlier.plus(Usage::of_process(self.process())),
        }
    }

    /// Fails if the member has run out of disk space or has exited by itself.
    pub(crate) fn check(&self) -> Result<(), BenchError> {
        let ending = if self.is_stopped() { None } else { self.process.ending() };
        if self.process.log.mentions_full_disk() {
            return Err(full_disk(&self.options.directory));
        }
        ending.map_or(Ok(()), |ending| Err(self.failure(&ending)))
    }

    fn failure(&self, what: &str) -> BenchError {
        let (program, name) = (self.options.program.name(), &self.identity.name);
        BenchError::Member(format!("{program} {name} {what}; its log says: {}", self.log_tail()))
    }

    /// The current resident memory.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn memory(&self) -> Result<Memory, BenchError> {
        let status = host::process(self.process()).and_then(|it| it.status().ok());
        let status = status.ok_or_else(|| self.failure("has no readable status in /proc"))?;
        let [anonymous_bytes, file_bytes, shared_bytes] =
            [status.rssanon, status.rssfile, status.rssshmem].map(|kib| kib.unwrap_or(0) << 10);
        Ok(Memory { anonymous_bytes, file_bytes: file_bytes + shared_bytes })
    }

    /// Size of everything in the data directory, in bytes on disk.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn disk_size_bytes(&self) -> Result<u64, BenchError> {
        allocated_size_bytes(self.directory()).map_err(io_error("reading the data directory"))
    }

    /// The fatal error in the member's log, or else its last lines, as one line.
    pub fn log_tail(&self) -> String {
        self.process.log.tail()
    }

    /// Waits until a linearizable read succeeds.
    ///
    /// # Errors
    /// If the process exits or is not ready within [`TIMEOUT`].
    pub fn wait_until_ready(&mut self) -> Result<(), BenchError> {
        self.wait_until_ready_within(TIMEOUT)
    }

    /// Like [`Member::wait_until_ready`], for a member that may need longer.
    ///
    /// # Errors
    /// If the process exits or is not ready within `timeout`.
    pub fn wait_until_ready_within(&mut self, timeout: Duration) -> Result<(), BenchError> {
        wait_within(std::slice::from_mut(self), timeout)
    }

    fn read_linearizably(&self) -> Result<(), BenchError> {
        let mut client = self.client()?;
        client.set_timeout(Duration::from_secs(1));
        client.run(async |it| it.get(b"first", Consistency::Linearizable).await).map(drop)
    }

    /// Fails if the process is a script that runs the server as its child, whose CPU time and
    /// memory would be missed.
    fn check_is_server(&self) -> Result<(), BenchError> {
        let children = || host::process(self.process())?.task_main_thread().ok()?.children().ok();
        match children().as_deref() {
            None | Some([]) => Ok(()),
            Some(_) => Err(BenchError::Usage(format!(
                "the program given as {} starts the server as another process, which cannot be \
                 measured; give the server's own path, or make the script `exec` it",
                self.options.program.name()
            ))),
        }
    }
}

/// Waits until each member serves a linearizable read. Fails as soon as any of them exits, because
/// the others may then have no quorum.
pub(super) fn wait_for_cluster(members: &mut [Member]) -> Result<(), BenchError> {
    wait_within(members, TIMEOUT)
}

fn wait_within(members: &mut [Member], timeout: Duration) -> Result<(), BenchError> {
    for number in 0..members.len() {
        let mut last_error = String::new();
        let ready = poll(timeout, || {
            members.iter().try_for_each(Member::check)?;
            let read = members[number].read_linearizably();
            Ok(read.map_err(|error| last_error = error.to_string()).ok())
        })?;
        let member = &mut members[number];
        if ready.is_none() {
            return Err(member.failure(&format!("was not ready in time ({last_error})")));
        }
        member.ready_after = member.process.spawned.elapsed();
        member.check_is_server()?;
    }
    Ok(())
}

/// Waits until a member is the leader, and returns its index.
///
/// # Errors
/// If there is no leader within [`TIMEOUT`].
pub fn leader_of(members: &[Member]) -> Result<usize, BenchError> {
    // Treat an unreachable member as a follower.
    poll(TIMEOUT, || Ok(members.iter().position(|member| member.is_leader().unwrap_or(false))))?
        .ok_or_else(|| BenchError::Member("no leader was elected in time".to_owned()))
}

/// Picks three free ports for each of `count` members.
fn free_ports(count: usize) -> Result<Vec<[u16; 3]>, BenchError> {
    let listen = || TcpListener::bind("127.0.0.1:0").map_err(io_error("finding a free port"));
    // Keep all listeners open until the end, so that the ports are distinct.
    let listeners: Result<Vec<_>, _> = (0..count * 3).map(|_| listen()).collect();
    let ports: Result<Vec<u16>, BenchError> = listeners?
        .iter()
        .map(|listener| Ok(listener.local_addr().map_err(io_error("finding a free port"))?.port()))
        .collect();
    Ok(ports?.chunks_exact(3).map(|ports| [ports[0], ports[1], ports[2]]).collect())
}

/// How long a member may take to become ready, even with a million keys.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A quota large enough for every benchmark, on both servers.
pub(super) const QUOTA_BYTES: u64 = 8 << 30;
