//! Tests that the process list shows no secret of a running member or subcommand.

use kit::archive::Archive;
use kit::process::Member;
use kit::tool::{Running, Tool};
use kit::wait::wait_for;

use crate::{TIMEOUT, enable_auth, portable};

const SECRET: &str = "s3cr3t-in-ps";

/// The command lines of all processes that contain `text`.
fn command_lines(text: &str) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|it| std::fs::read(it.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    lines.filter(|line| line.contains(text)).collect()
}

#[test]
fn secrets_work_but_are_not_shown() {
    let advertised = format!("--advertise-client-urls=http://ann:{SECRET}@127.0.0.1:1");
    let source = Member::start(&portable(), &["--bcrypt-cost=4", &advertised]);
    let (url, login) = (source.client_url(), format!("root:{SECRET}"));
    enable_auth(&url, SECRET);
    let follow = format!("--follow={url}");
    let standby =
        Member::start(&portable(), &[&follow, "--follow-user=root", "-follow-password", SECRET]);
    let ctl = Tool::ctl(&source).with(&format!("--user {login}"));
    ctl.ok("put key value");
    Tool::ctl(&standby).with(&format!("--user={login}")).wait_for("get key", "value");

    let archive = Archive::in_directory();
    let _backup = archive.follow(&source, &["--user", &login]);
    let holder = Tool::ctl(&source).start(&format!("--user=root --password={SECRET} lock held"));
    holder.line_with("held/");
    // The supervisor and the job have the password in their own command lines.
    let job = ctl.words.join(" ");
    let _runner = ctl.start(&format!("lock outer -- {job} lock inner"));
    ctl.wait_for("get inner --prefix", "inner/");
    source.pause();
    let _adding = ctl.start(&format!("user add ann:{SECRET}"));
    wait_for("a hidden password", || !command_lines("user add ann:***").is_empty());

    let shown = command_lines(&source.binary_address().1.to_string());
    for part in ["--advertise-client-urls=http://***", "backup run", "ctl-supervisor", "lock held"]
    {
        assert!(shown.iter().any(|line| line.contains(part)), "{part}: {shown:#?}");
    }
    assert_eq!(command_lines(&follow).len(), 1);
    assert_eq!(command_lines(SECRET), [""; 0]);
    source.resume();
}

#[test]
fn a_backup_takes_its_login_from_etcdctls_variables() {
    let member = Member::start(&portable(), &["--bcrypt-cost=4"]);
    enable_auth(&member.client_url(), "right");
    let endpoints = format!("--endpoints={}", member.client_url());
    for (user, password, flag) in [
        ("root:right", "", "--retention=1d"),
        ("root", "right", "--retention=1d"),
        ("ann", "right", "--user=root"),
        ("ann", "wrong", "--user=root:right"),
    ] {
        let archive = Archive::in_directory();
        let mut command = archive.command("run", &[&endpoints, flag]);
        let backup =
            Running::start(command.env("ETCDCTL_USER", user).env("ETCDCTL_PASSWORD", password));
        let saved = backup.stderr.wait_for("added a base", TIMEOUT);
        assert!(saved.is_some(), "{user} {password} {flag}: {}", backup.stderr.tail(5));
    }
}
