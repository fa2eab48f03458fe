//! What a running backup does when its storage loses files, is full, or refuses to remove a file.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use kit::archive::{Archive, Backup, OFTEN};
use kit::blocking::Client;
use kit::namespace::Namespace;
use kit::process::Member;
use kit::tool::Outcome;
use kit::wait::wait_for;
use regex::Regex;

use crate::model::Model;
use crate::{ctl, start};

/// The default keyspace's bases, oldest first, each with the segment that added it.
fn bases_of(archive: &Archive) -> Vec<[PathBuf; 2]> {
    let paths = |base: &serde_json::Value| {
        let path = archive.directory().join(base["path"].as_str().unwrap());
        let segment = format!("../segments/{:016}.seg", base["number"].as_u64().unwrap());
        [path.clone(), path.with_file_name(segment)]
    };
    archive.survey("list")[0]["bases"].as_array().unwrap().iter().map(paths).collect()
}

fn wait_for_metric(backup: &Backup, name: &str, value: f64) {
    wait_for(name, || backup.metric(name, "default", 0).filter(|it| *it == value));
}

#[test]
fn lost_files_are_reported_and_a_new_base_makes_a_restore_possible() {
    let (mut member, archive) = (start(), Archive::in_directory());
    let (backup, mut model) = (archive.follow(&member, &[]), Model::new("lost_files"));
    // The base, a segment, and then all files.
    for round in 0..3 {
        model.write(&Client::of(&member), 5);
        backup.catch_up("default", 0);
        // Without the member, the loss lasts until the test has seen it.
        member.kill();
        match bases_of(&archive).last().unwrap().get(round) {
            Some(path) => {
                std::fs::remove_file(path).unwrap();
                wait_for_metric(&backup, "missing_files", round as f64 + 1.0);
            }
            None => {
                std::fs::rename(archive.directory(), archive.scratch("lost")).unwrap();
                std::fs::create_dir_all(archive.directory()).unwrap();
                backup.wait_for("marker is missing");
            }
        }
        wait_for_metric(&backup, "archived_revision", 0.0);
        assert_eq!(backup.metric("restorable", "default", 0), Some(0.0));
        member.restart();
        wait_for_metric(&backup, "restorable", 1.0);
        model.check(&archive.state_at("--latest"), model.now.revision);
    }
}

#[test]
fn the_alerts_and_the_manual_name_the_metrics_that_are_served() {
    let name = Regex::new(r"corestone_backup_\w+").unwrap();
    let names_in =
        |text: &str| name.find_iter(text).map(|it| it.as_str().to_owned()).collect::<BTreeSet<_>>();
    let served = names_in(&Archive::in_directory().spawn(&start(), &[]).metrics().0);
    assert_eq!(names_in(include_str!("../../../docs/reference/continuous-backup.md")), served);
    assert!(names_in(include_str!("../../../tuning/monitoring/alerts.yml")).is_subset(&served));
}

/// Leaves an archive with two bases, and returns the path of the first.
fn write_two_bases(archive: &Archive, member: &Member) -> PathBuf {
    archive.follow(member, &[]).stop();
    ctl(member).ok("role add cause-of-a-base");
    let backup = archive.follow(member, &[]);
    backup.wait_for("added a base");
    backup.stop();
    bases_of(archive)[0][0].clone()
}

#[test]
fn files_expire_on_a_full_disk() {
    let Some(_namespace) = Namespace::enter() else { return };
    let (member, archive) = (start(), Archive::in_directory());
    std::fs::create_dir(archive.directory()).unwrap();
    let tmpfs = ["-t", "tmpfs", "-o", "size=8m", "tmpfs"];
    Outcome::checked(Command::new("mount").args(tmpfs).arg(archive.directory())).succeeds();
    let (client, mut model) = (Client::of(&member), Model::new("full_disk"));
    model.put(&client, "large", vec![1; 1 << 20]);
    let old = write_two_bases(&archive, &member);
    let mut filler = File::create(archive.directory().join("filler")).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();
    model.write(&client, 5);

    let backup = archive.spawn(&member, &[OFTEN, "--retention=1s"]);
    backup.wait_for("cannot write to the archive");
    backup.catch_up("default", 0);
    backup.stop();
    assert!(!old.exists());
    assert_eq!(archive.verified_ranges(), [(2, 7)]);
    assert_eq!(archive.state_at("--latest"), model.now);
    Outcome::checked(Command::new("umount").arg("--lazy").arg(archive.directory())).succeeds();
}

#[test]
fn a_file_that_cannot_be_removed_does_no_harm_and_goes_later() {
    let Some(_namespace) = Namespace::enter() else { return };
    let (member, archive) = (start(), Archive::in_directory());
    let old = write_two_bases(&archive, &member);
    // A mount point cannot be removed.
    Outcome::checked(Command::new("mount").arg("--bind").args([&old, &old])).succeeds();
    let backup = archive.follow(&member, &["--retention=100ms"]);
    backup.wait_for("cannot remove expired files");
    Client::of(&member).put("key");
    backup.catch_up("default", 0);
    assert_eq!(archive.verified_ranges()[0].1, 2);
    Outcome::checked(Command::new("umount").arg(&old)).succeeds();
    wait_for("the removal", || !old.exists());
}
