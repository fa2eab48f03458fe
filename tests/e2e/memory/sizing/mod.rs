//! Compares the resource plan with what members use, and with the manual. The volumes require root.
//!
//! Source: docs/reference/sizing.md.

mod shortages;
mod site;

use std::process::Command;
use std::time::{Duration, Instant};

use kit::process::corestone_binary;
use serde_json::Value;
use shard::resource_plan::ResourcePlan;
use site::{KEYS, PASS_BYTES, Site, Usage, WAIT, count_keys};

/// The numbers of cores in the manual's table.
const CORES: [u64; 4] = [1, 4, 16, 64];

#[track_caller]
fn assert_within_plan(site: &Site, used: Usage, (wal_bytes, heap_bytes): (u64, u64)) {
    let [_, threads] = threads_by_doctor(site.plan.cores);
    // The client has a connection to each core, and one for the catalog.
    let files = site.plan.files() + site.plan.cores + 1;
    let planned = Usage { wal_bytes, heap_bytes, files, threads };
    println!("{} cores: {used:?} of {planned:?}", site.plan.cores);
    assert!(used.wal_bytes <= wal_bytes && used.heap_bytes <= heap_bytes);
    assert!(used.files <= files && used.threads <= threads);
}

fn check_idle(site: &Site) {
    assert_within_plan(
        site,
        site.usage(),
        (site.plan.wal_bytes_idle(), site.plan.memory_bytes_idle()),
    );
}

/// With up to 16 cores, even the shortest load is more than the WALs may hold.
fn check_busy(site: &Site, duration: Duration) {
    let (plan, began) = (site.plan, Instant::now());
    let peak = site.overwrite(|passes| {
        passes * PASS_BYTES < plan.wal_budget_bytes().min(256 << 20) / 4 * 5
            || began.elapsed() < duration
    });
    assert_within_plan(site, peak, (plan.wal_budget_bytes(), plan.memory_bytes_busy()));
    assert_eq!(count_keys(&site.member), KEYS);
}

#[test]
fn a_member_keeps_to_its_plan() {
    for (cores, volume_mib) in [(1, 320), (4, 400), (16, 1024)] {
        let Some(site) = Site::serving(cores, volume_mib) else { return };
        check_idle(&site);
        check_busy(&site, Duration::ZERO);
    }
}

/// `CORESTONE_TEST_LOAD_SECONDS` lengthens the load, and then waits for the member to shrink again.
#[test]
fn sixty_four_cores_keep_to_their_plan_in_2_gib_of_disk_and_1_gib_of_memory() {
    let Some(mut site) = Site::serving(64, 2048) else { return };
    check_idle(&site);
    let is_small = |used: Usage| used.heap_bytes <= 200 << 20 && used.wal_bytes <= 512 << 20;
    assert!(is_small(site.usage()), "{:?}", site.usage());
    site.member.kill();
    site.member.restart();
    assert_eq!(count_keys(&site.member), 0);
    WAIT.until("the heap shrinks", || site.usage().heap_bytes <= 200 << 20);
    let seconds = std::env::var("CORESTONE_TEST_LOAD_SECONDS").map_or(0, |it| it.parse().unwrap());
    check_busy(&site, Duration::from_secs(seconds));
    // The peak includes the mapped pages of the stores. The rest of the limit is for the kernel.
    let peak_mib = site.status("VmHWM:") >> 10;
    println!("at most {peak_mib} MiB were resident");
    assert!(peak_mib <= 1024 / 8 * 7 && site.plan.memory_bytes_busy() <= 768 << 20);
    if 0 < seconds {
        WAIT.until("the idle level", || {
            let used = site.usage();
            used.heap_bytes <= site.plan.memory_bytes_idle()
                && used.wal_bytes <= site.plan.wal_bytes_idle()
        });
        check_idle(&site);
    }
}

/// The necessary threads, and the most that there are without a limit.
fn threads_by_doctor(cores: u64) -> [u64; 2] {
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new(corestone_binary());
    command.args([
        "doctor",
        "--json",
        "--skip=sync-latency",
        &format!("--cores={cores}"),
        "--data-dir",
    ]);
    let report: Value =
        serde_json::from_slice(&command.arg(data.path()).output().unwrap().stdout).unwrap();
    let tasks = report["checks"].as_array().unwrap().iter().find(|it| it["id"] == "tasks").unwrap();
    ["threads_min", "threads_max"].map(|name| tasks["values"][name].as_u64().unwrap())
}

#[test]
fn the_sizing_table_is_the_plan() {
    let plans = CORES.map(|cores| {
        let [threads_min, threads_max] = threads_by_doctor(cores);
        let plan = ResourcePlan::of_cores(cores).with_groups(cores, &[cores; 2]);
        ResourcePlan { threads_min, threads_max, reserve_bytes: 1, ..plan }
    });
    let row = |name: &str, value: fn(&ResourcePlan) -> u64| {
        let unit = if name.ends_with("MiB") { 1 << 20 } else { 1 };
        let cells = plans.map(|plan| match value(&plan).div_ceil(unit) {
            number @ ..1_000 => number.to_string(),
            number => format!("{},{:03}", number / 1_000, number % 1_000),
        });
        format!("| {name} | {} |\n", cells.join(" | "))
    };
    let table = [
        row("Cores", |it| it.cores),
        "|---|--:|--:|--:|--:|\n".to_owned(),
        row("Least disk space besides the stores and the reserve, MiB", |it| it.disk_bytes_min()),
        row("Volume for full speed, MiB", |it| it.full_speed_volume_bytes()),
        row("Most WAL while idle, MiB", |it| it.wal_bytes_idle()),
        row("Most heap while idle and empty, MiB", |it| it.memory_bytes_idle()),
        row("Least memory limit under load, MiB", |it| it.memory_bytes_busy() / 3 * 4),
        row("Most open files without clients", |it| it.files()),
        row("Least limit on open files", |it| it.files_limit_min()),
        row("Least limit on threads", |it| it.threads_min),
        row("Most threads", |it| it.threads_max),
    ]
    .concat();
    let page = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/sizing.md"
    ));
    assert!(
        page.unwrap().contains(&table),
        "docs/reference/sizing.md must have this table:\n{table}"
    );
}
