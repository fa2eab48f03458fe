//! Measures a workload at a fixed concurrency or rate, in rounds in which the clusters take turns,
//! and summarises each cluster's rounds.

use super::catalog::Method;
use super::stage::{Lane, Stage, turns};
use super::window::{Measured, latency};
use crate::error::BenchError;
use crate::load::Tally;
use crate::results::{Focus, Measurement, Scenario, Spread, Window};

pub(super) fn run(stage: &mut Stage<'_, '_>) -> Result<Scenario, BenchError> {
    let (workload, rounds) = (stage.job.workload, stage.arguments.rounds());
    let lanes = stage.lanes();
    let mut measured: Vec<Vec<Measured>> = lanes.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for (turn, index) in turns(lanes.len(), round).enumerate() {
            let lane = lanes[index];
            let done = (round * lanes.len() + turn) as f64 / (rounds * lanes.len()) as f64;
            stage.announce(lane, &format!("round {} of {rounds}", round + 1), done);
            let plan = stage.plan(lane)?;
            measured[index].push(stage.measure(lane, plan)?);
        }
    }
    let mut measurements = Vec::new();
    for (lane, rounds) in lanes.into_iter().zip(measured) {
        measurements.push(summarize(stage.server(lane), lane, rounds)?);
    }
    Ok(Scenario {
        name: workload.name.to_owned(),
        description: workload.describe(stage.arguments),
        operation: workload.unit().to_owned(),
        focus: if let Method::Rounds(focus) = workload.method { focus } else { Focus::Latency },
        setup: stage.job.setup,
        load: stage.load(),
        measurements,
    })
}

fn summarize(server: String, lane: Lane, rounds: Vec<Measured>) -> Result<Measurement, BenchError> {
    let mut total = Tally::default();
    rounds.iter().for_each(|round| total.merge(&round.tally));
    let rounds: Vec<Window> = rounds.into_iter().map(|round| round.window).collect();
    let spread = |of: fn(&Window) -> Option<f64>| Spread::of(rounds.iter().filter_map(of));
    if total.calls() == 0 {
        let cause = total.failure.as_deref().unwrap_or("no response arrived in time");
        return Err(BenchError::Other(format!("no call to {server} succeeded: {cause}")));
    }
    let limited = rounds.iter().filter(|round| round.generator_limit.is_some()).count();
    Ok(Measurement {
        server,
        protocol: lane.recorded_protocol(),
        rate_per_s: spread(|round| Some(round.rate_per_s)).unwrap_or_default(),
        p50_us: spread(|round| round.latency.at(50.0)).unwrap_or_default(),
        p99_us: spread(|round| round.latency.at(99.0)).unwrap_or_default(),
        latency: latency(&total),
        cpu_per_operation_us: spread(|round| round.cpu_per_operation_us),
        server_cpu_share: spread(|round| round.server_cpu_share),
        memory_bytes: spread(|round| round.memory_bytes.map(|bytes| bytes as f64)),
        written_per_operation_bytes: spread(|round| round.written_per_operation_bytes),
        failures: total.failures,
        failure_example: total.failure.clone(),
        generator_limited: rounds.len() <= 2 * limited,
        rounds,
    })
}
