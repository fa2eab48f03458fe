//! Tests that a member keeps responding while its disk completes no request, and that it recovers
//! afterwards. Requires root.
//!
//! The data directory is on a loop device whose image lies on a second file system. While that one
//! is frozen, the device is stuck in its next write, and all later requests wait behind it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use corestone_client::{Client, Error, RangeRequest};
use kit::http;
use kit::process::{Member, Mount, Program, installed};
use kit::runtime::block_on;
use kit::scrape::metric;
use tempfile::TempDir;

use crate::WAIT;
use crate::cold_store::{self, KEYS, key, value};
use crate::witness::connect;

/// Only reads wait for the disk, so only they can show the stall.
pub fn cold_reads(program: &Program) {
    let Some(setup) = Setup::new(program) else { return };
    let member = &setup.member;
    std::thread::scope(|scope| {
        let frozen = setup.hang(scope);
        let misses = || metric(&member.client_url(), "corestone_page_cache_misses_total");
        let before = misses();
        let reads = scope.spawn(|| read_all(member));
        WAIT.until("reads are parked", || before + KEYS as u64 / 2 <= misses());
        assert_stalled(member);
        drop(frozen);
        // Some may have timed out.
        reads.join().unwrap();
    });
    assert_recovered(member);
}

/// First the disk hangs, then the member's own file system is frozen.
pub fn writes(program: &Program) {
    let Some(setup) = Setup::new(program) else { return };
    let member = &setup.member;
    let put = || block_on(async { connect(member).await.put("written", "1").await.map(drop) });
    for is_disk_hung in [true, false] {
        // The next put finds its pages in memory, and so reaches the WAL.
        put().unwrap();
        assert_responsive(member);
        std::thread::scope(|scope| {
            let frozen =
                if is_disk_hung { setup.hang(scope) } else { Frozen::new(member.data_directory()) };
            let written = scope.spawn(put);
            assert_stalled(member);
            drop(frozen);
            // It may have timed out.
            drop(written.join().unwrap());
        });
        assert_recovered(member);
    }
    put().unwrap();
}

/// The fields are dropped in this order.
struct Setup {
    member: Member,
    _mounts: [Mount; 2],
    base: TempDir,
}

impl Setup {
    fn new(program: &Program) -> Option<Setup> {
        installed("fsfreeze")?;
        let (base, mut member) = (tempfile::tempdir().unwrap(), cold_store::unstarted(program));
        let (outer, data) = (base.path().join("outer"), member.data_directory());
        [&outer, &data].iter().for_each(|path| std::fs::create_dir(path).unwrap());
        let below = Mount::formatted("ext4", 512 << 20, &base.path().join("image"), &outer)?;
        let above = Mount::formatted("ext4", 384 << 20, &outer.join("image"), &data)?;
        cold_store::start(&mut member);
        assert_responsive(&member);
        Some(Setup { member, _mounts: [above, below], base })
    }

    /// Hangs the disk in the middle of a journal commit that holds the member's inodes. A write to
    /// one of its files then waits even before it reaches the disk.
    fn hang<'scope>(&self, scope: &'scope std::thread::Scope<'scope, '_>) -> Frozen {
        let data = self.member.data_directory();
        let device = std::fs::metadata(&data).unwrap().dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let files = files_below(&data);
        let frozen = Frozen::new(self.base.path().join("outer"));
        scope.spawn(move || {
            files.iter().for_each(|file| file.set_modified(SystemTime::now()).unwrap());
            files[0].sync_all().unwrap();
        });
        WAIT.until("a write is stuck", || {
            let counts =
                std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/inflight"));
            counts.unwrap().split_whitespace().nth(1) != Some("0")
        });
        frozen
    }
}

fn files_below(path: &Path) -> Vec<File> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_below(&entry.unwrap().path())).collect(),
        Err(_) => File::open(path).into_iter().collect(),
    }
}

/// A file system that is frozen until this is dropped.
struct Frozen(PathBuf);

impl Frozen {
    fn new(path: PathBuf) -> Frozen {
        assert!(Command::new("fsfreeze").arg("--freeze").arg(&path).status().unwrap().success());
        Frozen(path)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).status();
    }
}

async fn read(client: &Client, number: usize) -> Result<(), Error> {
    let key = key(number);
    let range = RangeRequest { key: key.as_bytes(), serializable: true, ..RangeRequest::default() };
    assert!(
        client.range(range).await?.kvs.first().unwrap().value == value(number),
        "{key} has another value"
    );
    Ok(())
}

/// Reads all keys at once, and returns the errors.
pub fn read_all(member: &Member) -> Vec<Error> {
    block_on(async {
        let (client, mut reads) = (connect(member).await, tokio::task::JoinSet::new());
        for number in 0..KEYS {
            let client = client.clone();
            reads.spawn(async move { read(&client, number).await });
        }
        reads.join_all().await.into_iter().filter_map(Result::err).collect()
    })
}

fn is_ok(member: &Member, path: &str) -> bool {
    http::get_within(crate::TIMEOUT, &member.client_url(), path).expect(path).status == 200
}

/// The first call, with a working disk, makes the pages of one key hot.
fn assert_responsive(member: &Member) {
    assert!(is_ok(member, "/metrics") && is_ok(member, "/livez"));
    block_on(async {
        let client = connect(member).await;
        for _ in 0..8 {
            read(&client, 0).await.unwrap();
        }
    });
}

fn assert_stalled(member: &Member) {
    assert_responsive(member);
    WAIT.until("/health reports the stall", || {
        http::get(&member.client_url(), "/health").text.contains("DISK STALLED")
    });
    let ready = http::get(&member.client_url(), "/readyz").text;
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("disk stalled"), "{ready}");
    assert_responsive(member);
}

fn assert_recovered(member: &Member) {
    WAIT.until("the member is healthy", || is_ok(member, "/health") && is_ok(member, "/readyz"));
    let errors = read_all(member);
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(metric(&member.client_url(), "corestone_page_cache_stalls_total"), 0);
}
