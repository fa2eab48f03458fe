//! Tests three disk faults on a single member: a page write that is lost, a page write that lands
//! at the wrong offset, and a page that cannot be read. The member must report the affected B+tree
//! page and never serve its contents.

use std::collections::BTreeMap;

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage, config};

const KEYS: usize = 120;
/// The number of pages that are corrupted, one at a time.
const SAMPLES: usize = 12;
const META_PAGES: usize = 2;

fn key(number: usize) -> Vec<u8> {
    format!("key-{number:04}").into_bytes()
}

fn value(number: usize, round: u8) -> Vec<u8> {
    vec![round; if number % 50 == 7 { 9_000 } else { 150 }]
}

/// An idle store after the given rounds of puts. Each round writes two keys out of three.
fn written(mut storage: Storage, rounds: std::ops::Range<u8>) -> Storage {
    for round in rounds {
        let mut member = SimMember::start(config(), storage, 1_000_000).expect("it starts");
        let mut client = SimClient::connect(&mut member);
        for number in (0..KEYS).filter(|number| number % 3 != usize::from(round % 3)) {
            let (key, value) = (key(number), value(number, round));
            let put = PutRequest { key: &key, value: &value, ..PutRequest::default() };
            client.call(&mut member, &Request::Put(put)).expect("it is put");
        }
        // Long enough for the idle checkpoints to be written.
        (0..100).for_each(|_| member.advance(100_000));
        storage = member.kill();
    }
    storage
}

fn page(pages: &HeapPages, number: usize) -> Vec<u8> {
    let start = number * PAGE_SIZE_BYTES;
    let bytes = pages.bytes().get(start..start + PAGE_SIZE_BYTES);
    bytes.map_or(vec![0; PAGE_SIZE_BYTES], <[u8]>::to_vec)
}

fn set_page(pages: &mut HeapPages, number: usize, bytes: &[u8]) {
    let start = number * PAGE_SIZE_BYTES;
    pages.bytes_mut()[start..start + PAGE_SIZE_BYTES].copy_from_slice(bytes);
}

/// Reads all keys in ranges of twenty. Returns the numbers of ranges refused and served, or `None`
/// if the member does not start.
fn read(storage: Storage, model: &BTreeMap<Vec<u8>, Vec<u8>>) -> Option<(usize, usize)> {
    let mut member = SimMember::start(config(), storage, 1_000_000).ok()?;
    member.advance(3_000_000);
    let mut client = SimClient::connect(&mut member);
    let (mut refused, mut read) = (0, 0);
    for first in (0..KEYS).step_by(20) {
        let (from, to) = (key(first), key(first + 20));
        let range = RangeRequest { key: &from, range_end: &to, ..RangeRequest::default() };
        match client.call(&mut member, &Request::Range(range)) {
            Ok((_, Answer::Range(range))) => {
                let found = range.kvs.iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec()));
                let expected = model.range(from.clone()..to.clone());
                let expected = expected.map(|(key, value)| (key.clone(), value.clone()));
                assert!(found.eq(expected), "something else was served from {first} on");
                read += 1;
            }
            Ok(other) => panic!("{other:?}"),
            Err(failure) => {
                assert!(failure.message.contains("corrupt"), "{failure:?}");
                refused += 1;
            }
        }
    }
    Some((refused, read))
}

#[test]
fn a_lost_or_misdirected_write_is_reported_and_never_served() {
    let old = written(Storage::default(), 1..4);
    let new = written(old.clone(), 4..6);
    let mut model = BTreeMap::new();
    for round in 1..6 {
        let changed = (0..KEYS).filter(|number| number % 3 != usize::from(round % 3));
        model.extend(changed.map(|number| (key(number), value(number, round))));
    }
    assert_eq!(read(new.clone(), &model).map(|(refused, _)| refused), Some(0));
    let count = new.pages.bytes().len() / PAGE_SIZE_BYTES;
    let differs = |number: &usize| page(&old.pages, *number) != page(&new.pages, *number);
    let changed: Vec<usize> = (META_PAGES..count).filter(differs).collect();
    assert!(SAMPLES < changed.len(), "checkpoints wrote pages");
    let (mut refused, mut refused_starts, mut served) = (0, 0, 0);
    let step = changed.len().div_ceil(SAMPLES);
    for (slot, number) in changed.iter().enumerate().step_by(step) {
        let mut lost = new.clone();
        set_page(&mut lost.pages, *number, &page(&old.pages, *number));
        let mut misplaced = lost.clone();
        let target = changed[(slot + 1) % changed.len()];
        set_page(&mut misplaced.pages, target, &page(&new.pages, *number));
        let mut unreadable = new.clone();
        unreadable.pages.make_unreadable(PageNumber(*number as u64));
        for storage in [lost, misplaced, unreadable] {
            match read(storage, &model) {
                Some((0, _)) => {}
                Some((some, pieces)) => {
                    refused += some;
                    served += pieces;
                }
                None => refused_starts += 1,
            }
        }
    }
    assert!(0 < refused + refused_starts, "corruption of used pages is reported");
    assert!(0 == refused || 0 < served, "{refused} refused, {served} served: the rest is served");
}
