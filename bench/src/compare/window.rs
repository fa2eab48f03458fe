//! Measures one window: a stretch of load on one cluster, with what it cost the servers.
//!
//! Rates and latencies come from the window alone, after a warm-up. CPU and disk work count
//! from before the warm-up until the cluster is idle again, and are divided by all operations in
//! that time. Work that a server defers, such as a checkpoint, is therefore charged to it and does
//! not run during the next server's window. The *sustainable* rate counts that work too.
//!
//! Invariant: no call is in flight at either end of the charged time, and connections are opened
//! before it and closed after it.

use std::time::{Duration, Instant};

use super::Arguments;
use super::catalog::{LISTERS, Method, Workload};
use super::contender::Contender;
use super::cost::{Cost, Counters};
use super::idle::Idle;
use crate::client::Protocol;
use crate::error::{BenchError, io_error};
use crate::interrupt;
use crate::load::{Operation, Pacing, Plan, Running, Tally};
use crate::results::{GeneratorLimit, Latency, PERCENTILES, Percentile, Window};

/// A thread or a set of cores counts as full from this share on.
const FULL_SHARE: f64 = 0.9;
/// How often a wait checks whether the load has ended.
const POLL: Duration = Duration::from_millis(20);
/// The niceness of the threads that list beside measured puts. Where they share a CPU with the
/// thread that puts, they must not delay it.
const LISTER_NICENESS: i32 = 10;

/// Why a cluster has no result, if no window outlasted its warm-up.
pub(super) const OUT_OF_SPACE: &str = "It used up its share of the quota or the disk before \
    anything was measured. Provide more space, or measure fewer workloads with --only.";

/// A measured window.
pub(super) struct Measured {
    pub window: Window,
    pub tally: Tally,
    /// Whether the window ended early, because it had written all that it may. If that happened
    /// in the warm-up, the window has no operations.
    pub is_cut_short: bool,
}

/// Runs `plan`, which is a load of `workload`, for one round.
pub(super) fn measure(
    contender: &Contender<'_>,
    workload: &Workload,
    plan: Plan,
    arguments: &Arguments,
) -> Result<Measured, BenchError> {
    let measured = match workload.method {
        Method::Rest => measure_rest(contender, plan, workload.round(arguments)),
        _ => measure_running(contender, workload, plan, arguments),
    };
    interrupt::check()?;
    let measured = measured.map_err(|error| contender.cluster.explain(error))?;
    contender.cluster.check()?;
    Ok(measured)
}

fn measure_running(
    contender: &Contender<'_>,
    workload: &Workload,
    plan: Plan,
    arguments: &Arguments,
) -> Result<Measured, BenchError> {
    let cluster = &contender.cluster;
    let is_open = matches!(plan.pacing, Pacing::Open { .. });
    // A window holds only a few lists, so it begins and ends between two of them.
    let is_list = matches!(plan.operation, Operation::List { .. });
    let has_listers = workload.method == Method::BesideLists;
    let listers = has_listers.then(|| start_listers(contender, &plan)).transpose()?;
    let idle = match workload.idle_connections(arguments) {
        0 => None,
        count => Some(Idle::open(&plan, count)?),
    };
    if idle.is_some() {
        contender.settle(None)?;
    }
    let running = plan.start()?;
    if is_list {
        wait(&running, arguments.warm_up())?;
    }
    let idle_before = running.pause_for(|| {
        if matches!(workload.operation, Operation::KeepAlive { .. }) {
            // Granting the leases is not charged.
            contender.settle(Some(Instant::now()))?;
        }
        let counters = Counters::read(cluster);
        running.begin_window();
        Ok::<_, BenchError>(counters)
    })?;
    let mut at_start = (idle_before.usage, Instant::now());
    let mut charged_calls = 0;
    if !is_list {
        wait(&running, arguments.warm_up())?;
        at_start = (cluster.usage(), Instant::now());
        charged_calls = running.next_window().calls();
    }
    let is_cut_short = !wait(&running, workload.round(arguments))?;
    let mut tally = running.end_window();
    let mut at_end = (cluster.usage(), Instant::now());
    running.pause();
    let rest = running.next_window();
    charged_calls += tally.calls() + rest.calls();
    if is_list || tally.calls() == 0 {
        tally.merge(&rest);
        at_end = (cluster.usage(), Instant::now());
    }
    if let Some(lists) = listers.map(Running::stop).transpose()? {
        // A refused list makes the puts look better than they are.
        tally.failures += lists.failures;
        tally.failure = tally.failure.take().or(lists.failure);
    }
    contender.settle(workload.writes().then(Instant::now))?;
    let waiting_cpu = match workload.method {
        Method::Rare => contender.await_late_checkpoint()?,
        _ => Duration::ZERO,
    };
    let mut idle_after = Counters::read(cluster);
    idle_after.usage.cpu = idle_after.usage.cpu.map(|cpu| cpu.saturating_sub(waiting_cpu));
    running.stop()?;
    if let Some(idle) = idle {
        idle.close()?;
        contender.settle(None)?;
    }
    if matches!(
        workload.operation,
        Operation::KeepAlive { .. } | Operation::Lock { .. } | Operation::Kubernetes { .. }
    ) {
        // Stopping has revoked their leases. That is not charged, but must not outlast the turn.
        contender.settle(Some(Instant::now()))?;
    }

    // Beside lists, the server's work is not that of the measured calls.
    let cost = idle_after.cost_since(&idle_before, if has_listers { 0 } else { charged_calls });
    let busy = at_end.0.since(&at_start.0).cpu.filter(|_| !is_cut_short);
    let server_cpu_share = busy.map(|cpu| cpu.div_duration_f64(at_end.1 - at_start.1));
    let cores = cluster.description().cpus.len() as f64;
    let is_server_full =
        cluster.is_local() && server_cpu_share.is_some_and(|share| FULL_SHARE * cores <= share);
    // A closed loop of writes can outrun the CPUs for a short round, by leaving a checkpoint for later.
    let sustainable_per_s = cost
        .cpu_us
        .filter(|_| cluster.is_local() && workload.writes() && !is_open)
        .map(|cpu_us| tally.per_s().min(cores * 1e6 / cpu_us));
    let window = Window {
        sustainable_per_s,
        deferred_cpu_s: idle_after.usage.since(&at_end.0).cpu.map(|cpu| cpu.as_secs_f64()),
        server_cpu_share,
        memory_bytes: at_end.0.resident_bytes,
        generator_limit: generator_limit(&tally, is_server_full && !is_open),
        ..summarize(&tally, cost)
    };
    Ok(Measured { window, tally, is_cut_short })
}

/// Sets up `plan`, and keeps it paused for `round`, which is rounded up to whole seconds.
fn measure_rest(
    contender: &Contender<'_>,
    plan: Plan,
    round: Duration,
) -> Result<Measured, BenchError> {
    let (cluster, running) = (&contender.cluster, plan.start()?);
    running.pause();
    contender.settle(Some(Instant::now()))?;
    let (before, seconds) = (Counters::read(cluster), round.as_secs_f64().ceil() as u64);
    running.begin_window();
    interrupt::sleep(Duration::from_secs(seconds))?;
    let (mut tally, after) = (running.next_window(), Counters::read(cluster));
    tally.calls = seconds;
    running.stop()?;
    contender.settle(Some(Instant::now()))?;
    let cost = after.cost_since(&before, seconds);
    let window = Window {
        server_cpu_share: cost.cpu_us.map(|cpu_us| cpu_us / 1e6),
        memory_bytes: after.usage.resident_bytes,
        ..summarize(&tally, cost)
    };
    Ok(Measured { window, tally, is_cut_short: false })
}

/// The measurements of a window that follow from its calls and their cost.
pub(super) fn summarize(tally: &Tally, cost: Cost) -> Window {
    Window {
        duration_s: tally.elapsed.as_secs_f64(),
        operations: tally.calls(),
        failures: tally.failures,
        rate_per_s: tally.per_s(),
        latency: latency(tally),
        cpu_per_operation_us: cost.cpu_us,
        written_per_operation_bytes: cost.written_bytes,
        disk_requests_per_operation: cost.disk_requests,
        generator_cpu_share: tally.generator_cpu_share(),
        generator_limit: generator_limit(tally, false),
        stolen_share: tally.stolen_share(),
        ..Window::default()
    }
}

/// Runs `plan` for its calls, or for `time_max`. Returns the calls that ended, and the members' memory then.
pub(super) fn memory_after(
    contender: &Contender<'_>,
    plan: Plan,
    time_max: Duration,
) -> Result<(u64, Option<u64>), BenchError> {
    let run = || {
        let running = plan.start()?;
        wait(&running, time_max)?;
        running.pause();
        let memory_bytes = contender.cluster.usage().resident_bytes;
        let tally = running.stop()?;
        Ok((tally.calls() + tally.failures, memory_bytes))
    };
    let measured = run().map_err(|error| contender.cluster.explain(error))?;
    contender.settle(Some(Instant::now()))?;
    Ok(measured)
}

/// Starts the clients that list the data set of `puts` over and over.
fn start_listers(contender: &Contender<'_>, puts: &Plan) -> Result<Running, BenchError> {
    let plan = Plan {
        endpoints: contender.endpoints(Protocol::Grpc)?,
        protocol: Protocol::Grpc,
        operation: Operation::List { page_keys: None },
        connections: LISTERS,
        pacing: Pacing::Closed { outstanding: LISTERS },
        calls: None,
        ..puts.clone()
    };
    // On Linux, niceness belongs to a thread, and the threads that it starts inherit it.
    let start = move || {
        rustix::process::nice(LISTER_NICENESS).map_err(io_error("lowering a thread's priority"))?;
        plan.start()
    };
    std::thread::spawn(start).join().expect("a load reports errors, it does not panic")
}

/// Lets the load run for `duration`. Returns false if it ended earlier.
pub(super) fn wait(running: &Running, duration: Duration) -> Result<bool, BenchError> {
    let deadline = Instant::now() + duration;
    while !running.is_finished() {
        match deadline.checked_duration_since(Instant::now()) {
            Some(left) => interrupt::sleep(left.min(POLL))?,
            None => return Ok(true),
        }
    }
    Ok(false)
}

/// A busy generator does not limit a closed loop whose server is full too.
fn generator_limit(tally: &Tally, is_server_the_limit: bool) -> Option<GeneratorLimit> {
    if is_server_the_limit || !tally.is_generator_limited() {
        None
    } else if FULL_SHARE <= tally.generator_cpu_share() || tally.send_delay(0.99).is_zero() {
        Some(GeneratorLimit::Cpu)
    } else {
        Some(GeneratorLimit::Late)
    }
}

pub(crate) fn latency(tally: &Tally) -> Latency {
    let histogram = tally.latencies_ns();
    if histogram.is_empty() {
        return Latency::default();
    }
    let point = |percentile: f64| Percentile {
        percentile,
        latency_us: microseconds(tally.latency(percentile / 100.0)),
    };
    Latency {
        samples: histogram.len(),
        mean_us: histogram.mean() / 1e3,
        max_us: microseconds(tally.latency_max()),
        percentiles: PERCENTILES.map(point).to_vec(),
    }
}

pub(super) fn microseconds(duration: Duration) -> f64 {
    duration.as_nanos() as f64 / 1e3
}
