//! Tests of resident pages in a real store: fetches, eviction, pins and the survey.

use engine::page::fetches::Fetch;
use engine::page::heap::HeapPages;
use engine::page::map::{Cause, PAGE_SIZE_BYTES, PageError};
use engine::page::pager::OnMiss;
use engine::page::store::Store;
use engine::page::survey::Survey;
use engine::tree::Tree;

const KEYS: u32 = 2_000;

struct Fixture {
    store: Store,
    trees: [Tree; 5],
}

impl Fixture {
    /// A durable tree of about 500 pages.
    fn new() -> Fixture {
        let store = Store::create(Box::new(HeapPages::new()), 1);
        let mut fixture = Fixture { store, trees: [Tree::EMPTY; 5] };
        fixture.write_all();
        fixture
    }

    fn write_all(&mut self) {
        for key in 0..KEYS {
            let (key, flags) = (key.to_be_bytes(), Default::default());
            self.trees[0]
                .insert(&mut self.store, &key, &[7; 1_000], flags)
                .expect("the pages are intact");
        }
        let plan = self.store.end_interval(&mut self.trees, self.store.interval(), &[]);
        self.store.heap_mut().write_plan(&plan);
        self.store.checkpoint_durable(plan.interval);
    }

    fn shrink_to(&mut self, pages: u64) {
        self.store.pager_mut().set_capacity(pages);
        while 0 < self.store.pager_mut().evict(u32::MAX) {}
    }

    fn try_get(&self, key: u32) -> Result<(), PageError> {
        let value = self.trees[0].get(&self.store, &key.to_be_bytes())?;
        assert_eq!(value, Some(&[7; 1_000][..]));
        Ok(())
    }

    fn try_get_without_blocking(&self, key: u32) -> Result<(), PageError> {
        self.store.pager().without_blocking(|| self.try_get(key))
    }

    fn fetch_all(&mut self) -> Vec<Fetch> {
        let mut fetched = Vec::new();
        while let Some((fetch, _)) = self.store.pager_mut().start_fetch(0) {
            let is_read = self.store.heap().fetch(fetch.first, fetch.count);
            self.store.pager_mut().on_fetched(fetch, is_read);
            fetched.push(fetch);
        }
        fetched
    }

    /// Returns the number of pages that the survey fetched.
    fn survey(&mut self, mut between_steps: impl FnMut(&mut Fixture)) -> u32 {
        let (mut survey, mut pages) = (Survey::new(&self.store), 0);
        while survey.step(&mut self.store, false).is_some() {
            pages += self.fetch_all().iter().map(|fetch| fetch.count).sum::<u32>();
            between_steps(self);
        }
        pages
    }
}

#[test]
fn a_cold_read_fetches_its_path_and_never_touches_an_absent_page() {
    let mut fixture = Fixture::new();
    assert!(fixture.store.pager().is_complete());
    fixture.shrink_to(0);
    assert!(!fixture.store.pager().is_complete());
    for _ in 0..fixture.trees[0].height {
        let [first, second] = [0; 2].map(|_| fixture.try_get_without_blocking(900).unwrap_err());
        assert_eq!((first.cause, first), (Cause::NotResident, second));
        assert_eq!(fixture.fetch_all(), [Fetch { first: first.page, count: 1 }]);
    }
    fixture.try_get_without_blocking(900).unwrap();
    assert_eq!(fixture.store.heap().take_faults(), []);
    assert_eq!(fixture.store.pager_mut().take_counters().stalls, 0);
}

#[test]
fn a_read_that_blocks_is_counted() {
    let mut fixture = Fixture::new();
    fixture.shrink_to(0);
    fixture.try_get(900).unwrap();
    let height = u64::from(fixture.trees[0].height);
    assert_eq!(fixture.store.pager_mut().take_counters().stalls, height);
    assert_eq!(fixture.store.pager().resident_bytes(), height * PAGE_SIZE_BYTES as u64);
}

#[test]
fn a_failed_fetch_names_the_page_until_it_is_tried_again() {
    let mut fixture = Fixture::new();
    let root = fixture.trees[0].root;
    fixture.shrink_to(0);
    fixture.store.heap_mut().make_unreadable(root);
    fixture.try_get_without_blocking(1).unwrap_err();
    fixture.fetch_all();
    let error = fixture.try_get_without_blocking(1).unwrap_err();
    assert_eq!((error.page, error.cause), (root, Cause::Unreadable));
    fixture.store.pager_mut().forget_failures();
    assert_eq!(fixture.try_get_without_blocking(1).unwrap_err().cause, Cause::NotResident);
}

#[test]
fn pinned_pages_stay_however_small_the_capacity() {
    let mut fixture = Fixture::new();
    let attempt = |it: &Fixture| it.store.pager().with(OnMiss::FetchAndPin, || it.try_get(900));
    fixture.shrink_to(0);
    for _ in 0..fixture.trees[0].height {
        attempt(&fixture).unwrap_err();
        fixture.fetch_all();
        fixture.shrink_to(0);
    }
    attempt(&fixture).unwrap();
    fixture.store.pager().unpin_all();
    fixture.shrink_to(0);
    assert_eq!(fixture.store.pager().resident_bytes(), 0);
}

#[test]
fn a_written_page_that_the_kernel_dropped_is_fetched() {
    let fixture = Fixture::new();
    fixture.store.heap().evict(fixture.trees[0].root);
    assert_eq!(fixture.try_get_without_blocking(1).unwrap_err().cause, Cause::NotResident);
    assert!(!fixture.store.pager().is_complete());
}

#[test]
fn a_survey_loads_a_store_that_fits_and_no_other() {
    let mut fixture = Fixture::new();
    fixture.shrink_to(100);
    assert_eq!(fixture.survey(|_| {}), 0);
    assert!(!fixture.store.pager().is_complete());
    fixture.shrink_to(1_000);
    assert_eq!(u64::from(fixture.survey(|_| {})), fixture.store.pages() - 2 - 100);
    assert!(fixture.store.pager().is_complete());
    (0..KEYS).for_each(|key| fixture.try_get_without_blocking(key).unwrap());
}

#[test]
fn a_survey_waits_for_a_page_that_a_reader_requested_first() {
    let mut fixture = Fixture::new();
    let root = fixture.trees[0].root;
    fixture.store.pager_mut().refresh();
    engine::page::map::PageMap::release(fixture.store.heap(), root, 1);
    fixture.try_get_without_blocking(900).unwrap_err();
    let (hung, _) = fixture.store.pager_mut().start_fetch(0).unwrap();
    let mut survey = Survey::new(&fixture.store);
    for _ in 0..3 {
        assert!(survey.step(&mut fixture.store, false).is_some());
        assert_eq!(fixture.fetch_all(), []);
    }
    assert!(fixture.store.heap().fetch(hung.first, hung.count));
    fixture.store.pager_mut().on_fetched(hung, true);
    assert_eq!(survey.step(&mut fixture.store, false), None);
    assert!(fixture.store.pager().is_complete());
}

#[test]
fn an_eviction_during_a_survey_leaves_the_pager_incomplete() {
    let mut fixture = Fixture::new();
    fixture.shrink_to(100);
    fixture.shrink_to(1_000);
    fixture.survey(|fixture| fixture.shrink_to(400));
    assert!(!fixture.store.pager().is_complete());
}

#[test]
fn evicting_freed_pages_leaves_the_pager_complete() {
    let mut fixture = Fixture::new();
    let pages = fixture.store.pages();
    fixture.write_all();
    fixture.shrink_to(pages + pages / 2);
    assert!(pages / 4 < fixture.store.pager_mut().take_counters().evictions);
    assert!(fixture.store.pager().is_complete());
}
