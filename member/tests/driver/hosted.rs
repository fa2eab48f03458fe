//! Tests the page files of hosted groups: opening many at once, writing and reading them, their
//! growth, their deletion, and a shortage of descriptors.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use api::keyspace::HostedId;
use engine::page::checkpoint::PageBytes;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use member::base::error::Fault;
use member::base::log::Logger;
use member::driver::clock::Clock;
use member::driver::mesh::Mesh;
use member::driver::net::slots::ClientSlots;
use member::driver::pages::page_file::PageFileMap;
use member::driver::waker::Waker;
use member::driver::{CoreParts, Program, portable, uring};
use member::files::data_directory::hosted::{page_path, stored_groups};
use shard::effect::{Effect, Effects, PageReader, PasswordJob, ReadId};
use shard::input::{CoreId, Input};
use shard::metrics::counters::Counters;

use crate::running::{Driver, TIMEOUT};

type Maps = BTreeMap<HostedId, PageFileMap>;
type Action = Box<dyn FnOnce(&mut Maps, &mut Effects) + Send>;

#[derive(Debug)]
enum Event {
    Opened(HostedId, [Option<Vec<u8>>; 2]),
    Input(Input),
}

/// A program that runs the test's actions in its steps, and passes its inputs to the test.
struct Relay {
    maps: Maps,
    actions: Receiver<Action>,
    events: Sender<Event>,
    counters: Counters,
}

impl Program for Relay {
    fn step(&mut self, _: u64, inputs: &mut Vec<Input>, effects: &mut Effects) {
        self.actions.try_iter().for_each(|action| action(&mut self.maps, effects));
        for input in inputs.drain(..) {
            match input {
                Input::ShutdownRequested => effects.push(Effect::Stop),
                Input::PagesFaulted { .. } => {}
                input => drop(self.events.send(Event::Input(input))),
            }
        }
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn on_store_opened(&mut self, group: HostedId, map: PageFileMap, meta: [Option<Vec<u8>>; 2]) {
        self.maps.insert(group, map);
        let _ = self.events.send(Event::Opened(group, meta));
    }

    fn page_map(&mut self, group: Option<HostedId>) -> Option<&mut dyn PageMap> {
        Some(self.maps.get_mut(&group?)?)
    }
}

/// A running core that has no keyspace of its own.
struct Host {
    mesh: Arc<Mesh>,
    thread: JoinHandle<Result<(), Fault>>,
    actions: Sender<Action>,
    events: Receiver<Event>,
}

impl Host {
    fn start(driver: Driver, groups_directory: &Path, slots: u64) -> Host {
        let mesh = Mesh::with_client_slots(vec![Waker::new().unwrap()], ClientSlots::new(slots));
        let ((actions, pending), (sender, events)) = (channel(), channel());
        let counters = Counters::new(1);
        let relay = Relay { maps: Maps::new(), actions: pending, events: sender, counters };
        let parts = CoreParts {
            core: CoreId(0),
            keyspace_cores: vec![CoreId(0)],
            clock: Clock::start(),
            mesh: Arc::clone(&mesh),
            acceptor: None,
            segments: None,
            pages: None,
            groups_directory: Some(groups_directory.to_path_buf()),
            peer_tls: None,
            password_cost: 4,
            spare_input_bytes: 1 << 20,
            token_keys: None,
            space_reserve: None,
            wal_faults: None,
            render_metrics: Arc::new(|_| Vec::new()),
            on_serve: Box::new(|| {}),
            logger: Logger::start("error", true, &["stderr".to_owned()]).unwrap(),
            audit: None,
        };
        let thread = std::thread::spawn(move || match driver {
            Driver::Portable => portable::run(relay, parts),
            Driver::Uring => uring::Rings::new(None).unwrap().run(relay, parts),
        });
        Host { mesh, thread, actions, events }
    }

    fn act<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Maps, &mut Effects) -> T + Send + 'static,
    ) -> T {
        let (done, result) = channel();
        self.actions.send(Box::new(move |maps, fx| done.send(action(maps, fx)).unwrap())).unwrap();
        self.mesh.waker(CoreId(0)).wake();
        result.recv_timeout(TIMEOUT).unwrap()
    }

    /// Emits effects in one step, and returns the next `count` events.
    fn run(&self, effects: impl IntoIterator<Item = Effect>, count: usize) -> Vec<Event> {
        let list: Vec<_> = effects.into_iter().collect();
        self.act(|maps, effects| {
            for effect in &list {
                if let Effect::StoreRemove { group } = effect {
                    maps.remove(group);
                }
            }
            effects.list.extend(list);
        });
        (0..count).map(|_| self.events.recv_timeout(TIMEOUT).unwrap()).collect()
    }

    /// Emits effects of a group, and returns their one completion.
    fn complete(&self, group: HostedId, effects: impl IntoIterator<Item = Effect>) -> Input {
        match self.run(effects.into_iter().map(|effect| of(group, effect)), 1).remove(0) {
            Event::Input(Input::OfGroup { group: found, input }) if found == group => *input,
            other => panic!("{other:?}"),
        }
    }

    /// Whether the group's map shows its own contents in these pages.
    fn shows(&self, group: HostedId, range: Range<u64>) -> bool {
        let (expected, count) = (checksum(&pages(group, range.clone())), range.end - range.start);
        let first = PageNumber(range.start);
        self.act(move |maps, _| maps[&group].pages(first, count as u32, expected).is_ok())
    }

    fn stop(self) {
        self.mesh.request_shutdown();
        self.thread.join().unwrap().unwrap();
    }
}

fn new_directory() -> (tempfile::TempDir, PathBuf) {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let groups = data.path().join("groups");
    (data, groups)
}

fn group(slot: u16) -> HostedId {
    HostedId::new(7, slot)
}

fn open(group: HostedId) -> Effect {
    Effect::StoreOpen { group, install: None }
}

fn of(group: HostedId, effect: Effect) -> Effect {
    Effect::OfGroup { group, effect: Box::new(effect) }
}

/// Contents that differ from page to page, and from group to group.
fn pages(group: HostedId, pages: Range<u64>) -> PageBytes {
    let page = |page: u64| (group.group() ^ page << 32).to_le_bytes().repeat(PAGE_SIZE_BYTES / 8);
    pages.map(page).collect::<Vec<_>>().concat().into()
}

fn write(group: HostedId, range: Range<u64>) -> Effect {
    Effect::PageWrite { first: range.start, bytes: pages(group, range) }
}

fn many_groups_keep_their_own_files_over_a_restart(driver: Driver) {
    let (_data, directory) = new_directory();
    // More than fit in the address space with a map of 1 TiB each.
    let groups: Vec<_> = (1..=140).map(group).collect();
    let host = Host::start(driver, &directory, 1_000);
    assert!(host.act(|_, _| true) && !directory.exists());
    host.run(groups.iter().copied().map(open), groups.len());
    let checkpoint = |&group: &HostedId| {
        let meta = Effect::MetaWrite { interval: 1, slot: 1, bytes: pages(group, 1..2) };
        [write(group, 2..3), write(group, 3..5), meta].map(|effect| of(group, effect))
    };
    host.run(groups.iter().flat_map(checkpoint), groups.len());
    host.stop();
    assert_eq!(stored_groups(&directory).unwrap(), groups);
    let host = Host::start(driver, &directory, 1_000);
    for event in host.run(groups.iter().copied().map(open), groups.len()) {
        let Event::Opened(group, [_, meta]) = event else { panic!("{event:?}") };
        assert!(meta.as_deref() == Some(&pages(group, 1..2)) && host.shows(group, 2..5));
    }
    host.stop();
}

fn a_file_that_outgrows_its_map_stays_readable(driver: Driver) {
    let (_data, directory) = new_directory();
    let (host, group) = (Host::start(driver, &directory, 1_000), group(1));
    host.run([open(group)], 1);
    for first in [2, 5_000, 1 << 20] {
        let (range, id) = (first..first + 2, ReadId { reader: PageReader::Scrub, number: first });
        let synced =
            host.complete(group, [write(group, range.clone()), Effect::PageSync { interval: 1 }]);
        assert!(matches!(synced, Input::PagesSynced { interval: 1 }));
        assert!(host.shows(group, range.clone()) && host.shows(group, 2..4));
        let fetched =
            host.complete(group, [Effect::PageFetch { first, count: 2, is_background: false }]);
        assert!(matches!(fetched, Input::PageFetched { is_read: true, .. }));
        let read = host.complete(group, [Effect::PageRead { id, first, count: 2 }]);
        assert!(
            matches!(read, Input::PageRead { bytes, .. } if bytes == Some(pages(group, range)))
        );
    }
    // An install may also extend the file.
    let (first, runs) = (1 << 24, vec![(1 << 24, 1)]);
    let staged =
        Effect::StagingWrite { first, bytes: pages(group, first..first + 1), is_urgent: false };
    let installed =
        host.complete(group, [staged, Effect::PagesInstall { runs, checkpoint_pages: None }]);
    assert!(matches!(installed, Input::PagesInstalled) && host.shows(group, first..first + 1));
    let job = PasswordJob::Hash { password: "secret".to_owned() };
    let hashed = host.complete(group, [Effect::Password { number: 4, job }]);
    assert!(matches!(hashed, Input::PasswordDone { number: 4, .. }));
    host.stop();
}

fn a_removal_deletes_and_closes_the_files_at_any_stage(driver: Driver) {
    let (data, directory) = new_directory();
    let host = Host::start(driver, &directory, 1_000);
    let [busy, opening, never_opened, kept] = [1, 2, 3, 4].map(group);
    let is_removed = |event: &Event| matches!(event, Event::Input(Input::StoreRemoved { .. }));
    assert!(is_removed(&host.run([Effect::StoreRemove { group: group(9) }], 1)[0]));
    host.run([open(busy), open(kept)], 2);
    std::fs::write(page_path(&directory, never_opened), "left by an earlier run").unwrap();
    let staged = Effect::StagingWrite { first: 2, bytes: pages(busy, 2..3), is_urgent: false };
    host.complete(busy, [staged, Effect::StagingSync { number: 1 }]);
    host.run([open(opening), of(busy, write(busy, 2..500))], 0);
    host.run([busy, opening, never_opened].map(|group| Effect::StoreRemove { group }), 0);
    let events = std::iter::repeat_with(|| host.events.recv_timeout(TIMEOUT).unwrap());
    // The open may have completed before the removal was requested.
    events.filter(is_removed).take(3).for_each(drop);
    assert_eq!(stored_groups(&directory).unwrap(), [kept]);
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
    let targets = descriptors.filter_map(|entry| entry.unwrap().path().read_link().ok());
    let inside = data.path().canonicalize().unwrap();
    assert_eq!(targets.filter(|target| target.starts_with(&inside)).count(), 1);
    host.stop();
}

fn a_group_without_descriptors_waits_until_another_is_removed(driver: Driver) {
    let (_data, directory) = new_directory();
    // These slots hold three stores.
    let host = Host::start(driver, &directory, 8);
    host.run([1, 2, 3, 4, 5].map(group).map(open), 3);
    assert_eq!(stored_groups(&directory).unwrap(), [1, 2, 3].map(group));
    let events = host.run([4, 1].map(|slot| Effect::StoreRemove { group: group(slot) }), 3);
    assert!(matches!(events[2], Event::Opened(opened, _) if opened == group(5)), "{events:?}");
    assert_eq!(stored_groups(&directory).unwrap(), [2, 3, 5].map(group));
    host.stop();
}

on_both_drivers! {
    many_groups_keep_their_own_files_over_a_restart
    a_file_that_outgrows_its_map_stays_readable
    a_removal_deletes_and_closes_the_files_at_any_stage
    a_group_without_descriptors_waits_until_another_is_removed
}
