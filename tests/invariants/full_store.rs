//! Tests that a full store can be emptied, that freed space returns under traffic, and that the log warns in time.

use api::wire::{Request, VersionRequest};
use api::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use shard::metrics::Scalar;
use sim::check::trees;
use sim::clients::binary::SimClient;

use super::group::{Group, id_of};
use super::slow_reader::SlowReader;

const QUOTA_BYTES: i64 = 1 << 20;
const RESERVE_BYTES: u64 = 1 << 20;
const DROPPED: &str = "keep the store full";

/// A group, and a client of its member 0.
pub struct Site {
    pub group: Group,
    pub client: SimClient,
    revision: i64,
}

impl Site {
    /// Only the member `small` has a quota.
    pub fn new(members: usize, small: Option<usize>) -> Site {
        let mut group = Group::new(members);
        for (slot, config) in group.configs.iter_mut().enumerate() {
            config.storage.quota_backend_bytes = if small == Some(slot) { QUOTA_BYTES } else { -1 };
            config.storage.space_reserve_bytes = RESERVE_BYTES;
            (config.storage.interval_pages_max, config.storage.interval_bytes_max) =
                (24_576, 64 << 20);
        }
        group.start_all();
        Site { client: group.connect(0), group, revision: 1 }
    }

    fn call(&mut self, request: &Request<'_>) -> bool {
        let outcome = self.group.call(0, &mut self.client, request);
        outcome.map(|(header, _)| self.revision = header.revision).is_ok()
    }

    pub fn put(&mut self, key: &str, size_bytes: usize) -> bool {
        let (key, value) = (key.as_bytes(), &vec![7; size_bytes]);
        self.call(&Request::Put(PutRequest { key, value, ..PutRequest::default() }))
    }

    /// Puts until NOSPACE is raised, and returns the number of keys.
    pub fn fill(&mut self, key_bytes: usize, value_bytes: usize) -> usize {
        let is_refused = |number: &usize| {
            self.group.advance(1_000);
            !self.put(&format!("k{number:04}{:key_bytes$}", ""), value_bytes)
        };
        (0..10_000).find(is_refused).expect("the store becomes full")
    }

    /// Deletes the keys before `range_end` in one transaction, and compacts at that revision.
    pub fn delete_and_compact(&mut self, range_end: &[u8]) {
        let delete =
            RequestOp::DeleteRange(DeleteRangeRequest { key: b"k", range_end, prev_kv: false });
        assert!(
            self.call(&Request::Txn(TxnRequest { success: vec![delete], ..Default::default() }))
        );
        assert!(self.call(&Request::Compact { revision: self.revision, physical: true }));
    }

    pub fn disarm(&mut self) {
        for slot in self.group.slots() {
            let disarm = format!(r#"{{"action":2,"alarm":1,"memberID":{}}}"#, id_of(slot));
            self.group.http_post(0, "/v3/maintenance/alarm", &disarm);
        }
    }

    /// The number of events that a watch receives, and the revision with which it is canceled, or 0.
    fn watch_from(&mut self, start_revision: i64) -> (usize, i64) {
        let (key, range_end) = ("k".into(), "l".into());
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut stream =
            SlowReader::<WatchResponse>::open(&mut self.group, 0, Method::Watch, &request);
        self.group.advance(100_000);
        stream.drain(&mut self.group);
        let events = stream.responses.iter().map(|response| response.events.len()).sum();
        (events, stream.responses.last().unwrap().compact_revision)
    }

    pub fn count_logged(&mut self, slot: usize, text: &str) -> usize {
        self.group.member(slot).log.iter().filter(|line| line.contains(text)).count()
    }
}

#[test]
fn a_store_that_its_last_events_keep_full_drops_them_whichever_member_it_is() {
    for small in 0..3 {
        let mut site = Site::new(3, Some(small));
        site.fill(200, 8);
        site.delete_and_compact(b"l");
        // A physical compaction waits for the events only at the member that is full.
        site.group.advance(if small == 0 { 0 } else { 1_000_000 });
        let revision = site.revision;
        site.disarm();
        assert!(site.put("x", 100_000), "member {small}");
        assert_eq!(site.revision, revision + 1, "no revision is invented");
        assert_eq!(site.count_logged(small, DROPPED), 1);
        assert_eq!(site.watch_from(revision), (0, revision + 1));
        assert_eq!(site.watch_from(revision + 1), (0, 0));
    }
}

#[test]
fn dropping_events_goes_on_after_power_cuts() {
    for cut_us in (0..30_000).step_by(3_000).chain([1_500_000]) {
        let mut site = Site::new(1, Some(0));
        site.fill(200, 8);
        let delete = DeleteRangeRequest { key: b"k", range_end: b"l", prev_kv: true };
        assert!(site.call(&Request::DeleteRange(delete)));
        assert!(site.call(&Request::Compact { revision: site.revision, physical: false }));
        site.group.advance(cut_us);
        site.group.lose_power(0);
        site.group.start_all();
        site.client = site.group.connect(0);
        site.group.advance(5_000_000);
        assert!(site.group.member(0).store().pages_in_use() < 20, "a cut after {cut_us} µs");
        assert_eq!(trees::check(1, &site.group.member(0).storage().pages), Ok(true));
    }
}

#[test]
fn events_stay_unless_they_keep_the_store_full() {
    // The compaction frees enough.
    let mut site = Site::new(1, Some(0));
    let keys = site.fill(0, 4_000);
    site.delete_and_compact(b"l");
    site.group.advance(15_000_000);
    assert_eq!(site.watch_from(site.revision), (keys, 0));

    // Other keys fill the store.
    let mut site = Site::new(1, None);
    assert!(site.put("k", 0) && site.put("x", 1_200_000));
    site.group.kill(0);
    site.group.configs[0].storage.quota_backend_bytes = QUOTA_BYTES;
    site.group.start_all();
    site.client = site.group.connect(0);
    assert!(!site.put("y", 0));
    site.delete_and_compact(b"l");
    site.group.advance(15_000_000);
    assert_eq!(site.watch_from(site.revision), (1, 0));
}

#[test]
fn a_disk_that_stays_full_after_a_compaction_makes_the_store_drop_its_events() {
    for is_freed in [false, true] {
        let mut site = Site::new(1, None);
        (0..1_000).for_each(|number| assert!(site.put(&format!("k{number:500}"), 8)));
        site.group.member(0).set_disk_full(true);
        site.delete_and_compact(b"l");
        site.group.advance(5_000_000);
        if is_freed {
            site.group.member(0).set_disk_full(false);
        }
        site.group.advance(15_000_000);
        let expected = if is_freed { (1_000, 0) } else { (0, site.revision + 1) };
        assert_eq!(site.watch_from(site.revision), expected);
    }
}

#[test]
fn deletions_on_a_full_disk_wait_for_a_compaction_before_they_use_up_the_reserve() {
    let mut site = Site::new(1, None);
    let keys: Vec<_> = (0..2_000).map(|number| format!("k{number:04}{:900}", "")).collect();
    keys.iter().for_each(|key| assert!(site.put(key, 8)));
    site.group.member(0).set_disk_full(true);
    let mut refusals = 0;
    for key in keys.iter().map(String::as_bytes) {
        let delete =
            Request::DeleteRange(DeleteRangeRequest { key, range_end: b"", prev_kv: false });
        if !site.call(&delete) {
            site.group.advance(1_000_000);
            refusals += 1;
            assert_eq!(site.count_logged(0, "further ones are refused"), refusals);
            assert!(site.call(&Request::Compact { revision: site.revision, physical: true }));
            site.group.advance(1_000_000);
            assert!(site.call(&delete));
        }
    }
    // A quarter of the reserve holds the events of 200 to 300 such keys.
    assert!((6..=10).contains(&refusals), "{refusals}");
}

#[test]
fn a_full_store_takes_a_few_more_accounts_and_an_upgrade() {
    let mut site = Site::new(1, Some(0));
    for round in 0..2 {
        site.fill(0, 50_000);
        let add = |number: &usize| {
            let name = format!(r#"{{"name":"{round}{number:01000}"}}"#);
            site.group.http_post(0, "/v3/auth/role/add", &name).starts_with("HTTP/1.1 200 ")
        };
        assert_eq!((0..1_000).take_while(add).count(), 63);
        site.group.send(0, &mut site.client, &VersionRequest::Upgrade);
        site.group.advance(100_000);
        site.client.fetch(site.group.member(0));
        site.client.versions.pop().expect("an upgrade needs no space");
        site.delete_and_compact(b"l");
        site.disarm();
        site.group.advance(1_000_000);
    }
}

#[test]
fn the_log_warns_once_at_each_level_and_names_the_remedy() {
    for (keys, remedy) in [(u64::MAX, "`corestone ctl usage`"), (5, "old versions")] {
        let mut site = Site::new(1, Some(0));
        let mut number = 0;
        while site.put(&format!("k{}", number % keys), 16_000) {
            site.group.advance(500_000);
            number += 1;
        }
        site.group.advance(5_000_000);
        let texts = ["reached 80 % of its quota", "reached 90 % of its quota", remedy];
        assert_eq!(texts.map(|text| site.count_logged(0, text)), [1, 1, 2]);
    }
}

#[test]
fn scattered_free_pages_return_on_every_member_under_steady_writes() {
    let mut site = Site::new(3, None);
    let prefix = |number: usize| if number.is_multiple_of(4) { 'x' } else { 'k' };
    (0..2_000).for_each(|it| assert!(site.put(&format!("{}{it}", prefix(it)), 8_000)));
    site.group.advance(5_000_000);
    site.delete_and_compact(b"l");
    let mut write_for_s = |seconds: u64| {
        let before = site.group.member(0).metric(Scalar::Checkpoints);
        for _ in 0..10 * seconds {
            assert!(site.put("steady", 8));
            site.group.advance(100_000);
        }
        site.group.member(0).metric(Scalar::Checkpoints) - before
    };
    assert_eq!([write_for_s(30), write_for_s(30)], [3, 0]);
    for slot in 0..3 {
        let [size, in_use] =
            [Scalar::DbSize, Scalar::DbSizeInUse].map(|it| site.group.member(slot).metric(it));
        assert!(in_use < 5 << 20 && size < in_use * 3 / 2 + (1 << 20), "{size} for {in_use}");
    }
}
