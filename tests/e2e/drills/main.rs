//! Seeded drills: an operator performs the manual's procedures in random order, and goes on whenever the
//! documented signal says so. The cluster has three or five voters with several cores, a slow link between
//! them, authentication with or without TLS, and a default, a fixed, a created and a sharded keyspace
//! under constant writes and renewals.
//!
//! `oracle.rs` and `witness.rs` name what must not happen. tests/README.md says how to run more seeds.
#![allow(clippy::unwrap_used)]

mod faults;
mod leases;
mod link;
mod members;
mod oracle;
mod recovery;
mod resharding;
mod sequences;
mod signals;
mod site;
mod witness;

use std::io::Write;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::time::Instant;

use api::random::Random;
use kit::process::Release;
use site::{Shape, Site};

const SEEDS: Range<u64> = 0..3;
/// A seed's remainder by this chooses the shape of its cluster.
const SHAPES: u64 = 3;
/// So many CPUs run one seed of each shape at a time. More would starve the members, above all five with TLS.
const CPUS_PER_SET: usize = 2;

type Procedure = (&'static str, fn(&mut Site));

const PROCEDURES: [Procedure; 7] = [
    ("rolling restart", members::restart_each),
    ("replacement", members::replace_each),
    ("full disk", faults::fill_disk),
    ("full keyspace", faults::fill_keyspace),
    ("corruption", faults::corrupt),
    ("forced recovery", recovery::force),
    ("backup and restore", recovery::back_up_and_restore),
];

#[test]
fn the_procedures_of_the_manual_keep_every_keyspace() {
    let seeds = kit::random::seeds_or(SEEDS);
    let of_shape = |shape| seeds.clone().filter(move |seed| seed % SHAPES == shape);
    let queues: Vec<_> = (0..SHAPES).map(|shape| Mutex::new(of_shape(shape))).collect();
    let failed = Mutex::new(Vec::new());
    let work = |queue: usize| {
        for seed in std::iter::from_fn(|| queues[queue].lock().unwrap().next()) {
            let began = Instant::now();
            let result = catch_unwind(|| drill(seed)).unwrap_or_else(|panic| {
                failed.lock().unwrap().push(seed);
                format!("FAILED: {}", panic.downcast_ref::<String>().map_or("", String::as_str))
            });
            show(&format!("seed {seed}, after {:.0?}: {result}", began.elapsed()));
        }
    };
    std::thread::scope(|scope| {
        let sets = std::thread::available_parallelism().unwrap().get().div_ceil(CPUS_PER_SET);
        for queue in (0..sets).flat_map(|_| 0..queues.len()) {
            scope.spawn(move || work(queue));
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "these seeds failed");
}

fn drill(seed: u64) -> String {
    let (mut random, mut left) = (Random::new(seed), PROCEDURES.to_vec());
    let mut plan = Vec::new();
    while !left.is_empty() {
        plan.push(left.swap_remove(random.below(left.len() as u64) as usize));
    }
    let kind = seed % SHAPES;
    let shape = Shape { voters: if kind == 1 { 5 } else { 3 }, has_tls: kind != 0 };
    plan.insert(random.below(8) as usize, ("silent connections", faults::silence_connections));
    plan.insert(random.below(9) as usize, ("resharding", resharding::reshard));
    // The cluster version cannot go back, so an upgrade comes first.
    let older = if seed.is_multiple_of(4) { Release::last().binary() } else { None };
    if older.is_some() {
        plan.insert(0, ("upgrade", members::upgrade));
        plan.insert(0, ("upgrade and going back", members::go_back));
    }
    let mut site = Site::start(random, shape, older.as_deref());
    site.oracle.start_writers();
    site.oracle.visit();
    for (name, procedure) in plan {
        site.trace(&format!("== seed {seed}: {name}"));
        site.oracle.abandon_leases();
        procedure(&mut site);
        site.oracle.verify();
        site.oracle.visit();
    }
    format!("passed, with {} writes, in {shape:?}", site.oracle.writes_count())
}

/// Prints a line that the test harness does not capture.
fn show(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}
