//! Sends puts at a fixed rate, and measures their latency while each of these runs:
//! - a compaction;
//! - a transaction that reads many large key ranges;
//! - a deletion of all keys.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Arguments;
use crate::affinity::{Cores, pin_to};
use crate::client::BlockingClient;
use crate::cluster::member::Member;
use crate::error::{BenchError, io_error};
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Running};
use crate::report::ms;
use crate::statistics::median;

pub(super) fn measure(
    arguments: &Arguments,
    member: &Member,
    data: &DataSet,
    write_revisions: &dyn Fn() -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    // Pin only the load; the member is already pinned.
    pin_to(Cores::allowed()?.of_load(1))?;
    let running = start(arguments, member)?;
    let steady = Steady { member, running };
    interrupt::sleep(WARM_UP)?;
    steady.during("nothing else", &mut |_client| {
        interrupt::sleep(QUIET)?;
        Ok(String::new())
    })?;
    steady.measure_compactions(arguments.revisions, write_revisions)?;
    for (title, put) in [("128 big ranges", None), ("127 big ranges and a put", Some(&b"mark"[..]))]
    {
        steady.during(title, &mut |client| {
            let count = if put.is_some() { 127 } else { 128 };
            let ranges = ranges(data, count);
            let read = client.read_ranges(ranges, arguments.range_keys, put)?;
            Ok(format!("{read} keys read"))
        })?;
    }
    steady.during("a deletion of everything", &mut |client| {
        Ok(format!("{} keys deleted", client.delete_everything()?))
    })?;
    let tally = steady.running.stop()?;
    pin_to(Cores::allowed()?.of_member(0))?;
    tally.check()
}

fn start(arguments: &Arguments, member: &Member) -> Result<Running, BenchError> {
    let sizes = [arguments.key_bytes, arguments.value_bytes];
    let data = DataSet::new("steady/", STEADY_KEYS, sizes, Distribution::Uniform);
    let plan = Plan {
        connections: 4,
        pacing: Pacing::Open { per_s: arguments.rate },
        ..Plan::new(vec![member.endpoint()], Operation::Put, data)
    };
    plan.start()
}

/// Returns `count` open-ended ranges whose start keys are evenly spaced.
fn ranges(data: &DataSet, count: u64) -> Vec<[Bytes; 2]> {
    let mut key = Vec::new();
    let mut range = |slot: u64| {
        data.write_key(slot * data.keys() / count, &mut key);
        [Bytes::copy_from_slice(&key), Bytes::from_static(b"\0")]
    };
    (0..count).map(&mut range).collect()
}

struct Steady<'a> {
    member: &'a Member,
    running: Running,
}

impl Steady<'_> {
    /// Alternates windows with and without a compaction, and compares their medians. A virtual
    /// machine's disk stalls in bursts, so a single pair of windows would not be reliable.
    fn measure_compactions(
        &self,
        revisions: u64,
        write_revisions: &dyn Fn() -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let (mut quiet_ms, mut busy_ms) = (Vec::new(), Vec::new());
        for _ in 0..COMPACTIONS {
            write_revisions()?;
            interrupt::sleep(SETTLE)?;
            let quiet = self.during("nothing else", &mut |_client| Ok(String::new()))?;
            let busy = self.during("a compaction", &mut |client| {
                let revision = client.put(b"mark", b"")?;
                client.compact(revision)?;
                Ok(format!("at revision {revision}"))
            })?;
            quiet_ms.push(quiet.as_secs_f64() * 1e3);
            busy_ms.push(busy.as_secs_f64() * 1e3);
        }
        let (quiet_ms, busy_ms) = (median(quiet_ms), median(busy_ms));
        println!(
            "put p99 beside a compaction of {revisions} revisions, medians of {COMPACTIONS}: {busy_ms:.2} ms, \
             {:.2} x quiet",
            busy_ms / quiet_ms
        );
        Ok(())
    }

    /// Runs `work`, then prints and returns the p99 put latency during it. The work runs on a
    /// low-priority thread, so that it does not delay the put client.
    fn during(
        &self,
        title: &str,
        work: &mut (dyn FnMut(&mut BlockingClient) -> Result<String, BenchError> + Send),
    ) -> Result<Duration, BenchError> {
        let member = self.member;
        let steps_before = member.metrics()?.buckets(STEP_HISTOGRAM);
        let begin = self.running.begin_window();
        let done = std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                let mut client = member.client()?;
                rustix::process::nice(NICENESS).map_err(io_error("lowering the priority"))?;
                let begin = Instant::now();
                let text = work(&mut client)?;
                Ok::<_, BenchError>((text, begin.elapsed()))
            });
            worker.join().expect("the work reports errors, it does not panic")
        });
        let rest = WINDOW_MIN.saturating_sub(begin.elapsed());
        interrupt::sleep(rest.max(DRAIN))?;
        let tally = self.running.end_window();
        let (text, elapsed) = done?;
        let steps = member.metrics()?.buckets(STEP_HISTOGRAM).since(&steps_before);
        let mut line = format!(
            "puts beside {title} ({text}{}took {}): p50 {}, p99 {}, max {}",
            if text.is_empty() { "" } else { ", " },
            ms(elapsed),
            ms(tally.latency(0.5)),
            ms(tally.latency(0.99)),
            ms(tally.latency_max())
        );
        if 0 < steps.count() {
            let (p99, all) = (steps.bound_ms(0.99), steps.bound_ms(1.0));
            line += &format!("; steps: p99 <= {p99:.3} ms, all <= {all:.3} ms");
        }
        if let Some(failure) = &tally.failure {
            line += &format!("; {} FAILED ({failure})", tally.failures);
        }
        println!("{line}");
        Ok(tally.latency(0.99))
    }
}

const STEP_HISTOGRAM: &str = "corestone_step_duration_seconds";
const STEADY_KEYS: u64 = 10_000;
/// Extra time after the work, so that the puts it delayed are still counted.
const DRAIN: Duration = Duration::from_millis(250);
const WARM_UP: Duration = Duration::from_secs(2);
const QUIET: Duration = Duration::from_secs(8);
const COMPACTIONS: usize = 5;
/// The pause after writing, during which checkpoints finish.
const SETTLE: Duration = Duration::from_secs(5);

/// The shortest window, which holds enough puts for a p99.
const WINDOW_MIN: Duration = Duration::from_secs(1);

const NICENESS: i32 = 19;
