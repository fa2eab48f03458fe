//! Tests the *scrub*, which reads the disk's copy of every page in the background and has a corrupt
//! one repaired before any request needs it.

use api::wire::Request;
use api::{PutRequest, RangeRequest};
use engine::page::map::PAGE_SIZE_BYTES;
use shard::config::Config;
use shard::effect::PageReader;
use shard::metrics::Scalar;
use sim::member::keep_resident;

use super::group::Group;

const SECOND_US: u64 = 1_000_000;
const KEYS: usize = 300;
const VERIFIED: &str = "the scrub verified all pages";

fn scrub_often(config: &mut Config) {
    config.storage.scrub_bytes_per_s = 4 << 20;
    config.storage.scrub_interval_us = SECOND_US / 2;
}

fn scrub_often_with_few_resident(config: &mut Config) {
    scrub_often(config);
    keep_resident(config, 2);
}

fn key(number: usize) -> Vec<u8> {
    format!("key-{number:04}").into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    format!("value-{number:04}-").repeat(330).into_bytes()
}

fn put_all(group: &mut Group, value: impl Fn(usize) -> Vec<u8>) {
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    for number in 0..KEYS {
        let put = PutRequest { key: &key(number), value: &value(number), ..PutRequest::default() };
        group.call(leader, &mut client, &Request::Put(put)).expect("it is written");
    }
}

/// An idle group whose members have checkpointed all keys.
fn filled(count: usize, configure: fn(&mut Config)) -> Group {
    let mut group = Group::serving_with(count, configure);
    put_all(&mut group, value);
    group.advance(4 * SECOND_US);
    group
}

/// The overflow page that holds the value of a key.
fn page_of(group: &mut Group, slot: usize, number: usize) -> u64 {
    let mut pages = group.member(slot).storage().pages.bytes().chunks(PAGE_SIZE_BYTES);
    let value = value(number);
    pages.position(|page| page.starts_with(&value)).expect("the value is on the disk") as u64
}

fn get(group: &mut Group, slot: usize, number: usize) {
    let mut client = group.connect(slot);
    let get = RangeRequest { key: &key(number), ..RangeRequest::default() };
    group.call(slot, &mut client, &Request::Range(get)).expect("it is read");
}

fn finish_passes(group: &mut Group, slot: usize, count: u64) {
    let passes = group.member(slot).metric(Scalar::ScrubPasses) + count;
    group.run_until("the passes end", |it| passes <= it.member(slot).metric(Scalar::ScrubPasses));
}

/// Runs a single member's scrub up to its read of `page`, and holds back that read and later ones.
fn hold_read_of(group: &mut Group, page: u64) {
    group.member(0).reads.hold_direct_reads(true);
    group.run_until("the scrub reads the page", |group| {
        let reads = &mut group.member(0).reads;
        let held = reads.held_direct_reads();
        let is_read =
            held.iter().any(|it| (it.first..it.first + u64::from(it.count)).contains(&page));
        if !is_read {
            reads.release_direct_reads();
        }
        is_read
    });
}

/// Has the leader write two idle checkpoints, without changing a key.
fn end_two_intervals(group: &mut Group) {
    let leader = group.leader().unwrap();
    for _ in 0..2 {
        let before = group.member(leader).metric(Scalar::Checkpoints);
        group.hasten_checkpoint();
        group.run_until("it is written", |it| {
            before < it.member(leader).metric(Scalar::Checkpoints)
        });
    }
}

/// Whether a warning contains `text` and names the page.
fn has_warned(group: &mut Group, slot: usize, text: &str, page: u64) -> bool {
    let names = [format!("(\"page\", \"{page}\")"), format!("page {page} ")];
    let mut lines = group.member(slot).warnings.iter().filter(|line| line.contains(text));
    lines.any(|line| names.iter().any(|name| line.contains(name)))
}

#[test]
fn a_page_that_decays_on_the_disk_is_rewritten_from_memory_without_a_peer() {
    let mut group = filled(1, scrub_often);
    let (decayed, broken) = (page_of(&mut group, 0, 10), page_of(&mut group, 0, 200));
    group.member(0).decay_page(decayed);
    group.member(0).break_page(broken);
    finish_passes(&mut group, 0, 2);
    assert!(has_warned(&mut group, 0, "from memory", decayed));
    assert!(has_warned(&mut group, 0, "read error", broken));
    assert_eq!(group.member(0).warnings.len(), 2);
    group.member(0).drop_cache();
    [10, 200].into_iter().for_each(|number| get(&mut group, 0, number));
    assert_eq!(group.member(0).metric(Scalar::StoreCorrupt), 0);
}

#[test]
fn a_page_that_is_not_in_memory_is_repaired_from_a_peer_and_nothing_is_cached() {
    let mut group = filled(3, scrub_often_with_few_resident);
    let slot = group.follower();
    let intact = group.member(slot).storage().pages.bytes().to_vec();
    let (decayed, broken) = (page_of(&mut group, slot, 10), page_of(&mut group, slot, 200));
    let member = group.member(slot);
    member.drop_cache();
    member.decay_page(decayed);
    member.break_page(broken);
    member.take_faults();
    member.reads.fetches.clear();
    finish_passes(&mut group, slot, 2);
    for page in [decayed, broken] {
        assert!(has_warned(&mut group, slot, "from another member", page));
    }
    let member = group.member(slot);
    assert!(member.storage().pages.bytes() == intact && member.warnings.len() == 2);
    assert!(member.take_faults().is_empty() && member.reads.fetches.is_empty());
}

#[test]
fn a_page_that_is_lost_does_not_keep_the_others_from_being_repaired() {
    let mut group = filled(1, scrub_often);
    let (lost, later) = (page_of(&mut group, 0, 10), page_of(&mut group, 0, 200));
    group.member(0).alter_page(lost);
    group.run_until("the alarm is up", |it| it.member(0).metric(Scalar::StoreCorrupt) == 1);
    let passes = group.member(0).metric(Scalar::ScrubPasses);
    group.advance(3 * SECOND_US);
    group.member(0).decay_page(later);
    group.run_until("it is repaired", |group| has_warned(group, 0, "from memory", later));
    assert!(has_warned(&mut group, 0, "could not be repaired", lost));
    assert_eq!(group.member(0).warnings.len(), 2, "each page is logged once");
    assert_eq!(group.member(0).metric(Scalar::ScrubPasses), passes);
    group.member(0).alter_page(lost);
    group.run_until("the alarm clears", |it| it.member(0).metric(Scalar::StoreCorrupt) == 0);
}

#[test]
fn a_disk_that_does_not_keep_a_repair_raises_the_alarm() {
    let mut group = filled(1, scrub_often);
    let page = page_of(&mut group, 0, 10);
    group.member(0).decay_page(page);
    group.member(0).lose_installs(usize::MAX);
    group.run_until("the alarm is up", |it| it.member(0).metric(Scalar::StoreCorrupt) == 1);
    group.advance(3 * SECOND_US);
    assert!(has_warned(&mut group, 0, "the disk does not keep", page));
    assert_eq!(group.member(0).metric(Scalar::PagesRepaired), 3);
}

#[test]
fn a_page_that_is_reused_while_the_scrub_reads_it_is_not_corrupt() {
    let mut group = filled(1, scrub_often);
    let page = page_of(&mut group, 0, 100);
    hold_read_of(&mut group, page);
    put_all(&mut group, |_| vec![1; 1_100]);
    let mut client = group.connect(0);
    let compact = Request::Compact { revision: 1 + 2 * KEYS as i64, physical: true };
    group.call(0, &mut client, &compact).expect("it is compacted");
    (0..2).for_each(|_| put_all(&mut group, |_| vec![2; 1_100]));
    let bytes = &group.member(0).storage().pages.bytes()[page as usize * PAGE_SIZE_BYTES..];
    assert!(!bytes.starts_with(&value(100)), "the page was reused");
    group.member(0).reads.hold_direct_reads(false);
    finish_passes(&mut group, 0, 2);
    assert_eq!(group.member(0).warnings, Vec::<String>::new());
}

/// A page may be freed, overwritten and given its old content again while a read is in flight. The
/// store then refers to it as before, but the read has seen other bytes.
#[test]
fn a_failed_read_is_repeated_if_its_page_may_have_been_reused() {
    let mut group = filled(1, scrub_often);
    let page = page_of(&mut group, 0, 100);
    finish_passes(&mut group, 0, 1);
    // The second change undoes the first, so only the held read sees it.
    group.member(0).alter_page(page);
    hold_read_of(&mut group, page);
    group.member(0).alter_page(page);
    end_two_intervals(&mut group);
    assert!(group.member(0).reads.release_stale_direct_read(page));
    group.member(0).reads.hold_direct_reads(false);
    finish_passes(&mut group, 0, 1);
    assert_eq!(group.member(0).warnings, Vec::<String>::new());
}

/// Checkpoints could give the page to other data, which the repair would then overwrite.
#[test]
fn no_checkpoint_begins_during_a_repair() {
    let mut group = filled(3, scrub_often_with_few_resident);
    let slot = group.follower();
    let page = page_of(&mut group, slot, 10);
    // The peers have to read the page from their disks, which do not respond.
    for each in 0..3 {
        group.member(each).drop_cache();
        group.member(each).reads.hold_direct_reads(each != slot);
    }
    group.member(slot).decay_page(page);
    group.run_until("the repair begins", |it| it.member(slot).metric(Scalar::PagesCorrupt) == 1);
    let checkpoints = |group: &mut Group| group.member(slot).metric(Scalar::Checkpoints);
    let before = checkpoints(&mut group);
    end_two_intervals(&mut group);
    assert_eq!(checkpoints(&mut group), before, "the interval stays open");
    (0..3).for_each(|each| group.member(each).reads.hold_direct_reads(false));
    group.run_until("it catches up", |group| before + 2 <= checkpoints(group));
    assert!(has_warned(&mut group, slot, "from another member", page));
}

#[test]
fn later_passes_keep_to_their_rate_and_interval() {
    const PAGES_PER_S: u64 = 200;
    let mut group = filled(1, |config| {
        config.storage.scrub_bytes_per_s = PAGES_PER_S * PAGE_SIZE_BYTES as u64;
        config.storage.scrub_interval_us = 5 * SECOND_US;
    });
    group.restart_cold(0);
    finish_passes(&mut group, 0, 1);
    let pages = group.member(0).metric(Scalar::PagesScrubbed);
    assert!(KEYS as u64 <= pages && 0 < group.member(0).metric(Scalar::LastScrub));
    let has_begun = |group: &mut Group| pages < group.member(0).metric(Scalar::PagesScrubbed);
    let idle_us = group.run_until("the second pass begins", has_begun);
    assert!((4 * SECOND_US..=5 * SECOND_US).contains(&idle_us), "{idle_us}");
    let began_us = group.now_us;
    finish_passes(&mut group, 0, 1);
    assert!(pages * SECOND_US / PAGES_PER_S * 9 / 10 < group.now_us - began_us);
}

#[test]
fn a_limit_on_requests_slows_only_the_continuous_passes() {
    const REQUESTS_PER_S: u64 = 2;
    let mut group = filled(1, |config| {
        config.storage.scrub_bytes_per_s = 1 << 30;
        config.storage.scrub_requests_per_s = Some(REQUESTS_PER_S);
        config.storage.scrub_interval_us = SECOND_US;
    });
    group.restart_cold(0);
    let began_us = group.now_us;
    finish_passes(&mut group, 0, 1);
    assert!(group.now_us - began_us < SECOND_US, "the verifying pass keeps its rate");
    group.member(0).reads.direct_reads.clear();
    group.advance(100 * SECOND_US);
    let requests = group.member(0).reads.direct_reads.len() as u64;
    // The last batch, of up to 64 requests, has not had its pause yet.
    assert!((90 * REQUESTS_PER_S..100 * REQUESTS_PER_S + 64).contains(&requests), "{requests}");
}

#[test]
fn without_a_rate_only_the_pass_after_a_start_runs() {
    let mut group = filled(1, |config| config.storage.scrub_interval_us = SECOND_US);
    assert!(group.member(0).reads.direct_reads.is_empty());
    group.restart_cold(0);
    group.advance(5 * SECOND_US);
    let member = group.member(0);
    assert!(member.reads.direct_reads.iter().any(|read| read.id.reader == PageReader::Scrub));
    assert_eq!(member.log.iter().filter(|line| line.contains(VERIFIED)).count(), 1);
}
