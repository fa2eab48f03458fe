//! Tests the temporary files of backups: they vanish with their backups, and give way on a full disk.

use std::os::unix::fs::MetadataExt;

use kit::backup_file::Backup;
use kit::fields::value;
use kit::grpc::{Client, Method};
use kit::process::{Member, Mount};
use kit::runtime::{block_on, with_timeout};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::full_disk::{connect, start_with_shards};
use crate::query::{RETRY, ctl};
use crate::{TIMEOUT, corestone, run_in_pairs};

/// The keys take more than the smallest window, of 16 MiB.
const KEYS: usize = 200;
const KEY_BYTES: usize = 100_000;
const WARNING: &str = "a backup cannot use a temporary file";

/// The sizes of the member's open files that never had a name, and so cannot outlive it.
fn spill_sizes(member: &Member) -> Vec<u64> {
    let prefix = member.data_directory().join("#").display().to_string();
    let open = std::fs::read_dir(format!("/proc/{}/fd", member.process_id())).unwrap();
    let sizes = open.filter_map(|entry| {
        let link = entry.ok()?.path();
        let is_unnamed = link.read_link().ok()?.to_str()?.starts_with(&prefix);
        link.metadata().ok().filter(|it| is_unnamed && it.nlink() == 0).map(|it| it.len())
    });
    sizes.collect()
}

async fn wait_for_no_files(member: &Member) {
    RETRY.until_async("the files are gone", async || spill_sizes(member).is_empty()).await;
}

/// Receives the first piece of a backup. The returned function receives the rest.
async fn begin(member: &Member) -> impl AsyncFnOnce() -> Backup + use<> {
    let client = Client::lazy(&member.client_url());
    let metadata = vec![("corestone-keyspace".to_owned(), "wide".to_owned())];
    let mut pieces = client.open(&Method::named("Maintenance.Snapshot"), &metadata);
    pieces.send("").await;
    pieces.half_close();
    let mut next = with_timeout(pieces.receive()).await;
    async move || {
        let mut file = Vec::new();
        while let Some(piece) = next {
            file.extend_from_slice(value(&piece.unwrap(), "blob").as_bytes().unwrap());
            next = with_timeout(pieces.receive()).await;
        }
        Backup::read(&file).unwrap()
    }
}

/// Leaves less than 1 MiB free, even if the member is preparing a WAL segment meanwhile.
fn fill_disk(member: &Member, mount: &Mount) {
    const MARGIN_MIB: u64 = 80;
    let disk = statvfs(member.data_directory()).unwrap();
    let used_bytes = (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
    mount.change(&format!("remount,size={}", used_bytes + (MARGIN_MIB << 20)));
    let ballast = std::fs::File::create(member.data_directory().join("ballast")).unwrap();
    let is_taken = |mib: u64| fallocate(&ballast, FallocateFlags::empty(), 0, mib << 20).is_ok();
    assert!((1..=MARGIN_MIB).rev().any(is_taken));
}

#[test]
fn spill_files_end_with_their_backups_and_give_way_on_a_full_disk() {
    let _guard = run_in_pairs();
    let flags = ["--cores=1", "--memory-budget-bytes=134217728"];
    let mut member = Member::unstarted(&corestone(), &flags);
    let Some(mount) = start_with_shards(&mut member, "2g", 1) else { return };
    block_on(async {
        let (member, client) = (&member, connect(&member).await);
        for number in 0..KEYS {
            client.put(vec![(number * 37 % KEYS) as u8; KEY_BYTES], "value").await.unwrap();
        }
        let (finished, cancelled) = (begin(member).await, begin(member).await);
        assert_eq!(spill_sizes(member).len(), 2);
        let expected = finished().await;
        assert_eq!(expected.kvs.len(), KEYS);
        drop(cancelled);
        wait_for_no_files(member).await;
        assert!(!member.log().contains(WARNING));

        let first = begin(member).await;
        let others = [begin(member).await, begin(member).await, begin(member).await];
        // The four files hold more than the member needs next.
        fill_disk(member, &mount);
        while spill_sizes(member).iter().any(|size_bytes| 0 < *size_bytes) {
            client.put("later", vec![7; 1 << 20]).await.unwrap();
            ctl(member).ok("--keyspace=wide defrag");
        }
        assert!(first().await == expected);
        member.log().wait_for(WARNING, TIMEOUT).unwrap();
        drop(others);
        wait_for_no_files(member).await;
        let without_file = begin(member).await;
        wait_for_no_files(member).await;
        assert!(KEYS <= without_file().await.kvs.len());
        assert!(!member.log().contains("space reserve"), "{}", member.log().tail(20));

        mount.change("remount,size=2g");
        let _unread = begin(member).await;
        assert_eq!(spill_sizes(member).len(), 1);
        ctl(member).ok("keyspace drop wide --yes");
        wait_for_no_files(member).await;
    });
    member.kill();
}
