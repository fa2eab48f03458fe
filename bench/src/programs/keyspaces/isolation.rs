//! The phase `isolation`: the latency of a quiet keyspace while another one on its core is
//! saturated, or is over its quota.
//!
//! Invariant: a quiet call is sent on schedule whether or not earlier ones have completed, and
//! one that is still waiting at the end counts with its age. A stall therefore shows in all the calls
//! that fall into it.

use std::time::Duration;

use corestone_client::KeyspaceOptions;

use super::calls::{self, endpoint_of};
use super::{Arguments, Goal, print_figure};
use crate::affinity::Cores;
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol};

const QUIET: &str = "quiet";
const QUIET_PER_S: u32 = 400;
const SMALL_QUOTA_BYTES: i64 = 256 << 10;
const CALLS: [&str; 2] = ["gets", "puts"];

pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    println!("isolation: a quiet keyspace and a neighbour on one core");
    let member = arguments.start_member(1)?;
    calls::create(&member, &[QUIET], KeyspaceOptions::default())?;
    let data = DataSet::new("key", 1, [0, 256], Distribution::Uniform);
    let quiet = Plan {
        protocol: Protocol::Binary,
        connections: 1,
        pacing: Pacing::Open { per_s: QUIET_PER_S },
        ..Plan::new(vec![endpoint_of(&member).with_keyspace(QUIET)], Operation::Get, data)
    };
    quiet.fill()?;
    let p99_us = |operation| -> Result<f64, BenchError> {
        let load = Plan { operation, ..quiet.clone() }.start()?;
        let tally = load.measure([Duration::ZERO, arguments.seconds], &[])?.tally;
        tally.check().map(|()| tally.latency(0.99).as_secs_f64() * 1e6)
    };
    let measure = || Ok::<_, BenchError>([p99_us(Operation::Get)?, p99_us(Operation::Put)?]);
    let alone = measure()?;
    for (calls, p99_us) in CALLS.into_iter().zip(alone) {
        print_figure(&format!("p99 of {calls}, alone"), p99_us, "µs", Goal::None);
    }
    // The saturated neighbour is last, because its checkpoints outlast its load.
    let neighbours = [
        ("over-quota", SMALL_QUOTA_BYTES, Operation::RefusedPut),
        ("saturated", 0, Operation::Put),
    ];
    for (name, quota_bytes, operation) in neighbours {
        let options = KeyspaceOptions { quota_bytes, ..KeyspaceOptions::default() };
        calls::create(&member, &[name], options)?;
        let plan = arguments.workload(1, 1).warm_up(&member, name, operation)?.remove(0);
        let load = plan.start_as_noise(Cores::allowed()?.of_load(1))?;
        let (beside, noise) = (measure()?, load.next_window());
        load.stop().and(noise.check())?;
        let what = if operation == Operation::RefusedPut { "refusals" } else { "puts" };
        print_figure(&format!("{what} of the {name} neighbour"), noise.per_s(), "/s", Goal::None);
        for (calls, (beside, alone)) in CALLS.into_iter().zip(beside.into_iter().zip(alone)) {
            let label = format!("p99 of {calls}, {name} neighbour");
            print_figure(&label, beside, "µs", Goal::None);
            print_figure(&format!("{label}, ratio"), beside / alone, "×", Goal::Under(10.0));
        }
    }
    Ok(())
}
