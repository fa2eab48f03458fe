//! `corestone-bench kubernetes`: finds the largest Kubernetes cluster that a server sustains.
//!
//! `model` and `schedule` define the data and the requests. A [`trial`] runs one size: `fill`, then
//! `load` and `watches`, which `audit`, `monitor` and `criteria` judge. `search` chooses the sizes.
//!
//! Invariants:
//! - Every trial has a fresh cluster, and only one cluster runs at a time.
//! - Both servers get the same CPUs, memory limit, disk, data and due times.
//! - A trial is printed and saved when it ends, so a later failure loses nothing.
//!
//! Source: bench/README.md.

mod api_server;
mod arguments;
mod audit;
mod criteria;
mod fill;
mod load;
mod model;
mod monitor;
mod operation;
mod reads;
mod recorder;
pub mod results;
mod schedule;
mod search;
mod text;
pub mod trial;
mod watches;

pub use self::arguments::Arguments;
pub use self::model::Model;
use self::results::{FORMAT_VERSION, Phase, Results, Server, Trial};
use crate::affinity::{Cores, pin_to};
use crate::cluster::cgroup::Cgroups;
use crate::cluster::member::Placement;
use crate::cluster::{
    Cluster, Kind, Program, check_directory, go_heap_limit, go_settings, raise_file_limit,
};
use crate::compare::{self, print};
use crate::error::BenchError;
use crate::host::Storage;
use crate::report::units::counted;
use crate::results::Host;
use crate::{interrupt, report};

/// Runs one trial or a search for each server. A failed trial is a result, not an error.
///
/// # Errors
/// If the host or the input is unsuitable, a cluster does not start, or the run is interrupted.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let mut run = Run::begin(arguments)?;
    let outcome = arguments.programs().enumerate().try_for_each(|(server, program)| {
        let mut trial = |nodes| run.trial(server, &program, nodes);
        if let Some(nodes) = arguments.nodes {
            return trial(nodes as u32).map(drop);
        }
        let capacity = search::run(arguments.nodes_max(), trial)?;
        run.results.servers[server].capacity = Some(capacity);
        Ok(())
    });
    print(&text::summary(&run.results.servers));
    run.results.incomplete = outcome.as_ref().err().map(ToString::to_string);
    outcome.and(run.save())
}

struct Run<'a> {
    arguments: &'a Arguments,
    cgroups: Option<Cgroups>,
    results: Results,
}

impl Run<'_> {
    /// Checks the host and the programs, and moves this thread to the generator's CPUs.
    fn begin(arguments: &Arguments) -> Result<Run<'_>, BenchError> {
        let (host, cores, members) = (compare::host(), Cores::allowed()?, arguments.members());
        let limit_bytes = arguments.limit_bytes(host.memory_bytes);
        let describe = |program: Program| {
            let heap = limit_bytes.filter(|_| program.kind() == Kind::Etcd).and_then(go_heap_limit);
            let (name, variables) = (program.name().to_owned(), heap.into_iter().collect());
            Ok(Server { name, version: program.version()?, variables, ..Server::default() })
        };
        let servers = arguments.programs().map(describe).collect::<Result<_, BenchError>>()?;
        check_directory(&arguments.servers.directory, 2 * monitor::FREE_BYTES_MIN)?;
        raise_file_limit(members * model::API_SERVERS * api_server::CLIENTS)?;
        let cgroups = limit_bytes.map(|_| Cgroups::open()).transpose().map_err(|error| {
            BenchError::Usage(format!("{error} To run without a limit, pass --limit-mib 0."))
        })?;
        let storage = Storage::describe(&arguments.servers.directory);
        let server_cores = arguments.server_cores(cores.count());
        let mut results = Results {
            format_version: FORMAT_VERSION,
            incomplete: Some("the run has not ended".to_owned()),
            started_at: format!("{:.0}", jiff::Timestamp::now()),
            host: Host { file_system: storage.file_system.clone(), ..host },
            scaled: arguments.scaled,
            members,
            limit_bytes,
            measurement_s: arguments.model(1).measurement.as_secs_f64(),
            server_cpus: cores.of_member(server_cores).to_vec(),
            generator_cpus: cores.of_load(server_cores).to_vec(),
            warnings: Vec::new(),
            servers,
        };
        results.warnings = warnings(arguments, &results, &storage, &cores);
        pin_to(&results.generator_cpus)?;
        let run = Run { arguments, cgroups, results };
        run.save()?;
        print(&format!("{}\n{}", report::machine(), text::settings(&run.results)));
        run.results.warnings.iter().for_each(|warning| print(&format!("Warning: {warning}\n")));
        Ok(run)
    }

    fn trial(&mut self, server: usize, program: &Program, nodes: u32) -> Result<Trial, BenchError> {
        let options = self.arguments.cluster(program, self.results.server_cpus.len());
        let server = &mut self.results.servers[server];
        // They are declared first, so that they are removed after the members have ended.
        let mut cgroups = Vec::new();
        if let Some((parent, limit_bytes)) = self.cgroups.as_ref().zip(self.results.limit_bytes) {
            // The last one is for a new member.
            for _ in 0..=options.members {
                cgroups.push(parent.create(limit_bytes)?);
            }
        }
        let place = |cgroup| Placement {
            variables: server.variables.clone().into_iter().collect(),
            ..Placement::within(cgroup)
        };
        let mut placements: Vec<_> = cgroups.iter().map(place).collect();
        let spare = placements.pop().unwrap_or_default();
        let cluster = Cluster::start_at(&options, &placements)?;
        server.flags.clone_from(&cluster.description().flags);
        let title = format!("{}, {}", server.name, counted(nodes.into(), "node"));
        let on_phase = |phase: Phase| interrupt::print(&format!("[{title}] {}", phase.name()));
        on_phase(Phase::Fill);
        let model = self.arguments.model(nodes);
        let trial =
            trial::run(&cluster, &spare, model, self.arguments.file_bytes_max(), &on_phase)?;
        cluster.finish()?;
        print(&text::trial(&server.name, &trial));
        server.trials.push(trial.clone());
        // This must not cost the later trials. The last save reports an error that lasts.
        let _ = self.save();
        Ok(trial)
    }

    fn save(&self) -> Result<(), BenchError> {
        report::write_json(&self.results, self.arguments.json.as_deref())
    }
}

fn warnings(
    arguments: &Arguments,
    results: &Results,
    storage: &Storage,
    cores: &Cores,
) -> Vec<String> {
    let limits_bytes = results.limit_bytes.unwrap_or(0) * arguments.processes();
    let shares_core = results.server_cpus.contains(&results.generator_cpus[0])
        || cores.load_has_sibling_of_member(results.server_cpus.len());
    let all = [
        (cfg!(debug_assertions), "The generator is unoptimized; build it with --release."),
        (shares_core, "The generator has no physical core of its own."),
        (storage.in_memory, "The data is in memory; give --directory a place on a disk."),
        (
            results.host.memory_bytes < limits_bytes,
            "The limits exceed the host's memory; lower --limit-mib.",
        ),
        (
            arguments.seconds.is_some(),
            "--seconds changes the size of the history; compare only runs with the same value.",
        ),
    ];
    let own = all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
    let has_etcd = arguments.programs().any(|program| program.kind() == Kind::Etcd);
    own.chain(go_settings().into_iter().filter(|_| has_etcd)).collect()
}
