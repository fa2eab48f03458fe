//! Runs the last release's `ctl` and `backup run` while their cluster is upgraded. They name no port, so
//! they reach port 2378, which the members keep because `--listen-binary-urls` names it.

use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};

use kit::archive::{Archive, OFTEN, revisions_in};
use kit::blocking::Client;
use kit::tool::{Running, Tool, binary_endpoint};
use rustix::process::Signal;

use crate::formats::SERVED_MIN;
use crate::query::WAIT;
use crate::recording::{ALL, FIXED, Group, Recording};
use crate::upgrades::prepare;
use crate::{TIMEOUT, run_exclusively};

/// The members' hosts, in their order.
const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
/// Each adds 1 to a counter in the default keyspace and to one in a sharded keyspace.
const WRITES: usize = 5;

#[test]
fn the_programs_of_the_last_release_work_through_the_upgrade() {
    let _guard = run_exclusively();
    let Some((namespace, older)) = prepare() else { return };
    // The upgrade raises this cluster's version.
    let mut recording = Recording::unpack(&namespace, "0.2.3");
    let mut fixed_urls = Vec::new();
    for (number, host) in ALL.into_iter().zip(HOSTS) {
        let member = recording.cluster.member(number);
        member.set_binary(Some(&older));
        let own = binary_endpoint(member);
        member.add_flag(&format!("--listen-binary-urls=http://{host}:2378,http://{own}"));
        fixed_urls.push(format!("{FIXED}={}", member.keyspace_url()));
    }
    recording.start(&ALL);

    let archive = Archive::in_directory();
    let mut command = Command::new(&older);
    command.env_clear().args(["backup", "run", OFTEN, "--to"]).arg(archive.directory());
    let backup = Running::start(command.args(["--keyspace-endpoints", &fixed_urls.join(",")]));
    wait_for_backup(&archive, &recording);

    let local = Tool { words: vec![older.display().to_string()] }.with("ctl --command-timeout=30s");
    let everywhere = local.with(&format!("--endpoints={}", HOSTS.join(",")));
    let revision = Client::of(&recording.cluster.members()[0]).state().revision;
    let watch = everywhere.start(&format!("watch counter --rev={revision}"));
    let lock = everywhere.start("lock held");
    let holder = lock.line_with("held/");

    let sum = std::thread::scope(|scope| {
        let (acknowledge, acknowledgements) = mpsc::channel();
        let (running, stopped) = mpsc::channel::<()>();
        let everywhere = &everywhere;
        let writer = scope.spawn(move || {
            let mut sum = 0;
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                sum += 1;
                for keyspace in ["default", "parts"] {
                    let add = format!("--keyspace={keyspace} add counter 1");
                    assert_eq!(everywhere.ok(&add), format!("{sum}\n"), "{keyspace}");
                }
                let _ = acknowledge.send(());
            }
            sum
        });
        let wait_for_writes = || {
            acknowledgements.try_iter().count();
            (0..WRITES).for_each(|_| acknowledgements.recv_timeout(TIMEOUT).unwrap());
        };
        for number in ALL {
            let member = recording.cluster.member(number);
            member.terminate();
            member.set_binary(None);
            wait_for_writes();
            member.restart();
            wait_for_writes();
            local.ok(&format!("put local/{number} v"));
            local.ok("cluster check --wait=30s");
            recording.for_each(&[number], |group, member| {
                let mut ctl = group.ctl(member);
                ctl.words[0].clone_from(&local.words[0]);
                ctl.ok(&format!("put {}{number} v", group.key("upgraded")));
            });
        }
        drop(running);
        writer.join().unwrap()
    });
    recording.wait_for_version(&ALL, SERVED_MIN);

    let events: Vec<_> =
        (1..=sum).flat_map(|sum| ["PUT".into(), "counter".into(), sum.to_string()]).collect();
    assert_eq!(watch.stdout.wait_for_count(events.len(), TIMEOUT), events);
    assert_eq!(local.ok("get --prefix --keys-only held/").trim(), holder);
    lock.signal(Signal::INT);
    lock.ends_with(0, "");

    wait_for_backup(&archive, &recording);
    backup.signal(Signal::TERM);
    backup.ends_with(0, "");
    for survey in archive.survey("verify") {
        assert!(survey["problems"][0].is_null(), "{survey}");
        assert_eq!(revisions_in(&survey["ranges"]).len(), 1, "the archive has a gap: {survey}");
    }
    recording.for_each(&[0], |group, member| {
        group.assert_acknowledged(member);
        let restored = archive.restore(&[
            "--latest",
            "--bump-revision=0",
            &format!("--keyspace={}", group.name),
        ]);
        let [restored, live] = [Client::of(&restored), group.client(member)].map(|it| it.state());
        assert!(restored.keys == live.keys, "{}", group.name);
        assert_eq!(restored.revision, live.revision, "{}", group.name);
    });
}

/// Waits until the archive can restore the present revision of each group.
fn wait_for_backup(archive: &Archive, recording: &Recording) {
    WAIT.until("the archive exists", || archive.directory().join("keyspaces").exists());
    recording.for_each(&[0], |group, member| {
        group.assert_acknowledged(member);
        let revision = group.client(member).state().revision;
        WAIT.until(&format!("the archive has revision {revision} of {}", group.name), || {
            let last = last_revision(archive, group);
            if last == Some(revision) { Ok(()) } else { Err(last) }
        });
    });
}

fn last_revision(archive: &Archive, group: &Group) -> Option<i64> {
    let (name, shard) = group.name.split_once('/').unwrap_or((&group.name, "0"));
    let shard: u64 = shard.parse().unwrap();
    let surveys = archive.survey("list");
    let survey = surveys.iter().find(|it| it["name"] == name && it["shard"] == shard)?;
    Some(revisions_in(&survey["ranges"]).last()?.1)
}
