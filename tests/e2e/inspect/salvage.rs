//! Tests `corestone snapshot salvage`, which makes a backup from the readable parts of a data
//! directory. The tests use both intact and corrupt directories. Each salvaged backup is restored,
//! and its keys are compared with the expected ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::{KeyValue, PutRequest, RangeRequest};
use kit::http;
use kit::process::wal_frames::{flip, newest_segment, wait_for_idle_frame};
use kit::process::{IoDriver, Member, Program, corestone_binary};
use kit::runtime::block_on;
use kit::tool::Tool;
use kit::wait::wait_for;
use tempfile::TempDir;

use crate::{Report, TIMEOUT, connect, files, fill, inspect, start, start_with};

const PROGRAM: Program = Program::Corestone(IoDriver::Portable);
const PAGE_BYTES: usize = 4096;
const KEYS: usize = 120;

/// Value, mod revision and lease by key.
type Keys = BTreeMap<Vec<u8>, (Vec<u8>, i64, i64)>;

/// A run of the command, with the folder of its backup.
struct Salvaged {
    report: Report,
    folder: TempDir,
}

fn snapshot(words: &[&str], paths: &[&Path]) -> Report {
    snapshot_in(Path::new("."), words, paths)
}

fn snapshot_in(working_directory: &Path, words: &[&str], paths: &[&Path]) -> Report {
    let mut command = Command::new(corestone_binary());
    command.current_dir(working_directory);
    let output = command.arg("snapshot").args(words).args(paths).output().unwrap();
    Report {
        status: output.status.code().expect("no signal ended it"),
        text: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Salvages a member, and checks that its files stay as they are and nothing but the backup is left.
fn salvage(member: &Member, flags: &[&str]) -> Salvaged {
    let (folder, directory) = (tempfile::tempdir().unwrap(), member.data_directory());
    let before = files::tree(&directory);
    let words = [&["salvage"], flags].concat();
    let report = snapshot_in(folder.path(), &words, &[&directory, Path::new("backup.db")]);
    assert!(files::tree(&directory) == before, "the data directory was changed");
    assert_eq!(files::tree(folder.path()).len(), usize::from(report.status != 2), "{report:?}");
    Salvaged { report, folder }
}

impl Salvaged {
    fn expect(self, status: i32, texts: &[&str]) -> Salvaged {
        let Report { text, stderr, .. } = &self.report;
        assert_eq!(self.report.status, status, "{text}{stderr}");
        assert_eq!(text.contains("lost: "), status == 1, "{text}");
        for part in texts {
            assert!(text.contains(part) || stderr.contains(part), "{part}: {text}{stderr}");
        }
        self
    }

    fn restore(&self) -> Member {
        self.restore_with(&[])
    }

    /// Restores a backup that has lost root's password, with the password `new`.
    fn restore_with_root(&self) -> Member {
        let file = self.folder.path().join("password");
        std::fs::write(&file, "new").unwrap();
        self.restore_with(&[&format!("--root-password-file={}", file.display())])
    }

    fn restore_with(&self, more: &[&str]) -> Member {
        let mut member = Member::unstarted(&PROGRAM, &[]);
        let flags = [
            "restore",
            // The tests need a store that the first start does not change.
            "--bump-revision=0",
            &format!("--data-dir={}", member.data_directory().display()),
            &format!("--initial-advertise-peer-urls={}", member.peer_url()),
            &format!("--initial-cluster={}", member.initial_cluster_entry()),
        ];
        let report = snapshot(&[&flags, more].concat(), &[&self.folder.path().join("backup.db")]);
        assert_eq!((report.status, &report.stderr[..]), (0, ""));
        member.restart();
        member
    }

    fn keys(&self) -> Keys {
        keys_of(&self.restore())
    }
}

fn keys_of(member: &Member) -> Keys {
    block_on(async {
        let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
        let listed = connect(member).await.range(all).await.unwrap();
        let entry =
            |kv: KeyValue<'_>| (kv.key.to_vec(), (kv.value.to_vec(), kv.mod_revision, kv.lease));
        listed.kvs.iter().map(entry).collect()
    })
}

fn put(member: &Member, key: &[u8], value: &[u8]) {
    block_on(async { connect(member).await.put(key, value).await.unwrap() });
}

/// Keys on several leaves, a packed value, and a key with a lease.
fn fill_varied(member: &Member) {
    fill(member, KEYS, 200);
    put(member, b"large\n\x1b[2J", &b"LARGE VALUE ".repeat(500));
    block_on(async {
        let client = connect(member).await;
        client.lease_grant_with(0x77, 600).await.unwrap();
        let leased = PutRequest { key: b"leased", lease: 0x77, ..PutRequest::default() };
        client.put_with(leased).await.unwrap();
    });
}

/// A running member whose keys are in its checkpoint only: a restored member has no earlier log.
fn without_early_log() -> Member {
    let mut member = start();
    fill_varied(&member);
    member.kill();
    salvage(&member, &[]).restore()
}

fn page_file(member: &Member) -> PathBuf {
    member.data_directory().join("default.pages")
}

/// Flips a byte in the pages that `is_chosen` picks. Calling it again repairs them.
fn flip_pages(member: &Member, is_chosen: impl Fn(&[u8]) -> bool) {
    let path = page_file(member);
    let bytes = std::fs::read(&path).unwrap();
    let pages = bytes.chunks(PAGE_BYTES).enumerate().skip(2).filter(|(_, page)| is_chosen(page));
    let count = pages.map(|(number, _)| flip(&path, (number * PAGE_BYTES + 40) as u64)).count();
    assert!(0 < count);
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Kills a member and removes its checkpoints since `pages`, so that its last writes are in the log only.
fn kill_and_keep(member: &mut Member, pages: &[u8]) {
    wait_for_idle_frame(member);
    member.kill();
    std::fs::write(page_file(member), pages).unwrap();
}

#[test]
fn a_healthy_directory_gives_everything_that_was_acknowledged() {
    let mut member = without_early_log();
    let folder = tempfile::tempdir().unwrap();
    let (directory, file) = (member.data_directory(), folder.path().join("backup.db"));
    let refused = snapshot(&["salvage"], &[&directory, &file]);
    assert!(refused.status == 2 && refused.stderr.contains("is running"), "{refused:?}");
    assert!(!file.exists());

    put(&member, b"key/000001", b"after the checkpoint");
    block_on(async { connect(&member).await.delete("key/000002").await.unwrap() });
    let keys = keys_of(&member);
    member.kill();
    let salvaged = salvage(&member, &[]).expect(0, &["saved 121 keys, 1 lease and 0 users"]);
    assert_eq!(salvaged.report.text.lines().count(), 1, "{:?}", salvaged.report);
    assert!(salvaged.keys() == keys);

    std::fs::write(&file, "an older backup").unwrap();
    let inside = directory.join("backup.db");
    let cases: [(&[&Path], &str); 4] = [
        (&[&directory, &file], "the file exists"),
        (&[&directory, &inside], "outside of"),
        (&[folder.path(), &inside], "not a corestone data directory"),
        (&[&directory], "<FILE>"),
    ];
    for (paths, reason) in cases {
        let refused = snapshot(&["salvage"], paths);
        assert!(refused.status == 2 && refused.stderr.contains(reason), "{refused:?}");
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"an older backup");
}

#[test]
fn a_wal_directory_and_a_keyspace_are_named_by_flags() {
    let wal = tempfile::tempdir().unwrap();
    let wal_flag = format!("--wal-dir={}", wal.path().display());
    let mut member = Member::unstarted(&PROGRAM, &[&wal_flag]);
    member.add_fixed_keyspace("events");
    member.restart();
    put(&member, b"default", b"1");
    member.log().wait_for("ready to serve clients of the keyspace", TIMEOUT).unwrap();
    put_by_gateway(&member.keyspace_url(), "ZXZlbnQ=");
    member.kill();
    let names = |salvaged: Salvaged| Vec::from_iter(salvaged.expect(0, &[]).keys().into_keys());
    assert_eq!(names(salvage(&member, &[&wal_flag])), [b"default"]);
    assert_eq!(names(salvage(&member, &[&wal_flag, "--keyspace=events"])), [b"event"]);
    salvage(&member, &[&wal_flag, "--keyspace=other"]).expect(2, &["no keyspace other"]);
    let mut other = start_with(&[]);
    other.kill();
    salvage(&other, &[&wal_flag]).expect(2, &["belongs to another member"]);
}

fn put_by_gateway(url: &str, key_base64: &str) {
    let body = format!(r#"{{"key":"{key_base64}"}}"#);
    let response = http::post(url, "/v3/kv/put", "", &body).text;
    assert!(response.contains(" 200 OK"), "{response}");
}

#[test]
fn the_log_is_applied_up_to_a_corrupt_frame() {
    let mut member = without_early_log();
    let pages = std::fs::read(page_file(&member)).unwrap();
    let at_checkpoint = keys_of(&member);
    put(&member, b"first", b"FIRST");
    let before_loss = keys_of(&member);
    put(&member, b"second", b"SECOND");
    put(&member, b"third", b"THIRD");
    kill_and_keep(&mut member, &pages);
    let (segment, _) = newest_segment(&member);
    let bytes = std::fs::read(&segment).unwrap();
    flip(&segment, bytes.windows(6).position(|window| window == b"SECOND").unwrap() as u64);
    let expected =
        ["the WAL is corrupt there", "because an earlier entry is lost", "is incomplete"];
    assert!(salvage(&member, &[]).expect(1, &expected).keys() == before_loss);

    std::fs::remove_dir_all(member.data_directory().join("wal-0")).unwrap();
    let salvaged = salvage(&member, &[]).expect(1, &["the WAL was not found", "--wal-dir"]);
    assert!(salvaged.keys() == at_checkpoint);
    std::fs::write(page_file(&member), [1; 2 * PAGE_BYTES]).unwrap();
    salvage(&member, &[]).expect(2, &["no readable checkpoint"]);
}

#[test]
fn corrupt_pages_cost_nothing_while_the_log_reaches_back() {
    let mut member = start();
    fill_varied(&member);
    let keys = keys_of(&member);
    let saved = format!(", {} keys", keys.len());
    wait_for("an idle member makes a checkpoint", || {
        inspect(&["pages"], &member.data_directory()).text.contains(&saved)
    });
    member.kill();
    let meta = inspect(&["meta"], &member.data_directory()).text;
    let newest = u64::from(meta.ends_with("newest: slot 1\n")) * PAGE_BYTES as u64 + 100;
    flip(&page_file(&member), newest);
    assert!(salvage(&member, &[]).expect(0, &["note: meta page"]).keys() == keys);
    flip(&page_file(&member), newest);
    flip_pages(&member, |_| true);
    assert!(salvage(&member, &[]).expect(0, &["is corrupt: page"]).keys() == keys);
}

#[test]
fn authentication_stays_on_whatever_is_lost() {
    let assert_closed = |restored: Member, password: &str| {
        Tool::ctl(&restored).run("get leased").fails_with("user name is empty");
        assert!(
            Tool::ctl(&restored)
                .ok(&format!("--user=root:{password} get leased"))
                .contains("leased")
        );
    };
    let mut member = without_early_log();
    let pages = std::fs::read(page_file(&member)).unwrap();
    for line in ["del key/000061", "user add root:old", "user grant-role root root", "auth enable"]
    {
        Tool::ctl(&member).ok(line);
    }
    kill_and_keep(&mut member, &pages);
    let mut protected = salvage(&member, &[]).restore();

    // The entry that turns it on follows one that cannot be applied.
    flip_pages(&member, |page| contains(page, "value-of-000061"));
    let expected = ["authentication is on", "--root-password-file"];
    assert_closed(salvage(&member, &[]).expect(1, &expected).restore_with_root(), "new");

    // The page of the users is corrupt.
    protected.kill();
    flip_pages(&protected, |page| contains(page, "$2"));
    let salvaged = salvage(&protected, &[]).expect(1, &expected);
    let (file, directory) =
        (salvaged.folder.path().join("backup.db"), salvaged.folder.path().join("data"));
    let refused = snapshot(&["restore", "--data-dir"], &[&directory, &file]);
    assert!(refused.stderr.contains("give --root-password-file"), "{refused:?}");
    assert_closed(salvaged.restore_with_root(), "new");

    // The whole log is lost, and root was ready for that entry.
    let mut member = without_early_log();
    Tool::ctl(&member).ok("user add root:old");
    member.kill();
    let mut member = salvage(&member, &[]).restore();
    member.kill();
    std::fs::remove_dir_all(member.data_directory().join("wal-0")).unwrap();
    assert_closed(salvage(&member, &[]).expect(1, &expected[..1]).restore(), "old");
}

#[test]
fn what_corrupt_pages_held_is_listed_and_the_rest_is_saved() {
    let mut member = without_early_log();
    let pages = std::fs::read(page_file(&member)).unwrap();
    put(&member, b"key/000060", b"written again");
    put(&member, b"later", b"1");
    let before_deletion = keys_of(&member);
    block_on(async { connect(&member).await.delete("key/000061").await.unwrap() });
    let keys = keys_of(&member);
    kill_and_keep(&mut member, &pages);

    // The freelist's pages hold no data.
    let is_freelist = |page: &[u8]| (3..=5).contains(&page[24]);
    flip_pages(&member, is_freelist);
    assert!(salvage(&member, &[]).expect(0, &["is corrupt"]).keys() == keys);
    flip_pages(&member, is_freelist);

    let is_value = |page: &[u8]| contains(page, "LARGE VALUE");
    flip_pages(&member, is_value);
    let salvaged = salvage(&member, &[]).expect(1, &[r#"lost: key "large\n\x1b[2J": page "#]);
    assert!(salvaged.keys().iter().eq(keys.iter().filter(|(key, _)| !key.starts_with(b"large"))));
    flip_pages(&member, is_value);

    // The put does not depend on the lost leaf, but the deletion does.
    let is_leaf = |page: &[u8]| contains(page, "value-of-000061");
    flip_pages(&member, is_leaf);
    let expected = [r#" keys from "key/0000"#, "is corrupt", "depends on lost data"];
    let saved = salvage(&member, &[]).expect(1, &expected).keys();
    assert!(saved.iter().all(|(key, found)| before_deletion[key] == *found));
    assert!(saved.contains_key(&b"key/000060"[..]) && saved.contains_key(&b"later"[..]));
    assert!(!saved.contains_key(&b"key/000061"[..]) && KEYS - 30 < saved.len());
    flip_pages(&member, is_leaf);

    let peer_url = member.peer_url();
    flip_pages(&member, |page| contains(page, &peer_url));
    let expected = ["lost: any leases", "lost: any users", "lease 0000000000000077", "is on"];
    let restored = salvage(&member, &[]).expect(1, &expected).restore_with_root();
    Tool::ctl(&restored).ok("--user=root:new auth disable");
    assert_eq!(keys_of(&restored).len(), KEYS + 2);
    let lease =
        block_on(async { connect(&restored).await.lease_time_to_live(0x77).await.unwrap() });
    assert!(600 < lease.ttl_s);

    // A truncated file makes reads fail.
    std::fs::write(page_file(&member), &pages[..4 * PAGE_BYTES]).unwrap();
    salvage(&member, &[]).expect(1, &["cannot be read"]);
}
