//! Tests of WAL writes on both I/O drivers (portable and io_uring): completion order, I/O errors,
//! injected disk faults, and stopping with writes in flight.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use engine::page::checkpoint::PageBytes;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::buffer::WalBuffer;
use engine::wal::position::{SegmentId, WalPosition};
use engine::wal::source::SegmentSource;
use engine::wal::writer::WalWrite;
use member::base::error::Fault;
use member::config::WalFaults;
use member::driver::uring;
use member::driver::waker::Waker;
use member::driver::wal::files::WalDirectory;
use shard::effect::{Effect, Effects, SegmentNeed, SegmentOrigin};
use shard::input::Input;

use super::running::{Driver, Running, TIMEOUT, serve_and_stop};

fn block(fill: u8, blocks: usize) -> WalBuffer {
    let mut buffer = WalBuffer::new();
    buffer.extend_from_slice(&vec![fill; 4096 * blocks]);
    buffer
}

fn wal_write(segment: u64, slot: u64, fill: u8) -> WalWrite {
    let segment = SegmentId(segment);
    let offset_bytes = slot * 8192;
    let end = WalPosition::new(segment, offset_bytes + 8192);
    WalWrite { segment, offset_bytes, buffer: block(fill, 2), end }
}

/// Writes complete in order, return their buffers and reach the disk. Segments are recycled and
/// deleted.
fn wal_writes_complete_in_order(driver: Driver) {
    let (done, finished) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let mut started = false;
        let mut synced = Vec::new();
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            serve_and_stop(&mut is_first, inputs, effects);
            if !std::mem::replace(&mut started, true) {
                effects.push(Effect::WalSegmentPrepare {
                    segment: SegmentId(1),
                    size_bytes: 1 << 20,
                    origin: SegmentOrigin::Fresh,
                    need: SegmentNeed::Urgent,
                });
            }
            for input in inputs.drain(..) {
                match input {
                    Input::WalSegmentReady { segment: SegmentId(1) } => {
                        // A driver may overlap these writes, but must report them in order.
                        for slot in 0..8 {
                            effects.push(Effect::WalWrite(wal_write(1, slot, slot as u8 + 1)));
                        }
                    }
                    Input::WalSynced { end, buffer, .. } => {
                        assert_eq!(buffer.size_bytes(), 8192);
                        synced.push(end);
                        if synced.len() == 8 {
                            assert!(synced.is_sorted());
                            effects.push(Effect::WalSegmentPrepare {
                                segment: SegmentId(2),
                                size_bytes: 2 << 20,
                                origin: SegmentOrigin::Recycled(SegmentId(1)),
                                need: SegmentNeed::Urgent,
                            });
                        }
                        if synced.len() == 9 {
                            done.send(()).unwrap();
                        }
                    }
                    Input::WalSegmentReady { segment: SegmentId(2) } => {
                        effects.push(Effect::WalWrite(wal_write(2, 0, 99)));
                        effects.push(Effect::WalSegmentDelete { segment: SegmentId(1) });
                    }
                    _ => {}
                }
            }
        }
    });
    finished.recv_timeout(TIMEOUT).unwrap();
    let directory = Arc::clone(&running.directory);
    running.stop().unwrap();
    let wal = WalDirectory::open(directory.path(), None).unwrap();
    let segments = wal.segments();
    assert_eq!(segments.len(), 1);
    assert_eq!((segments[0].id, segments[0].size_bytes), (SegmentId(2), 2 << 20));
    for slot in 0..8_u64 {
        let mut bytes = vec![0; 8192];
        wal.read(SegmentId(2), slot * 8192, &mut bytes).unwrap();
        let fill = if slot == 0 { 99 } else { slot as u8 + 1 };
        assert!(bytes.iter().all(|byte| *byte == fill), "slot {slot}");
    }
}

/// A step's sends do not wait for its WAL write, whose completion reaches a later step.
fn sends_do_not_wait_for_the_wal_write(driver: Driver) {
    const WRITES: u64 = 200;
    let (ready, segment) = channel();
    let running = Running::start(driver, move |_| {
        let mut is_first = true;
        let (mut slot, mut requester) = (0, None);
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            if is_first {
                effects.push(Effect::WalSegmentPrepare {
                    segment: SegmentId(1),
                    size_bytes: 2 << 20,
                    origin: SegmentOrigin::Fresh,
                    need: SegmentNeed::Urgent,
                });
            }
            serve_and_stop(&mut is_first, inputs, effects);
            for input in inputs.drain(..) {
                match input {
                    Input::WalSegmentReady { .. } => ready.send(()).unwrap(),
                    Input::Received { connection, .. } => {
                        assert!(requester.replace(connection).is_none());
                        effects.push(Effect::WalWrite(wal_write(1, slot, slot as u8)));
                        effects.push(Effect::Transmit { connection, bytes: vec![b'?'] });
                        // The order of the write and the send must not matter.
                        if slot % 2 == 0 {
                            effects.hint = shard::io_policy::IoHint::WriteFirst;
                        };
                        slot += 1;
                    }
                    Input::WalSynced { end, .. } => {
                        assert_eq!(end, wal_write(1, slot - 1, 0).end);
                        let connection = requester.take().expect("a write was requested");
                        effects.push(Effect::Transmit { connection, bytes: vec![b'!'] });
                    }
                    _ => {}
                }
            }
        }
    });
    running.await_serving();
    segment.recv_timeout(TIMEOUT).unwrap();
    let mut stream = running.connect();
    for _ in 0..WRITES {
        stream.write_all(b"w").unwrap();
        let mut reported = [0; 2];
        stream.read_exact(&mut reported).unwrap();
        assert_eq!(&reported, b"?!");
    }
    let directory = Arc::clone(&running.directory);
    running.stop().unwrap();
    let wal = WalDirectory::open(directory.path(), None).unwrap();
    for slot in 0..WRITES {
        let mut bytes = vec![0; 8192];
        wal.read(SegmentId(1), slot * 8192, &mut bytes).unwrap();
        assert!(bytes.iter().all(|byte| *byte == slot as u8), "slot {slot}");
    }
}

/// Drives a WAL writer alone, on a file that fails.
fn faulty_write(driver: Driver, file: File) -> Fault {
    use member::driver::wal::open_segments::OpenSegment;
    use member::driver::wal::writer::{ThreadWalWriter, WalWriter};
    let drive = |writer: &mut dyn WalWriter, file: File| {
        writer.attach(SegmentId(1), OpenSegment::new(file, None));
        let began = Instant::now();
        let write = wal_write(1, 0, 5);
        if let Err(fault) = writer.write(write) {
            return fault;
        }
        loop {
            let mut inputs = Vec::new();
            if let Err(fault) = writer.completed(&mut inputs) {
                return fault;
            }
            assert!(inputs.is_empty(), "a failed write must never be reported durable");
            assert!(began.elapsed() < TIMEOUT);
            std::thread::yield_now();
        }
    };
    match driver {
        Driver::Portable => {
            drive(&mut ThreadWalWriter::start(Waker::new().unwrap()).unwrap(), file)
        }
        Driver::Uring => drive(&mut uring::ring::RingWalWriter::new().unwrap(), file),
    }
}

fn failed_writes_and_syncs_are_faults(driver: Driver) {
    let open = |path: &str| File::options().read(true).write(true).open(path).unwrap();
    // Writes to /dev/full fail with ENOSPC. /dev/null accepts writes but cannot be synced.
    let full = faulty_write(driver, open("/dev/full"));
    assert!(matches!(full, Fault::WalWrite { segment: 1, .. }), "{full:?}");
    assert!(full.to_string().contains("No space left"), "{full}");
    let null = faulty_write(driver, open("/dev/null"));
    assert!(matches!(null, Fault::WalSync { segment: 1, .. }), "{null:?}");
    let read_only = faulty_write(driver, File::open("/dev/zero").unwrap());
    assert!(matches!(read_only, Fault::WalWrite { .. }), "{read_only:?}");
}

/// A file that may not grow accepts only the first half of the write.
fn a_short_write_is_a_fault(driver: Driver) {
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
    let memory = memfd_create("short", MemfdFlags::ALLOW_SEALING).unwrap();
    let file = File::from(memory);
    file.set_len(4096).unwrap();
    fcntl_add_seals(&file, SealFlags::GROW).unwrap();
    let fault = faulty_write(driver, file);
    assert!(matches!(fault, Fault::WalWrite { size_bytes: 8192, .. }), "{fault:?}");
}

/// A core that is stopped with writes in flight finishes them first.
fn a_stop_waits_for_io_in_flight(driver: Driver) {
    let running = Running::start(driver, move |_| {
        let mut started = false;
        move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
            if !std::mem::replace(&mut started, true) {
                effects.push(Effect::WalSegmentPrepare {
                    segment: SegmentId(1),
                    size_bytes: 1 << 20,
                    origin: SegmentOrigin::Fresh,
                    need: SegmentNeed::Urgent,
                });
            }
            for input in inputs.drain(..) {
                if let Input::WalSegmentReady { .. } = input {
                    for slot in 0..32 {
                        effects.push(Effect::WalWrite(wal_write(1, slot, 3)));
                    }
                    let bytes: PageBytes = vec![6; 16 * PAGE_SIZE_BYTES].into();
                    effects.push(Effect::PageWrite { first: 2, bytes });
                    effects.push(Effect::PageSync { interval: 1 });
                    effects.push(Effect::Serve);
                    effects.push(Effect::Stop);
                }
            }
        }
    });
    running.await_serving();
    let Running { thread, directory, .. } = running;
    thread.join().unwrap().unwrap();
    let wal = WalDirectory::open(directory.path(), None).unwrap();
    let mut bytes = vec![0; 8192];
    wal.read(SegmentId(1), 31 * 8192, &mut bytes).unwrap();
    assert!(bytes.iter().all(|byte| *byte == 3));
    let pages = File::open(directory.path().join("default.pages")).unwrap();
    let mut page = [0; 1];
    pages.read_exact_at(&mut page, 17 * PAGE_SIZE_BYTES as u64).unwrap();
    assert_eq!(page, [6]);
}

/// A program that writes two blocks for each `w` it receives, and reports when each write is
/// synced.
fn writer(
    synced: Sender<(WalPosition, Instant)>,
    ready: Sender<()>,
) -> impl FnMut(u64, &mut Vec<Input>, &mut Effects) {
    let mut is_first = true;
    let mut slot = 0;
    move |_, inputs: &mut Vec<Input>, effects: &mut Effects| {
        if is_first {
            effects.push(Effect::WalSegmentPrepare {
                segment: SegmentId(1),
                size_bytes: 1 << 20,
                origin: SegmentOrigin::Fresh,
                need: SegmentNeed::Urgent,
            });
        }
        serve_and_stop(&mut is_first, inputs, effects);
        for input in inputs.drain(..) {
            match input {
                Input::WalSegmentReady { .. } => ready.send(()).unwrap(),
                Input::Received { connection, bytes } => {
                    for _ in bytes.iter().filter(|byte| **byte == b'w') {
                        effects.push(Effect::WalWrite(wal_write(1, slot, 1)));
                        slot += 1;
                    }
                    // The echo shows that the disk does not block the core.
                    effects.push(Effect::Transmit { connection, bytes });
                }
                Input::WalSynced { end, .. } => synced.send((end, Instant::now())).unwrap(),
                _ => {}
            }
        }
    }
}

/// Injected faults delay or withhold completions, in order, while the core keeps running.
fn injected_faults_delay_or_withhold_completions(driver: Driver) {
    let (synced, completions) = channel();
    let (ready, segment) = channel();
    let directory = Arc::new(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let hang_file = directory.path().join("hang");
    let delay = Duration::from_millis(60);
    let faults = WalFaults { sync_delay: delay, hang_file: Some(hang_file.clone()) };
    let running = Running::start_in(directory, driver, Some(faults), |_| writer(synced, ready));
    running.await_serving();
    segment.recv_timeout(TIMEOUT).unwrap();
    let mut stream = running.connect();
    let mut send = |bytes: &[u8]| {
        let began = Instant::now();
        stream.write_all(bytes).unwrap();
        let mut echo = vec![0; bytes.len()];
        stream.read_exact(&mut echo).unwrap();
        began
    };
    let began = send(b"ww");
    let (first, at) = completions.recv_timeout(TIMEOUT).unwrap();
    assert!(delay <= at - began, "reported after {:?}", at - began);
    let (second, _) = completions.recv_timeout(TIMEOUT).unwrap();
    assert!(first < second);
    File::create(&hang_file).unwrap();
    send(b"w");
    let until = Instant::now() + 5 * delay;
    // The core keeps responding, and no write completes.
    while Instant::now() < until {
        send(b".");
    }
    assert!(completions.try_recv().is_err());
    std::fs::remove_file(&hang_file).unwrap();
    let (third, _) = completions.recv_timeout(TIMEOUT).unwrap();
    assert!(second < third);
    // A stop waits for the withheld completion.
    send(b"w");
    running.stop().unwrap();
}

on_both_drivers! {
    wal_writes_complete_in_order
    sends_do_not_wait_for_the_wal_write
    failed_writes_and_syncs_are_faults
    a_short_write_is_a_fault
    a_stop_waits_for_io_in_flight
    injected_faults_delay_or_withhold_completions
}
