//! Plans a seed, and runs several at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::time::Duration;

use api::random::Random;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::faults::{FAULTS, Fault};
use crate::oracle::Violation;
use crate::site::Site;
use crate::{locks, services};

/// With an unoptimised server, a seed needs about a third of a CPU.
const SEEDS_PER_CPU: usize = 2;

pub struct Plan {
    pub seed: u64,
    pub is_sharded: bool,
    pub faults: Vec<Fault>,
}

impl Plan {
    /// Any 14 seeds in a row begin with each fault in both kinds of keyspace.
    pub fn new(seed: u64) -> Plan {
        let fault = |number| FAULTS[number as usize % FAULTS.len()];
        let step = 1 + Random::new(!seed).below(FAULTS.len() as u64 - 1);
        let faults = vec![fault(seed), fault(seed + step)];
        Plan { seed, is_sharded: seed % 2 == 1, faults }
    }
}

/// Returns the seeds that failed.
pub fn run_all(plans: impl Iterator<Item = Plan> + Send) -> BTreeMap<u64, BTreeSet<Violation>> {
    // A relayed connection takes up to three descriptors in this process.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let (plans, failed) = (Mutex::new(plans), Mutex::new(BTreeMap::new()));
    let work = || {
        for plan in std::iter::from_fn(|| plans.lock().unwrap().next()) {
            let found = catch_unwind(|| run(&plan)).unwrap_or_else(|panic| {
                let text = panic.downcast_ref::<String>().map_or("", String::as_str);
                show(&format!("seed {} {:?}: FAILED: {text}", plan.seed, plan.faults));
                [Violation::Error].into()
            });
            if !found.is_empty() {
                failed.lock().unwrap().insert(plan.seed, found);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..SEEDS_PER_CPU * std::thread::available_parallelism().unwrap().get() {
            scope.spawn(work);
        }
    });
    failed.into_inner().unwrap()
}

fn run(plan: &Plan) -> BTreeSet<Violation> {
    let mut site = Site::start(plan);
    services::start(&mut site);
    locks::start(&mut site);
    site.oracle.on_disturbance("all clients have started");
    let mut title = format!("seed {}", plan.seed);
    for fault in &plan.faults {
        // This varies where a fault falls between two probes and two renewals.
        std::thread::sleep(Duration::from_millis(site.random.below(3_000)));
        title += &format!(", {fault:?} of a {}", fault.inflict(&mut site));
    }
    let found = site.oracle.conclude();
    if found.is_empty() {
        show(&format!("{title}: passed {}", site.oracle.summary()));
    } else {
        show(&format!("{title}: FAILED: {found:?}\n{}", site.oracle.timeline()));
        for member in &site.members {
            println!("{title}: the log of {}:\n{}", member.name(), member.log().tail(60));
        }
    }
    found
}

/// Prints a line that the test harness does not capture.
pub fn show(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}
