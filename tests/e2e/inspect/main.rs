//! Tests `corestone inspect`, which reports on a data directory, and `corestone snapshot salvage`,
//! which makes a backup from the directory's readable parts.
//!
//! The tests use intact and corrupt files of running, stopped and killed members. They check that
//! the output is right, that the exit status shows whether there is corruption, and that the data
//! directory is left unchanged.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod compare;
mod corruption;
mod files;
mod keyspaces;
mod log;
mod salvage;
mod shell;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use corestone_client::{Client, Options};
use kit::process::{IoDriver, Member, Program, corestone_binary};
use kit::runtime::block_on;

/// The exit status and output of a command.
#[derive(Debug)]
struct Report {
    status: i32,
    text: String,
    /// Standard error.
    stderr: String,
}

/// Runs `corestone inspect WORDS... DIRECTORY`.
fn inspect(words: &[&str], directory: &Path) -> Report {
    let output = Command::new(corestone_binary())
        .arg("inspect")
        .args(words)
        .arg(directory)
        .output()
        .unwrap();
    Report {
        status: output.status.code().expect("no signal ended it"),
        text: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

fn start() -> Member {
    start_with(&[])
}

fn start_with(flags: &[&str]) -> Member {
    let flags = [&["--quota-backend-bytes=-1"], flags].concat();
    Member::start(&Program::Corestone(IoDriver::Portable), &flags)
}

async fn connect(member: &Member) -> Client {
    let (host, port) = member.binary_address();
    let endpoint = format!("{host}:{port}");
    let options = Options { request_timeout: TIMEOUT, ..Options::new([endpoint]) };
    Client::connect_with(options).await.unwrap()
}

/// Writes `count` keys with values of this size.
fn fill(member: &Member, count: usize, value_bytes: usize) {
    block_on(async {
        let client = connect(member).await;
        for slot in 0..count {
            client.put(format!("key/{slot:06}"), value_of(slot, value_bytes)).await.unwrap();
        }
    });
}

fn value_of(slot: usize, size_bytes: usize) -> Vec<u8> {
    let mark = format!("value-of-{slot:06}-");
    mark.repeat(size_bytes.div_ceil(mark.len())).as_bytes()[..size_bytes].to_vec()
}

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_directory_that_is_not_a_data_directory_is_refused() {
    let empty = tempfile::tempdir().unwrap();
    for subcommand in ["meta", "wal", "pages", "log"] {
        let report = inspect(&[subcommand], empty.path());
        assert_eq!(report.status, 2, "{subcommand}: {report:?}");
        assert!(report.stderr.contains("not a corestone data directory"), "{report:?}");
        assert_eq!(report.text, "");
        assert_eq!(files::tree(empty.path()).len(), 0, "{subcommand} made a file");
    }
    assert_eq!(inspect(&["nothing"], empty.path()).status, 2);
    assert_eq!(inspect(&["log", "too", "many"], empty.path()).status, 2);
}

#[test]
fn a_member_without_a_checkpoint_is_reported_in_full() {
    let mut member = start();
    block_on(async { connect(&member).await.put("foo", "bar").await.unwrap() });
    member.terminate();
    let directory = member.data_directory();
    let before = files::tree(&directory);
    let report = inspect(&["meta"], &directory);
    assert_eq!(report.text, "slot 0: never written\nslot 1: never written\nnewest: none\n");
    assert_eq!(report.status, 0);
    let report = inspect(&["pages"], &directory);
    assert_eq!((report.status, &report.text[..]), (0, "no checkpoint yet\n"));
    let report = inspect(&["wal"], &directory);
    assert_eq!(report.status, 0, "{report:?}");
    // The next segment is prepared in the background, so a slow disk may not have it yet.
    let is_spare = |line: &&str| *line == "  segment 2: 67108864 bytes";
    let lines: Vec<&str> = report.text.lines().filter(|line| !is_spare(line)).collect();
    assert!(lines[0].starts_with("wal-0: log ") && lines[0].contains(", run 1, ends at 1:"));
    let is_counted = lines[1].starts_with("  ") && lines[1].contains(" intact frames with ");
    assert!(is_counted, "{report:?}");
    assert_eq!(lines[2], "  segment 1: 4194304 bytes");
    let of_group = "  group 1: term 1, vote ";
    assert!(lines[3].starts_with(of_group), "{report:?}");
    assert!(lines[3].contains(", checkpoint 0 of term 0, last entry "), "{report:?}");
    assert!(lines[4].starts_with("    entries: "), "{report:?}");
    assert_eq!(lines.len(), 5, "{report:?}");
    assert_eq!(inspect(&["log"], &directory).status, 0);
    assert_eq!(files::tree(&directory), before, "something was written");
}

#[test]
fn a_running_member_is_never_reported_as_corrupt() {
    let member = start();
    let directory = member.data_directory();
    let writer = std::thread::scope(|scope| {
        // Write enough that segments are filled, released, reused and deleted during the
        // inspections.
        let writer = scope.spawn(|| fill(&member, 2_500, 100_000));
        let mut inspections = 0;
        while !writer.is_finished() || inspections < 4 {
            for subcommand in ["meta", "wal", "pages", "log"] {
                let report = inspect(&[subcommand], &directory);
                assert_eq!(report.status, 0, "{subcommand}: {} {}", report.text, report.stderr);
                assert!(!report.text.contains("DAMAGED"), "{subcommand}: {}", report.text);
            }
            inspections += 1;
        }
        writer.join()
    });
    writer.unwrap();
    block_on(async { connect(&member).await.put("foo", "bar").await.unwrap() });
}
