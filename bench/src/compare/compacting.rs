//! Measures puts at a fixed rate while history is compacted on a schedule, as Kubernetes does it. At the end
//! of each *period*, the store is compacted to the revision that it had at the period's start.
//!
//! Invariants:
//! - The window begins and ends just before a compaction, so it covers whole compactions, each of which
//!   removes the history of one period.
//! - The load never pauses, and the latencies and all costs are those of the window. Work that a server
//!   defers past its end is offset by the work that it has deferred into it.

use std::time::{Duration, Instant};

use super::Arguments;
use super::catalog::Workload;
use super::contender::Contender;
use super::cost::Counters;
use super::window::{Measured, summarize, wait};
use crate::client::{BlockingClient, Protocol};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Plan, Running};
use crate::results::Window;

/// The first period makes history, and the second keeps it. Only then has a compaction its usual work.
const WARM_UP_PERIODS: u32 = 2;
const MEASURED_PERIODS: u32 = 2;
/// The periods of one round.
pub(super) const PERIODS: u32 = WARM_UP_PERIODS + MEASURED_PERIODS;

/// Runs `plan`, which is a load of `workload`, for one round. It leaves no history.
pub(super) fn measure(
    contender: &Contender<'_>,
    workload: &Workload,
    mut plan: Plan,
    arguments: &Arguments,
) -> Result<Measured, BenchError> {
    // The limit on the calls assumes that none of their space returns.
    plan.calls.take_if(|_| !arguments.is_remote());
    let measured = measure_running(contender, plan, workload.round(arguments));
    interrupt::check()?;
    let measured = measured.map_err(|error| contender.cluster.explain(error))?;
    contender.cluster.check()?;
    contender.compact()?;
    contender.settle(Some(Instant::now()))?;
    Ok(measured)
}

fn measure_running(
    contender: &Contender<'_>,
    plan: Plan,
    period: Duration,
) -> Result<Measured, BenchError> {
    let cluster = &contender.cluster;
    let mut schedule = Schedule::begin(contender, period)?;
    let running = plan.start()?;
    schedule.run(&running, WARM_UP_PERIODS)?;
    let (before, _) = (Counters::read(cluster), running.begin_window());
    let is_cut_short = !schedule.run(&running, MEASURED_PERIODS)?;
    let (tally, after) = (running.end_window(), Counters::read(cluster));
    running.stop()?;
    let busy = after.usage.since(&before.usage).cpu.filter(|_| !is_cut_short);
    let window = Window {
        server_cpu_share: busy.map(|cpu| cpu.div_duration_f64(tally.elapsed)),
        memory_bytes: after.usage.resident_bytes,
        ..summarize(&tally, after.cost_since(&before, tally.calls()))
    };
    Ok(Measured { window, tally, is_cut_short })
}

/// The compactions of one round.
struct Schedule {
    client: BlockingClient,
    period: Duration,
    /// When the last period ended, or the round began.
    ended_at: Instant,
    /// The store's revision at the start of the last period, to which the next one compacts.
    kept_revision: Option<i64>,
}

impl Schedule {
    fn begin(contender: &Contender<'_>, period: Duration) -> Result<Schedule, BenchError> {
        let leader = &contender.endpoints(Protocol::Grpc)?[0];
        let client = BlockingClient::open(leader, contender.cluster.admin_security())?;
        Ok(Schedule { client, period, ended_at: Instant::now(), kept_revision: None })
    }

    /// Runs some periods, each of which begins with its compaction. Returns false if the load has ended
    /// before them.
    fn run(&mut self, running: &Running, periods: u32) -> Result<bool, BenchError> {
        for _ in 0..periods {
            let revision = self.client.status()?.revision;
            if let Some(kept) = self.kept_revision.replace(revision) {
                self.client.run(async |connection| {
                    match connection.compact(kept, false).await {
                        Err(error) if error.is_compacted() => Ok(()),
                        result => result,
                    }
                })?;
            }
            self.ended_at += self.period;
            if !wait(running, self.ended_at.saturating_duration_since(Instant::now()))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
