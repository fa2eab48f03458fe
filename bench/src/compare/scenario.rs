//! Measures a workload at a fixed concurrency or rate, in rounds in which the clusters take turns,
//! and summarises each cluster's rounds.

use super::catalog::Method;
use super::stage::{Lane, Stage, turns};
use super::warnings::warning;
use super::window::{Measured, latency};
use crate::error::BenchError;
use crate::load::Tally;
use crate::results::{Focus, Measurement, Results, Scenario, Skipped, Spread, Window};

/// Adds the scenario to `results`. A server that refuses every call, for example for lack of a
/// permission, is recorded as skipped, and the run continues.
pub(super) fn run(stage: &mut Stage<'_, '_>, results: &mut Results) -> Result<(), BenchError> {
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
        let server = stage.server(lane);
        match summarize(server.clone(), lane, rounds) {
            Ok(measurement) => measurements.push(measurement),
            Err(reason) => {
                let message = format!("{} is missing for {server}. {reason}", stage.job.title());
                results.warnings.push(warning("failures", message));
                let name = workload.name.to_owned();
                results.skipped.push(Skipped { name, server: Some(server), reason });
            }
        }
    }
    if measurements.is_empty() {
        return Ok(());
    }
    results.scenarios.push(Scenario {
        name: workload.name.to_owned(),
        description: workload.describe(stage.arguments),
        operation: workload.unit().to_owned(),
        focus: if let Method::Rounds(focus) = workload.method { focus } else { Focus::Latency },
        setup: stage.job.setup,
        load: stage.load(),
        measurements,
    });
    Ok(())
}

/// Summarises a lane's rounds, or says why there is nothing to summarise.
fn summarize(server: String, lane: Lane, rounds: Vec<Measured>) -> Result<Measurement, String> {
    let mut total = Tally::default();
    rounds.iter().for_each(|round| total.merge(&round.tally));
    let rounds: Vec<Window> = rounds.into_iter().map(|round| round.window).collect();
    let spread = |of: fn(&Window) -> Option<f64>| Spread::of(rounds.iter().filter_map(of));
    if total.calls() == 0 {
        let cause = total.failure.as_deref().unwrap_or("no response arrived in time");
        return Err(format!("No call succeeded: {cause}."));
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
