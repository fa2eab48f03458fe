//! Observes the members of a trial from outside: their CPU time, memory, files, exits and terms.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::results::{Criterion, Failure, Phase, Trial};
use crate::client::{BlockingClient, Protocol};
use crate::cluster::member::Member;
use crate::cluster::{Cluster, Usage, allocated_size_bytes};
use crate::error::BenchError;
use crate::host::free_bytes;
use crate::report::units::size;

/// It must stay on the generator's thread.
pub(super) struct Monitor<'a> {
    cluster: &'a Cluster,
    file_bytes_max: u64,
    phase: Cell<Phase>,
    /// The clocks at the start of each phase after the fill.
    readings: RefCell<Vec<Reading>>,
    /// The Raft term after the fill.
    pub term: Cell<Option<u64>>,
    peak_resident_bytes: Cell<u64>,
    peak_anonymous_bytes: Cell<u64>,
    peak_file_bytes: Cell<u64>,
}

struct Reading {
    at: Instant,
    members: Usage,
    generator: Duration,
}

impl<'a> Monitor<'a> {
    pub fn new(cluster: &'a Cluster, file_bytes_max: u64) -> Monitor<'a> {
        Monitor {
            cluster,
            file_bytes_max,
            phase: Cell::default(),
            readings: RefCell::default(),
            term: Cell::default(),
            peak_resident_bytes: Cell::default(),
            peak_anonymous_bytes: Cell::default(),
            peak_file_bytes: Cell::default(),
        }
    }

    pub fn begin(&self, phase: Phase) {
        self.phase.set(phase);
        self.read_clocks();
        if phase == Phase::WarmUp {
            self.peak_resident_bytes.take();
            self.peak_anonymous_bytes.take();
        }
        self.sample_memory();
    }

    /// Updates the peaks. Fails if a member has exited or the files are too large.
    pub async fn sample(&self) -> Result<(), Failure> {
        self.check_members()?;
        self.sample_memory();
        let members = self.cluster.members().iter();
        let directories: Vec<PathBuf> = members.map(|it| it.directory().to_owned()).collect();
        // A busy file system must not stall the generator.
        let measured = tokio::task::spawn_blocking(move || {
            // A walk fails if a file is removed meanwhile. The next sample makes up for it.
            let sizes = directories.iter().filter_map(|it| allocated_size_bytes(it).ok());
            (sizes.collect::<Vec<_>>(), directories.first().and_then(|it| free_bytes(it)))
        });
        let (sizes, free) = measured.await.expect("measuring files does not panic");
        self.peak_file_bytes.update(|peak| sizes.iter().copied().fold(peak, u64::max));
        let total: u64 = sizes.iter().sum();
        let limit = match free {
            _ if self.file_bytes_max < total => "the most that this run allows",
            Some(..FREE_BYTES_MIN) => "and the disk is almost full",
            _ => return Ok(()),
        };
        Err(Criterion::DiskSpace.failure(format!("the files reached {}, {limit}", size(total))))
    }

    pub fn check_members(&self) -> Result<(), Failure> {
        self.cluster.members().iter().try_for_each(Member::check).map_err(|error| match error {
            BenchError::Member(message) => Criterion::Crash.failure(message),
            full_disk => Criterion::DiskSpace.failure(full_disk.to_string()),
        })
    }

    /// Fails if a member has begun a new term. It blocks, so call it after the load.
    pub fn check_term(&self) -> Result<(), Failure> {
        let Some(first) = self.term.get() else { return Ok(()) };
        for endpoint in self.cluster.endpoints(Protocol::Grpc) {
            let status =
                BlockingClient::open(endpoint, self.cluster.security()).and_then(|mut it| {
                    it.set_timeout(STATUS_TIMEOUT);
                    it.status()
                });
            let term =
                status.map_err(|it| super::criteria::error("the last status", it))?.raft_term;
            if first < term {
                let message = format!("an election raised the term from {first} to {term}");
                return Err(Criterion::Election.failure(message));
            }
        }
        Ok(())
    }

    /// Adds what was used to `trial`, whose load has just ended.
    pub fn finish(&self, trial: &mut Trial) {
        trial.phase = self.phase.get();
        trial.peak_resident_bytes = self.peak_resident_bytes.get();
        trial.peak_anonymous_bytes = self.peak_anonymous_bytes.get();
        trial.peak_file_bytes = self.peak_file_bytes.get();
        let is_complete = trial.phase == Phase::Verification;
        if !is_complete {
            self.read_clocks();
        }
        if let [.., from, to] = &self.readings.borrow()[..] {
            let cpu =
                to.members.since(&from.members).cpu.filter(|_| is_complete && 0 < trial.writes);
            trial.cpu_per_write_us = cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / trial.writes as f64);
            trial.generator_cpu_share =
                (to.generator - from.generator).div_duration_f64(to.at - from.at);
        }
    }

    fn read_clocks(&self) {
        let generator = clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default();
        let reading = Reading { at: Instant::now(), members: self.cluster.usage(), generator };
        self.readings.borrow_mut().push(reading);
    }

    fn sample_memory(&self) {
        for memory in self.cluster.members().iter().filter_map(|it| it.memory().ok()) {
            self.peak_resident_bytes.update(|peak| peak.max(memory.resident_bytes()));
            self.peak_anonymous_bytes.update(|peak| peak.max(memory.anonymous_bytes));
        }
    }
}

/// A trial leaves this much of the disk to others.
pub(super) const FREE_BYTES_MIN: u64 = 1 << 30;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
