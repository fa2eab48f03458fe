//! One run of `memory` or `large`: it checks the host, and prints and saves each phase as it ends.

use super::meter::{CHECKPOINTS, Meter, failed};
use super::options::Options;
use super::results::{self, FORMAT_VERSION, Phase, Results};
use super::server::Server;
use super::{phases, text};
use crate::affinity::{Cores, pin_to};
use crate::client::printable;
use crate::cluster::cgroup::{Cgroup, Cgroups};
use crate::cluster::{Program, check_directory, raise_file_limit};
use crate::compare::{self, print};
use crate::error::BenchError;
use crate::host::Storage;
use crate::load::DataSet;
use crate::{interrupt, report};

pub(super) struct Run<'a> {
    options: &'a Options,
    cgroups: Cgroups,
    pub results: Results,
}

impl<'a> Run<'a> {
    /// Checks that the host can run the benchmark, which writes `disk_bytes`, and moves this thread
    /// to the generator's CPUs.
    pub fn begin(
        options: &'a Options,
        data: &DataSet,
        limit_mib: usize,
        disk_bytes: u64,
    ) -> Result<Run<'a>, BenchError> {
        check_directory(&options.servers.directory, disk_bytes)?;
        let storage = Storage::describe(&options.servers.directory);
        if storage.in_memory {
            return Err(BenchError::Usage(format!(
                "{} is in memory, so no page could be evicted; give --directory a place on a disk",
                printable(&storage.directory)
            )));
        }
        raise_file_limit(0)?;
        let (cgroups, cores) = (Cgroups::open()?, Cores::allowed()?);
        let results = Results {
            format_version: FORMAT_VERSION,
            incomplete: Some("the run has not ended".to_owned()),
            started_at: format!("{:.0}", jiff::Timestamp::now()),
            host: crate::results::Host { file_system: storage.file_system, ..compare::host() },
            keys: data.keys(),
            value_bytes: options.value_bytes as u64,
            limit_bytes: (limit_mib as u64) << 20,
            clients: options.clients as u64,
            server_cpus: cores.of_member(options.server_cores).to_vec(),
            generator_cpus: cores.of_load(options.server_cores).to_vec(),
            ..Results::default()
        };
        pin_to(&results.generator_cpus)?;
        let mut run = Run { options, cgroups, results };
        run.save()?;
        print(&format!("{}\n{}\n", report::machine(), text::settings(&run.results)));
        if cfg!(debug_assertions) {
            run.warn("The generator is unoptimized; build it with --release.".to_owned());
        }
        if run.results.server_cpus.contains(&run.results.generator_cpus[0]) {
            run.warn("The generator has no CPU of its own.".to_owned());
        }
        Ok(run)
    }

    /// A new cgroup with the run's limit.
    pub fn cgroup(&self) -> Result<Cgroup, BenchError> {
        self.cgroups.create(self.results.limit_bytes)
    }

    /// Makes the later phases those of `server`.
    pub fn add_server(&mut self, program: &Program, version: String, server: &Server<'_>) {
        let (name, flags) = (program.name().to_owned(), server.member.flags());
        print(&format!("\n{name} {version}\n"));
        self.results.servers.push(results::Server { name, version, flags, ..Default::default() });
    }

    /// Records the size of the filled store, and says how it compares with the limit.
    pub fn record_store(&mut self, server: &Server<'_>) -> Result<(), BenchError> {
        let (store_bytes, limit_bytes) = (server.store_bytes()?, self.results.limit_bytes);
        self.server().store_bytes = Some(store_bytes);
        print(&format!("The store has {}.\n", text::store(store_bytes, limit_bytes)));
        if store_bytes < STORE_TO_LIMIT_MIN * limit_bytes {
            let name = self.server().name.clone();
            self.warn(format!(
                "The store of {name} is less than {STORE_TO_LIMIT_MIN} times the limit; raise --keys \
                 or lower --limit-mib."
            ));
        }
        Ok(())
    }

    /// Runs a phase. If the member has exited, a phase named `start` comes first.
    ///
    /// # Errors
    /// Only if the run cannot continue.
    pub fn phase(
        &mut self,
        name: &str,
        server: &mut Server<'a>,
        measure: impl FnOnce(&mut Server<'a>) -> Result<Phase, BenchError>,
    ) -> Result<(), BenchError> {
        self.ensure_running(server)?;
        let phase = measure(server).unwrap_or_else(|error| Meter::failure(server, error));
        self.record(name, Ok(phase)).map(drop)
    }

    /// Starts the member under its limit, unless it runs.
    pub fn ensure_running(&mut self, server: &mut Server<'a>) -> Result<(), BenchError> {
        if server.is_running() {
            return Ok(());
        }
        let is_reported = self.server().phases.last().is_some_and(|phase| phase.error.is_some());
        if let (false, Err(exit)) = (is_reported, server.member.check()) {
            self.record("idle", Ok(Meter::failure(server, exit)))?;
        }
        self.require("start", phases::cold_start(server))
    }

    /// Records a phase without which the server cannot be measured.
    pub fn require(
        &mut self,
        name: &str,
        phase: Result<Phase, BenchError>,
    ) -> Result<(), BenchError> {
        match self.record(name, phase)? {
            true => Ok(()),
            false => Err(BenchError::Other(format!("the phase `{name}` failed"))),
        }
    }

    /// Prints and saves a phase, and returns whether it succeeded.
    pub fn record(
        &mut self,
        name: &str,
        phase: Result<Phase, BenchError>,
    ) -> Result<bool, BenchError> {
        interrupt::check()?;
        let phase = Phase { name: name.to_owned(), ..phase.unwrap_or_else(|error| failed(&error)) };
        print(&text::phase(&phase));
        let checkpoints = phase.members.first().and_then(|usage| usage.counters.get(CHECKPOINTS));
        if name == "puts" && checkpoints.is_some_and(|count| *count < CHECKPOINTS_MIN) {
            self.warn(format!(
                "The puts crossed fewer than {CHECKPOINTS_MIN} checkpoints; raise --seconds."
            ));
        }
        let is_success = phase.error.is_none();
        self.server().phases.push(phase);
        // A full disk must not cost the later phases. `finish` reports the error if it lasts.
        let _ = self.save();
        Ok(is_success)
    }

    pub fn warn(&mut self, warning: String) {
        print(&format!("Warning: {warning}\n"));
        self.results.warnings.push(warning);
    }

    /// Saves the results. Fails if `outcome` or any phase did.
    pub fn finish(mut self, outcome: Result<(), BenchError>) -> Result<(), BenchError> {
        let failed = self.results.servers.iter().flat_map(|server| {
            let failed = server.phases.iter().filter(|phase| phase.error.is_some());
            failed.map(|phase| format!("`{}` of {}", phase.name, server.name))
        });
        let failed = failed.collect::<Vec<_>>().join(", ");
        let outcome = outcome.and_then(|()| match failed.is_empty() {
            true => Ok(()),
            false => Err(BenchError::Other(format!("these phases failed: {failed}"))),
        });
        self.results.incomplete = outcome.as_ref().err().map(ToString::to_string);
        let saved = self.save();
        outcome.and(saved)
    }

    /// The results of the server that is being measured.
    pub fn server(&mut self) -> &mut results::Server {
        self.results.servers.last_mut().expect("a server is added before its phases")
    }

    fn save(&self) -> Result<(), BenchError> {
        report::write_json(&self.results, self.options.json.as_deref())
    }
}

const STORE_TO_LIMIT_MIN: u64 = 4;
/// With fewer, the rate of puts may not be one that the member can sustain.
const CHECKPOINTS_MIN: u64 = 3;
