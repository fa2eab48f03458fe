//! Measures a workload at a fixed concurrency or rate, in rounds in which the clusters take turns,
//! and summarises each cluster's rounds.

use super::catalog::Method;
use super::stage::{Lane, Stage, turns};
use super::warnings::warning;
use super::window::{Measured, OUT_OF_SPACE, latency, memory_after};
use crate::cluster::Kind;
use crate::error::BenchError;
use crate::load::{Plan, Tally};
use crate::results::{Focus, Measurement, Results, Scenario, Skipped, Spread, Window};

/// The first server sets the number of operations before memory is compared, within this many times
/// `--seconds`.
const EQUAL_ROUNDS_MAX: u32 = 10;

/// Adds the scenario to `results`. A server that refuses every call, for example for lack of a
/// permission, is recorded as skipped, and the run continues.
pub(super) fn run(stage: &mut Stage<'_, '_>, results: &mut Results) -> Result<(), BenchError> {
    let (workload, rounds) = (stage.job.workload, stage.arguments.rounds());
    let lanes = stage.lanes();
    // Aging a store has prepared it already.
    let is_aged = workload.method == Method::Compacting;
    let is_prepared = workload.writes_in_bulk()
        && !is_aged
        && !stage.arguments.quick
        && !stage.arguments.is_remote();
    let memory_bytes = if is_prepared { Some(prepare(stage, &lanes)?) } else { None };
    let mut measured: Vec<Vec<Measured>> = lanes.iter().map(|_| Vec::new()).collect();
    let mut order: Vec<(usize, usize)> = (0..rounds)
        .flat_map(|round| turns(lanes.len(), round).map(move |index| (round, index)))
        .collect();
    // A cluster's second protocol writes last, so that its history is not in the first's memory.
    let writes_second = |index: usize| {
        workload.writes() && 0 < index && lanes[index - 1].contender == lanes[index].contender
    };
    order.sort_by_key(|&(_, index)| writes_second(index));
    for (turn, &(round, index)) in order.iter().enumerate() {
        let (lane, done) = (lanes[index], turn as f64 / order.len() as f64);
        stage.announce(lane, &format!("round {} of {rounds}", round + 1), done);
        let mut plan = stage.plan(lane)?;
        if is_aged {
            // With the last round's keys, a round would replace exactly the values that lie together.
            plan.data = plan.data.reseeded(round as u16);
        }
        let mut outcome = stage.measure(lane, plan)?;
        outcome.window.memory_bytes.take_if(|_| writes_second(index));
        measured[index].push(outcome);
    }
    let mut measurements = Vec::new();
    for (index, (lane, rounds)) in lanes.into_iter().zip(measured).enumerate() {
        let server = stage.server(lane);
        match summarize(server.clone(), lane, rounds) {
            Ok(mut measurement) => {
                if let Some(memory_bytes) = &memory_bytes {
                    measurement.memory_bytes = Spread::of(memory_bytes[index].map(|it| it as f64));
                }
                measurements.push(measurement);
            }
            Err(reason) => {
                let message = format!("{} is missing for {server}. {reason}", stage.job.title());
                results.warnings.push(warning("missing", message));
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
        focus: match workload.method {
            Method::Rounds(focus) => focus,
            Method::Rare | Method::Rest | Method::Resume(_) => Focus::Cpu,
            _ => Focus::Latency,
        },
        setup: stage.job.setup,
        load: stage.load(),
        measurements,
    });
    Ok(())
}

/// Gives fresh clusters the same number of operations, and returns each lane's memory after them. Then
/// brings their WALs into steady use.
fn prepare(stage: &Stage<'_, '_>, lanes: &[Lane]) -> Result<Vec<Option<u64>>, BenchError> {
    let mut order: Vec<_> = lanes.iter().copied().enumerate().collect();
    order.sort_by_key(|(_, lane)| {
        stage.contenders[lane.contender].cluster.description().kind != Kind::Etcd
    });
    let (mut calls, mut time_max) =
        (stage.arguments.keys(), stage.arguments.round() * EQUAL_ROUNDS_MAX);
    let mut memory_bytes = vec![None; lanes.len()];
    for (turn, (index, lane)) in order.into_iter().enumerate() {
        stage.announce(lane, "memory", 0.0);
        let (contender, plan) = (&*stage.contenders[lane.contender], stage.plan(lane)?);
        let plan = Plan { calls: Some(plan.calls.unwrap_or(calls).min(calls)), ..plan };
        let (done, bytes) = memory_after(contender, plan, time_max)?;
        if turn == 0 {
            (calls, time_max) = (done.max(1), time_max * EQUAL_ROUNDS_MAX);
        }
        memory_bytes[index] = bytes.filter(|_| calls <= done);
        contender.fill_wal(&stage.job.workload)?;
    }
    Ok(memory_bytes)
}

/// Summarises a lane's rounds, or says why there is nothing to summarise.
fn summarize(server: String, lane: Lane, mut rounds: Vec<Measured>) -> Result<Measurement, String> {
    let cut_short = rounds.iter().any(|round| round.is_cut_short);
    rounds.retain(|round| !round.is_cut_short || 0 < round.tally.calls() + round.tally.failures);
    if rounds.is_empty() {
        return Err(OUT_OF_SPACE.to_owned());
    }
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
        sustainable_per_s: spread(|round| round.sustainable_per_s),
        p50_us: spread(|round| round.latency.at(50.0)).unwrap_or_default(),
        p99_us: spread(|round| round.latency.at(99.0)).unwrap_or_default(),
        latency: latency(&total),
        cpu_per_operation_us: spread(|round| round.cpu_per_operation_us),
        server_cpu_share: spread(|round| round.server_cpu_share),
        memory_bytes: spread(|round| round.memory_bytes.map(|bytes| bytes as f64)),
        written_per_operation_bytes: spread(|round| round.written_per_operation_bytes),
        disk_requests_per_operation: spread(|round| round.disk_requests_per_operation),
        failures: total.failures,
        failure_example: total.failure.clone(),
        generator_limited: rounds.len() <= 2 * limited,
        cut_short,
        rounds,
    })
}
