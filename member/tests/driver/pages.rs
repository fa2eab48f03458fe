//! Tests of page I/O on both drivers (portable and io_uring): writing B+tree pages, and installing
//! pages received from a peer. Received pages wait in a *staging file* until they are installed.

use std::sync::Arc;
use std::sync::mpsc::channel;

use engine::page::checkpoint::PageBytes;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
use member::base::error::Fault;
use member::driver::pages::page_file::{self, PageFileMap};
use shard::effect::{Effect, Effects};
use shard::input::Input;

use super::running::{Driver, Running, TIMEOUT, serve_and_stop};

/// The page sync and the meta page write complete in order, and the pages can be read through the
/// map.
fn pages_are_written_and_read_back(driver: Driver) {
    let (done, finished) = channel();
    let running = Running::start(driver, move |map| {
        let mut is_first = true;
        let mut started = false;
        let bytes: PageBytes = vec![0xab; 3 * PAGE_SIZE_BYTES].into();
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            if !std::mem::replace(&mut started, true) {
                effects.push(Effect::PageWrite { first: 5, bytes: bytes.clone() });
                effects.push(Effect::PageSync { interval: 1 });
            }
            for input in inputs.drain(..) {
                match input {
                    Input::PagesSynced { interval: 1 } => {
                        let read = map.pages(PageNumber(5), 3, checksum(&bytes)).unwrap();
                        assert_eq!(read, &bytes[..]);
                        let meta = bytes.slice(..PAGE_SIZE_BYTES);
                        effects.push(Effect::MetaWrite { interval: 1, slot: 1, bytes: meta });
                        effects.push(Effect::PunchHole { first: 6, pages: 2 });
                    }
                    Input::MetaSynced { interval: 1 } => done.send(()).unwrap(),
                    _ => {}
                }
            }
        }
    });
    finished.recv_timeout(TIMEOUT).unwrap();
    let directory = Arc::clone(&running.directory);
    running.stop().unwrap();
    let (_, _, meta) = page_file::open(&directory.path().join("default.pages"), 0, None).unwrap();
    assert_eq!(meta[1], Some(vec![0xab; PAGE_SIZE_BYTES]));
}

/// Starts a core in `directory`, emits the `pending` effects, waits for the expected input, calls
/// `then` and stops the core.
fn run_until(
    driver: Driver,
    directory: &Arc<tempfile::TempDir>,
    pending: Vec<Effect>,
    is_expected: fn(&Input) -> bool,
    then: impl Fn(&PageFileMap) + Send + 'static,
) {
    let (done, finished) = channel();
    let running = Running::start_in(Arc::clone(directory), driver, None, move |map| {
        let mut is_first = true;
        let mut pending = Some(pending);
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            pending.take().into_iter().flatten().for_each(|effect| effects.push(effect));
            if inputs.drain(..).any(|input| is_expected(&input)) {
                then(&map);
                done.send(()).unwrap();
            }
        }
    });
    finished.recv_timeout(TIMEOUT).unwrap();
    running.stop().unwrap();
}

/// Restarts the core after each stage of an install. The old pages remain until the install, the
/// install can be repeated, and the staging file is deleted afterwards.
fn a_staging_file_survives_restarts_and_is_installed(driver: Driver) {
    let pages =
        |fill: u8, count: usize| -> PageBytes { vec![fill; count * PAGE_SIZE_BYTES].into() };
    let directory = Arc::new(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let (old, new) = (pages(1, 8), pages(2, 4));
    let written = vec![
        Effect::PageWrite { first: 2, bytes: old.clone() },
        Effect::PageSync { interval: 1 },
        Effect::StagingWrite { first: 4, bytes: new.clone(), is_urgent: false },
        Effect::StagingWrite { first: 30, bytes: new.clone(), is_urgent: false },
        Effect::StagingSync { number: 6 },
    ];
    let expected = old.clone();
    let is_synced = |input: &Input| matches!(input, Input::StagingSynced { number: 6 });
    run_until(driver, &directory, written, is_synced, move |map| {
        assert_eq!(map.pages(PageNumber(2), 8, checksum(&expected)).unwrap(), &expected[..]);
    });
    let staging = directory.path().join("default.pages.side");
    assert!(staging.exists());
    for _ in 0..2 {
        let install =
            vec![Effect::PagesInstall { runs: vec![(4, 4), (30, 2)], checkpoint_pages: None }];
        let (old, new) = (pages(1, 2), pages(2, 4));
        let is_installed = |input: &Input| matches!(input, Input::PagesInstalled);
        run_until(driver, &directory, install, is_installed, move |map| {
            assert_eq!(map.pages(PageNumber(4), 4, checksum(&new)).unwrap(), &new[..]);
            for (first, of) in [(2, &old), (8, &old)] {
                assert_eq!(map.pages(PageNumber(first), 2, checksum(of)).unwrap(), &of[..]);
            }
            let run = &new[..2 * PAGE_SIZE_BYTES];
            assert_eq!(map.pages(PageNumber(30), 2, checksum(run)).unwrap(), run);
            // This page was staged but is outside the installed runs, so it was not copied.
            assert!(map.pages(PageNumber(32), 1, checksum(&new[..PAGE_SIZE_BYTES])).is_err());
        });
    }
    // Page jobs run in order, so the file is gone when the following sync completes.
    let discard = vec![Effect::StagingDiscard, Effect::PageSync { interval: 2 }];
    let gone = staging.clone();
    let is_synced = |input: &Input| matches!(input, Input::PagesSynced { interval: 2 });
    run_until(driver, &directory, discard, is_synced, move |_| assert!(!gone.exists()));
}

/// Installing from a missing staging file is a fault.
fn an_install_without_its_staging_file_is_a_fault(driver: Driver) {
    let running = Running::start(driver, |_| {
        let mut pending = Some(Effect::PagesInstall { runs: vec![(2, 1)], checkpoint_pages: None });
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            pending.take().into_iter().for_each(|effect| effects.push(effect));
            assert!(!inputs.drain(..).any(|input| matches!(input, Input::PagesInstalled)));
        }
    });
    let fault = running.thread.join().unwrap().unwrap_err();
    assert!(matches!(fault, Fault::StagingFile { first: 2, .. }), "{fault:?}");
}

on_both_drivers! {
    pages_are_written_and_read_back
    a_staging_file_survives_restarts_and_is_installed
    an_install_without_its_staging_file_is_a_fault
}
