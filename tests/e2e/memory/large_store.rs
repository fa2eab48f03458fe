//! Tests a real member whose store is many times larger than its resident pages, and the division
//! of the memory budget between keyspaces.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use corestone_client::{Client, RangeRequest, Txn, WatchRequest};
use kit::process::{IoDriver, Member, Program, installed};
use kit::runtime::block_on_within;
use kit::scrape::metric;
use kit::skip;
use kit::wait::Wait;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use rustix::fs::{Advice, fadvise};

use crate::capped::{connect, key, list};
use crate::grpc::Grpc;
use crate::{MIB, TEST_TIMEOUT, TIMEOUT, all};

const KEYS: usize = 5_000;
const VALUE_BYTES: usize = 1 << 10;
const RESIDENT_BYTES: usize = MIB;
/// The keys of a hot or a cold set, no two on the same page.
const SET_KEYS: usize = 40;
const MISSES: &str = "corestone_page_cache_misses_total";
const STALLS: &str = "corestone_page_cache_stalls_total";
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(20);

/// A member, and the version of each of its keys.
struct Store {
    member: Member,
    client: Client,
    versions: Vec<u8>,
    /// Every put so far, as a key's number and version.
    history: Vec<(usize, u8)>,
}

impl Store {
    async fn start(mut member: Member) -> Store {
        member.restart();
        let client = connect(&member).await;
        Store { member, client, versions: vec![0; KEYS], history: Vec::new() }
    }

    /// Writes the next version of each of these keys.
    async fn write(&mut self, numbers: impl Iterator<Item = usize>) {
        for numbers in numbers.collect::<Vec<_>>().chunks(125) {
            numbers.iter().for_each(|number| self.versions[*number] += 1);
            let puts = numbers.iter().map(|number| (*number, self.versions[*number]));
            self.history.extend(puts.clone());
            let puts: Vec<_> = puts.map(|put| (key(put.0), value(put))).collect();
            let txn = puts.iter().fold(Txn::new(), |txn, (key, value)| txn.then_put(key, value));
            self.client.txn(&txn).await.unwrap();
        }
    }

    /// Gets these keys at once, and checks their values.
    async fn get(&self, numbers: impl Iterator<Item = usize>) {
        all(numbers.map(|number| {
            let (client, expected) = (self.client.clone(), value((number, self.versions[number])));
            async move {
                let found = client.get(key(number)).await.unwrap();
                assert!(found.kvs.iter().map(|kv| kv.value).eq([&expected[..]]), "key {number}");
            }
        }))
        .await;
    }

    /// The page misses that getting a set of keys causes.
    async fn misses_of_set(&self, first: usize) -> u64 {
        let before = self.current_metric(MISSES).await;
        self.get((first..KEYS).step_by(KEYS / SET_KEYS)).await;
        self.current_metric(MISSES).await - before
    }

    async fn check_list(&self) {
        let found = self.client.range(list(0)).await.unwrap();
        assert_eq!(found.kvs.len(), KEYS);
        for (kv, put) in found.kvs.iter().zip(self.versions.iter().copied().enumerate()) {
            assert!(kv.key == key(put.0).as_bytes() && kv.value == value(put), "{put:?}");
        }
    }

    async fn check_history(&self) {
        let watch = self.client.watch(WatchRequest::prefix("k").from_revision(1)).await;
        let (mut watch, mut expected) = (watch.unwrap(), self.history.iter());
        while 0 < expected.len() {
            for event in watch.next().await.unwrap().unwrap().events.iter() {
                let put = *expected.next().unwrap();
                assert!(event.kv.value == value(put), "{put:?}");
            }
        }
    }

    /// Checks that a backup has the current version of each key, and no other.
    async fn check_backup(&self) {
        let grpc = Grpc::connect(&address(&self.member.client_url())).await;
        let mut call = grpc.send("Maintenance/Snapshot", &SnapshotRequest::default()).await;
        let mut file = Vec::new();
        loop {
            let piece: SnapshotResponse = call.next().await.unwrap();
            file.extend_from_slice(&piece.blob);
            if piece.remaining_bytes == 0 {
                break;
            }
        }
        let labels = regex::bytes::Regex::new(r"<\d{7}:\d>").unwrap();
        let found: BTreeSet<_> = labels.find_iter(&file).map(|it| it.as_bytes().to_vec()).collect();
        let expected = self.versions.iter().copied().enumerate().map(|put| label(put).into_bytes());
        assert!(found == expected.collect(), "the backup has {} values", found.len());
    }

    /// A metric that is published on a timer, as of now. The revision is published with it.
    async fn current_metric(&self, name: &str) -> u64 {
        let revision = self.client.put("clock", "").await.unwrap().header.revision as u64;
        let url = self.member.client_url();
        let has_revision = || revision <= metric(&url, "etcd_debugging_mvcc_current_revision");
        WAIT.until_async("the metrics are current", async || has_revision()).await;
        metric(&url, name)
    }

    /// Waits until the idle member has written its dirty pages and freed their buffers.
    async fn wait_for_checkpoint(&self) {
        self.current_metric(STALLS).await;
        let (url, name) =
            (self.member.client_url(), r#"corestone_memory_used_bytes{kind="dirty_pages"}"#);
        WAIT.until_async("the pages are written", async || metric(&url, name) < MIB as u64).await;
    }

    /// An idle store takes a checkpoint a second after a large entry, even one that deletes nothing.
    async fn wait_for_idle_checkpoint(&mut self) {
        let (url, name) = (self.member.client_url(), "corestone_checkpoints_total");
        let before = self.current_metric(name).await;
        self.write(0..1).await;
        self.client.delete(vec![b'?'; 256 << 10]).await.unwrap();
        WAIT.until_async("the store is idle", async || before < metric(&url, name)).await;
    }
}

fn label((number, version): (usize, u8)) -> String {
    format!("<{number:07}:{version}>")
}

fn value(put: (usize, u8)) -> Vec<u8> {
    let mut value = label(put).into_bytes();
    value.extend_from_slice(&[b'a' + (put.0 % 26) as u8; VALUE_BYTES]);
    value
}

fn address(url: &str) -> String {
    url.replace("http://", "")
}

/// The bytes of a file that are in the page cache.
fn cached_bytes(fincore: &Path, file: &Path) -> usize {
    let output = Command::new(fincore).args(["-bnro", "RES"]).arg(file).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

fn serves_a_store_larger_than_its_resident_pages(driver: IoDriver) {
    block_on_within(TEST_TIMEOUT, async {
        let resident = format!("--test-resident-bytes={RESIDENT_BYTES}");
        let flags = [&*resident, "--cores=1", "--pin=false"];
        let mut store = Store::start(Member::unstarted(&Program::Corestone(driver), &flags)).await;
        if driver == IoDriver::Auto && !store.member.log().contains(r#""io-driver":"uring""#) {
            return skip("io_uring is unavailable");
        }
        let file = store.member.data_directory().join("default.pages");
        if rustix::fs::statfs(&file).unwrap().f_type == libc::TMPFS_MAGIC {
            return skip("the temporary directory is in memory");
        }
        store.write(0..KEYS).await;
        store.wait_for_checkpoint().await;
        assert!(5 * RESIDENT_BYTES < std::fs::metadata(&file).unwrap().len() as usize);
        // These are only in the WAL when the member is killed.
        store.write((0..KEYS).step_by(97)).await;
        assert_eq!(store.current_metric(STALLS).await, 0);
        store.member.kill();
        fadvise(std::fs::File::open(&file).unwrap(), 0, None, Advice::DontNeed).unwrap();
        store.member.restart();
        store.client = connect(&store.member).await;
        let stalls = store.current_metric(STALLS).await;
        store.get((0..KEYS).step_by(97)).await;
        // Reading a dirty page does not make it hot.
        store.wait_for_idle_checkpoint().await;

        for _ in 0..3 {
            store.misses_of_set(10).await;
        }
        // Hot pages stay hot through a checkpoint and through scans.
        store.wait_for_idle_checkpoint().await;
        store.check_list().await;
        store.check_backup().await;
        let misses = [store.misses_of_set(10).await, store.misses_of_set(70).await];
        let few = SET_KEYS as u64 / 4;
        assert!(misses[0] < few && few < misses[1], "misses of hot and cold keys: {misses:?}");

        store.write((0..KEYS).step_by(41)).await;
        store.check_history().await;
        let revision = store.client.get("clock").await.unwrap().revision;
        store.client.compact_physical(revision).await.unwrap();
        let compacted = RangeRequest { revision: revision - 1, ..list(1) };
        crate::capped::assert_fails(store.client.range(compacted).await, "compacted");
        store.wait_for_checkpoint().await;
        store.check_list().await;
        assert_eq!(store.current_metric(STALLS).await, stalls);

        let Some(fincore) = installed("fincore") else { return };
        // The meta pages and the freelist are cached too.
        let fits = || cached_bytes(&fincore, &file) <= RESIDENT_BYTES + RESIDENT_BYTES / 4;
        WAIT.until_async("the file's cached pages fit", async || fits()).await;
    });
}

#[test]
fn the_uring_driver_serves_a_store_larger_than_its_resident_pages() {
    serves_a_store_larger_than_its_resident_pages(IoDriver::Auto);
}

#[test]
fn the_portable_driver_serves_a_store_larger_than_its_resident_pages() {
    serves_a_store_larger_than_its_resident_pages(IoDriver::Portable);
}

/// The kernel cannot drop a page that is dirty.
#[test]
fn a_member_that_skips_syncs_keeps_to_its_resident_pages() {
    let Some(fincore) = installed("fincore") else { return };
    block_on_within(TEST_TIMEOUT, async {
        let resident = format!("--test-resident-bytes={RESIDENT_BYTES}");
        let flags = [&*resident, "--cores=1", "--pin=false", "--unsafe-no-fsync"];
        let mut store =
            Store::start(Member::unstarted(&Program::Corestone(IoDriver::Auto), &flags)).await;
        let file = store.member.data_directory().join("default.pages");
        if rustix::fs::statfs(&file).unwrap().f_type == libc::TMPFS_MAGIC {
            return skip("the temporary directory is in memory");
        }
        store.write(0..KEYS).await;
        store.wait_for_checkpoint().await;
        assert!(5 * RESIDENT_BYTES < std::fs::metadata(&file).unwrap().len() as usize);
        let fits = || cached_bytes(&fincore, &file) <= RESIDENT_BYTES + RESIDENT_BYTES / 4;
        WAIT.until_async("the file's cached pages fit", async || fits()).await;
        store.check_list().await;
    });
}

#[test]
fn a_keyspace_borrows_the_memory_that_another_does_not_need() {
    const BUDGET: &str = "corestone_memory_budget_bytes";
    const SHARE_BYTES: u64 = 32 * MIB as u64;
    block_on_within(TEST_TIMEOUT, async {
        let budget = format!("--memory-budget-bytes={}", 2 * SHARE_BYTES);
        let flags = [&*budget, "--cores=2", "--pin=false"];
        let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), &flags);
        member.add_fixed_keyspace("events");
        let mut store = Store::start(member).await;
        assert!(store.member.log().contains("raise --memory-budget-bytes"));
        let (busy, idle) = (store.member.client_url(), store.member.keyspace_url());
        assert_eq!(store.current_metric(BUDGET).await, SHARE_BYTES);
        store.write((0..KEYS).chain(0..KEYS)).await;
        WAIT.until_async("it borrows", async || SHARE_BYTES < metric(&busy, BUDGET)).await;
        assert!(metric(&busy, BUDGET) < 2 * SHARE_BYTES);
        assert_eq!(metric(&idle, BUDGET), SHARE_BYTES);
    });
}
