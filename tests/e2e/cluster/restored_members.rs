//! Only members that were restored from one backup form a cluster.

use std::path::Path;
use std::process::Command;

use kit::process::{Cluster, Member, Release, corestone_binary};
use kit::tool::{Outcome, member};

use crate::query::{assert_same_hash, ctl};
use crate::{TIMEOUT, corestone, run_in_pairs};

/// Puts a key, and saves the store.
fn save(source: &Member, key: &str) -> String {
    let path = source.data_directory().with_file_name(key).display().to_string();
    ctl(source).ok(&format!("put {key} v"));
    ctl(source).ok(&format!("snapshot save {path}"));
    path
}

/// The flags that describe one member of a cluster to a restore.
fn flags_of(cluster: &Cluster, number: usize) -> [String; 4] {
    let (member, all) = (&cluster.members()[number], cluster.members().iter());
    [
        format!("--name={}", member.name()),
        format!("--data-dir={}", member.data_directory().display()),
        format!("--initial-advertise-peer-urls={}", member.peer_url()),
        format!(
            "--initial-cluster={}",
            Vec::from_iter(all.map(Member::initial_cluster_entry)).join(",")
        ),
    ]
}

/// The first member's restore sees one CPU, and the others see all.
fn restore(program: &Path, cluster: &Cluster, number: usize, backup: &str) {
    let mut command = Command::new(if number == 0 { "taskset" } else { "env" });
    let cpus = rustix::thread::sched_getaffinity(None).unwrap();
    let first = (0..).find(|cpu| cpus.is_set(*cpu)).unwrap().to_string();
    command.args(["-c", &first].iter().filter(|_| number == 0)).arg(program);
    Outcome::checked(command.args(["snapshot", "restore", backup]).args(flags_of(cluster, number)))
        .succeeds();
}

#[test]
fn members_with_another_backup_or_none_are_refused_and_can_join_as_new_ones() {
    let (_guard, source) = (run_in_pairs(), member(&[]));
    let (first, second) = (save(&source, "a"), save(&source, "b"));
    let mut cluster = Cluster::unstarted(&corestone(), 5, &["--cores=1"]);
    let initial = flags_of(&cluster, 0)[3].replace("--initial-cluster=", "");
    for (number, backup) in [&first, &first, &first, &second].into_iter().enumerate() {
        restore(corestone_binary(), &cluster, number, backup);
        cluster.member(number).set_initial_cluster(&initial, false);
        cluster.member(number).spawn();
    }
    (0..3).for_each(|number| cluster.member(number).wait_until_ready().unwrap());
    for number in [0, 3] {
        let log = cluster.members()[number].log();
        assert!(log.wait_for("restored from different backups", TIMEOUT).is_some());
        assert!(!log.contains("permanently removed"));
    }
    cluster.member(3).kill();

    cluster.member(4).set_initial_cluster(&initial, false);
    assert!(cluster.member(4).try_restart().is_err());
    assert!(cluster.members()[4].log().contains("restored from a backup, and this member was not"));
    cluster.member(4).set_initial_cluster(&initial, true);
    cluster.member(4).restart();
    assert_same_hash(&cluster, &[0, 1, 2, 4]);
}

#[test]
fn directories_that_the_last_release_restored_still_form_a_cluster() {
    let Some(released) = Release::last().binary() else { return };
    let (_guard, source) = (run_in_pairs(), member(&[]));
    let (backup, mut cluster) =
        (save(&source, "a"), Cluster::unstarted(&corestone(), 3, &["--cores=1"]));
    (0..3).for_each(|number| restore(&released, &cluster, number, &backup));
    cluster.bootstrap().unwrap();
    assert_eq!(ctl(&cluster.members()[2]).ok("get a"), "a\nv\n");
}
