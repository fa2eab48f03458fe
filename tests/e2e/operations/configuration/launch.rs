//! Starts etcd or corestone with a configuration in an empty working directory, and returns whether
//! it became ready and which settings it logged.
//!
//! Readiness is taken from the systemd notification, because a configuration may silence the log.

use std::fmt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kit::process::{IoDriver, LogCapture, Member, Program, etcd_binary, older_etcd_binaries};
use kit::wait::TIMEOUT;
use serde_json::Value;

/// The messages of the log lines that list the settings.
pub const ETCD_REPORT: &str = "starting an etcd server";
pub const CORESTONE_REPORT: &str = "settings in effect";

/// An installed etcd.
pub struct Etcd {
    pub path: PathBuf,
    /// The 7 of 3.7.
    pub minor: u64,
}

/// Returns the usual etcd, and those in the colon-separated `CORESTONE_TEST_OLDER_ETCD`.
pub fn etcd_releases() -> Vec<Etcd> {
    let describe = |path: PathBuf| {
        let version = Command::new(&path).arg("--version").output().unwrap().stdout;
        let minor = String::from_utf8_lossy(&version).split('.').nth(1).unwrap().parse().unwrap();
        Etcd { path, minor }
    };
    etcd_binary().into_iter().chain(older_etcd_binaries()).map(describe).collect()
}

/// Loopback URLs with free ports.
pub struct Addresses {
    pub client: String,
    pub peer: String,
    pub binary: String,
}

impl Addresses {
    pub fn free() -> Addresses {
        let member = Member::unstarted(&Program::Corestone(IoDriver::Portable), &[]);
        let (host, port) = member.binary_address();
        let binary = format!("http://{host}:{port}");
        Addresses { client: member.client_url(), peer: member.peer_url(), binary }
    }
}

/// Everything that a server is started with.
#[derive(Default)]
pub struct Configuration {
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The content of the configuration file.
    pub file: Option<Vec<u8>>,
}

pub enum Outcome {
    /// The server became ready. It has no report if its log level hid the line.
    Started(Option<Report>),
    /// The server exited, after these last lines.
    Refused(String),
}

/// The log line that lists the settings.
pub struct Report {
    pub is_json: bool,
    pub fields: Value,
}

impl Configuration {
    /// Runs `program` until it is ready or exits. `awaits_report` says that the line with `message`
    /// is expected, even after the notification.
    pub fn launch(&self, program: &Path, message: &str, awaits_report: bool) -> Outcome {
        let directory = tempfile::tempdir().unwrap();
        // The value tests YAML's null. corestone opens a directory of this name, but creates none.
        std::fs::create_dir(directory.path().join("~")).unwrap();
        let socket_path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&socket_path).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let mut command = Command::new(program);
        command.current_dir(&directory).env_clear().env("NOTIFY_SOCKET", socket_path);
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        if let Some(content) = &self.file {
            std::fs::write(directory.path().join("etcd.conf"), content).unwrap();
            command.arg("--config-file=etcd.conf");
        }
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let log = LogCapture::start(child.stderr.take().unwrap());
        let deadline = Instant::now() + TIMEOUT;
        let (mut is_ready, mut has_exited) = (false, false);
        while !is_ready && !has_exited && Instant::now() < deadline {
            let mut notice = [0; 256];
            is_ready = socket.recv(&mut notice).is_ok() && notice.starts_with(b"READY=1");
            has_exited = child.try_wait().unwrap().is_some();
        }
        if is_ready && awaits_report {
            log.wait_for(message, TIMEOUT);
        }
        child.kill().unwrap();
        child.wait().unwrap();
        // The pipe is closed, so this reads the rest of the log.
        log.wait_for_count(usize::MAX, TIMEOUT);
        assert!(is_ready || has_exited, "{program:?} hangs with\n{self}\n{}", log.tail(10));
        if !is_ready {
            return Outcome::Refused(log.tail(4));
        }
        Outcome::Started(log.wait_for(message, Duration::ZERO).map(|line| Report {
            is_json: line.starts_with('{'),
            fields: serde_json::from_str(&line[line.find('{').unwrap()..]).unwrap(),
        }))
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = String::from_utf8_lossy(self.file.as_deref().unwrap_or_default());
        let (arguments, environment) = (&self.arguments, &self.environment);
        writeln!(f, "arguments: {arguments:?}\nenvironment: {environment:?}")?;
        write!(f, "file:\n{}", file.replace('\0', ""))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Started(Some(_)) => write!(f, "started and logged its settings"),
            Outcome::Started(None) => write!(f, "started without logging its settings"),
            Outcome::Refused(lines) => write!(f, "exited after: {lines}"),
        }
    }
}
