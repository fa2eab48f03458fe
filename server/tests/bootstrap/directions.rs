//! Tests the messages that lead a new user to the member, its console, and the right command for a
//! backup.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use super::{Serving, ports, url};

/// Runs the program in `directory`, and checks its exit code and parts of its standard error.
fn check(directory: &Path, line: &str, code: i32, parts: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corestone"));
    let output = command.args(line.split(' ')).current_dir(directory).env_clear().output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    assert!(parts.iter().all(|part| text.contains(part)), "{line}: {text}");
    text
}

#[test]
fn the_ready_line_names_the_bound_address_which_leads_to_the_console() {
    let base = tempfile::tempdir().unwrap();
    for (console, path, ending) in [
        ("--enable-console=false", "/ui", "with --enable-console, it is at /ui/\n"),
        ("--enable-console=false", "/", "\r\n404 page not found\n"),
        ("--enable-console", "/", "the web console is at /ui/\n"),
    ] {
        let flags = [console, "--listen-client-urls=http://127.0.0.1:0"];
        let serving = Serving::start(base.path(), ports(), &flags);
        let line: serde_json::Value = serving.log.lines().last().unwrap().parse().unwrap();
        assert_eq!(line["msg"], "ready to serve client requests");
        let address = line["addresses"][0].as_str().unwrap();
        let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
        write!(stream, "GET {path} HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 404 ") && response.ends_with(ending), "{response}");
    }
}

#[test]
fn the_words_of_another_backup_command_lead_to_it() {
    let base = tempfile::tempdir().unwrap();
    for (line, meant) in [
        ("ctl snapshot verify", "corestone backup list|verify"),
        ("ctl --hex snapshot save --to a", "corestone backup run"),
        ("ctl snapshot restore --from a", "corestone backup restore"),
        ("ctl backup run", "corestone backup run"),
        ("ctl keyspace restore k --from a", "corestone backup restore"),
        ("snapshot save a", "corestone ctl snapshot save"),
        ("snapshot restore --from a", "corestone backup restore"),
        ("backup save a", "corestone ctl snapshot save"),
        ("backup restore a", "corestone snapshot status|restore"),
    ] {
        check(base.path(), line, 1, &[meant, "docs/backup.md"]);
    }
    assert!(!check(base.path(), "ctl get snapshot --to a", 1, &[]).contains("backup"));
}

#[test]
fn a_refused_restore_names_the_remedy() {
    let (base, ports) = (tempfile::tempdir().unwrap(), ports());
    let at = |name: &str| base.path().join(name);
    let _serving = Serving::start(&at("data"), ports, &[]);
    let ctl = format!("ctl --command-timeout=1m --endpoints={}", url(ports[0]));
    let check =
        |line: &str, code, part| check(base.path(), &line.replace("ctl", &ctl), code, &[part]);
    check("ctl snapshot save good", 0, "");
    let good = fs::read(at("good")).unwrap();
    let bare = &good[..good.len() - 32];
    for (name, bytes) in [
        ("bare", bare),
        ("changed", &[bare, &[0; 32]].concat()),
        ("text", b"text"),
        ("zipped", b"\x1f\x8b\x08\x00"),
        ("archive/corestone-archive.json", b"{}"),
        ("shards/shard-0.db", &good),
    ] {
        fs::create_dir_all(at(name).parent().unwrap()).unwrap();
        fs::write(at(name), bytes).unwrap();
    }
    for (source, remedy) in [
        ("absent", "check the path"),
        ("bare", "`corestone snapshot restore --skip-hash-check`"),
        ("changed", "copy it again"),
        ("text", "use another"),
        ("zipped", "decompress it"),
        ("archive", "`corestone backup restore`"),
        ("data", "`corestone ctl snapshot save`"),
    ] {
        check(&format!("snapshot restore {source}"), 1, remedy);
        check(&format!("ctl keyspace restore k {source}"), 1, remedy);
    }
    for (line, remedy) in [
        ("snapshot restore shards", "`corestone ctl keyspace restore`"),
        ("snapshot restore good --data-dir data", "give --data-dir a new directory"),
        ("snapshot restore good --wal-dir data", "give --wal-dir a new directory"),
        ("snapshot restore good --initial-cluster b=http://127.0.0.1:1", "will start with"),
        ("backup restore --latest --from good", "`corestone snapshot restore`"),
        ("backup restore --latest --from shards", "`corestone ctl keyspace restore`"),
        ("backup restore --latest --from .", "`corestone backup run --to`"),
        ("backup restore --latest --from absent", "check the location"),
        ("ctl keyspace restore default good", "choose another name"),
    ] {
        check(line, 1, remedy);
    }
    check("ctl snapshot save archive", 5, "`corestone backup run`");
    check("ctl user add root:top", 0, "");
    check("ctl auth enable", 0, "");
    check("ctl keyspace restore k good", 1, "with --user");
}

#[test]
fn a_reader_that_has_left_does_not_change_the_exit_code() {
    let base = tempfile::tempdir().unwrap();
    for (line, code) in [
        ("--version", 0),
        ("--help", 0),
        ("ctl --help", 0),
        ("--no-such-flag", 2),
        ("--log-outputs=/dev/null/log", 1),
        ("generate man /dev/null/man", 1),
    ] {
        let closed_pipe = || std::io::pipe().unwrap().1;
        let mut command = Command::new(env!("CARGO_BIN_EXE_corestone"));
        command.args(line.split(' ')).current_dir(&base).env_clear();
        let status = command.stdout(closed_pipe()).stderr(closed_pipe()).status().unwrap();
        assert_eq!(status.code(), Some(code), "{line}: {status}");
    }
}
