//! Provides the clusters for each job: it starts local ones or connects to remote ones, writes
//! their data, and records what they are.
//!
//! Invariants:
//! - [`Fleet::open`] checks every program, directory and target, so bad input fails at once.
//! - Local clusters are replaced together, so they always have the same age and data.
//! - Dropping the fleet ends the local members and removes the keys from remote clusters.

use std::io::Write;
use std::path::PathBuf;
use std::time::Instant;

use super::catalog::{Data, Disturbance, Method};
use super::contender::Contender;
use super::progress::Progress;
use super::schedule::Job;
use super::volume::Volumes;
use super::warnings::warning;
use super::{Arguments, facts};
use crate::affinity::{Cores, pin_to};
use crate::client::{SecurityFlags, printable};
use crate::cluster::member::Placement;
use crate::cluster::{
    self, Cluster, Kind, LocalOptions, Program, Protection, RemoteOptions, Target,
};
use crate::error::BenchError;
use crate::floor::{DiskFloor, Floors};
use crate::host::Storage;
use crate::load::Operation;
use crate::results::{Results, Server, Setup, Skipped};

/// The disk space for three members of each cluster, without the data sets.
const BASE_SPACE_BYTES: u64 = 2 << 30;
/// The puts, one at a time, that show whether a cluster flushes.
const FLUSH_PUTS: u32 = 100;

/// The clusters of a run.
pub(super) struct Fleet<'a> {
    arguments: &'a Arguments,
    /// Absent for remote targets.
    local: Option<Local>,
    contenders: Vec<Contender<'a>>,
    generator_threads: usize,
    /// The jobs that the local clusters have served.
    served: Vec<Job>,
    /// Whether the data directory is in memory.
    pub is_in_memory: bool,
    /// Present once a job has needed them, with the reason if the host has none. They outlast the clusters.
    volumes: Option<Result<Volumes, String>>,
}

struct Local {
    /// Each server's name and program. The first is the corestone under test.
    programs: Vec<(&'static str, Program)>,
    directory: PathBuf,
    disk_floor: DiskFloor,
}

impl<'a> Fleet<'a> {
    /// Checks the input, pins this thread to the generator's CPUs, and describes the servers and
    /// the machine in `results`.
    pub fn open(arguments: &'a Arguments, results: &mut Results) -> Result<Self, BenchError> {
        let cores = Cores::allowed()?;
        let generator = match arguments.is_remote() {
            true => cores.of_member(0),
            false => cores.of_load(arguments.server_cores),
        };
        results.settings.generator_cpus = generator.to_vec();
        results.host = facts::host();
        let mut fleet = Fleet {
            arguments,
            local: None,
            contenders: Vec::new(),
            generator_threads: generator.len(),
            served: Vec::new(),
            is_in_memory: false,
            volumes: None,
        };
        if arguments.is_remote() {
            fleet.connect(results)?;
        } else {
            fleet.check_local(&cores, results)?;
        }
        pin_to(generator)?;
        Ok(fleet)
    }

    fn check_local(&mut self, cores: &Cores, results: &mut Results) -> Result<(), BenchError> {
        let arguments = self.arguments;
        if has_flags(&arguments.security) {
            return Err(BenchError::Usage(
                "the certificate and user flags are for --target; for servers on this machine, \
                 use --tls or --auth"
                    .to_owned(),
            ));
        }
        if cores.count() < arguments.server_cores {
            let (wanted, count) = (arguments.server_cores, cores.count());
            let message =
                format!("--server-cores is {wanted}, but only {count} CPUs are available");
            return Err(BenchError::Usage(message));
        }
        let etcd = arguments.etcd.clone().unwrap_or("etcd".into());
        let named = |program: Program| (program.name(), program);
        let other = arguments.other_corestone.clone().map(Program::Corestone);
        let mut programs = vec![named(Program::corestone(arguments.corestone.clone()))];
        programs.extend(other.map(|program| ("other corestone", program)));
        programs.push(named(Program::Etcd(etcd)));
        for (name, program) in &programs {
            results.servers.push(Server {
                name: (*name).to_owned(),
                kind: facts::kind(program.kind()),
                version: program.version()?,
                program: Some(program.path().display().to_string()),
                clusters: Vec::new(),
            });
        }
        let directory = arguments.directory.clone().or(arguments.out.clone()).unwrap_or_default();
        // Only these runs write the large data set over both protocols.
        let has_third = !arguments.quick && (arguments.all || !arguments.only.is_empty());
        let clusters = 1 + (programs.len() as u64 - 1) * (1 + u64::from(has_third));
        let copies = clusters * arguments.members.iter().max().map_or(1, |&members| members as u64);
        let data_bytes = copies * Data::Large.stored_bytes(arguments);
        cluster::check_directory(&directory, BASE_SPACE_BYTES + data_bytes)?;
        let storage = Storage::describe(&directory);
        let floors = Floors::measure(&directory, arguments.server_cores)?;
        results.settings.server_cpus = cores.of_member(arguments.server_cores).to_vec();
        if cores.load_has_sibling_of_member(arguments.server_cores) {
            results.warnings.push(warning(
                "shared-core",
                "The generator and the servers run on hyperthreads of one core, so they slow each \
                 other down. Lower --server-cores, or use a machine with more cores.",
            ));
        }
        facts::record_storage(results, &storage, &floors);
        self.is_in_memory = storage.in_memory;
        self.local = Some(Local { programs, directory, disk_floor: floors.disk });
        Ok(())
    }

    fn connect(&mut self, results: &mut Results) -> Result<(), BenchError> {
        let arguments = self.arguments;
        let targets = parse_targets("--target", &arguments.target)?;
        let binary = parse_targets("--binary-target", &arguments.binary_target)?;
        let metrics = parse_targets("--metrics-target", &arguments.metrics_target)?;
        check_target_names(&targets, &binary, &metrics)?;
        let security = arguments.security.load()?;
        for target in &targets {
            let binary = binary.iter().find(|binary| binary.name == target.name);
            let metrics = metrics.iter().find(|it| it.name == target.name);
            let cluster = Cluster::connect(&RemoteOptions {
                target: Target {
                    metrics_endpoints: metrics.map(|it| it.endpoints.clone()).unwrap_or_default(),
                    quota_bytes: arguments.quota_bytes,
                    ..target.clone()
                },
                binary_endpoints: binary.map(|binary| binary.endpoints.clone()).unwrap_or_default(),
                security: security.clone(),
                prefix: arguments.prefix.clone(),
            })?;
            // A process that is killed cannot clean up, so the user must know where its keys are.
            eprintln!("{}: writing under {}", target.name, printable(cluster.prefix()));
            let description = cluster.description();
            let setup = Setup {
                members: description.members,
                tls: target.endpoints.iter().any(|endpoint| endpoint.uses_tls(&security)),
                auth: security.user().is_some(),
            };
            results.servers.push(Server {
                name: target.name.clone(),
                kind: facts::kind(description.kind),
                version: description.version.clone(),
                ..Server::default()
            });
            self.contenders.push(Contender::new(cluster, setup, arguments, self.generator_threads));
        }
        Ok(())
    }

    /// The setups that the command line asks for.
    pub fn setups(&self) -> Vec<Setup> {
        let Arguments { tls, auth, .. } = *self.arguments;
        let local = |&members| Setup { members, tls: tls || auth, auth };
        match self.local {
            Some(_) => self.arguments.members.iter().map(local).collect(),
            None => self.contenders.iter().map(|contender| contender.setup).collect(),
        }
    }

    /// Returns idle clusters that hold the data of `jobs[0]`. The other jobs follow it in the run.
    /// A cluster that has no space for the data is left out, and noted in `results`.
    pub fn prepare(
        &mut self,
        jobs: &[Job],
        results: &mut Results,
        progress: &Progress,
    ) -> Result<Vec<&mut Contender<'a>>, BenchError> {
        let (job, arguments) = (&jobs[0], self.arguments);
        if self.local.is_some() && !self.can_reuse(job) {
            progress.step("starting the clusters", 0.0);
            self.restart(job)?;
        }
        self.served.push(job.clone());
        let volumes = self.volumes.as_ref().filter(|_| job.workload.method == Method::FewIops);
        if let Some(Err(cause)) = volumes {
            let reason = format!("This host does not let it limit the disk: {cause}");
            results.skipped.push(Skipped {
                name: job.workload.name.to_owned(),
                server: None,
                reason,
            });
            return Ok(Vec::new());
        }
        let disk_floor = self.local.as_ref().map(|local| &local.disk_floor);
        let (mut ready, mut filled) = (Vec::new(), Vec::new());
        for contender in self.contenders.iter_mut().filter(|it| it.setup == job.setup) {
            let server = results.servers.iter_mut().find(|server| server.name == contender.name());
            let server = server.expect("every server was recorded");
            for note in &contender.cluster.description().notes {
                let note = warning("cluster", note);
                if !results.warnings.contains(&note) {
                    results.warnings.push(note);
                }
            }
            let mut filled_at = None;
            if server.clusters.iter().all(|record| record.setup != job.setup) {
                progress.step(&format!("checking that {} flushes", server.name), 0.0);
                server.clusters.push(facts::cluster(contender, FLUSH_PUTS, disk_floor)?);
                contender.settle(Some(Instant::now()))?;
            }
            if let Some(reason) = lack_of_space(contender, job, arguments)? {
                let (name, server) = (job.workload.name.to_owned(), Some(server.name.clone()));
                results.skipped.push(Skipped { name, server, reason });
                continue;
            }
            if job.workload.data.needs_fill() && !contender.holds(job.workload.data) {
                progress.step(&format!("writing the data to {}", server.name), 0.0);
                contender.fill(&job.workload)?;
                filled_at = Some(Instant::now());
            }
            if !contender.cluster.is_local() {
                contender.ration_space(jobs);
            }
            ready.push(contender);
            filled.push(filled_at);
        }
        for (contender, filled_at) in ready.iter().zip(filled) {
            filled_at.map_or(Ok(()), |at| contender.settle_after_fill(at))?;
            if let Some(Ok(volumes)) = volumes {
                contender.cgroups.iter().try_for_each(|cgroup| volumes.limit(cgroup))?;
            }
        }
        Ok(ready)
    }

    /// Whether the running local clusters can serve `job`. Bulk writes leave more history in the
    /// faster server, which would show in its memory. A quick run accepts that, unless the job
    /// would compact or back up that history.
    fn can_reuse(&self, job: &Job) -> bool {
        let Some(last) = self.served.last() else { return false };
        let workload = &job.workload;
        let has_history = self.served.iter().any(|served| served.workload.writes_in_bulk());
        // Lists leave etcd with a large heap, which makes its garbage collection cheaper.
        if last.setup != job.setup
            || last.separates_protocols(self.arguments) != job.separates_protocols(self.arguments)
            || (last.workload.lists() && !workload.lists())
            || last.workload.method.ends_leader()
            || [last, job].iter().any(|job| job.workload.method == Method::FewIops)
        {
            false
        } else if self.arguments.quick {
            let reads_history = matches!(workload.operation, Operation::Kubernetes { .. })
                || workload.method.disturbance().is_some_and(|it| !it.ends_leader());
            !(has_history && reads_history)
        } else {
            !has_history && last.workload.data == workload.data
        }
    }

    fn restart(&mut self, job: &Job) -> Result<(), BenchError> {
        self.finish().into_iter().try_for_each(Err)?;
        self.served.clear();
        let Some(local) = &self.local else { return Ok(()) };
        let open = || Volumes::open(&local.directory).map_err(|error| error.to_string());
        let volumes = match job.workload.method {
            Method::FewIops => match self.volumes.get_or_insert_with(open) {
                Ok(volumes) => Some(&*volumes),
                Err(_) => return Ok(()),
            },
            _ => None,
        };
        let (setup, mut clusters) = (job.setup, Vec::new());
        for (name, program) in &local.programs {
            if program.kind() == Kind::Corestone && job.separates_protocols(self.arguments) {
                clusters.extend(job.protocols.iter().map(|&it| (name, program, Some(it))));
            } else {
                clusters.push((name, program, None));
            }
        }
        for (name, program, protocol) in clusters {
            let cgroups = volumes.iter().flat_map(|it| (0..setup.members).map(|_| it.create()));
            let cgroups = cgroups.collect::<Result<Vec<_>, _>>()?;
            let placements: Vec<_> = cgroups.iter().map(Placement::within).collect();
            let options = LocalOptions {
                program: program.clone(),
                members: setup.members,
                cores: self.arguments.server_cores,
                directory: local.directory.clone(),
                protection: match setup {
                    Setup { auth: true, .. } => Protection::TlsAndAuth,
                    Setup { tls: true, .. } => Protection::Tls,
                    _ => Protection::Plain,
                },
                flags: Vec::new(),
            };
            let cluster = Cluster::start_at(&options, &placements)?;
            let contender =
                Contender::new(cluster.named(name), setup, self.arguments, self.generator_threads);
            self.contenders.push(contender.limited_to(protocol).within(cgroups));
        }
        Ok(())
    }

    /// Ends or cleans every cluster, and returns the errors of those where that failed.
    pub fn finish(&mut self) -> Vec<BenchError> {
        for notice in self.contenders.iter().filter_map(Contender::growth_notice) {
            let _ = writeln!(std::io::stderr(), "{notice}");
        }
        self.contenders.drain(..).filter_map(|contender| contender.cluster.finish().err()).collect()
    }
}

/// Why `contender` cannot store what `job` needs, if it cannot.
fn lack_of_space(
    contender: &Contender<'_>,
    job: &Job,
    arguments: &Arguments,
) -> Result<Option<String>, BenchError> {
    /// Less than this is too little for a meaningful round.
    const WRITES_BYTES_MIN: u64 = 8 << 20;
    let (workload, data) = (&job.workload, job.workload.data);
    let fills = u64::from(data.needs_fill() && !contender.holds(data))
        + u64::from(workload.method == Method::Timeline(Disturbance::Compaction))
        + u64::from(
            [Data::Used, Data::Aged, Data::AgedMix].contains(&data) && !contender.holds(data),
        );
    let needed =
        fills * data.stored_bytes(arguments) + u64::from(workload.writes()) * WRITES_BYTES_MIN;
    let left = contender.cluster.space_left_bytes()?;
    Ok((left < needed).then(|| {
        format!(
            "It needs about {} MiB, and the benchmark may use only {} MiB more of the quota or the \
             disk. Lower --keys, or provide more space.",
            needed.div_ceil(1 << 20),
            left >> 20
        )
    }))
}

fn has_flags(flags: &SecurityFlags) -> bool {
    [&flags.cacert, &flags.cert, &flags.key].iter().any(|path| path.is_some())
        || flags.user.is_some()
        || flags.password.is_some()
        || flags.insecure_skip_tls_verify
}

/// Parses targets here, because clap's errors would repeat a password in a URL.
fn parse_targets(flag: &str, texts: &[String]) -> Result<Vec<Target>, BenchError> {
    let invalid = |cause: String| BenchError::Usage(format!("invalid {flag}: {cause}"));
    if texts.iter().any(|text| text.contains('@')) {
        return Err(invalid("a URL cannot hold a user name or password; use --user".to_owned()));
    }
    let parse = |text: &String| text.parse::<Target>().map_err(|error| invalid(error.to_string()));
    texts.iter().map(parse).collect()
}

fn check_target_names(
    targets: &[Target],
    binary: &[Target],
    metrics: &[Target],
) -> Result<(), BenchError> {
    for (flag, list) in
        [("--target", targets), ("--binary-target", binary), ("--metrics-target", metrics)]
    {
        for (index, Target { name, .. }) in list.iter().enumerate() {
            if list[..index].iter().any(|earlier| earlier.name == *name) {
                return Err(BenchError::Usage(format!("{flag} has the name \"{name}\" twice")));
            }
            if targets.iter().all(|target| target.name != *name) {
                return Err(BenchError::Usage(format!(
                    "{flag} names \"{name}\", but no --target does"
                )));
            }
        }
    }
    Ok(())
}
