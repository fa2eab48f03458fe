//! Tests the page allocator against a simple model, including files that need several bitmap and
//! index pages.

use std::collections::BTreeMap;

use api::random::Random;

use super::freelist::Freelist;
use super::limits::{BITMAP_PAGES, INDEX_BITMAPS, PUNCH_PAGES_MIN, RUN_PAGES_MAX};
use super::map::PageNumber;
use super::pending::Extent;

/// Ends an interval and clears the touched flags, as writing a checkpoint does.
fn end_interval(freelist: &mut Freelist) {
    freelist.end_interval();
    freelist.bitmaps.iter_mut().for_each(|bitmap| bitmap.touched = false);
    freelist.indexes.iter_mut().for_each(|index| index.touched = false);
}

/// Checks that every page of the file is either visited once by the freelist or is in `used`.
fn verify_states(freelist: &Freelist, used: &BTreeMap<u64, Used>) {
    let mut pages: Vec<Extent> = vec![Extent { first: 0, pages: 2 }];
    freelist.for_each_page(&mut |first, count| pages.push(Extent { first: first.0, pages: count }));
    pages.extend(used.iter().map(|(&first, run)| Extent { first, pages: run.pages as u64 }));
    pages.sort_unstable();
    let mut end = 0;
    for extent in pages {
        assert_eq!(extent.first, end, "a page is in exactly one state");
        end += extent.pages;
    }
    assert_eq!(end, freelist.page_count);
}

#[derive(Clone, Copy, Debug)]
struct Used {
    pages: u32,
    interval: u64,
}

#[test]
fn pages_freed_in_an_interval_are_taken_two_later_at_the_earliest() {
    let mut freelist = Freelist::new();
    let mut used: BTreeMap<u64, Used> = BTreeMap::new();
    // First interval in which a page may be taken again.
    let mut held: BTreeMap<u64, u64> = BTreeMap::new();
    let mut random = Random::new(5);
    let mut taken_again = 0;
    for interval in 1..60u64 {
        for _ in 0..400 {
            if random.bits() % 5 < 3 || used.is_empty() {
                let pages = match random.bits() % 4 {
                    0 => 1 + (random.bits() % 512) as u32,
                    _ => 1,
                };
                let first = freelist.take_run(pages).0;
                for page in first..first + pages as u64 {
                    if let Some(from) = held.remove(&page) {
                        assert!(from <= interval, "page {page} is still reached");
                        taken_again += 1;
                    }
                }
                used.insert(first, Used { pages, interval });
                continue;
            }
            let at = random.bits() % freelist.page_count;
            let near = used.range(at..).next().or_else(|| used.iter().next());
            let (&first, &run) = near.unwrap();
            used.remove(&first);
            let is_dirty = run.interval == interval;
            let from = if is_dirty { interval } else { interval + 2 };
            held.extend((first..first + run.pages as u64).map(|page| (page, from)));
            if is_dirty {
                freelist.free_now(PageNumber(first), run.pages);
            } else {
                freelist.free_later(PageNumber(first), run.pages);
            }
        }
        verify_states(&freelist, &used);
        end_interval(&mut freelist);
        verify_states(&freelist, &used);
    }
    assert!(BITMAP_PAGES < freelist.page_count, "the file has several bitmap pages");
    assert!(100_000 < taken_again);
}

#[test]
fn the_lowest_number_is_taken_first() {
    let mut freelist = Freelist::new();
    let pages: Vec<u64> = (0..100).map(|_| freelist.take_one().0).collect();
    assert_eq!(pages, (2..102).collect::<Vec<u64>>());
    end_interval(&mut freelist);
    for page in [50, 20, 21, 22, 23, 24, 80] {
        freelist.free_later(PageNumber(page), 1);
    }
    end_interval(&mut freelist);
    assert_eq!(freelist.free, 0);
    end_interval(&mut freelist);
    assert_eq!(freelist.free, 7);
    // The first page taken gives the index page and the bitmap page new numbers: 20 and 21.
    assert_eq!(freelist.take_run(3).0, 22);
    assert_eq!(freelist.indexes[0].reference.page().0, 20);
    assert_eq!(freelist.bitmaps[0].reference.page().0, 21);
    assert_eq!([freelist.take_one().0, freelist.take_one().0], [50, 80]);
    assert_eq!(freelist.free, 0);
}

#[test]
fn the_lowest_run_of_each_length_is_found() {
    let (mut freelist, mut random) = (Freelist::new(), Random::new(3));
    let mut runs: Vec<(u64, u64)> = Vec::new();
    freelist.take_run(4_000);
    freelist.take_run(4_000);
    // The freelist's own pages move first, so that they take none of the runs.
    freelist.free_now(PageNumber(2), 1);
    let mut first = 4;
    while first < 7_700 {
        let pages_max = [3, 3, 3, 40, 200][random.below(5) as usize];
        let pages = 1 + random.below(pages_max);
        freelist.free_now(PageNumber(first), pages as u32);
        runs.push((first, pages));
        first += pages + 1 + random.below(70);
    }
    for (from, pages_min) in (0..2_000).map(|_| (3 + random.below(8_000), 1 + random.below(140))) {
        let mut rest = runs.iter().map(|(first, pages)| (from.max(*first), first + pages));
        let found = rest.find(|(first, end)| first + pages_min <= *end);
        let expected = found.map(|(first, end)| (PageNumber(first), end - first));
        assert_eq!(freelist.free_run(PageNumber(from), pages_min), expected);
    }
}

#[test]
fn a_file_of_several_index_pages() {
    let mut freelist = Freelist::new();
    let pages_of_index = INDEX_BITMAPS as u64 * BITMAP_PAGES;
    let mut runs = Vec::new();
    while freelist.page_count < pages_of_index + BITMAP_PAGES {
        runs.push(freelist.take_run(RUN_PAGES_MAX));
    }
    assert_eq!(freelist.indexes.len(), 2);
    end_interval(&mut freelist);
    let (&first, &last) = (runs.first().unwrap(), runs.last().unwrap());
    freelist.free_later(last, RUN_PAGES_MAX);
    freelist.free_later(first, RUN_PAGES_MAX);
    end_interval(&mut freelist);
    assert_eq!(freelist.free, 0);
    end_interval(&mut freelist);
    let taken = freelist.take_run(RUN_PAGES_MAX - 8);
    assert!(first.0 <= taken.0 && taken.0 <= first.0 + 8, "the first run is the lowest");
    assert!(freelist.indexes.iter().all(|index| !index.reference.is_none()));
}

#[test]
fn a_run_across_two_bitmap_pages_is_reused() {
    let mut freelist = Freelist::new();
    while freelist.page_count < BITMAP_PAGES - 10 {
        freelist.take_one();
    }
    let run = freelist.take_run(20);
    assert_eq!(run.0, BITMAP_PAGES - 10);
    end_interval(&mut freelist);
    freelist.free_later(run, 20);
    end_interval(&mut freelist);
    end_interval(&mut freelist);
    assert_eq!(freelist.free, 20);
    // Ten of the run's pages are in the first bitmap page, and the freelist takes two of them for
    // itself.
    assert_eq!(freelist.take_run(8).0, run.0 + 2);
    assert_eq!(freelist.free_run(PageNumber(0), u64::from(PUNCH_PAGES_MIN)), None);
}
