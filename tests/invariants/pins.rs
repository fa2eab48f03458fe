//! Tests that a backup keeps its revision through compactions, and that it holds up the removal of
//! old versions only within its bounds.

use api::wire::Request;
use kit::backup_file::Backup;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use shard::metrics::Scalar;

use super::filled::Filled;
use super::group::Group;
use super::slow_reader::SlowReader;

type Download = SlowReader<SnapshotResponse>;
type Fixture = Filled<20>;

const SECOND_US: u64 = 1_000_000;

impl Fixture {
    fn compact(&mut self) {
        self.call(&Request::Compact { revision: self.revision, physical: true });
        self.group.advance(SECOND_US / 4);
    }

    /// Begins a backup, and returns it with what an undisturbed one holds.
    fn begin(&mut self, slot: usize) -> (Download, Backup) {
        self.group.advance(SECOND_US / 4);
        let [first, second] = [0; 2].map(|_| {
            Download::open(&mut self.group, slot, Method::Snapshot, &SnapshotRequest::default())
        });
        let expected = self.finish(first).unwrap();
        assert_eq!(expected.revision, self.revision);
        (second, expected)
    }

    fn finish(&mut self, mut download: Download) -> Result<Backup, String> {
        download.drain(&mut self.group);
        download.call.end.expect("the download has ended")?;
        let blobs: Vec<_> = download.responses.iter().map(|piece| &piece.blob[..]).collect();
        Ok(Backup::read(&blobs.concat()).unwrap())
    }

    #[track_caller]
    fn assert_completes(&mut self, (download, expected): (Download, Backup)) {
        assert!(self.finish(download).unwrap() == expected);
    }

    #[track_caller]
    fn assert_fails(&mut self, download: Download, cause: &str) {
        let error = self.finish(download).map(drop).unwrap_err();
        assert!(error.contains("has been compacted") && error.contains(cause), "{error}");
    }

    /// The revision before which the leader has removed all events. Each revision has one.
    fn removed_before(&mut self) -> i64 {
        self.group.advance(SECOND_US / 4);
        let leader = self.group.leader().unwrap();
        2 + self.group.member(leader).metric(Scalar::CompactedEvents) as i64
    }
}

#[test]
fn a_backup_from_any_member_outlasts_compactions_and_its_end_frees_the_versions() {
    let mut it = Fixture::new(Group::serving(3));
    for slot in 0..3 {
        let backup = it.begin(slot);
        for _ in 0..2 {
            it.overwrite();
            it.compact();
        }
        let refusal = it.group.defragment(slot).unwrap_err();
        assert!(refusal.contains("a backup or a streamed range still reads them"), "{refusal}");
        let hash = it.group.http_post(slot, "/v3/maintenance/hashkv", "{}");
        assert!(hash.contains(&format!(r#""compact_revision":"{}""#, it.revision)), "{hash}");
        let range = format!(r#"{{"key":"aw==","revision":{}}}"#, backup.1.revision);
        assert!(it.group.http_post(slot, "/v3/kv/range", &range).contains("has been compacted"));
        it.assert_completes(backup);
        assert_eq!(it.removed_before(), it.revision);
        assert_eq!(it.group.http_post(slot, "/v3/maintenance/hashkv", "{}"), hash);
        it.group.defragment(slot).unwrap();
    }
}

#[test]
fn a_new_or_restarted_leader_knows_the_pins() {
    let mut it = Fixture::new(Group::serving(3));
    let exporter = it.group.follower();
    let backup = it.begin(exporter);
    it.overwrite();
    it.compact();
    for _ in 0..3 {
        // The exporter misses an entry, so that it cannot win the election.
        let old = it.group.leader().unwrap();
        it.group.hold(old, exporter, true);
        it.put(b"other", 1);
        it.group.kill(old);
        assert_ne!(it.group.next_leader(old), exporter);
        it.group.hold(old, exporter, false);
        it.group.start(old);
        it.group.advance(2 * SECOND_US);
    }
    it.assert_completes(backup);
}

#[test]
fn a_step_is_not_proposed_behind_a_compaction_that_would_extend_it() {
    let mut it = Fixture::new(Group::serving(1));
    let backup = it.begin(0);
    it.overwrite();
    let mut client = it.group.connect(0);
    it.group.member(0).hold_disk(true);
    for revision in [backup.1.revision - 1, it.revision] {
        it.group.send(0, &mut client, &Request::Compact { revision, physical: false });
        it.group.advance(10_000);
    }
    while it.group.member(0).sync_one() {
        it.group.advance(4_000);
    }
    it.group.member(0).hold_disk(false);
    it.assert_completes(backup);
}

#[test]
fn overlapping_backups_let_the_removal_follow_the_oldest() {
    const PUTS: i64 = 300;
    let mut it = Fixture::new(Group::serving(1));
    let mut older = it.begin(0);
    for _ in 0..4 {
        (0..PUTS).for_each(|_| it.put(&[b'b'; 512], 256));
        let newer = it.begin(0);
        it.put(&[b'b'; 512], 256);
        it.compact();
        it.assert_completes(std::mem::replace(&mut older, newer));
        let pinned = older.1.revision;
        assert!((pinned - PUTS / 2..=pinned).contains(&it.removed_before()));
    }
    it.group.member(0).disconnect(older.0.connection);
    assert_eq!(it.removed_before(), it.revision);
}

#[test]
fn a_pin_gives_way_before_any_member_reaches_its_quota() {
    for small in 0..3 {
        let mut it = Fixture::new(Group::serving_with(3, |config| {
            if config.member_id == super::group::id_of(small) {
                config.storage.quota_backend_bytes = 12 << 20;
            }
        }));
        let exporter = it.group.follower();
        let (download, _) = it.begin(exporter);
        for _ in 0..7 {
            it.overwrite();
            it.compact();
        }
        it.assert_fails(download, "near its quota");
    }
}

#[test]
fn a_pin_gives_way_to_a_full_disk() {
    let mut it = Fixture::new(Group::serving(1));
    let (download, _) = it.begin(0);
    it.overwrite();
    it.compact();
    it.group.member(0).set_disk_full(true);
    assert_eq!(it.removed_before(), it.revision);
    it.assert_fails(download, "out of disk space");
}

#[test]
fn the_pin_of_a_member_that_is_cut_off_expires() {
    let mut it = Fixture::new(Group::serving(3));
    let exporter = it.group.follower();
    let (download, expected) = it.begin(exporter);
    it.overwrite();
    it.compact();
    it.group.advance(31 * SECOND_US);
    it.group.isolate(exporter, true);
    assert!(it.removed_before() <= expected.revision);
    it.group.advance(31 * SECOND_US);
    assert_eq!(it.removed_before(), it.revision);
    it.group.isolate(exporter, false);
    it.group.advance(5 * SECOND_US);
    it.assert_fails(download, "the leader did not know of it");
}

#[test]
fn a_client_that_stops_reading_loses_its_pin() {
    let mut it = Fixture::new(Group::serving(1));
    let (download, expected) = it.begin(0);
    it.overwrite();
    it.compact();
    assert!(it.removed_before() <= expected.revision);
    it.group.advance(601 * SECOND_US);
    assert_eq!(it.removed_before(), it.revision);
    it.assert_fails(download, "stopped reading");
}
