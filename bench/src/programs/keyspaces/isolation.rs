//! The phase `isolation`: the latency of a quiet keyspace while another one on its core is
//! saturated, or is over its quota.
//!
//! Invariant: a quiet call is sent on schedule whether or not earlier ones have completed, and
//! every call is awaited. A stall therefore shows in all the calls that fall into it.

use std::time::{Duration, Instant};

use corestone_client::{Completion, KeyspaceOptions, Pipeline, Request};

use super::calls::{self, address_of, block_on, failed, in_time};
use super::load::{Expected, Load};
use super::{Arguments, Goal, print_figure};
use crate::cluster::member::Member;
use crate::error::BenchError;
use crate::interrupt;

const QUIET: &str = "quiet";
/// The time between two calls to the quiet keyspace.
const INTERVAL: Duration = Duration::from_micros(2_500);
const SMALL_QUOTA_BYTES: i64 = 256 << 10;
const CALLS: [&str; 2] = ["gets", "puts"];

pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    println!("isolation: a quiet keyspace and a neighbour on one core");
    let member = arguments.start_member(1)?;
    calls::create(&member, &[QUIET], KeyspaceOptions::default())?;
    block_on(in_time(calls::call(&address_of(&member), QUIET, &calls::put())))?;
    let measure = || -> Result<[f64; 2], BenchError> {
        let p99_us = |request| block_on(p99_us(&member, request, arguments.seconds));
        Ok([p99_us(calls::get())?, p99_us(calls::put())?])
    };
    let alone = measure()?;
    for (calls, p99_us) in CALLS.into_iter().zip(alone) {
        print_figure(&format!("p99 of {calls}, alone"), p99_us, "µs", Goal::None);
    }
    // The saturated neighbour is last, because its checkpoints outlast its load.
    let neighbours =
        [("over-quota", SMALL_QUOTA_BYTES, Expected::NoSpace), ("saturated", 0, Expected::Success)];
    for (name, quota_bytes, expected) in neighbours {
        let options = KeyspaceOptions { quota_bytes, ..KeyspaceOptions::default() };
        calls::create(&member, &[name], options)?;
        let mut load = Load::start(&member, name, arguments.workload(1, 1), expected)?;
        let (begin, before) = (Instant::now(), load.counted());
        let beside = measure()?;
        let rate = (load.counted() - before) as f64 / begin.elapsed().as_secs_f64();
        load.stop()?;
        let what = if expected == Expected::NoSpace { "refusals" } else { "puts" };
        print_figure(&format!("{what} of the {name} neighbour"), rate, "/s", Goal::None);
        for (calls, (beside, alone)) in CALLS.into_iter().zip(beside.into_iter().zip(alone)) {
            let label = format!("p99 of {calls}, {name} neighbour");
            print_figure(&label, beside, "µs", Goal::None);
            print_figure(&format!("{label}, ratio"), beside / alone, "×", Goal::Under(10.0));
        }
    }
    Ok(())
}

/// Sends `request` to the quiet keyspace at a fixed rate. A call's token is its time of sending.
async fn p99_us(
    member: &Member,
    request: Request<'_>,
    window: Duration,
) -> Result<f64, BenchError> {
    let address = address_of(member);
    let (mut pipeline, _) = in_time(Pipeline::connect_to_shard(&address, QUIET, 0)).await?;
    let (begin, mut latencies_ns, mut failure) = (Instant::now(), Vec::new(), None);
    let now_ns = || begin.elapsed().as_nanos() as u64;
    let mut on_completion = |completion: Completion<'_>| {
        latencies_ns.push(now_ns() - completion.token);
        failure = failure.take().or(completion.answer().err());
    };
    let mut due = begin;
    while due < begin + window {
        pipeline.submit(&request, now_ns()).map_err(|_full| {
            BenchError::Member("the quiet keyspace has stalled for seconds".to_owned())
        })?;
        due += INTERVAL;
        while 0 < pipeline.in_flight() {
            let driving = tokio::time::timeout_at(due.into(), pipeline.drive(&mut on_completion));
            let Ok(driven) = driving.await else { break };
            driven.map_err(failed)?;
        }
        // tokio's timer would round this up to a millisecond.
        interrupt::sleep(due.saturating_duration_since(Instant::now()))?;
    }
    while 0 < pipeline.in_flight() {
        in_time(pipeline.drive(&mut on_completion)).await?;
    }
    failure.map_or(Ok(()), |error| Err(failed(error)))?;
    latencies_ns.sort_unstable();
    Ok(latencies_ns[(latencies_ns.len() * 99).div_ceil(100) - 1] as f64 / 1e3)
}
