//! Tests the allocation of pages in runs: the requests that it saves, and the space that it takes.

use api::*;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::common::{GENESIS, Random, Replica};

const INTERVAL_PAGES: u32 = 512;

/// A store that gets puts to random keys, and is compacted after each round of them.
struct Used {
    replica: Replica,
    random: Random,
    keys: u64,
    value: Vec<u8>,
    /// The most pages that the file has had, per page in use at that time.
    length_max: f64,
}

impl Used {
    fn new(version: ClusterVersion, keys: u64, value_bytes: usize) -> Used {
        let mut genesis = GENESIS;
        if let Command::Genesis { interval_pages_max, .. } = &mut genesis {
            *interval_pages_max = INTERVAL_PAGES;
        }
        let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 1_000) };
        replica.apply(&Command::ClusterUpgrade(version));
        let value = vec![7; value_bytes];
        let mut used = Used { replica, random: Random::new(1), keys, value, length_max: 0.0 };
        (0..keys).for_each(|number| used.put(number));
        used
    }

    fn put(&mut self, number: u64) {
        let (key, value) = (&number.to_be_bytes()[..], &self.value[..]);
        self.replica.apply(&Command::Put(PutRequest { key, value, ..PutRequest::default() }));
    }

    /// Each round changes about a tenth of the keys. Returns the pages per disk request.
    fn run(&mut self, rounds: u32) -> f64 {
        (self.replica.written_pages, self.replica.write_requests) = (0, 0);
        for _ in 0..rounds {
            for _ in 0..self.keys / 10 {
                let number = self.random.below(self.keys);
                self.put(number);
            }
            self.replica.compact(self.replica.engine.revision());
            let store = self.replica.engine.store();
            let length = store.pages() as f64 / store.pages_in_use() as f64;
            self.length_max = self.length_max.max(length);
        }
        self.replica.engine.verify().unwrap();
        self.replica.written_pages as f64 / self.replica.write_requests as f64
    }

    fn set_alarm(&mut self, action: AlarmAction) {
        self.replica.apply(&Command::Alarm { action, member_id: 1, alarm: AlarmType::NoSpace });
    }
}

#[test]
fn a_used_store_takes_few_requests_and_a_bounded_part_of_its_file_is_free() {
    for (keys, value_bytes, gain_min) in
        [(30_000, 1_024, 10.0), (60_000, 256, 3.0), (4_000, 8_000, 2.0)]
    {
        let [(old, old_pages), (new, new_pages)] =
            [ClusterVersion::V13, ClusterVersion::V14].map(|version| {
                let mut used = Used::new(version, keys, value_bytes);
                used.run(12);
                let pages_per_request = used.run(12);
                (used, pages_per_request)
            });
        let [old_length, new_length] = [&old, &new].map(|it| it.replica.engine.store().pages());
        assert!(gain_min * old_pages < new_pages, "{value_bytes}: {old_pages} to {new_pages}");
        assert!(new_length <= old_length / 5 * 7, "{value_bytes}: {old_length} to {new_length}");
        assert!(new.length_max < old.length_max + 0.3, "{value_bytes}: {}", new.length_max);
    }
}

#[test]
fn an_aged_store_gains_as_it_is_used() {
    let mut used = Used::new(ClusterVersion::V13, 30_000, 1_024);
    used.run(12);
    let before = used.run(6);
    used.replica.apply(&Command::ClusterUpgrade(ClusterVersion::V14));
    used.run(12);
    let after = used.run(12);
    assert!(2.5 * before < after, "from {before} to {after} pages per request");
}

#[test]
fn a_small_store_has_the_same_pages_at_either_version() {
    let [old, new] = [ClusterVersion::V13, ClusterVersion::V14].map(|version| {
        let mut used = Used::new(version, 1_000, 1_024);
        used.run(30);
        assert!(used.replica.engine.store().pages_in_use() < INTERVAL_PAGES.into());
        // The meta pages name the version.
        used.replica.pages().split_off(2 * PAGE_SIZE_BYTES)
    });
    assert!(old == new);
}

#[test]
fn a_full_store_uses_every_free_page_before_its_file_grows() {
    let mut used = Used::new(ClusterVersion::V14, 60_000, 256);
    used.run(12);
    used.set_alarm(AlarmAction::Activate);
    let before = used.replica.engine.store().counters();
    assert!(1_000 < before.pages_free && !used.replica.engine.store().allocates_in_runs());
    for number in (0..60_000_u64).step_by(100) {
        let key = &number.to_be_bytes()[..];
        used.replica.apply(&Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }));
    }
    assert_eq!(used.replica.engine.store().pages(), before.pages);
    let mut restarted = used.replica.restarted(1_000);
    assert!(!restarted.engine.store().allocates_in_runs());
    assert!(restarted.pages() == used.replica.pages());
    used.set_alarm(AlarmAction::Deactivate);
    assert!(used.replica.engine.store().allocates_in_runs());
}

#[test]
fn from_version_15_on_an_entry_suspends_runs_until_the_next_compaction() {
    let mut used = Used::new(ClusterVersion::V14, 3_000, 1_024);
    let suspend = Command::CompactStep { mark_main: -8, mark_sub: 0 };
    assert_eq!(used.replica.engine.suspend_runs_command(), None);
    used.replica.apply(&suspend);
    used.replica.apply(&Command::ClusterUpgrade(ClusterVersion::V15));
    assert_eq!(used.replica.engine.suspend_runs_command().as_ref(), Some(&suspend));
    used.replica.apply(&suspend);
    used.replica.apply(&Command::Checkpoint);
    assert_eq!(used.replica.engine.suspend_runs_command(), None);
    let mut restarted = used.replica.restarted(1_000);
    assert!(!restarted.engine.store().allocates_in_runs());
    assert!(restarted.pages() == used.replica.pages());
    used.replica.apply(&Command::Put(PutRequest { key: b"k", ..Default::default() }));
    used.replica.apply(&Command::Compact { revision: used.replica.engine.revision() });
    assert!(used.replica.engine.store().allocates_in_runs());
}

#[test]
fn a_file_whose_last_run_was_never_written_opens_and_gets_the_same_pages() {
    let mut used = Used::new(ClusterVersion::V14, 3_000, 1_024);
    let written_pages = (used.replica.pages().len() / PAGE_SIZE_BYTES) as u64;
    assert!(written_pages < used.replica.engine.store().pages());
    let mut restarted = used.replica.restarted(7);
    let from = used.replica.log.len();
    used.run(3);
    for entry in &used.replica.log[from..] {
        restarted.apply_entry(entry, |_| {});
    }
    restarted.log = used.replica.log.clone();
    assert!(restarted.pages() == used.replica.pages());
}
