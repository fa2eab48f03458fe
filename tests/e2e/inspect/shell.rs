//! Runs an operator's commands against members that have every kind of keyspace.

use std::path::Path;
use std::process::Command;

use kit::process::{Cluster, IoDriver, Member, Program, corestone_binary};
use kit::wait::wait_for;

use crate::Report;

/// All groups. `events` is a fixed keyspace.
pub const GROUPS: [&str; 5] = ["default", "events", "orders", "users/0", "users/1"];

/// A temporary current directory.
pub struct Shell(tempfile::TempDir);

impl Shell {
    /// Starts members with two hosts each. `orders` and `users/1` are in `wal-1`.
    pub fn with_cluster(size: usize) -> (Shell, Cluster) {
        let shell = Shell(tempfile::tempdir().unwrap());
        let flags = ["--cores=3", "--bcrypt-cost=4"];
        let mut cluster = Cluster::unstarted(&Program::Corestone(IoDriver::Portable), size, &flags);
        for number in 0..size {
            let member = cluster.member(number);
            member.add_fixed_keyspace("events");
            member
                .add_flag(&format!("--listen-keyspace-binary-urls=events={}", events_url(member)));
        }
        cluster.bootstrap().unwrap();
        let orders = "orders --quota-backend-bytes=7000000000 --auto-compaction-retention=90m";
        for words in [orders, "users --shards=2"] {
            let words = format!("keyspace create {words}");
            shell.ctl(&cluster.members()[0], "default", &words).expect(0, &[]);
        }
        (shell, cluster)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs a command whose words have no spaces.
    pub fn run(&self, line: &str) -> Report {
        let mut words = line.split_whitespace();
        let mut command = match words.next().unwrap() {
            "corestone" => Command::new(corestone_binary()),
            program => Command::new(program),
        };
        let output = command.current_dir(self.path()).args(words).output().unwrap();
        Report {
            status: output.status.code().expect("no signal ended it"),
            text: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub fn ctl(&self, member: &Member, group: &str, words: &str) -> Report {
        let (host, port) = member.binary_address();
        let target = match group {
            "default" => format!("{host}:{port}"),
            "events" => events_url(member),
            _ => format!("{host}:{port} --keyspace={group}"),
        };
        self.run(&format!("corestone ctl --command-timeout=60s --endpoints={target} {words}"))
    }

    /// Waits until the member serves a linearizable read of the group's key, and returns the value.
    pub fn get(&self, member: &Member, group: &str, flags: &str) -> String {
        let words = format!("{flags} get {} --print-value-only", key_of(group));
        wait_for(&format!("{group} is served"), || match self.ctl(member, group, &words) {
            report if report.status == 0 => Ok(report.text.trim().to_owned()),
            report => Err(report),
        })
    }

    /// Writes the group's key, once the group has a leader.
    pub fn put(&self, member: &Member, group: &str, flags: &str, value: &str) {
        self.get(member, group, flags);
        self.ctl(member, group, &format!("{flags} put {} {value}", key_of(group))).expect(0, &[]);
    }
}

impl Report {
    /// Checks the exit status, and that the output has each of `parts`.
    #[track_caller]
    pub fn expect(self, status: i32, parts: &[&str]) -> Report {
        let output = format!("{}{}", self.text, self.stderr);
        assert_eq!(self.status, status, "{output}");
        for part in parts {
            assert!(output.contains(part), "{part}: {output}");
        }
        self
    }
}

/// The fixed keyspace's binary port has the number of its client port, on another loopback address.
fn events_url(member: &Member) -> String {
    member.keyspace_url().replace("127.0.0.1", "127.0.0.2")
}

fn key_of(group: &str) -> String {
    let shard = u16::from(group == "users/1");
    let mut keys = ('a'..='z').map(String::from);
    keys.find(|key| api::keyspace::shard_of(key.as_bytes(), 2) == shard).unwrap()
}
