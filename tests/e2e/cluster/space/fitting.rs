//! A seeded test on ext4 and XFS volumes: a workload that fits its quota or its disk raises no alarm, and none of
//! its writers is stuck. Requires root.
//!
//! `CORESTONE_TEST_SEEDS=0..100` chooses the seeds. `tests/invariants/fitting.rs` simulates the same ones.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::status::TOO_MANY_REQUESTS;
use corestone_client::{Client, RangeRequest, Txn};
use kit::fitting::{Batch, Plan, RESERVE_BYTES, Step, WAL_BYTES, Workload};
use kit::process::{Cluster, Mount};
use kit::random::seeds_or;
use kit::runtime::block_on;
use tokio::task::JoinSet;

use super::connect;
use crate::{corestone, run_exclusively};

/// The longest that a write may take, with its repeats.
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);

/// Mounts a volume of which another file leaves only `free_bytes`.
pub fn volume(file_system: &str, free_bytes: u64, data: &Path) -> Option<Mount> {
    std::fs::create_dir(data).unwrap();
    // An XFS volume has at least 300 MiB, and a large log.
    let size_bytes = free_bytes + (300 << 20);
    let mount = Mount::formatted(file_system, size_bytes, &data.with_extension("image"), data)?;
    let (other, disk) = (std::fs::File::create(data.join("other")), rustix::fs::statvfs(data));
    let taken_bytes = disk.map(|it| it.f_bavail * it.f_frsize - free_bytes).unwrap();
    rustix::fs::fallocate(other.unwrap(), rustix::fs::FallocateFlags::empty(), 0, taken_bytes)
        .unwrap();
    Some(mount)
}

/// One writer. Returns its last revision.
async fn write(client: Client, batches: Arc<Mutex<Vec<Batch>>>) -> Result<i64, String> {
    let (next, mut revision) = (|| batches.lock().unwrap().pop(), 0);
    while let Some(batch) = next() {
        let txn = batch.txn().success.into_iter().fold(Txn::new(), Txn::then);
        let deadline = Instant::now() + WRITE_TIME_MAX;
        revision = loop {
            match client.txn(&txn).await {
                Ok(response) => break response.header.revision,
                Err(it)
                    if it.to_string() == TOO_MANY_REQUESTS.message && Instant::now() < deadline => {
                }
                Err(error) => return Err(format!("a write failed: {error}")),
            }
        };
    }
    Ok(revision)
}

async fn run(cluster: &Cluster, workload: &mut Workload) -> Result<(), String> {
    let (Plan { small, writers, .. }, mut revision) = (workload.plan, 0);
    let clients = Vec::from_iter(cluster.members().iter().cycle().take(writers).map(connect));
    for step in &mut *workload {
        match step {
            Step::Write(mut batches) => {
                batches.reverse();
                let batches = Arc::new(Mutex::new(batches));
                let writers = clients.iter().map(|it| write(it.clone(), Arc::clone(&batches)));
                for outcome in JoinSet::from_iter(writers).join_all().await {
                    revision = outcome?.max(revision);
                }
            }
            Step::Compact => drop(clients[0].compact(revision).await.unwrap()),
        }
    }
    let all = RangeRequest { key: b"\0", range_end: b"\0", count_only: true, ..Default::default() };
    assert_eq!(clients[0].range(all).await.unwrap().count as usize, workload.live_keys());
    match cluster.members()[small].log().contains("alarm raised") {
        true => Err("an alarm was raised".into()),
        false => Ok(()),
    }
}

fn fails(seed: &u64) -> bool {
    let mut workload = Workload::draw(*seed);
    let plan = workload.plan;
    // Of eight consecutive seeds, each kind of plan gets both file systems.
    let file_system = ["ext4", "xfs"][((seed / 2 + seed / 4) % 2) as usize];
    let retention =
        format!("--auto-compaction-retention={}h", u8::from(plan.compacts_automatically));
    let reserve = format!("--space-reserve-bytes={RESERVE_BYTES}");
    let mut cluster =
        Cluster::unstarted(&corestone(), plan.members, &["--cores=1", &retention, &reserve]);
    let small = cluster.member(plan.small);
    if !plan.is_disk {
        small.add_flag(&format!("--quota-backend-bytes={}", plan.capacity_bytes));
    }
    let free_bytes =
        if plan.is_disk { plan.capacity_bytes + WAL_BYTES + RESERVE_BYTES } else { 2 << 30 };
    let Some(_mount) = volume(file_system, free_bytes, &small.data_directory()) else {
        return false;
    };
    cluster.bootstrap().unwrap();
    let (began, outcome) = (Instant::now(), block_on(run(&cluster, &mut workload)));
    println!("seed {seed}: {plan:?} on {file_system}: {outcome:?} after {:?}", began.elapsed());
    if outcome.is_err() {
        println!("at most {} bytes to keep", workload.kept_bytes());
        println!("{}", cluster.members()[plan.small].log().tail(8));
    }
    (0..plan.members).for_each(|member| cluster.member(member).kill());
    outcome.is_err()
}

#[test]
fn a_store_that_fits_keeps_taking_writes() {
    let _guard = run_exclusively();
    assert_eq!(Vec::from_iter(seeds_or(1..4).filter(fails)), [0; 0], "these seeds failed");
}
