//! A seeded test: a workload that fits its quota or its disk raises no alarm, and its writers keep the disk busy.
//!
//! `CORESTONE_TEST_SEEDS=0..100` chooses the seeds. `tests/e2e/cluster/space/fitting.rs` runs them on real volumes.

use api::status::TOO_MANY_REQUESTS;
use api::wire::Request;
use kit::fitting::{Batch, Plan, RESERVE_BYTES, Step, WAL_BYTES, Workload};
use kit::random::seeds_or;
use shard::config::AutoCompaction;
use shard::metrics::Scalar;
use sim::member::Storage;

use super::group::Group;

/// The longest that a write may take, with its repeats.
const WRITE_US_MAX: u64 = 30_000_000;
/// The disk writes 200 MB a second.
const PAGE_WRITE_US: u64 = 20;
/// A writer looks for its response this often.
const ROUND_US: u64 = 2_000;
/// On a nearly full disk, the writers may wait this many times as long as the pages take to write.
const SLOWDOWN_MAX: u64 = 4;

/// Starts members of which one has the plan's capacity.
pub fn start(plan: &Plan) -> Group {
    let mut group = Group::new(plan.members);
    for (slot, storage) in group.configs.iter_mut().map(|it| &mut it.storage).enumerate() {
        let has_quota = slot == plan.small && !plan.is_disk;
        storage.quota_backend_bytes = if has_quota { plan.capacity_bytes as i64 } else { -1 };
        storage.space_reserve_bytes = RESERVE_BYTES;
        (storage.interval_pages_max, storage.interval_bytes_max) = (24_576, 64 << 20);
        if plan.compacts_automatically {
            storage.auto_compaction = AutoCompaction::Periodic { retention_us: 3_600_000_000 };
        }
    }
    let size_bytes = plan.is_disk.then_some(plan.capacity_bytes + WAL_BYTES);
    let volume_bytes = size_bytes.map(|size_bytes| size_bytes + RESERVE_BYTES);
    group.restore(plan.small, Storage { volume_bytes, ..Storage::default() });
    group.start_all();
    let small = group.member(plan.small);
    (small.capacity.size_bytes, small.page_write_us) = (size_bytes, PAGE_WRITE_US);
    group
}

/// Writer number `n` is a client of member `n`, modulo their number. Returns the newest revision.
fn write(group: &mut Group, plan: &Plan, batches: &[Batch]) -> Result<i64, String> {
    let (mut batches, mut revision) = (batches.iter(), 0);
    let slots = (0..plan.writers).map(|number| number % plan.members);
    let mut writers = Vec::from_iter(slots.map(|slot| (slot, group.connect(slot), None)));
    loop {
        for (slot, client, call) in &mut writers {
            let mut next = None;
            if let Some((id, batch, since_us)) = *call {
                if since_us + WRITE_US_MAX < group.now_us {
                    return Err("a writer is stuck".into());
                }
                match group.response(*slot, client, id) {
                    None => continue,
                    Some(Ok((header, _))) => revision = header.revision.max(revision),
                    Some(Err(it)) if it.message == TOO_MANY_REQUESTS.message => {
                        next = Some((batch, since_us))
                    }
                    Some(Err(it)) => return Err(format!("a write was refused: {}", it.message)),
                }
            }
            let next = next.or_else(|| Some((batches.next()?, group.now_us)));
            *call = next.map(|(batch, since_us): (&Batch, u64)| {
                let id = client.send(&Request::Txn(batch.txn()));
                client.flush(group.member(*slot));
                (id, batch, since_us)
            });
        }
        if writers.iter().all(|(_, _, call)| call.is_none()) {
            writers.iter().for_each(|it| group.member(it.0).disconnect(it.1.connection));
            return Ok(revision);
        }
        group.advance(ROUND_US);
    }
}

fn run(group: &mut Group, workload: &mut Workload) -> Result<(), String> {
    let (plan, mut revision, began_us, mut rounds) = (workload.plan, 0, group.now_us, 0);
    for number in 0.. {
        match workload.next() {
            Some(Step::Write(batches)) => {
                revision = write(group, &plan, &batches)?.max(revision);
                rounds += batches.len().div_ceil(plan.writers) as u64;
            }
            Some(Step::Compact) => {
                let (mut client, compact) =
                    (group.connect(0), Request::Compact { revision, physical: false });
                group.call(0, &mut client, &compact).map_err(|it| it.message)?;
            }
            None => break,
        }
        if number == 0 {
            // A wrong estimate would make the test unfair, or blunt.
            group.advance(100_000);
            let in_use_bytes = group.member(0).metric(Scalar::DbSizeInUse);
            let percent = 100 * in_use_bytes / workload.kept_bytes();
            assert!((50..=102).contains(&percent), "the import takes {percent} % of its estimate");
        }
    }
    let waited_ms = (group.now_us - began_us - rounds * ROUND_US) / 1_000;
    let writing_ms = group.member(plan.small).capacity.written_pages * PAGE_WRITE_US / 1_000;
    println!("the writers waited for {waited_ms} ms, and the disk wrote pages for {writing_ms} ms");
    if plan.is_disk && SLOWDOWN_MAX * writing_ms < waited_ms {
        return Err("the writers waited for an idle disk".into());
    }
    // The checkpoints of an idle store need space too.
    group.advance(5_000_000);
    if group.member(plan.small).log.iter().any(|line| line.contains("alarm raised")) {
        return Err("an alarm was raised".into());
    }
    assert_eq!(group.member(0).metric(Scalar::Keys), workload.live_keys() as u64);
    Ok(())
}

#[test]
fn a_store_that_fits_keeps_taking_writes() {
    let fails = |seed: &u64| {
        let mut workload = Workload::draw(*seed);
        let (plan, mut group) = (workload.plan, start(&workload.plan));
        let outcome = run(&mut group, &mut workload);
        println!("seed {seed}: {plan:?}: {outcome:?}");
        if outcome.is_err() {
            let small = group.member(plan.small);
            let sizes = [Scalar::DbSizeInUse, Scalar::DbSize].map(|it| small.metric(it));
            println!(
                "at most {} bytes to keep; in use, in the file: {sizes:?}",
                workload.kept_bytes()
            );
            small.log.iter().rev().take(8).rev().for_each(|line| println!("  {line}"));
        }
        outcome.is_err()
    };
    assert_eq!(Vec::from_iter(seeds_or(0..4).filter(fails)), [0; 0], "these seeds failed");
}
