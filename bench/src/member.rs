//! Runs corestone or etcd as a pinned child process, and reads its CPU, memory and disk usage.
//!
//! Invariant: dropping a [`Member`] kills its process and removes its data directory.

use std::fs::{File, read_to_string};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::affinity::{Cores, pin_to};
use crate::blocking::BlockingClient;
use crate::error::{BenchError, io_error};
use crate::metrics::fetch_number;

/// The server to benchmark.
#[derive(Clone, Debug)]
pub enum Program {
    /// corestone, at this path.
    Corestone(PathBuf),
    /// etcd, at this path.
    Etcd(PathBuf),
}

impl Program {
    /// The name used in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Program::Corestone(_) => "corestone",
            Program::Etcd(_) => "etcd",
        }
    }

    /// The `corestone` in the same directory as the running program.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn sibling() -> Result<Program, BenchError> {
        let here = std::env::current_exe().map_err(io_error("finding this program"))?;
        let path = here.with_file_name("corestone");
        if path.exists() {
            return Ok(Program::Corestone(path));
        }
        let text =
            format!("{} is missing; run `cargo build --release -p corestone`", path.display());
        Err(BenchError::Usage(text))
    }
}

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

/// A member's process and data directory.
#[derive(Debug)]
pub struct Member {
    options: MemberOptions,
    data: TempDir,
    identity: Identity,
    child: Child,
    /// The time from spawning the process to the first successful linearizable read.
    pub ready_after: Duration,
}

/// A member's name, ports and initial cluster.
#[derive(Clone, Debug)]
struct Identity {
    name: String,
    /// The client, peer and binary-protocol ports.
    ports: [u16; 3],
    initial_cluster: String,
}

impl Identity {
    /// Allocates identities for the members of a new cluster.
    fn of_cluster(size: usize) -> Result<Vec<Identity>, BenchError> {
        let ports = free_ports(size)?;
        let name = |number: usize| format!("m{number}");
        let all = ports.iter().enumerate();
        let all =
            all.map(|(number, ports)| format!("{}=http://127.0.0.1:{}", name(number), ports[1]));
        let initial_cluster = all.collect::<Vec<_>>().join(",");
        let identity = |(number, ports)| Identity {
            name: name(number),
            ports,
            initial_cluster: initial_cluster.clone(),
        };
        Ok(ports.into_iter().enumerate().map(identity).collect())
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
        let begin = Instant::now();
        let mut member = Member::launch(options)?;
        member.wait_until_ready()?;
        member.ready_after = begin.elapsed();
        Ok(member)
    }

    /// Starts a member with an empty data directory, without waiting for it.
    ///
    /// # Errors
    /// If the directory or the process cannot be created.
    pub fn launch(options: &MemberOptions) -> Result<Member, BenchError> {
        let identity = Identity::of_cluster(1)?.remove(0);
        Member::launch_at(options, identity)
    }

    /// Starts all members of a cluster on the same cores, and waits until each is ready.
    ///
    /// # Errors
    /// If a member is not ready within [`TIMEOUT`].
    pub fn start_cluster(options: &MemberOptions, size: usize) -> Result<Vec<Member>, BenchError> {
        let begin = Instant::now();
        let identities = Identity::of_cluster(size)?.into_iter();
        let members: Result<Vec<_>, _> =
            identities.map(|identity| Member::launch_at(options, identity)).collect();
        let mut members = members?;
        for member in &mut members {
            member.wait_until_ready()?;
            member.ready_after = begin.elapsed();
        }
        Ok(members)
    }

    fn launch_at(options: &MemberOptions, identity: Identity) -> Result<Member, BenchError> {
        let data = TempDir::with_prefix_in("bench-", &options.directory)
            .map_err(io_error("creating a data directory"))?;
        let child = spawn(options, data.path(), &identity)?;
        Ok(Member { options: options.clone(), data, identity, child, ready_after: Duration::ZERO })
    }

    /// Whether the member reports itself as leader.
    ///
    /// # Errors
    /// If its metrics cannot be read.
    pub fn is_leader(&self) -> Result<bool, BenchError> {
        let value = fetch_number(&self.client_address(), "etcd_server_is_leader")?;
        Ok(value == Some(1.0))
    }

    /// Restarts the member after [`Member::stop`] or [`Member::kill`], and returns the time until
    /// it was ready.
    ///
    /// # Errors
    /// If it is not ready within [`TIMEOUT`].
    pub fn restart(&mut self) -> Result<Duration, BenchError> {
        let begin = Instant::now();
        self.relaunch()?;
        self.wait_until_ready()?;
        self.ready_after = begin.elapsed();
        Ok(self.ready_after)
    }

    /// Restarts the member without waiting for it.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn relaunch(&mut self) -> Result<(), BenchError> {
        self.child = spawn(&self.options, self.data.path(), &self.identity)?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// If the signal cannot be sent or the process exits with an error.
    pub fn stop(&mut self) -> Result<(), BenchError> {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::TERM).map_err(io_error("stopping the member"))?;
        let status = self.child.wait().map_err(io_error("waiting for the member"))?;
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
        self.child.kill().map_err(io_error("killing the member"))?;
        self.child.wait().map_err(io_error("waiting for the member"))?;
        Ok(())
    }

    /// Moves a stopped member's data under `directory`, for example onto a separate disk.
    ///
    /// # Errors
    /// If the data cannot be copied.
    pub fn move_data(&mut self, directory: &Path) -> Result<(), BenchError> {
        let to = TempDir::with_prefix_in("bench-", directory)
            .map_err(io_error("creating a data directory"))?;
        copy_files(&self.data.path().join("data"), &to.path().join("data"))
            .map_err(io_error("moving the data directory"))?;
        let _ = std::fs::remove_file(self.data.path().with_extension("log"));
        self.data = to;
        Ok(())
    }

    /// The `host:port` of the etcd API.
    pub fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.identity.ports[0])
    }

    /// The `host:port` of the binary protocol, or `None` for etcd.
    pub fn binary_address(&self) -> Option<String> {
        match self.options.program {
            Program::Corestone(_) => Some(format!("127.0.0.1:{}", self.identity.ports[2])),
            Program::Etcd(_) => None,
        }
    }

    /// The process ID.
    pub fn process(&self) -> u32 {
        self.child.id()
    }

    /// The current resident memory.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn memory(&self) -> Result<Memory, BenchError> {
        let path = format!("/proc/{}/status", self.process());
        let status = read_to_string(path).map_err(io_error("reading the member's memory"))?;
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let file_bytes = 1024 * (field("RssFile:").unwrap_or(0) + field("RssShmem:").unwrap_or(0));
        Ok(Memory { anonymous_bytes: 1024 * field("RssAnon:").unwrap_or(0), file_bytes })
    }

    /// Size of everything in the data directory, in bytes on disk.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn disk_size_bytes(&self) -> Result<u64, BenchError> {
        allocated_size_bytes(self.data.path()).map_err(io_error("reading the data directory"))
    }

    /// The last lines of the member's log, joined into one line.
    pub fn log_tail(&self) -> String {
        let log = read_to_string(self.data.path().with_extension("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(LOG_LINES_SHOWN).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join(" | ")
    }

    /// Waits until a linearizable read succeeds.
    ///
    /// # Errors
    /// If the process exits or is not ready within [`TIMEOUT`].
    pub fn wait_until_ready(&mut self) -> Result<(), BenchError> {
        let begin = Instant::now();
        loop {
            let slice = Duration::from_secs(1);
            match BlockingClient::first_read(&self.client_address(), slice) {
                Ok(_) => return Ok(()),
                Err(error) => {
                    let ended = self.child.try_wait().map_err(io_error("waiting"))?;
                    if ended.is_some() || TIMEOUT <= begin.elapsed() {
                        return Err(BenchError::Member(format!("{error}: {}", self.log_tail())));
                    }
                }
            }
        }
    }
}

/// Waits until the metric `name` of the member at `address` reaches `at_least`.
///
/// # Errors
/// If it does not within [`TIMEOUT`].
pub fn wait_for(address: &str, name: &str, at_least: f64) -> Result<(), BenchError> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        // Ignore errors, because the member may still be starting.
        if fetch_number(address, name).is_ok_and(|value| Some(at_least) <= value) {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(BenchError::Member(format!("metric {name} did not reach {at_least} in time")))
}

/// Waits until a member is the leader, and returns its index.
///
/// # Errors
/// If there is no leader within [`TIMEOUT`].
pub fn leader_of(members: &[Member]) -> Result<usize, BenchError> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        for (number, member) in members.iter().enumerate() {
            // Treat an unreachable member as a follower.
            if member.is_leader().unwrap_or(false) {
                return Ok(number);
            }
        }
        std::thread::yield_now();
    }
    Err(BenchError::Member("no leader was elected in time".to_owned()))
}

impl Drop for Member {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_file(self.data.path().with_extension("log"));
    }
}

fn spawn(options: &MemberOptions, data: &Path, identity: &Identity) -> Result<Child, BenchError> {
    let [client, peer, binary] = identity.ports.map(|port| format!("http://127.0.0.1:{port}"));
    let path = match &options.program {
        Program::Corestone(path) | Program::Etcd(path) => path,
    };
    let log = File::options()
        .create(true)
        .append(true)
        .open(data.with_extension("log"))
        .map_err(io_error("opening the member's log"))?;
    let mut command = Command::new(path);
    command
        .arg("--data-dir")
        .arg(data.join("data"))
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--name", &identity.name, "--initial-cluster", &identity.initial_cluster])
        .args(["--quota-backend-bytes", QUOTA_BYTES])
        .args(&options.flags)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    if let Program::Corestone(_) = options.program {
        command.args(["--listen-binary-urls", &binary]);
    }
    let cores = Cores::allowed()?;
    pin_to(cores.of_member(options.cores))?;
    let child = command.spawn().map_err(io_error("starting the member"));
    pin_to(cores.of_member(0))?;
    child
}

/// The user and system CPU time of a process, including threads that have exited.
///
/// # Errors
/// If the process no longer exists.
pub fn cpu_time_of(process: u32) -> Result<Duration, BenchError> {
    let text = read_to_string(format!("/proc/{process}/stat"))
        .map_err(io_error("reading the member's CPU time"))?;
    // The command name in parentheses may contain spaces, so parse the fields after it.
    let fields = text.rsplit(')').next().unwrap_or("").split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
}

fn allocated_size_bytes(directory: &Path) -> std::io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut size_bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        size_bytes += if metadata.is_dir() {
            allocated_size_bytes(&entry.path())?
        } else {
            metadata.blocks() * 512
        };
    }
    Ok(size_bytes)
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.metadata()?.is_dir() {
            true => copy_files(&entry.path(), &target)?,
            false => std::fs::copy(entry.path(), target).map(drop)?,
        }
    }
    Ok(())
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

const POLL_INTERVAL: Duration = Duration::from_millis(5);

const LOG_LINES_SHOWN: usize = 5;

/// A quota large enough for every benchmark, on both servers.
const QUOTA_BYTES: &str = "8589934592";
