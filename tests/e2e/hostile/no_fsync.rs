//! Tests `--unsafe-no-fsync`: whom it applies to, and what `kill -9` and power cuts leave. Requires root.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;

use corestone_client::RangeRequest;
use kit::process::{Cluster, Member, Mount, Program, StartError};
use kit::runtime::block_on;
use kit::scrape::metric;
use kit::tool::Tool;
use tempfile::TempDir;

use crate::power_cut::cut_power;
use crate::witness::{Witness, connect};
use crate::{WAIT, portable};

const FLAG: &str = "--unsafe-no-fsync";
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
const KEYS: i64 = 300;

/// An ext4 for a member's data directory. The fields are dropped in this order.
struct Disk {
    mount: Mount,
    root: File,
    images: TempDir,
}

impl Disk {
    fn start(program: &Program) -> Option<(Member, Disk)> {
        let mut member = Member::unstarted(program, &[FLAG, "--cores=1"]);
        let (data, images) = (member.data_directory(), tempfile::tempdir().unwrap());
        std::fs::create_dir(&data).unwrap();
        let mount = Mount::formatted("ext4", 256 << 20, &images.path().join("image"), &data)?;
        member.restart();
        Some((member, Disk { mount, root: File::open(&data).unwrap(), images }))
    }

    /// Mounts a copy of what the disk had, because the unmount is lazy.
    fn cut_power(self, member: &mut Member) -> (Mount, TempDir) {
        cut_power(self.root);
        if member.is_running() {
            member.kill();
        }
        drop(self.mount);
        let [image, copy] = ["image", "copy"].map(|name| self.images.path().join(name));
        let copied = Command::new("cp").arg("--sparse=always").args([&image, &copy]).status();
        assert!(copied.unwrap().success());
        (Mount::image(&copy, &member.data_directory()).unwrap(), self.images)
    }
}

fn skips_syncs(member: &Member) -> bool {
    let is_skipping = metric(&member.client_url(), "corestone_syncs_skipped") == 1;
    assert_eq!(is_skipping, metric(&member.client_url(), SYNCS) == 0);
    is_skipping
}

/// A kill loses nothing, and neither does a power cut after a start, a clean stop or the addition of a peer.
pub fn keeps_writes(program: &Program) {
    let endings: [fn(&mut Member); 3] = [
        |member| {
            member.kill();
            member.restart();
        },
        |member| _ = member.terminate(),
        |member| {
            Tool::ctl(member).ok("member add other --learner --peer-urls=http://127.0.0.1:1");
            assert!(!member.data_directory().join("unsynced").exists());
        },
    ];
    for end in endings {
        let Some((mut member, disk)) = Disk::start(program) else { return };
        let mut witness = Witness::start(&member);
        witness.write(&member, 60, 100_000);
        assert!(skips_syncs(&member) && member.log().contains("--unsafe-no-fsync is on"));
        end(&mut member);
        let _disk = disk.cut_power(&mut member);
        member.restart();
        witness.check(&mut member);
        member.kill();
    }
}

#[test]
fn the_flag_is_ignored_by_a_member_that_was_created_without_it_or_has_peers() {
    let mut member = Member::start(&portable(), &[]);
    member.kill();
    member.add_flag(FLAG);
    member.restart();
    let mut cluster = Cluster::unstarted(&portable(), 2, &[FLAG]);
    cluster.bootstrap().unwrap();
    for member in [&member, cluster.member(0)] {
        assert!(!skips_syncs(member) && member.log().contains("--unsafe-no-fsync is ignored"));
    }
}

/// The kernel writes files back in any order, so the test syncs only some before it cuts the power.
#[test]
fn after_a_power_cut_the_member_refuses_to_start_or_serves_a_state_that_it_had() {
    let sync = |path: &Path| File::open(path).unwrap().sync_all().unwrap();
    let parts: [&dyn Fn(&Path); 4] = [
        &|_| {},
        &|data| sync(&data.join("default.pages")),
        &|data| data.join("wal-0").read_dir().unwrap().for_each(|it| sync(&it.unwrap().path())),
        &|data| sync_meta_pages(&data.join("default.pages")),
    ];
    for (number, sync_part) in parts.into_iter().enumerate() {
        let Some((mut member, disk)) = Disk::start(&portable()) else { return };
        put_rounds(&member, 2);
        rustix::fs::syncfs(&disk.root).unwrap();
        put_rounds(&member, 4);
        member.pause();
        sync_part(&member.data_directory());
        let _disk = disk.cut_power(&mut member);
        match member.try_restart() {
            Err(StartError::Exited(log)) => println!("part {number}: refused: {log}"),
            Err(error) => panic!("part {number}: {error:?}"),
            Ok(()) => {
                println!("part {number}: revision {:?}", check_state(&member));
                if check_state(&member).is_some() {
                    put_rounds(&member, 1);
                    let revision = check_state(&member);
                    member.kill();
                    member.restart();
                    assert_eq!(check_state(&member), revision, "part {number}");
                }
                member.kill();
            }
        }
    }
}

/// Writes the first two pages again, past the page cache.
fn sync_meta_pages(path: &Path) {
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let direct = File::options().write(true).custom_flags(flags).open(path).unwrap();
    let mut buffer = vec![0; 3 * 4096];
    let start = buffer.as_ptr().align_offset(4096);
    let pages = &mut buffer[start..start + 2 * 4096];
    File::open(path).unwrap().read_exact_at(pages, 0).unwrap();
    direct.write_all_at(pages, 0).unwrap();
}

/// The key and the value that the put of `revision` writes.
fn pair_of(revision: i64) -> (String, String) {
    (format!("{:03}", revision % KEYS), format!("{revision:0500}"))
}

/// Each round overwrites all keys, and ends with a checkpoint.
fn put_rounds(member: &Member, count: usize) {
    let checkpoints = || metric(&member.client_url(), "corestone_checkpoints_total");
    for _ in 0..count {
        let before = block_on(async {
            let client = connect(member).await;
            let first = client.get("any").await.unwrap().header.revision + 1;
            for (key, value) in (first..first + KEYS).map(pair_of) {
                client.put(key, value).await.unwrap();
            }
            checkpoints()
        });
        WAIT.until("a checkpoint", || before < checkpoints());
    }
}

/// Returns the revision, whose state the member must serve exactly, or `None` if it refuses to.
fn check_state(member: &Member) -> Option<i64> {
    let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let found = block_on(async { connect(member).await.range(all).await }).ok()?;
    let revision = found.header.revision;
    let mut expected: Vec<_> = (revision - KEYS + 1..=revision).map(pair_of).collect();
    expected.sort();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let served: Vec<_> = found.kvs.iter().map(|kv| (text(kv.key), text(kv.value))).collect();
    assert!(served == expected, "the state at revision {revision} is wrong");
    Some(revision)
}
