//! Records the latency of calls at a fixed rate before, during and after a disturbance: a backup, a
//! compaction, a burst of writes or the death of the leader.
//!
//! Invariant: every cluster gets the same rate and holds the same data.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::catalog::{Disturbance, Method};
use super::contender::Contender;
use super::disturbance::Event;
use super::intervals::{Recorder, interval};
use super::stage::Stage;
use super::{Arguments, burst};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Plan, Running};
use crate::results::{Timeline, Trace};

/// etcd fails a put that it had forwarded to a dead leader after 7 s. The trace must include that.
const LOST_CALL_TIME: Duration = Duration::from_millis(7500);

pub(super) fn run(stage: &mut Stage<'_, '_>) -> Result<Timeline, BenchError> {
    let (workload, arguments, lanes) = (stage.job.workload, stage.arguments, stage.lanes());
    let mut traces = Vec::new();
    for (turn, &lane) in lanes.iter().enumerate() {
        let done = turn as f64 / lanes.len() as f64;
        if workload.method == Method::Timeline(Disturbance::Compaction) {
            stage.announce(lane, "writing the history", done);
            let contender = &mut *stage.contenders[lane.contender];
            contender.compact()?;
            contender.fill(&workload)?;
            contender.settle(Some(Instant::now()))?;
        }
        stage.announce(lane, "recording", done);
        let plan = stage.plan(lane)?;
        let contender = &mut *stage.contenders[lane.contender];
        let trace = match workload.method {
            Method::Timeline(kind) => trace(contender, plan, kind, arguments),
            _ => burst::trace(contender, &workload, plan, arguments),
        };
        interrupt::check()?;
        traces.push(trace.map_err(|error| contender.cluster.explain(error))?);
        contender.cluster.check()?;
        contender.settle(Some(Instant::now()))?;
    }
    Ok(Timeline {
        name: workload.name.to_owned(),
        description: workload.describe(arguments),
        setup: stage.job.setup,
        load: stage.load(),
        interval_s: interval(arguments).as_secs_f64(),
        traces,
    })
}

fn trace(
    contender: &mut Contender<'_>,
    plan: Plan,
    kind: Disturbance,
    arguments: &Arguments,
) -> Result<Trace, BenchError> {
    let calm = 2 * arguments.round();
    let leader = contender.cluster.leader()?.unwrap_or(0);
    let running = plan.start()?;
    interrupt::sleep(arguments.warm_up())?;
    let mut recorder = Recorder::new(&running, interval(arguments));
    recorder.record_until(|elapsed| calm <= elapsed)?;

    let event_start = recorder.start.elapsed();
    let event = Event::begin(contender, kind, leader)?;
    recorder.record_until(|_| event.is_finished())?;
    let mut event_end = event_start;
    if event.is_finished() {
        event_end = event.join()? - recorder.start;
    }
    let mut end = event_end + calm;
    if kind.ends_leader() && !arguments.quick {
        end = end.max(event_start + LOST_CALL_TIME + arguments.round());
    }
    recorder.record_until(|elapsed| end <= elapsed)?;
    let trace = finish(contender, &running, recorder, event_start..event_end);
    if kind == Disturbance::LeaderFreeze {
        // The load can stop only once the calls that wait for the frozen member have failed.
        contender.cluster.kill(leader)?;
    }
    running.stop()?;
    trace
}

/// The trace of a load that must still be running.
pub(super) fn finish(
    contender: &Contender<'_>,
    running: &Running,
    recorder: Recorder<'_>,
    event: Range<Duration>,
) -> Result<Trace, BenchError> {
    if running.is_finished() {
        let name = contender.name();
        return Err(BenchError::Other(format!(
            "{name} has too little space left for the timeline; compact it, or raise its quota"
        )));
    }
    Ok(Trace {
        server: contender.name().to_owned(),
        event_start_s: event.start.as_secs_f64(),
        event_end_s: event.end.as_secs_f64(),
        generator_limited: recorder.stretch().is_generator_limited(),
        unfinished_calls: running.end_window().pending,
        stolen_share: recorder.stretch().stolen_share(),
        intervals: recorder.intervals,
    })
}
