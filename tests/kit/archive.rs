//! An archive in a temporary directory or in S3, and the `corestone backup` commands that use it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::{LogCapture, Member, corestone_binary};
use crate::skip;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::Value;
use tempfile::TempDir;

use crate::blocking::{Client, State};
use crate::scrape::Scrape;
use crate::tool::{CORESTONE, Outcome, endpoint_of};
use crate::wait::{TIMEOUT, Wait};

/// `with-s3.sh` has these too.
pub const S3_KEY: &str = "corestone-test-key";
pub const S3_SECRET: &str = "corestone-test-secret";
const S3_BUCKET: &str = "corestone-test";
/// Makes the tests quick.
pub const OFTEN: &str = "--flush-interval=20ms";
/// Keeps a restore from raising the revision.
pub const EXACT: &str = "--bump-revision=0";
/// For a workload that revokes leases, perhaps before the backup has read their TTLs.
pub const UNKNOWN_TTL: &str = "--unknown-ttl=60";

/// The tests wait for the backup process often, and it responds within milliseconds.
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(10);

pub struct Archive {
    location: String,
    pub variables: Vec<(&'static str, String)>,
    scratch: TempDir,
}

impl Archive {
    pub fn in_directory() -> Archive {
        let scratch = TempDir::new().unwrap();
        let location = scratch.path().join("an archive").to_str().unwrap().to_owned();
        Archive { location, variables: Vec::new(), scratch }
    }

    /// `None` if there is no server. `with-s3.sh` starts one.
    pub fn in_s3() -> Option<Archive> {
        let Ok(endpoint) = std::env::var("CORESTONE_TEST_S3_ENDPOINT") else {
            skip("CORESTONE_TEST_S3_ENDPOINT is not set");
            return None;
        };
        assert!(endpoint.starts_with("http://127.0.0.1:"), "the S3 server must be on loopback");
        let variables = vec![
            ("AWS_ENDPOINT_URL", endpoint),
            ("AWS_ACCESS_KEY_ID", S3_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", S3_SECRET.to_owned()),
        ];
        let location = format!("s3://{S3_BUCKET}/archives/{}", now_us());
        Some(Archive { location, variables, scratch: TempDir::new().unwrap() })
    }

    /// The directory of an archive that is not in S3.
    pub fn directory(&self) -> &Path {
        Path::new(&self.location)
    }

    /// A path for a file that the test makes.
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn command(&self, name: &str, flags: &[&str]) -> Command {
        let mut command = corestone();
        command.args([
            "backup",
            name,
            if name == "run" { "--to" } else { "--from" },
            &self.location,
        ]);
        command.args(flags).envs(self.variables.iter().cloned());
        command
    }

    /// Starts a backup process.
    pub fn spawn(&self, member: &Member, flags: &[&str]) -> Backup {
        self.spawn_at(&endpoint_of(member), flags)
    }

    pub fn spawn_at(&self, endpoint: &str, flags: &[&str]) -> Backup {
        let mut command = self.command("run", flags);
        command.args(["--endpoints", endpoint, "--listen-metrics=127.0.0.1:0"]);
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        Backup { log: LogCapture::start(child.stderr.take().unwrap()), child }
    }

    /// Starts a backup process that writes often, and waits until it has caught up.
    pub fn follow(&self, member: &Member, flags: &[&str]) -> Backup {
        let backup = self.spawn(member, &[&[OFTEN], flags].concat());
        backup.catch_up("default", 0);
        backup
    }

    /// The JSON output of `list` or `verify`, for each keyspace and shard.
    #[track_caller]
    pub fn survey(&self, name: &str) -> Vec<Value> {
        let outcome = Outcome::checked(&mut self.command(name, &["-w", "json"]));
        let survey: Value = serde_json::from_str(&outcome.stdout).expect(&outcome.stderr);
        let groups = survey["keyspaces"].as_array().unwrap().clone();
        assert_eq!(outcome.is_success(), groups.iter().all(|it| it["problems"][0].is_null()));
        groups
    }

    /// Checks every file, and returns the default keyspace's restorable revisions.
    #[track_caller]
    pub fn verified_ranges(&self) -> Vec<(i64, i64)> {
        let groups = self.survey("verify");
        assert!(groups.iter().all(|it| it["problems"][0].is_null()), "{groups:?}");
        revisions_in(&groups.iter().find(|it| it["name"] == "default").unwrap()["ranges"])
    }

    pub fn try_restore(&self, flags: &[&str]) -> (Member, Outcome) {
        self.try_restore_into(unstarted(), flags)
    }

    pub fn try_restore_into(&self, member: Member, flags: &[&str]) -> (Member, Outcome) {
        let mut command = self.command("restore", flags);
        command.arg("--data-dir").arg(member.data_directory());
        let outcome =
            Outcome::checked(command.args(["--initial-advertise-peer-urls", &member.peer_url()]));
        assert_eq!(outcome.is_success(), member.data_directory().exists(), "{outcome:?}");
        (member, outcome)
    }

    /// Restores a member, and starts it.
    #[track_caller]
    pub fn restore(&self, flags: &[&str]) -> Member {
        let (mut member, outcome) = self.try_restore(flags);
        outcome.succeeds();
        member.restart();
        member
    }

    /// Like [`Archive::restore`], with the archive's own revision.
    #[track_caller]
    pub fn restore_exact(&self, flags: &[&str]) -> Member {
        self.restore(&[flags, &[EXACT]].concat())
    }

    #[track_caller]
    pub fn state_at(&self, moment: &str) -> State {
        Client::of(&self.restore_exact(&[moment, UNKNOWN_TTL])).state()
    }

    #[track_caller]
    pub fn state_at_revision(&self, revision: i64) -> State {
        self.state_at(&format!("--to-revision={revision}"))
    }

    /// Restores into a new backup file or directory called `name`.
    #[track_caller]
    pub fn save(&self, name: &str, flags: &[&str]) -> PathBuf {
        let path = self.scratch(name);
        Outcome::checked(self.command("restore", flags).arg("--output").arg(&path)).succeeds();
        path
    }
}

/// The first and last revision of each element of a JSON list that has revisions.
pub fn revisions_in(list: &Value) -> Vec<(i64, i64)> {
    let ends =
        |it: &Value| (it["from_revision"].as_i64().unwrap(), it["to_revision"].as_i64().unwrap());
    list.as_array().unwrap().iter().filter(|it| !it["from_revision"].is_null()).map(ends).collect()
}

/// A `corestone backup run` process. Dropping it kills it with SIGKILL.
pub struct Backup {
    child: Child,
    log: LogCapture,
}

impl Backup {
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        self.log.wait_for(text, TIMEOUT).unwrap_or_else(|| panic!("no line has {text:?}"))
    }

    pub fn has_logged(&self, text: &str) -> bool {
        self.log.contains(text)
    }

    pub fn metrics(&self) -> Scrape {
        let line: Value = serde_json::from_str(&self.wait_for("serving metrics")).unwrap();
        let address = line["url"].as_str().unwrap().split('/').nth(2).unwrap();
        Scrape::of(address)
    }

    pub fn metric(&self, name: &str, keyspace: &str, shard: u16) -> Option<f64> {
        let series =
            format!("corestone_backup_{name}{{keyspace=\"{keyspace}\",shard=\"{shard}\"}}");
        self.metrics().value(&series)
    }

    /// Waits until the archive has every earlier write of a group, and a list of leases that was made
    /// after them.
    pub fn catch_up(&self, keyspace: &str, shard: u16) {
        WAIT.until("a base", || {
            self.metric("archived_revision", keyspace, shard).filter(|it| 0.0 < *it)
        });
        // The first poll that ends after now may have begun before.
        for _ in 0..2 {
            let start_us = now_us();
            WAIT.until("the backup to catch up", || {
                let elapsed_s = (now_us() - start_us) as f64 / 1e6;
                self.metric("lag_seconds", keyspace, shard).filter(|lag_s| *lag_s < elapsed_s)
            });
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Runs `work` while all threads of the process are stopped.
    pub fn paused<T>(&self, work: impl FnOnce() -> T) -> T {
        self.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED).unwrap();
        let result = work();
        self.signal(Signal::CONT);
        result
    }

    /// Stops the process with SIGTERM.
    #[track_caller]
    pub fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(WAIT.until("the exit", || self.child.try_wait().unwrap()).success());
    }

    #[track_caller]
    pub fn fails_with(mut self, text: &str) {
        assert!(self.wait_for(text).starts_with("Error: "));
        assert_eq!(self.child.wait().unwrap().code(), Some(1));
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the end of the backup's log:\n{}", self.log.tail(30));
        }
    }
}

/// A member that has not been started. It is small, because the tests start many.
pub fn unstarted() -> Member {
    let mut member = Member::unstarted(&CORESTONE, &["--cores=1"]);
    member.use_tmpfs();
    member
}

/// The program, without the variables that could send it to a proxy or to another S3 server, and
/// with the one that keeps it from the instance metadata service.
pub fn corestone() -> Command {
    let mut command = Command::new(corestone_binary());
    command
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(std::env::vars_os().filter(|(name, _)| name == "TMPDIR" || name == "SIM_MUTANT"))
        .stdin(Stdio::null());
    command
}

pub fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros().try_into().unwrap()
}
