//! Measures puts at half of a server's capacity, for long enough to cross several checkpoints: alone, and
//! then while a background job runs.
//!
//! Invariants:
//! - A job's latencies are those from its start to its end. The rests between jobs count nowhere.
//! - Where compactions are allowed, every round begins without history.

use std::time::{Duration, Instant};

use super::Arguments;
use super::catalog::{Disturbance, Rate};
use super::contender::Contender;
use super::disturbance::Event;
use super::host_probe::HostProbe;
use super::intervals::{Recorder, interval};
use super::stage::{Lane, Stage, turns};
use super::warnings::warning;
use super::window::{latency, microseconds};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Pacing, Plan, Running, Tally};
use crate::results::{Results, Skipped, Steady, SteadyRound, SteadyRun, Stretch};

/// A job is repeated until it has run for this part of a round, which is also how long the closed loop
/// runs that finds the capacity.
const PARTS_OF_A_ROUND: u32 = 3;
/// A short job is no longer repeated once its repetitions and rests have taken this many rounds.
const JOB_ROUNDS_MAX: u32 = 4;
const CAPACITY_CALLS_MIN: u64 = 2048;
const CAPACITY_TIME_MAX: Duration = Duration::from_secs(10);

/// Adds the workload to `results`. A server whose job fails or whose space runs out is recorded as
/// skipped, and the run continues.
pub(super) fn run(
    stage: &mut Stage<'_, '_>,
    (rate, job): (Rate, Option<Disturbance>),
    results: &mut Results,
) -> Result<(), BenchError> {
    let (workload, arguments, lanes) = (stage.job.workload, stage.arguments, stage.lanes());
    let timing = Timing::new(workload.round(arguments), job, arguments);
    let mut runs = Vec::new();
    for &lane in &lanes {
        stage.announce(lane, "closed loop", 0.0);
        let closed = take_turn(stage, lane, workload.pacing, |_, running| {
            record_capacity(running, &timing)
        })?;
        runs.push(closed.map(|closed| SteadyRun {
            server: stage.server(lane),
            capacity_per_s: closed.per_s(),
            ..SteadyRun::default()
        }));
    }
    let slowest = runs.iter().flatten().map(|run| run.capacity_per_s).fold(f64::MAX, f64::min);
    for run in runs.iter_mut().flatten() {
        let capacity_per_s = if rate == Rate::HalfOfOwn { run.capacity_per_s } else { slowest };
        run.offered_per_s = (capacity_per_s / 2.0).round().max(1.0);
    }

    let rounds = arguments.rounds();
    for round in 0..rounds {
        for (turn, index) in turns(lanes.len(), round).enumerate() {
            let (lane, Ok(run)) = (lanes[index], &mut runs[index]) else { continue };
            let done = (round * lanes.len() + turn) as f64 / (rounds * lanes.len()) as f64;
            stage.announce(lane, &format!("round {} of {rounds}", round + 1), done);
            let pacing = Pacing::Open { per_s: run.offered_per_s as u32 };
            let record = |contender: &mut Contender<'_>, running: &_| {
                record_round(contender, running, job, &timing)
            };
            match take_turn(stage, lane, pacing, record)? {
                Ok(measured) => run.rounds.push(measured),
                Err(reason) => runs[index] = Err(reason),
            }
        }
    }

    for (lane, reason) in
        lanes.iter().zip(&runs).filter_map(|(lane, run)| Some((lane, run.as_ref().err()?)))
    {
        let (name, server) = (workload.name.to_owned(), stage.server(*lane));
        let message = format!("{} is missing for {server}. {reason}", stage.job.title());
        results.warnings.push(warning("missing", message));
        results.skipped.push(Skipped { name, server: Some(server), reason: reason.clone() });
    }
    let runs: Vec<_> = runs.into_iter().flatten().collect();
    if !runs.is_empty() {
        results.steady.push(Steady {
            name: workload.name.to_owned(),
            description: workload.describe(arguments),
            setup: stage.job.setup,
            load: stage.load(),
            job: job.map(|job| job.noun().to_owned()),
            interval_s: timing.interval.as_secs_f64(),
            runs,
        });
    }
    Ok(())
}

/// The lengths of a round's parts.
struct Timing {
    interval: Duration,
    /// The time without a job.
    round: Duration,
    part: Duration,
    /// The time after each run of the job.
    rest: Duration,
}

impl Timing {
    fn new(round: Duration, job: Option<Disturbance>, arguments: &Arguments) -> Timing {
        // A compaction has only as much work as the puts have made since the previous one.
        let is_compaction = job == Some(Disturbance::Compaction);
        Timing {
            interval: interval(arguments),
            round,
            part: (round / PARTS_OF_A_ROUND).max(arguments.round()),
            rest: if is_compaction { 3 * arguments.round() } else { arguments.round() / 2 },
        }
    }
}

/// Runs the load on one cluster while `record` measures it, and then restores the cluster's state. The
/// inner error says why this server has no result.
fn take_turn<T>(
    stage: &mut Stage<'_, '_>,
    lane: Lane,
    pacing: Pacing,
    record: impl FnOnce(&mut Contender<'_>, &Running) -> Result<T, BenchError>,
) -> Result<Result<T, String>, BenchError> {
    let (arguments, mut plan) = (stage.arguments, Plan { pacing, ..stage.plan(lane)? });
    // The limit on the calls assumes that none of their space returns.
    let is_compacted = stage.job.workload.method.disturbance() == Some(Disturbance::Compaction);
    plan.calls.take_if(|_| is_compacted && !arguments.is_remote());
    let contender = &mut *stage.contenders[lane.contender];
    let running = plan.start().map_err(|error| contender.cluster.explain(error))?;
    interrupt::sleep(arguments.warm_up())?;
    let recorded = record(contender, &running);
    interrupt::check()?;
    let has_run_out = running.is_finished();
    running.stop().map_err(|error| contender.cluster.explain(error))?;
    contender.cluster.check()?;
    if arguments.may_compact() {
        contender.compact()?;
    }
    contender.settle(Some(Instant::now()))?;
    Ok(match recorded {
        _ if has_run_out => Err("It used up its share of the quota or the disk in a round. \
            Provide more space, or lower --seconds."
            .to_owned()),
        recorded => recorded.map_err(|error| format!("A round failed: {error}.")),
    })
}

/// Responses come in bursts, so a short closed loop goes on until it has had several.
fn record_capacity(running: &Running, timing: &Timing) -> Result<Tally, BenchError> {
    let mut recorder = Recorder::new(running, timing.interval);
    recorder.record_for(timing.part)?;
    while recorder.stretch().calls() < CAPACITY_CALLS_MIN
        && recorder.stretch().elapsed < CAPACITY_TIME_MAX
        && !running.is_finished()
    {
        recorder.record_for(timing.interval)?;
    }
    let tally = recorder.end_stretch();
    if tally.calls() == 0 {
        let cause = tally.failure.as_deref().unwrap_or("no response arrived in time");
        return Err(BenchError::Other(format!("no call succeeded: {cause}")));
    }
    Ok(tally)
}

fn record_round(
    contender: &mut Contender<'_>,
    running: &Running,
    job: Option<Disturbance>,
    timing: &Timing,
) -> Result<SteadyRound, BenchError> {
    let leader = contender.cluster.leader()?.unwrap_or(0);
    let probe = contender.cluster.directory().map(HostProbe::start).transpose()?;
    let mut meter = Meter { recorder: Recorder::new(running, timing.interval), probe };
    meter.recorder.record_for(timing.round)?;
    let mut round = SteadyRound { alone: meter.end_stretch().summary(), ..SteadyRound::default() };

    if let Some(job) = job {
        let (mut during, first_start) = (Sample::default(), Instant::now());
        while during.calls.elapsed < timing.part
            && first_start.elapsed() < JOB_ROUNDS_MAX * timing.round
            && !running.is_finished()
        {
            let start = Instant::now();
            let event = Event::begin(contender, job, leader)?;
            meter.recorder.record_during(&event)?;
            during.merge(&meter.end_stretch());
            meter.recorder.record_until(|_| event.is_finished())?;
            // Ctrl-C ends the load, and with it the recording, but not the job.
            interrupt::check()?;
            round.job_durations_s.push((event.join()? - start).as_secs_f64());
            meter.recorder.record_for(timing.rest)?;
            meter.end_stretch();
        }
        round.during_job = Some(during.summary());
    }
    meter.probe.map_or(Ok(()), HostProbe::stop)?;
    Ok(SteadyRound { intervals: meter.recorder.intervals, ..round })
}

/// Measures the load and the host over the same stretches of time.
struct Meter<'a> {
    recorder: Recorder<'a>,
    /// Absent for a remote target.
    probe: Option<HostProbe>,
}

impl Meter<'_> {
    fn end_stretch(&mut self) -> Sample {
        let host_writes = self.probe.as_ref().map(HostProbe::take).unwrap_or_default();
        Sample { calls: self.recorder.end_stretch(), host_writes }
    }
}

#[derive(Default)]
struct Sample {
    calls: Tally,
    host_writes: Tally,
}

impl Sample {
    fn merge(&mut self, other: &Sample) {
        self.calls.merge(&other.calls);
        self.host_writes.merge(&other.host_writes);
    }

    fn summary(&self) -> Stretch {
        Stretch {
            duration_s: self.calls.elapsed.as_secs_f64(),
            operations: self.calls.calls(),
            failures: self.calls.failures,
            latency: latency(&self.calls),
            generator_delay_p99_us: microseconds(self.calls.send_delay(0.99)),
            generator_limited: self.calls.is_generator_limited(),
            host_latency: latency(&self.host_writes),
            stolen_share: self.calls.stolen_share(),
        }
    }
}
