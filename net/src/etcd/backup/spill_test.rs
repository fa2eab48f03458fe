//! Tests exports of stores that are far larger than the window: how much of the store they read, and
//! that no fault of the spill file changes the backup.

use api::{ClusterVersion, Command, PutRequest};
use engine::mvcc::read::spill::{SpillJob, SpillResult};
use engine::page::map::PAGE_SIZE_BYTES;

use super::tests::{apply, empty_store, fetch_pages};
use super::*;

const WINDOW_BYTES: usize = 16_000;

/// Puts `keys` keys in no particular order.
fn write(engine: &mut Engine, keys: usize, value_sizes: &[usize]) {
    for number in 0..keys {
        let key = format!("{:040}", number * 1_231 % keys);
        let value = vec![number as u8; value_sizes[number % value_sizes.len()]];
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        apply(engine, &Command::Put(put));
    }
    checkpoint(engine);
}

fn repack(engine: &mut Engine) {
    apply(engine, &Command::ClusterUpgrade(ClusterVersion::V8));
    let mut from = Vec::new();
    while engine.needs_repack() {
        match engine.plan_repack(&from).unwrap().skip_to() {
            Some(next) => from = next.to_vec(),
            None => apply(engine, &Command::RepackStep { from: &from }),
        }
    }
    checkpoint(engine);
}

fn checkpoint(engine: &mut Engine) {
    let plan = engine.end_interval();
    engine.store_mut().heap_mut().write_plan(&plan);
    engine.checkpoint_durable(plan.interval);
}

#[derive(Default)]
struct Run {
    backup: Vec<u8>,
    fetched_bytes: u64,
    memory_bytes: usize,
    jobs: usize,
    has_failed: bool,
}

/// Exports a cold store, with 64 resident pages. `disk` gets each job with its number.
fn run(
    engine: &mut Engine,
    mut export: Export,
    disk: impl Fn(usize, SpillJob, &mut Vec<u8>) -> SpillResult,
) -> Run {
    engine.store_mut().heap_mut().evict_all();
    engine.store_mut().pager_mut().set_capacity(0);
    fetch_pages(engine);
    engine.store_mut().pager_mut().set_capacity(64);
    export.spill().open();
    let (mut run, mut file) = (Run::default(), Vec::new());
    while !export.is_finished() {
        let pager = engine.store().pager();
        let piece = pager.without_blocking(|| export.step(engine, &mut WorkBudget::new(50)));
        run.backup.extend(piece.ok().and_then(Result::unwrap).map_or(Vec::new(), |it| it.bytes));
        run.memory_bytes = run.memory_bytes.max(export.window_size_bytes());
        run.fetched_bytes += fetch_pages(engine) * PAGE_SIZE_BYTES as u64;
        run.has_failed |= export.spill().take_failure().is_some();
        if let Some(job) = export.spill().take_job() {
            export.spill().on_done(disk(run.jobs, job, &mut file));
            run.jobs += 1;
        }
    }
    run
}

fn healthy(_: usize, job: SpillJob, file: &mut Vec<u8>) -> SpillResult {
    Ok(job.perform_on_heap(file))
}

#[test]
fn a_store_of_any_size_is_read_at_most_twice() {
    let mixed = &[0, 600, 2_000, 9_000][..];
    // The keys that are written before the switch to packed values, and after it if there is one.
    for (sizes, old_keys, new_keys) in [
        (&[100][..], 3_000, None),
        (&[100], 12_000, None),
        (mixed, 3_000, None),
        (mixed, 0, Some(3_000)),
        (&[600], 0, Some(3_000)),
        (&[600, 1_100], 3_000, Some(500)),
    ] {
        let engine = &mut empty_store(0);
        write(engine, old_keys, sizes);
        if let Some(keys) = new_keys {
            apply(engine, &Command::ClusterUpgrade(ClusterVersion::V8));
            write(engine, keys, sizes);
        }
        let store_bytes = engine.in_use_size_bytes();
        let [large, small, other] = [1 << 30, WINDOW_BYTES, WINDOW_BYTES]
            .map(|it| Export::with_window(engine, it).unwrap());
        let (in_memory, spilled) = (run(engine, large, healthy), run(engine, small, healthy));
        assert!(in_memory.jobs == 0 && 0 < spilled.jobs && !spilled.has_failed);
        assert!(spilled.backup == in_memory.backup);
        assert!(spilled.memory_bytes <= 2 * WINDOW_BYTES, "{} bytes", spilled.memory_bytes);
        for Run { fetched_bytes, .. } in [&in_memory, &spilled] {
            println!(
                "{sizes:?}, {old_keys}, {new_keys:?}: {fetched_bytes} bytes read of {store_bytes}"
            );
            assert!((store_bytes / 2..=2 * store_bytes).contains(fetched_bytes));
        }
        if (old_keys, sizes.len()) == (3_000, 1) {
            let without_file = run(engine, other, |_, _, _| Err("full".to_owned()));
            println!("without a file: {} bytes read", without_file.fetched_bytes);
            assert!(without_file.backup == in_memory.backup);
            assert!(10 * store_bytes < without_file.fetched_bytes);
        }
    }
}

#[test]
fn values_that_are_repacked_and_replaced_after_the_scan_are_still_found() {
    let engine = &mut empty_store(0);
    write(engine, 600, &[600, 2_000]);
    let [whole, mut overtaken] = [0; 2].map(|_| Export::new(engine).unwrap());
    let expected = run(engine, whole, healthy).backup;
    let mut backup = Vec::new();
    while !overtaken.is_finished() {
        let piece = overtaken.step(engine, &mut WorkBudget::unlimited());
        backup.extend(piece.unwrap().unwrap().unwrap().bytes);
        repack(engine);
        // These take the pages that were freed.
        (0..2).for_each(|_| write(engine, 300, &[4_096]));
    }
    assert!(2 * PIECE_SIZE_BYTES < backup.len() && backup == expected);
}

#[test]
fn no_fault_of_the_spill_file_changes_the_backup() {
    let engine = &mut empty_store(0);
    write(engine, 60, &[0, 100, 600, 2_000]);
    let start = |engine: &Engine| Export::with_window(engine, 1_000).unwrap();
    let export = start(engine);
    let intact = run(engine, export, healthy);
    let faults: [fn(SpillJob, &mut Vec<u8>) -> SpillResult; 3] = [
        |_, _| Err("full".to_owned()),
        |job, file| {
            let mut read = job.perform_on_heap(file);
            let length = file.len();
            *read.get_mut(length % 60).unwrap_or(&mut file[length - 1]) ^= 0x80;
            Ok(read)
        },
        |job, file| {
            let read = job.perform_on_heap(file);
            file.fill(0);
            Ok(vec![0; read.len()])
        },
    ];
    let cases = (0..intact.jobs).flat_map(|faulty| faults.map(|fault| (faulty, fault)));
    let cases: Vec<_> = cases.map(|case| (case, start(engine))).collect();
    write(engine, 30, &[3_000, 5]);
    for ((faulty, fault), export) in cases {
        let run = run(engine, export, |number, job, file| {
            if number == faulty { fault(job, file) } else { healthy(number, job, file) }
        });
        assert!(run.has_failed && run.backup == intact.backup, "job {faulty}");
    }
}
