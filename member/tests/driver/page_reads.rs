//! Tests of page reads on both drivers (portable and io_uring), and of what they, eviction and
//! snapshots leave in the kernel's page cache.

use std::fs::File;
use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender, channel};

use engine::page::checkpoint::PageBytes;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use member::driver::pages::page_file::PageFileMap;
use shard::effect::{Effect, Effects, PageReader, ReadId};
use shard::input::{CoreId, Input};

use super::running::{Driver, Running, TIMEOUT, serve_and_stop};

const NO_PAGES: [u64; 0] = [];

type Action = Box<dyn FnOnce(&mut PageFileMap, &mut Effects) + Send>;

/// A core that runs the test's actions in its steps, and passes its inputs to the test.
struct Remote {
    running: Running,
    actions: Sender<Action>,
    inputs: Receiver<Input>,
}

impl Remote {
    /// Starts a core whose page file has the given pages, all in the page cache.
    fn start(driver: Driver, written: Range<u64>) -> Remote {
        let (actions, pending) = channel::<Action>();
        let (received, inputs) = channel();
        let running = Running::start(driver, move |mut map| {
            let mut is_first = true;
            move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
                serve_and_stop(&mut is_first, inputs, effects);
                pending.try_iter().for_each(|action| action(&mut map, effects));
                inputs.drain(..).for_each(|input| drop(received.send(input)));
            }
        });
        let remote = Remote { running, actions, inputs };
        let write = Effect::PageWrite { first: written.start, bytes: pages(written, 0) };
        remote.run(vec![write, Effect::PageSync { interval: 1 }], 1);
        remote
    }

    fn act<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut PageFileMap, &mut Effects) -> T + Send + 'static,
    ) -> T {
        let (done, result) = channel();
        let action: Action = Box::new(move |map, fx| done.send(action(map, fx)).unwrap());
        self.actions.send(action).unwrap();
        self.running.mesh.waker(CoreId(0)).wake();
        result.recv_timeout(TIMEOUT).unwrap()
    }

    /// Emits effects in one step, and returns their `count` completions.
    fn run(&self, list: Vec<Effect>, count: usize) -> Vec<Input> {
        self.act(|_, effects| effects.list.extend(list));
        let inputs = std::iter::repeat_with(|| self.inputs.recv_timeout(TIMEOUT).unwrap());
        inputs.filter(|input| !matches!(input, Input::PagesFaulted { .. })).take(count).collect()
    }

    fn fetch(&self, first: u64, count: u32) -> bool {
        match self.run(vec![Effect::PageFetch { first, count, is_background: false }], 1)[0] {
            Input::PageFetched { first: at, count: pages, is_read } => {
                assert_eq!((at, pages), (first, count));
                is_read
            }
            ref other => panic!("{other:?}"),
        }
    }

    fn read(&self, first: u64, count: u32) -> Option<PageBytes> {
        match self.run(vec![Effect::PageRead { id: id(7), first, count }], 1).remove(0) {
            Input::PageRead { id: found, bytes } if found == id(7) => bytes,
            other => panic!("{other:?}"),
        }
    }

    fn release(&self, pages: Range<u64>) {
        self.act(move |map, _| map.release(PageNumber(pages.start), pages.end - pages.start));
    }

    /// The pages of a range that are in the page cache.
    fn cached(&self, pages: Range<u64>) -> Vec<u64> {
        self.act(move |map, _| {
            let mut cached = vec![7; pages.clone().count()];
            map.probe(PageNumber(pages.start), &mut cached);
            pages.zip(cached).filter(|(_, state)| *state != 0).map(|(page, _)| page).collect()
        })
    }

    /// Whether single pages can leave the cache here. If not, reports a skip.
    fn can_evict(&self) -> bool {
        const TMPFS: rustix::fs::FsWord = 0x0102_1994;
        let file_system = rustix::fs::statfs(self.running.directory.path()).unwrap().f_type;
        let can_evict = file_system != TMPFS && rustix::param::page_size() == PAGE_SIZE_BYTES;
        if !can_evict {
            crate::skip::skip("single pages cannot leave the page cache");
        }
        can_evict
    }
}

fn id(number: u64) -> ReadId {
    ReadId { reader: PageReader::Scrub, number }
}

/// Contents that differ from page to page, and with `version`.
fn pages(pages: Range<u64>, version: u64) -> PageBytes {
    let page = |number: u64| (number | version << 32).to_le_bytes().repeat(PAGE_SIZE_BYTES / 8);
    pages.map(page).collect::<Vec<_>>().concat().into()
}

fn a_fetch_loads_exactly_its_pages_and_a_copy_loads_none(driver: Driver) {
    let core = Remote::start(driver, 2..4200);
    if core.can_evict() {
        core.release(2..4200);
        assert_eq!(core.cached(2..5000), NO_PAGES);
        assert_eq!(core.read(3, 1), Some(pages(3..4, 0)));
        assert!(core.read(100, 4096) == Some(pages(100..4196, 0)));
        assert_eq!(core.cached(2..5000), NO_PAGES);
        assert!(core.fetch(10, 1) && core.fetch(11, 2) && core.fetch(100, 4096));
        assert_eq!(core.cached(2..5000), (10..13).chain(100..4196).collect::<Vec<_>>());
    }
    core.running.stop().unwrap();
}

/// One large write makes large folios, where the kernel and the file system have them.
fn single_pages_of_a_large_write_leave_the_cache(driver: Driver) {
    let core = Remote::start(driver, 2..1026);
    if core.can_evict() {
        let mapped = checksum(&pages(2..500, 0));
        core.act(move |map, _| map.pages(PageNumber(2), 498, mapped).map(drop)).unwrap();
        (2..1026).step_by(2).for_each(|page| core.release(page..page + 1));
        // The kernel declines to split or drop a folio that it is using at that moment.
        let left = core.cached(2..1026);
        assert!(left.iter().filter(|page| *page % 2 == 0).count() < 64, "{left:?}");
        assert_eq!(left.iter().filter(|page| *page % 2 == 1).count(), 512);
    }
    core.running.stop().unwrap();
}

fn a_read_past_the_end_of_the_file_fails(driver: Driver) {
    let core = Remote::start(driver, 2..40);
    let path = core.running.directory.path().join("default.pages");
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(20 * PAGE_SIZE_BYTES as u64 + 100).unwrap();
    for (first, count) in [(20, 1), (18, 4), (30, 1), (2, 4096), (1 << 50, 1), (u64::MAX, 2)] {
        assert!(!core.fetch(first, count), "{first}");
        assert_eq!(core.read(first, count), None);
    }
    assert!(core.fetch(18, 2));
    assert_eq!(core.read(18, 2), Some(pages(18..20, 0)));
    core.running.stop().unwrap();
}

/// There are more reads than the ring or the pool takes at once.
fn every_read_of_a_burst_completes_once(driver: Driver) {
    let core = Remote::start(driver, 2..1002);
    core.release(2..1002);
    let reads = (2..1002).map(|first| match first % 4 {
        0 => Effect::PageRead { id: id(first), first, count: 1 },
        kind => Effect::PageFetch { first, count: 1, is_background: kind == 1 },
    });
    let page_of = |input| match input {
        Input::PageFetched { first, count: 1, is_read: true } => first,
        Input::PageRead { id: ReadId { number, .. }, bytes } => {
            assert_eq!(bytes, Some(pages(number..number + 1, 0)));
            number
        }
        other => panic!("{other:?}"),
    };
    let mut done: Vec<_> = core.run(reads.collect(), 1000).into_iter().map(page_of).collect();
    done.sort_unstable();
    assert_eq!(done, (2..1002).collect::<Vec<_>>());
    core.running.stop().unwrap();
}

/// The first snapshot replaces the page file, and the second is copied into it.
fn reads_follow_a_snapshot_that_stays_out_of_the_cache(driver: Driver) {
    let core = Remote::start(driver, 2..600);
    for (version, end) in [(1, 1002), (2, 302)] {
        let mut effects: Vec<_> = (2..end)
            .step_by(20)
            .map(|first| (first, pages(first..first + 20, version)))
            .chain([(1002, pages(0..1, 0))])
            .map(|(first, bytes)| Effect::StagingWrite { first, bytes, is_urgent: false })
            .collect();
        effects.push(Effect::StagingSync { number: version });
        let runs = vec![(2, end - 2)];
        effects.push(Effect::PagesInstall { runs, checkpoint_pages: Some(1002) });
        effects.push(Effect::StagingDiscard);
        core.run(effects, 2);
        core.act(|map, _| map.refresh());
        if core.can_evict() {
            assert_eq!(core.cached(2..1000), NO_PAGES);
        }
        assert_eq!(core.read(2, 300), Some(pages(2..302, version)));
        assert!(core.fetch(1001, 1));
    }
    core.running.stop().unwrap();
}

fn a_page_fault_that_reads_the_disk_is_reported(driver: Driver) {
    let core = Remote::start(driver, 2..40);
    if core.can_evict() {
        core.release(2..40);
        let expected = checksum(&pages(9..10, 0));
        core.act(move |map, _| map.pages(PageNumber(9), 1, expected).map(drop)).unwrap();
        assert!(core.cached(2..40).contains(&9), "the fault has read its page");
        let began = std::time::Instant::now();
        // The report comes with a later step, and does not cause one.
        while !matches!(core.inputs.recv_timeout(TIMEOUT / 400), Ok(Input::PagesFaulted { .. })) {
            assert!(began.elapsed() < TIMEOUT);
            core.act(|_, _| ());
        }
    }
    core.running.stop().unwrap();
}

on_both_drivers! {
    a_fetch_loads_exactly_its_pages_and_a_copy_loads_none
    single_pages_of_a_large_write_leave_the_cache
    a_read_past_the_end_of_the_file_fails
    every_read_of_a_burst_completes_once
    reads_follow_a_snapshot_that_stays_out_of_the_cache
    a_page_fault_that_reads_the_disk_is_reported
}
