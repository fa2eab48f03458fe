//! Restores all shards of a keyspace at one moment, and says when it cannot.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, TryRecvError};

use api::keyspace::shard_of;
use kit::archive::{Archive, Backup, EXACT, OFTEN, now_us};
use kit::blocking::Client;
use kit::process::{Member, Release};
use kit::tool::{CORESTONE, Outcome, Running, endpoint_of};
use kit::wait::wait_for;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use rustix::process::Signal;

use crate::{ctl, start, to_time};

const SHARDS: u16 = 4;
const SEPARATE: &str = "separate moments";

fn create(member: &Member) {
    ctl(member).ok(&format!("keyspace create users --shards {SHARDS}"));
}

fn shards_of(member: &Member, name: &str) -> Vec<Client> {
    (0..SHARDS).map(|it| Client::at(member.client_url(), Some(&format!("{name}/{it}")))).collect()
}

fn follow(archive: &Archive, member: &Member, flags: &[&str]) -> Backup {
    let backup = archive.follow(member, flags);
    (0..SHARDS).for_each(|shard| backup.catch_up("users", shard));
    backup
}

/// Restores the keyspace, and returns the numbers that are its keys, and what the command has said.
fn restored(archive: &Archive, member: &Member, moment: &str) -> (Vec<u64>, String) {
    let directory = archive.scratch("restored");
    let mut command = archive.command("restore", &["--keyspace=users", moment, "--output"]);
    let said = Outcome::checked(command.arg(&directory)).succeeds().stderr;
    let manifest = std::fs::read(directory.join("manifest.json")).unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    assert_eq!(manifest["is_one_moment"] == false, said.contains(SEPARATE), "{said}");
    ctl(member).ok(&format!("keyspace restore copy {} {EXACT}", directory.display()));
    let keys = ctl(member).ok("--keyspace=copy get --from-key 0 --keys-only");
    let mut numbers: Vec<u64> = keys.split_whitespace().map(|it| it.parse().unwrap()).collect();
    numbers.sort_unstable();
    ctl(member).ok("keyspace drop --yes copy");
    std::fs::remove_dir_all(directory).unwrap();
    (numbers, said)
}

/// Moves the key from the name `number` to the next, with a put and then a deletion.
fn rename(shards: &[Client], number: u64) {
    let shard = |key: &str| &shards[usize::from(shard_of(key.as_bytes(), SHARDS))];
    let (old, new) = (number.to_string(), (number + 1).to_string());
    shard(&new).put(&new);
    let request = pb::DeleteRangeRequest { key: old.clone().into(), ..Default::default() };
    let _: pb::DeleteRangeResponse = shard(&old).call(Method::DeleteRange, request);
}

/// The key's name in a restore, which must be a state that the renames have passed through.
fn name_at(archive: &Archive, member: &Member, moment: &str) -> u64 {
    let (numbers, said) = restored(archive, member, moment);
    let is_whole = matches!(numbers[..], [_]) || matches!(numbers[..], [a, b] if a + 1 == b);
    assert!(is_whole && !said.contains("Warning"), "{moment}: {numbers:?} {said}");
    numbers[0]
}

#[test]
fn a_key_that_moves_is_in_every_restore_while_the_shards_catch_up_one_by_one() {
    let (member, archive) = (start(), Archive::in_directory());
    create(&member);
    let shards = shards_of(&member, "users");
    rename(&shards, 0);
    follow(&archive, &member, &[]).stop();
    let backup = follow(&archive, &member, &[]);
    let mut before_us = backup.paused(|| {
        (1..20).for_each(|number| rename(&shards, number));
        now_us()
    });
    (0..SHARDS).for_each(|shard| backup.catch_up("users", shard));
    let mut after_us = now_us();
    backup.stop();
    // This closes in on the time at which the restores change.
    for _ in 0..10 {
        let time_us = before_us.midpoint(after_us);
        match name_at(&archive, &member, &to_time(time_us)) {
            1 => before_us = time_us,
            _ => after_us = time_us,
        }
    }
    assert_eq!(name_at(&archive, &member, "--latest"), 20);
}

#[test]
fn a_key_that_moves_between_shards_is_in_every_restore() {
    let (member, archive) = (start(), Archive::in_directory());
    create(&member);
    rename(&shards_of(&member, "users"), 0);
    follow(&archive, &member, &[]).stop();
    let (number, mut moments) = (AtomicU64::new(1), Vec::new());
    std::thread::scope(|scope| {
        let ((_running, stopped), shards) = (mpsc::channel::<()>(), shards_of(&member, "users"));
        let number = &number;
        scope.spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                rename(&shards, number.load(Ordering::SeqCst));
                number.fetch_add(1, Ordering::SeqCst);
            }
        });
        // Bases come between the cuts.
        let backup = follow(&archive, &member, &["--base-interval=300ms"]);
        for turn in 0..5 {
            moments.push((to_time(now_us()), number.load(Ordering::SeqCst) + 1));
            backup.catch_up("users", turn % SHARDS);
        }
        // The backup is then killed.
        (0..SHARDS).for_each(|shard| backup.catch_up("users", shard));
    });
    moments.push(("--latest".to_owned(), number.into_inner()));
    let mut found = Vec::new();
    for (moment, newest) in &moments {
        let name = name_at(&archive, &member, moment);
        assert!(name <= *newest, "{moment}: {name} is from later");
        found.push(name);
    }
    assert!(found.is_sorted() && found.first() < found.last(), "{found:?}");
}

fn segments_of(archive: &Archive, shard: usize) -> Vec<std::path::PathBuf> {
    let groups = archive.directory().join("keyspaces").read_dir().unwrap();
    let suffix = format!(".{shard}-of-{SHARDS}");
    let mut groups = groups.map(|entry| entry.unwrap().path());
    let group = groups.find(|path| path.to_str().unwrap().ends_with(&suffix)).unwrap();
    let mut files =
        Vec::from_iter(group.join("segments").read_dir().unwrap().map(|it| it.unwrap().path()));
    files.sort();
    files
}

#[test]
fn a_stop_takes_a_cut_and_an_idle_keyspace_keeps_it() {
    let (member, archive) = (start(), Archive::in_directory());
    create(&member);
    let shards = shards_of(&member, "users");
    // With the default intervals, no other cut follows the writes.
    let backup = archive.spawn(&member, &[]);
    wait_for("the bases", || {
        let has_base = |shard| backup.metric("restorable", "users", shard) == Some(1.0);
        (0..SHARDS).all(has_base).then_some(())
    });
    (0..9).for_each(|number| rename(&shards, number));
    backup.stop();
    let (numbers, said) = restored(&archive, &member, "--latest");
    assert!(numbers == [9] && !said.contains("Warning"), "{numbers:?} {said}");

    // The cut outlives the files that first had it.
    let first = segments_of(&archive, 0).pop().unwrap();
    let backup = follow(&archive, &member, &["--retention=300ms", "--base-interval=100ms"]);
    wait_for("the expiry", || (!first.exists()).then_some(()));
    backup.stop();
    let (numbers, said) = restored(&archive, &member, "--latest");
    assert!(numbers == [9] && !said.contains("Warning"), "{numbers:?} {said}");
}

#[test]
fn a_shard_that_has_lost_its_last_files_takes_the_others_back() {
    let (member, archive) = (start(), Archive::in_directory());
    create(&member);
    let shards = shards_of(&member, "users");
    let backup = follow(&archive, &member, &[]);
    (0..5).for_each(|number| rename(&shards, number));
    backup.stop();
    let kept = segments_of(&archive, 2).len();
    // Its first cut has all of these.
    (5..30).for_each(|number| rename(&shards, number));
    follow(&archive, &member, &[]).stop();
    segments_of(&archive, 2)[kept..].iter().for_each(|it| std::fs::remove_file(it).unwrap());
    let (numbers, said) = restored(&archive, &member, "--latest");
    assert!(numbers == [5] && !said.contains("Warning"), "{numbers:?} {said}");
}

#[test]
fn without_cuts_the_shards_are_archived_at_separate_moments() {
    let Some(older) = Release::last().binary() else { return };
    let (mut member, archive) =
        (Member::unstarted(&CORESTONE, &["--cores=1"]), Archive::in_directory());
    member.set_binary(Some(&older));
    member.restart();
    create(&member);
    let backup = follow(&archive, &member, &[]);
    let shards = shards_of(&member, "users");
    (0..9).for_each(|number| rename(&shards, number));
    backup.wait_for("cannot cut the keyspace");
    backup.stop();
    let (numbers, said) = restored(&archive, &start(), "--latest");
    assert!(numbers == [9] && said.contains(SEPARATE), "{numbers:?} {said}");
}

fn older_backup(older: &Path, words: &[&str], archive: &Archive) -> Command {
    let mut command = Command::new(older);
    command.env_clear().arg("backup").args(words).arg(archive.directory());
    command
}

#[test]
fn the_last_release_continues_an_archive_with_cuts() {
    let Some(older) = Release::last().binary() else { return };
    let (member, archive) = (start(), Archive::in_directory());
    create(&member);
    let shards = shards_of(&member, "users");
    (0..5).for_each(|number| rename(&shards, number));
    follow(&archive, &member, &[]).stop();
    (5..9).for_each(|number| rename(&shards, number));
    let words = ["run", OFTEN, "--endpoints", &endpoint_of(&member), "--to"];
    let backup = Running::start(&mut older_backup(&older, &words, &archive));
    // The cut is then too old to stand for the archive's end.
    let (numbers, said) = wait_for("the cut to be outdated", || {
        let mut command = archive.command("restore", &["--keyspace=users", "--latest", "--output"]);
        let said = Outcome::checked(command.arg(archive.scratch("probe"))).succeeds().stderr;
        std::fs::remove_dir_all(archive.scratch("probe")).unwrap();
        said.contains(SEPARATE).then(|| restored(&archive, &member, "--latest"))
    });
    backup.signal(Signal::TERM);
    backup.ends_with(0, "");
    assert_eq!(numbers, [9]);
    let time = said.split("--to-time ").nth(1).unwrap().split(' ').next().unwrap();
    let (numbers, said) = restored(&archive, &member, &format!("--to-time={time}"));
    assert!(numbers == [5] && !said.contains("Warning"), "{numbers:?} {said}");

    let verified = Outcome::checked(&mut older_backup(&older, &["verify", "--from"], &archive));
    let listed = verified.succeeds().stdout;
    assert!(!listed.contains("timeline") && !listed.contains("does not cover"), "{listed}");
}
