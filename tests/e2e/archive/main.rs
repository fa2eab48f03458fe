//! Tests `corestone backup` with real members and real backup processes: restores are compared with
//! a model, also after kills, compactions and changes of keyspaces, and from corrupt archives.
//!
//! The tests named `s3` need a server on loopback, which `with-s3.sh` provides.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod accounts;
mod archive;
mod client;
mod clocks;
mod continuity;
mod fixture;
mod keyspaces;
mod model;
mod moments;
mod storage;
mod timelines;

use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::tests::process::{IoDriver, Member, Program, corestone_binary};

const TIMEOUT: Duration = Duration::from_secs(60);
const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

/// A member that has not been started. It is small, because the tests start many.
fn unstarted() -> Member {
    let mut member = Member::unstarted(&CORESTONE, &["--cores=1"]);
    member.use_tmpfs();
    member
}

fn start() -> Member {
    Member::start(&CORESTONE, &["--cores=1"])
}

/// The value of `--endpoints` for a member.
fn endpoint_of(member: &Member) -> String {
    match member.program() {
        Program::Etcd(_) => member.client_url(),
        Program::Corestone(_) => format!("127.0.0.1:{}", member.binary_address().1),
    }
}

/// The program, without the variables that could send it to a proxy or to another S3 server, and
/// with the one that keeps it from the instance metadata service.
fn corestone() -> Command {
    let mut command = Command::new(corestone_binary());
    command
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(std::env::var_os("TMPDIR").map(|it| ("TMPDIR", it)))
        .stdin(Stdio::null());
    command
}

/// What a command printed, and whether it succeeded.
#[derive(Debug)]
struct Outcome {
    is_success: bool,
    stdout: String,
    stderr: String,
}

impl Outcome {
    fn of(command: &mut Command) -> Outcome {
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let (stdout, stderr) = (text(output.stdout), text(output.stderr));
        assert!(output.status.code().is_some_and(|code| code < 2), "{command:?}: {stderr}");
        Outcome { is_success: output.status.success(), stdout, stderr }
    }

    #[track_caller]
    fn succeeds(self) -> Outcome {
        assert!(self.is_success, "{self:?}");
        self
    }

    #[track_caller]
    fn fails_with(self, text: &str) -> Outcome {
        assert!(!self.is_success && self.stderr.contains(text), "expected {text:?}: {self:?}");
        self
    }
}

/// Runs `corestone ctl` with space-separated `words`, which must succeed, and returns its output.
#[track_caller]
fn ctl(member: &Member, words: &str) -> String {
    let flags = ["ctl", "--command-timeout=60s", "--endpoints", &endpoint_of(member)];
    Outcome::of(corestone().args(flags).args(words.split(' '))).succeeds().stdout
}

/// Polls until `check` returns a value.
#[track_caller]
fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros().try_into().unwrap()
}

/// The flag for a restore to a time.
fn to_time(time_us: i64) -> String {
    format!("--to-time={}", jiff::Timestamp::from_microsecond(time_us).unwrap())
}
