//! Records the latency of puts at a fixed rate before, during and after a disturbance: a backup, a
//! compaction or the death of the leader.
//!
//! Invariants:
//! - Every cluster gets the same rate and holds the same data.
//! - A call counts in the interval in which it ends, with its latency from when it was due. A stall
//!   therefore shows as empty intervals followed by a peak.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Arguments;
use super::catalog::Disturbance;
use super::contender::Contender;
use super::stage::Stage;
use super::window::microseconds;
use crate::client::{BlockingClient, Protocol};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Plan, Running, Tally};
use crate::results::{Interval, Timeline, Trace};

/// The longest that a disturbance may last.
const EVENT_TIME_MAX: Duration = Duration::from_secs(600);
/// etcd fails a put that it had forwarded to a dead leader after 7 s. The trace must include that.
const LOST_CALL_TIME: Duration = Duration::from_millis(7500);
/// A probe for the new leader gives up on a put after this long, because the put may be lost.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(60);

/// A disturbance in progress. It returns the time at which it ended.
type Event = JoinHandle<Result<Instant, BenchError>>;

pub(super) fn run(stage: &mut Stage<'_, '_>, kind: Disturbance) -> Result<Timeline, BenchError> {
    let (workload, arguments, lanes) = (stage.job.workload, stage.arguments, stage.lanes());
    let mut traces = Vec::new();
    for (turn, &lane) in lanes.iter().enumerate() {
        let done = turn as f64 / lanes.len() as f64;
        if kind == Disturbance::Compaction {
            stage.announce(lane, "writing the history", done);
            let contender = &mut *stage.contenders[lane.contender];
            contender.compact()?;
            contender.fill(&workload)?;
            contender.settle(Some(Instant::now()))?;
        }
        stage.announce(lane, "recording", done);
        let plan = stage.plan(lane)?;
        let contender = &mut *stage.contenders[lane.contender];
        let trace = trace(contender, plan, kind, arguments);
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

fn interval(arguments: &Arguments) -> Duration {
    (arguments.round() / 5).clamp(Duration::from_millis(100), Duration::from_secs(1))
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
    let event = begin(contender, kind, leader)?;
    recorder.record_until(|_| event.is_finished())?;
    let mut event_end = event_start;
    if event.is_finished() {
        event_end = event.join().expect("an event does not panic")? - recorder.start;
    }
    let mut end = event_end + calm;
    if kind == Disturbance::LeaderKill && !arguments.quick {
        end = end.max(event_start + LOST_CALL_TIME + arguments.round());
    }
    recorder.record_until(|elapsed| end <= elapsed)?;

    let Recorder { intervals, total, .. } = recorder;
    let (has_ended, unfinished_calls) = (running.is_finished(), running.end_window().pending);
    running.stop()?;
    if has_ended {
        let name = contender.name();
        return Err(BenchError::Other(format!(
            "{name} has too little space left for the timeline; compact it, or raise its quota"
        )));
    }
    Ok(Trace {
        server: contender.name().to_owned(),
        event_start_s: event_start.as_secs_f64(),
        event_end_s: event_end.as_secs_f64(),
        generator_limited: total.is_generator_limited(),
        unfinished_calls,
        intervals,
    })
}

/// Starts the disturbance. Its thread is not joined after Ctrl-C, so that the run ends at once.
fn begin(
    contender: &mut Contender<'_>,
    kind: Disturbance,
    leader: usize,
) -> Result<Event, BenchError> {
    let cluster = &mut contender.cluster;
    let endpoints = cluster.endpoints(Protocol::Grpc);
    let member = if kind == Disturbance::LeaderKill { leader + 1 } else { leader };
    let endpoint = endpoints[member % endpoints.len()].clone();
    let security = cluster.admin_security().clone();
    let probe_key = format!("{}probe", cluster.prefix());
    if kind == Disturbance::LeaderKill {
        cluster.kill(leader)?;
    }
    Ok(thread::spawn(move || {
        let mut client = BlockingClient::open(&endpoint, &security)?;
        client.set_timeout(EVENT_TIME_MAX);
        match kind {
            Disturbance::Backup => client.snapshot().map(drop)?,
            Disturbance::Compaction => client.run(async |connection| {
                connection.compact(connection.status().await?.revision, true).await
            })?,
            Disturbance::LeaderKill => await_failover(&mut client, probe_key.as_bytes())?,
        }
        Ok(Instant::now())
    }))
}

/// Puts `key` until a put succeeds.
fn await_failover(client: &mut BlockingClient, key: &[u8]) -> Result<(), BenchError> {
    client.set_timeout(FAILOVER_TIME_MAX);
    client.run(async |connection| {
        // The timeout grows, so that a put can succeed on a slow disk too.
        let mut timeout = PROBE_TIMEOUT;
        loop {
            match tokio::time::timeout(timeout, connection.put(key, b"", 0)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) if error.is_broken() => return Err(error),
                Ok(Err(_)) => tokio::time::sleep(PROBE_TIMEOUT / 10).await,
                Err(_) => timeout += timeout / 20,
            }
        }
    })
}

/// Cuts a running load into intervals.
struct Recorder<'a> {
    running: &'a Running,
    interval: Duration,
    start: Instant,
    intervals: Vec<Interval>,
    total: Tally,
}

impl<'a> Recorder<'a> {
    fn new(running: &'a Running, interval: Duration) -> Recorder<'a> {
        let start = running.begin_window();
        Recorder { running, interval, start, intervals: Vec::new(), total: Tally::default() }
    }

    /// Records intervals until `is_done`, which receives the time since the start, or until the
    /// load ends.
    fn record_until(&mut self, is_done: impl Fn(Duration) -> bool) -> Result<(), BenchError> {
        while !is_done(self.start.elapsed()) && !self.running.is_finished() {
            let into_interval = self.start.elapsed().as_nanos() % self.interval.as_nanos();
            interrupt::sleep(self.interval - Duration::from_nanos(into_interval as u64))?;
            let tally = self.running.next_window();
            let if_any = |latency| (0 < tally.calls()).then(|| microseconds(latency));
            self.intervals.push(Interval {
                end_s: self.start.elapsed().as_secs_f64(),
                operations: tally.calls(),
                failures: tally.failures,
                p50_us: if_any(tally.latency(0.5)),
                p99_us: if_any(tally.latency(0.99)),
                max_us: if_any(tally.latency_max()),
            });
            self.total.merge(&tally);
        }
        Ok(())
    }
}
