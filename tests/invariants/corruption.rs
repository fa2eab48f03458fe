//! Tests disk corruption on a single member, which has no peer to repair from.
//!
//! Corruption must be reported with its cause and remedy, must never be served, and must never
//! abort the process. Corruption that loses no data must not prevent a start.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use engine::page::layout::{PageKind, header};
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::{Meta, choose_meta};
use engine::wal::limits::BLOCK_SIZE_BYTES;
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::recovery::recover;
use engine::wal::source::SegmentSource;
use engine::wal::writer::SegmentSizes;
use shard::Shard;
use shard::config::{Config, StorageOptions};
use shard::input::ListenerKind;
use shard::metrics::Scalar;
use sim::clients::binary::{Failure, SimClient};
use sim::member::{SimMember, Storage, config};

const KEYS: usize = 200;
const CORRUPT: &str = "etcdserver: corrupt cluster";
const BLOCK_BYTES: u64 = BLOCK_SIZE_BYTES as u64;

fn small_config() -> Config {
    let wal_segment_sizes = SegmentSizes { first_bytes: 2 << 20, other_bytes: 2 << 20 };
    Config {
        storage: StorageOptions {
            wal_segment_sizes,
            interval_bytes_max: 40 << 10,
            ..config().storage
        },
        ..config()
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key-{number:04}").into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    let size = if number % 50 == 7 { 9_000 } else { 600 };
    format!("value-{number:04}-").bytes().cycle().take(size).collect()
}

struct Single {
    member: SimMember,
    client: SimClient,
}

impl Single {
    /// A member that accepts clients, or the text of its refusal to start.
    fn start(storage: Storage) -> Result<Single, String> {
        let started = SimMember::start(small_config(), storage, 1_000_000);
        let mut member = started.map_err(|error| error.with_remedy())?;
        (0..20).for_each(|_| member.advance(2_000));
        assert!(member.is_serving, "{:?}", member.warnings);
        let client = SimClient::connect(&mut member);
        Ok(Single { member, client })
    }

    /// A member with at least two checkpoints, and entries after the newest one. Each WAL frame
    /// holds ten puts.
    fn filled() -> Single {
        let mut single = Single::start(Storage::default()).unwrap();
        for first in (0..KEYS).step_by(10) {
            for number in first..first + 10 {
                let (key, value) = (key(number), value(number));
                let put = PutRequest { key: &key, value: &value, ..PutRequest::default() };
                single.client.send(&Request::Put(put));
            }
            single.client.flush(&mut single.member);
            single.wait_ms(30);
            single.client.fetch(&mut single.member);
        }
        assert_eq!(single.client.outcomes.drain(..).filter(|it| it.1.is_ok()).count(), KEYS);
        single
    }

    /// Like `filled`, but with all entries checkpointed.
    fn at_rest() -> Single {
        let mut single = Single::filled();
        single.wait_ms(4_000);
        single
    }

    fn wait_ms(&mut self, ms: u64) {
        (0..ms.div_ceil(2)).for_each(|_| self.member.advance(2_000));
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let put = PutRequest { key, value, ..PutRequest::default() };
        self.client.call(&mut self.member, &Request::Put(put)).map(drop)
    }

    /// Reads every key, checks the values returned, and returns the keys that are refused.
    fn refused_keys(&mut self) -> Vec<usize> {
        let is_refused = |number: &usize| {
            let key = key(*number);
            let get = Request::Range(RangeRequest { key: &key, ..RangeRequest::default() });
            match self.client.call(&mut self.member, &get) {
                Ok((_, Answer::Range(range))) => {
                    let values: Vec<_> = range.kvs.iter().map(|kv| kv.value.to_vec()).collect();
                    assert!(values == [value(*number)], "key {number} is wrong or missing");
                    false
                }
                other => {
                    assert_eq!(other.unwrap_err().message, CORRUPT);
                    true
                }
            }
        };
        (0..KEYS).filter(is_refused).collect()
    }

    fn http(&mut self, request: &str) -> String {
        let connection = self.member.connect(ListenerKind::Client);
        let request = format!("{request} HTTP/1.1\r\nHost: m\r\nContent-Length: 2\r\n\r\n{{}}");
        self.member.receive(connection, request.into_bytes());
        self.member.settle();
        String::from_utf8(self.member.take_sent(connection)).unwrap()
    }

    /// Whether the CORRUPT alarm is raised. Asserts that all endpoints and metrics agree on it.
    fn is_alarmed(&mut self) -> bool {
        self.wait_ms(30);
        let signs = [
            self.http("POST /v3/maintenance/alarm").contains("CORRUPT"),
            self.http("POST /v3/maintenance/status").contains("CORRUPT"),
            self.http("GET /health").contains("ALARM CORRUPT"),
            self.http("GET /readyz").contains("[-]data_corruption"),
            self.member.metric(Scalar::StoreCorrupt) == 1,
        ];
        assert!(signs == [signs[0]; 5], "{signs:?}");
        if signs[0] {
            assert!(0 < self.member.metric(Scalar::PagesCorrupt));
            let warnings = &self.member.warnings;
            assert!(warnings.iter().any(|line| names_remedy(line)), "{warnings:?}");
        }
        signs[0]
    }

    /// The numbers of the pages, other than meta pages, for which `is_wanted` is true.
    fn pages(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<u64> {
        let pages = (0..).zip(self.member.storage().pages.bytes().chunks(PAGE_SIZE_BYTES)).skip(2);
        pages.filter(|(_, page)| is_wanted(page)).map(|(number, _)| number).collect()
    }
}

fn names_remedy(text: &str) -> bool {
    text.contains("corestone snapshot salvage") && text.contains("corestone snapshot restore")
}

fn holds(page: &[u8], text: &str) -> bool {
    page.windows(text.len()).any(|window| window == text.as_bytes())
}

fn newest_meta(storage: &Storage) -> Meta {
    let [first, second] = storage.pages.meta_slots();
    choose_meta(&first, &second).unwrap().unwrap()
}

fn assert_intact(storage: Storage, what: &str) -> Single {
    let mut single = Single::start(storage).unwrap_or_else(|refusal| panic!("{what}: {refusal}"));
    assert_eq!((single.refused_keys(), single.is_alarmed()), (Vec::new(), false), "{what}");
    single
}

#[test]
fn a_page_that_rots_after_it_was_read_is_refused_and_raises_the_alarm() {
    let mut single = Single::at_rest();
    let leaves = single.pages(|page| holds(page, "value-0100-"));
    let runs = single.pages(|page| holds(page, "value-0057-"));
    let branches = vec![newest_meta(single.member.storage()).trees[0].root.0];
    for (pages, key_number) in [(leaves, 100), (runs, 57), (branches, 0)] {
        assert_eq!((single.refused_keys(), single.is_alarmed()), (Vec::new(), false));
        pages.iter().for_each(|page| single.member.alter_page(*page));
        let refused = single.refused_keys();
        // In a leaf of packed values, only the one that has the altered byte is refused.
        let shares_page = |number: &usize| number.abs_diff(key_number) <= PAGE_SIZE_BYTES / 600;
        assert!(refused.iter().any(shares_page) && single.is_alarmed(), "{refused:?}");
        if key_number != 0 {
            assert!(refused.len() < 20, "the other keys are served: {refused:?}");
            let put = single.put(&key(key_number), &value(key_number));
            assert!(put.is_err_and(|failure| failure.message == CORRUPT) || key_number == 57);
        }
        single.wait_ms(2_000);
        assert!(single.is_alarmed() || key_number == 57, "the alarm stays");
        // The disk returns the right bytes again.
        pages.iter().for_each(|page| single.member.alter_page(*page));
        single.wait_ms(1_500);
    }
    assert_eq!((single.refused_keys(), single.is_alarmed()), (Vec::new(), false));
}

#[test]
fn a_read_error_is_reported_as_such_and_other_writes_continue() {
    let single = Single::at_rest();
    let pages = single.pages(|page| holds(page, "value-0100-"));
    let mut storage = single.member.kill();
    pages.iter().for_each(|page| storage.pages.make_unreadable(PageNumber(*page)));
    let mut single = Single::start(storage).unwrap();
    assert!(single.is_alarmed(), "the scrub finds it before any client does");
    let warnings = single.member.warnings.join("\n");
    assert!(warnings.contains("read error") && !warnings.contains("checksum"), "{warnings}");
    single.put(b"other", b"value").unwrap();
}

#[test]
fn an_entry_that_needs_a_corrupt_page_halts_the_member_at_every_start() {
    let mut single = Single::at_rest();
    let pages = single.pages(|page| holds(page, "key-0100"));
    pages.iter().for_each(|page| single.member.alter_page(*page));
    // The page is first read when the entry is applied, so the outcome of the put is unknown.
    let failure = single.put(&key(100), &value(100)).unwrap_err();
    assert_eq!(failure.message, "etcdserver: request timed out");
    let meta = newest_meta(single.member.storage());
    for _ in 0..2 {
        assert!(single.is_alarmed());
        assert_eq!(single.refused_keys().len(), KEYS);
        assert_eq!(single.put(b"other", b"value").unwrap_err().message, CORRUPT);
        single.wait_ms(4_000);
        assert_eq!(newest_meta(single.member.storage()), meta, "no half-applied checkpoint");
        single = Single::start(single.member.kill()).unwrap();
    }
    single.member.disconnect(single.client.connection);
    single.member.shut_down();
    single.wait_ms(100);
    assert!(single.member.is_stopped, "a halted member stops at once");
    pages.iter().for_each(|page| single.member.alter_page(*page));
    assert_intact(single.member.kill(), "the page is readable again");
}

#[test]
fn no_corrupt_page_aborts_a_start_or_goes_unreported() {
    let single = Single::filled();
    let freelist_kinds = [PageKind::Bitmap, PageKind::Index, PageKind::Pending].map(|it| it as u8);
    let freelist = single.pages(|page| freelist_kinds.contains(&header(page).kind));
    let intact = single.member.kill();
    assert!(3 <= freelist.len());
    let (mut alarmed, mut harmless) = (0, 0);
    for page in 0..(intact.pages.bytes().len() / PAGE_SIZE_BYTES) as u64 {
        let mut storage = intact.clone();
        storage.pages.page_mut(PageNumber(page))[2_000] ^= 1;
        if page < 2 || freelist.contains(&page) {
            assert_intact(storage, &format!("meta or freelist page {page}"));
            continue;
        }
        match Single::start(storage) {
            Err(refusal) => {
                assert!(names_remedy(&refusal) && refusal.contains("page"), "{refusal}")
            }
            Ok(mut single) => {
                let is_alarmed = single.is_alarmed();
                assert!(single.refused_keys().is_empty() || is_alarmed, "page {page}");
                alarmed += usize::from(is_alarmed);
                harmless += usize::from(!is_alarmed);
            }
        }
    }
    assert!(10 < alarmed && 0 < harmless, "{alarmed} alarmed, {harmless} harmless");
}

#[test]
fn wal_corruption_that_the_checkpoint_covers_does_not_prevent_a_start() {
    let intact = Single::filled().member.kill();
    let recovered = recover(&intact.wal).unwrap();
    let (end, applied) = (recovered.end, newest_meta(&intact).applied_index);
    let group = &recovered.groups[&GroupId(1)];
    assert!(group.state.checkpoint.index < applied && applied < group.state.last.index);
    let first_needed =
        format!("value-{:04}-", applied - (group.state.last.index - KEYS as u64) - 10);
    let file = intact.clone().wal.file_mut(end.segment()).clone();
    let covered = file.chunks(BLOCK_SIZE_BYTES).position(|block| holds(block, &first_needed));
    let covered_bytes = (covered.unwrap() as u64 - 4) * BLOCK_BYTES;
    let mut refusals = 0;
    // The first block is the head of the only segment.
    for offset in (0..end.offset_bytes()).step_by(BLOCK_SIZE_BYTES) {
        let mut storage = intact.clone();
        let is_read_error = (offset / BLOCK_BYTES).is_multiple_of(2);
        match is_read_error {
            true => storage.wal.break_block(WalPosition::new(end.segment(), offset)),
            false => storage.wal.file_mut(end.segment())[offset as usize + 1_000] ^= 1,
        }
        match Single::start(storage) {
            Ok(mut single) => {
                assert_eq!(single.refused_keys(), [0_usize; 0], "offset {offset}");
                if offset % (16 * BLOCK_BYTES) == 0 {
                    single.put(b"other", b"value").unwrap();
                    assert_intact(single.member.kill(), &format!("second start, offset {offset}"));
                }
            }
            Err(refusal) => {
                assert!(covered_bytes <= offset, "offset {offset}: {refusal}");
                assert!(names_remedy(&refusal), "{refusal}");
                assert_eq!(refusal.contains("read error"), is_read_error, "{refusal}");
                refusals += 1;
            }
        }
    }
    assert!(0 < refusals, "entries behind the checkpoint are needed");
}

#[test]
fn an_unreadable_wal_tail_is_not_mistaken_for_a_torn_write() {
    let mut single = Single::at_rest();
    single.put(b"acknowledged", b"value").unwrap();
    single.wait_ms(30);
    let mut storage = single.member.kill();
    let end = recover(&storage.wal).unwrap().end;
    let block = |back| WalPosition::new(end.segment(), end.offset_bytes() - back * BLOCK_BYTES);
    storage.wal.break_block(block(1));
    assert_intact(storage.clone(), "the last frame holds no entry");
    storage.wal.break_block(block(2));
    let refusal = Single::start(storage).err().expect("the put may have been there");
    assert!(refusal.contains("read error") && names_remedy(&refusal), "{refusal}");
}

#[test]
fn a_truncated_segment_prevents_a_start_only_if_it_is_needed() {
    // Each start begins a segment. The checkpoints at rest cover the first one.
    let config = Config {
        storage: StorageOptions { is_log_retained: true, ..small_config().storage },
        ..small_config()
    };
    let mut member = SimMember::start(config, Single::filled().member.kill(), 1_000_000).unwrap();
    (0..2_000).for_each(|_| member.advance(2_000));
    let intact = member.kill();
    let current = recover(&intact.wal).unwrap().end.segment();
    assert!(SegmentId(1) < current);
    for file in intact.wal.segments() {
        for size_bytes in [0, 5_000, 40_960] {
            let mut storage = intact.clone();
            storage.wal.truncate(file.id, size_bytes);
            let what = format!("segment {} cut to {size_bytes}", file.id.0);
            if file.id < current || (current < file.id && size_bytes == 40_960) {
                let mut single = assert_intact(storage, &what);
                single.put(b"other", b"value").unwrap();
                assert_intact(single.member.kill(), &what);
            } else {
                let refusal = Single::start(storage).err().expect(&what);
                assert!(refusal.contains("is truncated") && names_remedy(&refusal), "{refusal}");
            }
        }
    }
}

#[test]
fn unreadable_meta_pages_are_not_reported_as_a_lost_page_file() {
    let storage = Single::at_rest().member.kill();
    let opened =
        Shard::open(small_config(), &storage.wal, Box::new(storage.pages), &[None, None], 0);
    let refusal = opened.err().expect("there is no checkpoint").with_remedy();
    assert!(refusal.contains("read error in meta page") && names_remedy(&refusal), "{refusal}");
}
