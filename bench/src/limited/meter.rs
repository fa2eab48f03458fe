//! Measures what members use during one phase: memory from their cgroups, CPU time and disk traffic
//! from the kernel, and counters from their metrics.
//!
//! Invariants:
//! - Asking a member for its metrics is outside the measured time.
//! - The counters of a process that started during the phase count from zero.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::results::{Calls, Phase, Usage};
use super::server::Server;
use crate::cluster::cgroup::{Charge, Gauge};
use crate::cluster::{cpu_time_of, poll};
use crate::compare::latency;
use crate::error::BenchError;
use crate::host;
use crate::load::{Running, Tally};

pub(super) const CHECKPOINTS: &str = "corestone_checkpoints_total";

/// The metrics whose growth a phase records, each with a label for people.
pub(super) const COUNTERS: [(&str, &str); 8] = [
    ("corestone_page_cache_stalls_total", "stalls"),
    ("corestone_page_cache_major_faults_total", "major faults"),
    ("corestone_page_cache_hits_total", "hits"),
    ("corestone_page_cache_misses_total", "misses"),
    ("corestone_page_cache_fetched_pages_total", "pages fetched"),
    ("corestone_page_cache_evicted_pages_total", "pages evicted"),
    (CHECKPOINTS, "checkpoints"),
    ("etcd_debugging_mvcc_db_compaction_keys_total", "versions compacted"),
];

/// A measurement in progress.
pub(super) struct Meter {
    begin: Instant,
    hot_key: Option<Running>,
    before: Vec<(BTreeMap<String, u64>, Reading)>,
    /// Dropping it ends the sampler.
    sampling: mpsc::Sender<()>,
    sampler: JoinHandle<Vec<Option<Charge>>>,
}

impl Meter {
    /// Begins to measure `servers`, and the load `hot_key`.
    pub fn start(servers: &[&Server<'_>], hot_key: Option<Running>) -> Meter {
        Meter::with_launched(servers, None, hot_key)
    }

    /// Also measures `launched`, from the start of its process, which may not respond yet. The
    /// phase begins at that time too.
    pub fn with_launched(
        servers: &[&Server<'_>],
        launched: Option<&Server<'_>>,
        hot_key: Option<Running>,
    ) -> Meter {
        let before = servers.iter().map(|it| (scrape(it), Reading::of(it)));
        let before = before.chain(launched.map(|_| Default::default())).collect();
        let all = servers.iter().copied().chain(launched);
        let gauges: Vec<_> = all.map(|server| server.gauge().cloned()).collect();
        let (sampling, stopped) = mpsc::channel();
        let sampler = std::thread::spawn(move || sample_peaks(&gauges, &stopped));
        let begin = hot_key.as_ref().map_or_else(Instant::now, Running::begin_window);
        let begin = launched.map_or(begin, |server| server.member.spawned());
        Meter { begin, hot_key, before, sampling, sampler }
    }

    /// The phase for an error outside a measurement. It shows whether the member was killed.
    pub fn failure(server: &Server<'_>, error: BenchError) -> Phase {
        Meter::start(&[server], None).finish(&[server], Err(error))
    }

    /// Ends the measurement. `work` holds the fields that only the phase itself knows.
    pub fn finish(self, servers: &[&Server<'_>], work: Result<Phase, BenchError>) -> Phase {
        let duration_s = self.begin.elapsed().as_secs_f64();
        let readings: Vec<Reading> = servers.iter().map(|server| Reading::of(server)).collect();
        let hot_key = self.hot_key.map(|load| calls(&load.end_window()));
        drop(self.sampling);
        let peaks = self.sampler.join().expect("the sampler does not panic");
        let usage = |number: usize| {
            let (before, now, peak) = (&self.before[number], &readings[number], peaks[number]);
            let is_same = before.1.process == now.process;
            let growth = |now: Option<u64>, then: Option<u64>| match is_same {
                true => now?.checked_sub(then?),
                false => now,
            };
            let counter = |(name, now): (String, u64)| {
                growth(Some(now), before.0.get(&name).copied()).map(|growth| (name, growth))
            };
            Usage {
                peak_anonymous_bytes: peak.map(|peak| peak.anonymous_bytes),
                peak_cache_bytes: peak.map(|peak| peak.cache_bytes),
                peak_total_bytes: peak.map(|peak| peak.total_bytes),
                memory_kills: servers[number].take_kills(),
                cpu_s: growth(now.cpu_us, before.1.cpu_us).map(|cpu_us| cpu_us as f64 / 1e6),
                read_bytes: growth(now.read_bytes, before.1.read_bytes),
                written_bytes: growth(now.written_bytes, before.1.written_bytes),
                counters: scrape(servers[number]).into_iter().filter_map(counter).collect(),
            }
        };
        // A member's exit explains more than the broken connection that it causes.
        let check = || servers.iter().try_for_each(|server| server.member.check());
        let grace = if work.is_ok() { Duration::ZERO } else { EXIT_TIME };
        let work = poll(grace, || check().map(|()| None::<()>)).and(work);
        Phase {
            duration_s,
            hot_key,
            members: (0..servers.len()).map(usage).collect(),
            store_bytes: work.as_ref().ok().and_then(|_| servers[0].store_bytes().ok()),
            ..work.unwrap_or_else(|error| failed(&error))
        }
    }
}

pub(super) fn failed(error: &BenchError) -> Phase {
    Phase { error: Some(error.to_string()), ..Phase::default() }
}

pub(super) fn calls(tally: &Tally) -> Calls {
    Calls {
        calls_per_s: tally.per_s(),
        latency: latency(tally),
        failures: tally.failures,
        failure: tally.failure.clone(),
        generator_limited: tally.is_generator_limited(),
    }
}

/// The kernel's counters for a member.
#[derive(Default)]
pub(super) struct Reading {
    /// `None` if the member is stopped.
    process: Option<u32>,
    cpu_us: Option<u64>,
    pub read_bytes: Option<u64>,
    written_bytes: Option<u64>,
}

impl Reading {
    pub fn of(server: &Server<'_>) -> Reading {
        if server.member.is_stopped() {
            return Reading::default();
        }
        let process = server.member.process();
        let io = host::process(process).and_then(|it| it.io().ok());
        Reading {
            process: Some(process),
            cpu_us: cpu_time_of(process).ok().map(|time| time.as_micros() as u64),
            read_bytes: io.map(|io| io.read_bytes),
            written_bytes: io.map(|io| io.write_bytes),
        }
    }
}

fn scrape(server: &Server<'_>) -> BTreeMap<String, u64> {
    let metrics = server.is_running().then(|| server.member.metrics().ok());
    let metrics = metrics.flatten().unwrap_or_default();
    let counter = |(name, _): &(&str, &str)| Some(((*name).to_owned(), metrics.count(name)?));
    COUNTERS.iter().filter_map(counter).collect()
}

/// Returns the largest charges of each gauge, once `stopped` has lost its sender.
fn sample_peaks(gauges: &[Option<Gauge>], stopped: &mpsc::Receiver<()>) -> Vec<Option<Charge>> {
    let mut peaks: Vec<Option<Charge>> = vec![None; gauges.len()];
    loop {
        let is_last = stopped.recv_timeout(SAMPLE_PERIOD) != Err(RecvTimeoutError::Timeout);
        for (peak, gauge) in peaks.iter_mut().zip(gauges) {
            let Some(now) = gauge.as_ref().and_then(Gauge::charge) else { continue };
            let peak = peak.get_or_insert(now);
            peak.anonymous_bytes = peak.anonymous_bytes.max(now.anonymous_bytes);
            peak.cache_bytes = peak.cache_bytes.max(now.cache_bytes);
            peak.total_bytes = peak.total_bytes.max(now.total_bytes);
        }
        if is_last {
            return peaks;
        }
    }
}

/// A killed process closes its connections shortly before it has exited.
const EXIT_TIME: Duration = Duration::from_secs(1);
const SAMPLE_PERIOD: Duration = Duration::from_millis(20);
