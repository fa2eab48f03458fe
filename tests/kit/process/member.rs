//! Runs one corestone or etcd member as a child process, with its own ports and data directory.

use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;

use super::{LogCapture, corestone_binary};
use crate::ports::free_port;

/// The value of corestone's `--io-driver` flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoDriver {
    /// io_uring if the kernel allows it, otherwise the portable driver.
    Auto,
    /// epoll and ordinary writes.
    Portable,
    /// io_uring.
    Uring,
}

impl IoDriver {
    fn flag(self) -> &'static str {
        match self {
            IoDriver::Auto => "--io-driver=auto",
            IoDriver::Portable => "--io-driver=portable",
            IoDriver::Uring => "--io-driver=uring",
        }
    }
}

/// The server that a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// This tree's binary.
    Corestone(IoDriver),
    /// etcd, at this path.
    Etcd(PathBuf),
}

/// Why a member did not start.
#[derive(Debug)]
pub enum StartError {
    /// The process exited before it was ready. Holds the end of its log.
    Exited(String),
    /// The process was not ready within `READY_TIMEOUT`. Holds the end of its log.
    NotReady(String),
}

/// A hook that edits a member's command before it is spawned, for example to set resource limits.
pub type CommandHook = fn(&mut Command);

/// A member's process, if started, and its data directory. Dropping it kills the process and
/// removes the directory.
pub struct Member {
    program: Program,
    flags: Vec<String>,
    directory: TempDir,
    name: String,
    ports: Ports,
    /// The network namespace it runs in, if not the test's own.
    namespace: Option<String>,
    /// The value of `--initial-cluster`. `None` means a cluster of one.
    initial_cluster: Option<String>,
    /// Whether the member starts with `--initial-cluster-state=existing`.
    is_joining: bool,
    prepare: Option<CommandHook>,
    /// A corestone binary to run instead of this tree's.
    binary: Option<PathBuf>,
    /// The fixed keyspace that the first start finds in the data directory.
    fixed_keyspace: Option<String>,
    /// `None` until the first start.
    child: Option<Child>,
    log: LogCapture,
}

impl Member {
    /// Starts a one-member cluster with an empty data directory and waits until it is ready.
    /// `flags` follow the harness's own flags.
    ///
    /// # Panics
    /// If it is not ready in time. The message includes the end of its log.
    pub fn start(program: &Program, flags: &[&str]) -> Member {
        match Member::try_start(program, flags) {
            Ok(member) => member,
            Err(error) => panic!("{program:?} did not start: {error:?}"),
        }
    }

    /// The fallible version of [`Member::start`].
    ///
    /// # Errors
    /// If the process exits or is not ready in time.
    pub fn try_start(program: &Program, flags: &[&str]) -> Result<Member, StartError> {
        let mut member = Member::unstarted(program, flags);
        member.try_restart()?;
        Ok(member)
    }

    /// Allocates ports and a temporary directory, but starts no process and does not create the
    /// data directory. Start the member with [`Member::spawn`] or [`Member::try_restart`].
    pub fn unstarted(program: &Program, flags: &[&str]) -> Member {
        Member {
            program: program.clone(),
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            directory: TempDir::new().expect("a temporary directory can be made"),
            name: "default".to_owned(),
            ports: Ports::free(),
            namespace: None,
            initial_cluster: None,
            is_joining: false,
            prepare: None,
            binary: None,
            fixed_keyspace: None,
            child: None,
            log: LogCapture::default(),
        }
    }

    /// Puts the data directory on tmpfs, if that has enough free space. Call it before the first
    /// start.
    ///
    /// Tests that measure latency need this: a virtual machine's disk can stall every sync for half
    /// a second, and all members share that disk.
    pub fn use_tmpfs(&mut self) {
        assert!(self.child.is_none());
        let free = rustix::fs::statvfs(TMPFS_PATH).map(|about| about.f_bavail * about.f_frsize);
        if free.is_ok_and(|free_bytes| TMPFS_FREE_BYTES_MIN <= free_bytes)
            && let Ok(directory) = TempDir::new_in(TMPFS_PATH)
        {
            self.directory = directory;
        }
    }

    /// Sets the corestone binary for later starts. `None` selects this tree's.
    pub fn set_binary(&mut self, binary: Option<&std::path::Path>) {
        self.binary = binary.map(PathBuf::from);
    }

    /// Sets the member's name for later starts.
    pub fn set_name(&mut self, name: &str) {
        name.clone_into(&mut self.name);
    }

    /// Sets the peer port for later starts, for a data directory that has its peer URL recorded.
    pub fn set_peer_port(&mut self, port: u16) {
        self.ports.peer = port;
    }

    /// Makes later starts run in the network namespace `namespace` and listen on `host`.
    pub fn set_network(&mut self, namespace: &str, host: &str) {
        self.namespace = Some(namespace.to_owned());
        host.clone_into(&mut self.ports.host);
    }

    /// Sets `--initial-cluster` for later starts, and whether that cluster already exists.
    pub fn set_initial_cluster(&mut self, initial_cluster: &str, is_joining: bool) {
        self.initial_cluster = Some(initial_cluster.to_owned());
        self.is_joining = is_joining;
    }

    /// Gives a keyspace the port [`Member::keyspace_url`] in later starts. A new cluster also creates it.
    pub fn add_keyspace(&mut self, name: &str) {
        self.add_flag(&format!("--listen-keyspace-urls={name}={}", self.keyspace_url()));
    }

    /// Like [`Member::add_keyspace`], for a *fixed* keyspace, which only releases before 0.3.0 could make.
    /// Call it on every initial member, before its first start. A member that joins learns of it by itself.
    pub fn add_fixed_keyspace(&mut self, name: &str) {
        assert!(self.child.is_none());
        self.add_keyspace(name);
        self.fixed_keyspace = Some(name.to_owned());
    }

    /// Leaves the data directory as release 0.2.4 does if its first start ends right after it has written the
    /// identity. That is the moment at which the start finds that it cannot create its WAL directory.
    fn write_identity_with(&self, fixed_keyspace: &str) {
        let dangling = self.directory.path().join("no-wal");
        std::os::unix::fs::symlink("nowhere", &dangling).expect("a link can be made");
        let output = self.command().arg(format!("--wal-dir={}", dangling.display())).output();
        std::fs::remove_file(dangling).expect("the link exists");
        let path = self.data_directory().join("corestone.json");
        let text = std::fs::read(&path).unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let mut identity: serde_json::Value = serde_json::from_slice(&text).expect("it is JSON");
        identity["keyspaces"] = serde_json::json!([fixed_keyspace]);
        identity.as_object_mut().expect("it has fields").remove("hosted_keyspaces");
        std::fs::write(path, identity.to_string()).expect("the identity can be written");
    }

    /// The client URL of the second keyspace.
    pub fn keyspace_url(&self) -> String {
        self.ports.url(self.ports.keyspace)
    }

    /// Adds a flag for later starts.
    pub fn add_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// The member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The member's `name=peer-url` entry for `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Sets the program for later starts.
    pub fn set_program(&mut self, program: Program) {
        self.program = program;
    }

    /// Sets a hook that edits the finished command before each later start.
    pub fn set_command_hook(&mut self, prepare: CommandHook) {
        self.prepare = Some(prepare);
    }

    /// Waits until the current process logs that it is ready.
    ///
    /// # Errors
    /// If it exits first or is not ready in time.
    pub fn wait_until_ready(&mut self) -> Result<(), StartError> {
        if self.log.wait_for(READY_LINE, READY_TIMEOUT).is_some() {
            return Ok(());
        }
        // Standard error closes shortly before the exit status is available.
        let has_exited = self.log.is_closed() && self.wait_for_exit(STOP_TIMEOUT).is_some();
        let log = self.log.tail(LINES_SHOWN);
        Err(if has_exited { StartError::Exited(log) } else { StartError::NotReady(log) })
    }

    /// The client URL.
    pub fn client_url(&self) -> String {
        self.ports.url(self.ports.client)
    }

    /// The peer URL.
    pub fn peer_url(&self) -> String {
        self.ports.url(self.ports.peer)
    }

    /// The host and port of the binary protocol.
    pub fn binary_address(&self) -> (&str, u16) {
        (&self.ports.host, self.ports.binary)
    }

    /// The program that the member runs.
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// The log of the running process.
    pub fn log(&self) -> &LogCapture {
        &self.log
    }

    /// The data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_some_and(|child| child.try_wait().is_ok_and(|status| status.is_none()))
    }

    /// The process's id.
    ///
    /// # Panics
    /// Before the first start.
    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the member was started").id()
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `timeout`.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        let child = self.child.as_mut().expect("the member was started");
        loop {
            let status = child.try_wait().expect("a child can be waited for");
            if status.is_some() || deadline <= Instant::now() {
                return status;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn pid(&self) -> Pid {
        let id = i32::try_from(self.process_id()).expect("process ids are small");
        Pid::from_raw(id).expect("process ids are not zero")
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("a child that was not waited for takes signals");
    }

    /// Suspends the process with SIGSTOP, and waits until all its threads have stopped.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), options).expect("a child can be waited for");
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        let child = self.child.as_mut().expect("the member was started");
        child.kill().expect("a child can be killed");
        child.wait().expect("a killed child ends");
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    /// If it does not exit within `STOP_TIMEOUT`.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        match self.wait_for_exit(STOP_TIMEOUT) {
            Some(status) => status,
            None => panic!("still running after SIGTERM:\n{}", self.log.tail(LINES_SHOWN)),
        }
    }

    /// Starts a process on the member's directory and ports, and waits until it is ready.
    ///
    /// # Panics
    /// If a process is still running, or the new one is not ready in time.
    pub fn restart(&mut self) {
        if let Err(error) = self.try_restart() {
            panic!("{:?} did not start again: {error:?}", self.program);
        }
    }

    /// The fallible version of [`Member::restart`].
    ///
    /// # Errors
    /// If the process exits or is not ready in time.
    pub fn try_restart(&mut self) -> Result<(), StartError> {
        self.spawn();
        self.wait_until_ready()
    }

    /// Starts the process without waiting for it to be ready.
    ///
    /// # Panics
    /// If a process is still running.
    pub fn spawn(&mut self) {
        assert!(!self.is_running(), "a member is stopped before it is started again");
        if let Some(name) = self.fixed_keyspace.take().filter(|_| !self.is_joining) {
            self.write_identity_with(&name);
        }
        let mut command = self.command();
        if let Some(prepare) = self.prepare {
            prepare(&mut command);
        }
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stderr = child.stderr.take().expect("standard error is a pipe");
        self.log = LogCapture::start(stderr);
        self.child = Some(child);
    }

    fn command(&self) -> Command {
        let path = match &self.program {
            Program::Corestone(_) => self.binary.as_deref().unwrap_or_else(|| corestone_binary()),
            Program::Etcd(path) => path,
        };
        let mut command = match &self.namespace {
            None => Command::new(path),
            Some(namespace) => {
                // `ip` execs the program, so the child's process ID is the member's.
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(path);
                command
            }
        };
        if let Program::Corestone(driver) = &self.program {
            command.arg(driver.flag());
            let binary_url = self.ports.url(self.ports.binary);
            command.arg(format!("--listen-binary-urls={binary_url}"));
            // Keep the reserve small, because many members share one disk or tmpfs.
            command.arg("--space-reserve-bytes=4194304");
        }
        let (client_url, peer_url) = (self.client_url(), self.peer_url());
        let alone = self.initial_cluster_entry();
        let initial_cluster = self.initial_cluster.as_ref().unwrap_or(&alone);
        let state = if self.is_joining { "existing" } else { "new" };
        command
            .arg(format!("--data-dir={}", self.data_directory().display()))
            .arg(format!("--name={}", self.name))
            .arg(format!("--listen-client-urls={client_url}"))
            .arg(format!("--advertise-client-urls={client_url}"))
            .arg(format!("--listen-peer-urls={peer_url}"))
            .arg(format!("--initial-advertise-peer-urls={peer_url}"))
            .arg(format!("--initial-cluster={initial_cluster}"))
            .arg(format!("--initial-cluster-state={state}"))
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        for (name, _) in std::env::vars_os() {
            // Both programs take their flags from the environment too.
            if name.to_str().is_some_and(|name| name.starts_with("ETCD_")) {
                command.env_remove(name);
            }
        }
        command
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("the end of {:?}'s log:\n{}", self.program, self.log.tail(LINES_SHOWN));
        }
    }
}

/// Where a member listens.
struct Ports {
    /// Loopback, unless it is in a network namespace of its own.
    host: String,
    client: u16,
    peer: u16,
    binary: u16,
    keyspace: u16,
}

impl Ports {
    /// Picks distinct ports that are currently free.
    fn free() -> Ports {
        let [client, peer, binary, keyspace] = [(); 4].map(|()| free_port());
        Ports { host: "127.0.0.1".to_owned(), client, peer, binary, keyspace }
    }

    fn url(&self, port: u16) -> String {
        format!("http://{}:{port}", self.host)
    }
}

/// What a member of either program logs when clients may connect.
const READY_LINE: &str = "ready to serve client requests";
/// The time allowed for a start, including recovery on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for exiting after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Linux's standard tmpfs mount.
const TMPFS_PATH: &str = "/dev/shm";
/// The free tmpfs space that a three-member test may need.
const TMPFS_FREE_BYTES_MIN: u64 = 2 << 30;
/// How many log lines a failure message shows.
const LINES_SHOWN: usize = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_exits_at_once_is_reported_as_exited() {
        let program = Program::Etcd(PathBuf::from("/bin/false"));
        let error = Member::try_start(&program, &[]).err().unwrap();
        assert!(matches!(error, StartError::Exited(_)), "{error:?}");
    }
}
