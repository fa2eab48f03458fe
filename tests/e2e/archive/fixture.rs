//! Reads `tests/fixtures/archive-1` and `archive-2`, which every later release must restore. The first is
//! also continued, and read with each of its files missing or corrupt.

use std::path::{Path, PathBuf};
use std::process::Command;

use kit::archive::{Archive, EXACT, revisions_in, unstarted};
use kit::blocking::{Client, State};
use kit::tool::Outcome;

use crate::{RAISED_MIN, ctl};

const GROUP: &str = "keyspaces/default.0000000000000000.0-of-1";

fn copy_of_fixture(format: u32) -> Archive {
    let archive = Archive::in_directory();
    let fixture = format!("{}/../fixtures/archive-{format}", env!("CARGO_MANIFEST_DIR"));
    Outcome::checked(Command::new("cp").arg("-r").arg(fixture).arg(archive.directory())).succeeds();
    archive
}

fn files_of(archive: &Archive, kind: &str) -> Vec<PathBuf> {
    let entries = archive.directory().join(GROUP).join(kind).read_dir().unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Each key as `KEY=VALUE@VERSION`.
fn keys_of(state: &State) -> String {
    let text = String::from_utf8_lossy;
    let keys = state
        .keys
        .values()
        .map(|kv| format!("{}={}@{}", text(&kv.key), text(&kv.value), kv.version));
    keys.collect::<Vec<_>>().join(" ")
}

#[test]
fn the_first_format_is_restored() {
    let archive = copy_of_fixture(1);
    assert_eq!(archive.verified_ranges(), [(2, 6), (8, 9)]);
    assert_eq!(revisions_in(&archive.survey("list")[0]["uncovered"]), [(7, 7)]);
    for (moment, revision, keys, leases) in [
        ("--to-revision=2", 2, "first=1@1", 0),
        ("--to-revision=4", 4, "leased=2@1 second=3@1", 1),
        ("--to-time=2026-12-27T02:02:08.6+01:00", 5, "leased=2@1 second=4@2", 1),
        ("--latest", 9, "leased=2@1 third=7@3", 1),
    ] {
        let state = archive.state_at(moment);
        assert_eq!((state.revision, &keys_of(&state)[..]), (revision, keys));
        assert_eq!(state.leases.into_values().collect::<Vec<_>>(), vec![86_400; leases]);
    }
    let raised = archive.restore(&["--to-revision=6"]);
    assert_eq!(ctl(&raised).ok("role list"), "reader\n");
    assert!(RAISED_MIN < Client::of(&raised).state().revision);
    ctl(&raised).fails("get first --rev=6", 1, "compacted");
}

#[test]
fn the_second_format_is_restored() {
    let archive = copy_of_fixture(2);
    assert_eq!(archive.verified_ranges(), [(2, 6), (8, 9), (4, 5)]);
    for (flags, keys) in [
        (&["--to-revision=5", "--timeline=1"][..], "leased=2@1 second=4@2"),
        (&["--to-revision=9"], "leased=2@1 third=7@3"),
        (&["--to-time=2026-12-28T03:36:20.244Z"], "leased=2@1 third=7@3"),
        (&["--latest"], "fourth=8@1 leased=2@1 second=3@1"),
    ] {
        assert_eq!(keys_of(&Client::of(&archive.restore_exact(flags)).state()), keys);
    }
}

#[test]
fn the_first_format_is_continued_in_the_second() {
    // The default flags give the cluster ID of the fixture.
    let (archive, mut member) = (copy_of_fixture(1), unstarted());
    let mut restore = archive.command("restore", &["--latest", EXACT, "--data-dir"]);
    Outcome::checked(restore.arg(member.data_directory())).succeeds();
    member.restart();
    let client = Client::of(&member);
    client.put("tenth");
    let expected = client.state();
    client.put("eleventh");
    archive.follow(&member, &[]).stop();
    assert_eq!(archive.verified_ranges(), [(2, 6), (8, 11)]);
    assert_eq!(archive.state_at_revision(10), expected);
    // A release that reads only the first format refuses this number.
    let marker = std::fs::read(archive.directory().join("corestone-archive.json")).unwrap();
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&marker).unwrap()["format"], 2);
}

#[test]
fn a_moment_that_the_archive_cannot_give_is_refused_with_the_reason() {
    let archive = copy_of_fixture(1);
    for (flags, reason) in [
        (&["--to-revision=1"][..], "begins at revision 2 (2026-12-27T01:01:59.304949Z)"),
        (&["--to-revision=10"], "ends at revision 9 "),
        (&["--to-time=2026-12-27T01:00:00Z"], "begins at revision 2 "),
        (&["--to-time=2026-12-27T01:02:07Z"], "was not following the cluster after revision 4 "),
        (&["--to-time=2026-12-27T01:03:00Z"], "ends at revision 9 "),
        (&["--to-time=2026-12-27T01:02:00"], "give a date, a time and a UTC offset"),
        (&["--to-revision=9", "--base=3"], "no base 3 leads to that moment"),
        (&["--latest", "--keyspace=other"], "no keyspace other"),
        (&["--latest", "--to-revision=9"], "cannot be used with"),
        (&["--latest", "--output=file"], "cannot be used with"),
        (&[], "required"),
    ] {
        archive.try_restore(flags).1.fails_with(reason);
    }
    std::fs::remove_dir_all(archive.directory().join("keyspaces")).unwrap();
    Outcome::checked(&mut archive.command("verify", &[])).fails_with("nothing can be restored");
    let marker = archive.directory().join("corestone-archive.json");
    for (text, reason) in [(r#"{"format":3}"#, "use a newer release"), ("", "is corrupt")] {
        std::fs::write(&marker, text).unwrap();
        Outcome::checked(&mut archive.command("list", &[])).fails_with(reason);
    }
    std::fs::remove_file(marker).unwrap();
    archive.try_restore(&["--latest"]).1.fails_with("is not an archive");
}

/// The backup file of a revision, or the error.
fn rebuilt(archive: &Archive, flags: &[&str]) -> Result<Vec<u8>, String> {
    let path = archive.scratch("backup.db");
    let outcome = Outcome::checked(archive.command("restore", flags).arg("--output").arg(&path));
    let bytes = std::fs::read(&path).map_err(|_| outcome.stderr.clone());
    assert_eq!(outcome.is_success(), std::fs::remove_file(path).is_ok());
    bytes
}

#[test]
fn a_missing_or_corrupt_file_is_named_and_never_skipped() {
    let archive = copy_of_fixture(1);
    let restore = |revision: i64| rebuilt(&archive, &[&format!("--to-revision={revision}")]);
    let intact = [5, 6, 9].map(|revision| (revision, restore(revision).unwrap()));
    let (segments, bases) = (files_of(&archive, "segments"), files_of(&archive, "bases"));
    for (number, path) in segments.iter().chain(&bases).enumerate() {
        let (bytes, name) = (std::fs::read(path).unwrap(), relative(path, &archive));
        let mut changed = bytes.clone();
        changed[[20, bytes.len() - 1][number % 2]] ^= 1;
        let kind = if bases.contains(path) { &bases } else { &segments };
        let other = std::fs::read(kind.iter().rfind(|it| *it != path).unwrap()).unwrap();
        let second = [bytes[..bytes.len() - 1].to_vec(), other, Vec::new()][number % 3].clone();
        // Nothing shows that there was a segment after the last.
        let removal = (Some(path) != segments.last()).then_some(None);
        for contents in [Some(changed), Some(second)].into_iter().chain(removal) {
            let corrupt = |bytes| std::fs::write(path, bytes);
            contents.clone().map_or_else(|| std::fs::remove_file(path), corrupt).unwrap();
            let survey = &archive.survey(if contents.is_some() { "verify" } else { "list" })[0];
            assert_eq!(survey["problems"].as_array().unwrap().len(), 1, "{name}: {survey}");
            assert_eq!(survey["problems"][0]["path"], name);
            let ranges = revisions_in(&survey["ranges"]);
            for (revision, expected) in &intact {
                let is_promised = ranges.iter().any(|it| (it.0..=it.1).contains(revision));
                match restore(*revision) {
                    Ok(bytes) => assert!(bytes == *expected, "{name}: revision {revision}"),
                    Err(error) => {
                        assert!(error.contains(name) && !is_promised, "{name}: {error}{survey}")
                    }
                }
            }
        }
        std::fs::write(path, bytes).unwrap();
    }
}

fn relative<'a>(path: &'a Path, archive: &Archive) -> &'a str {
    path.strip_prefix(archive.directory()).unwrap().to_str().unwrap()
}

#[test]
fn an_earlier_base_stands_in_for_a_lost_one_with_a_warning_about_users() {
    let archive = copy_of_fixture(1);
    let expected = archive.state_at_revision(6);
    std::fs::remove_file(&files_of(&archive, "bases")[1]).unwrap();
    archive.try_restore(&["--to-revision=6"]).1.fails_with("the base is missing");
    let (mut member, outcome) = archive.try_restore(&["--to-revision=6", "--base=3", EXACT]);
    assert!(outcome.succeeds().stderr.contains("users or roles changed"));
    member.restart();
    assert_eq!(Client::of(&member).state(), expected);
}
