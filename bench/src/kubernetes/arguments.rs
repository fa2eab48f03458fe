//! The options of the `kubernetes` command, and their defaults with and without `--scaled`.

use std::path::PathBuf;
use std::time::Duration;

use super::model::Model;
use super::results::Operation;
use crate::arguments::{Servers, count, members, seconds};
use crate::cluster::{Kind, LocalOptions, Program, Protection};

/// Find the largest Kubernetes cluster that corestone and etcd each sustain
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Run one trial of this size instead of searching
    #[arg(long, value_name = "N", value_parser = count(1, NODES_MAX.into()))]
    pub(super) nodes: Option<usize>,
    /// Fit a host with 2 CPUs and 23 GB: one member, less history and shorter trials
    #[arg(long)]
    pub(super) scaled: bool,
    /// The largest size that the search tries [default: 2000000; scaled: 250000]
    #[arg(long, value_name = "N", conflicts_with = "nodes")]
    #[arg(value_parser = count(1, NODES_MAX.into()))]
    max_nodes: Option<usize>,
    #[command(flatten)]
    pub(super) servers: Servers,
    /// The etcd binary [default: etcd in PATH]
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Measure only corestone
    #[arg(long, conflicts_with = "etcd")]
    without_etcd: bool,
    /// Measure only etcd
    #[arg(long, conflicts_with_all = ["corestone", "without_etcd", "flags"])]
    without_corestone: bool,
    /// Also write the results to this file, after each trial
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// The size of the cluster, 1 or 3 [default: 3; scaled: 1]
    #[arg(long, value_name = "N", value_parser = members)]
    members: Option<usize>,
    /// The number of CPUs that the members share [default: a quarter of them each; scaled: 1]
    #[arg(long, value_name = "N", value_parser = count(1, 1024))]
    server_cores: Option<usize>,
    /// Each member's memory limit in MiB, or 0 for none [default: a quarter of the host's memory;
    /// scaled: 16384 divided by the members]
    #[arg(long, value_name = "N", value_parser = count(0, 1 << 24))]
    limit_mib: Option<usize>,
    /// How long a trial measures. The compaction interval is a third of that, and the warm-up two
    /// thirds [default: 900; scaled: 180]
    #[arg(long, value_name = "S", value_parser = seconds(0.05, 3600.0))]
    pub(super) seconds: Option<Duration>,
    /// Also do this under the load of each trial
    #[arg(long, value_name = "OPERATION")]
    with: Option<Operation>,
    /// More flags for corestone, after `--`
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

impl Arguments {
    pub(super) fn programs(&self) -> impl Iterator<Item = Program> {
        let corestone = self.servers.corestone();
        let etcd = Program::Etcd(self.etcd.clone().unwrap_or("etcd".into()));
        let all = [(corestone, self.without_corestone), (etcd, self.without_etcd)];
        all.into_iter().filter_map(|(program, is_omitted)| (!is_omitted).then_some(program))
    }

    pub(super) fn model(&self, nodes: u32) -> Model {
        let model = if self.scaled { Model::scaled(nodes) } else { Model::full(nodes) };
        Model {
            measurement: self.seconds.unwrap_or(model.measurement),
            operation: self.with,
            ..model
        }
    }

    pub(super) fn members(&self) -> usize {
        self.members.unwrap_or(if self.scaled { 1 } else { 3 })
    }

    /// The members, including one that is added.
    pub(super) fn processes(&self) -> u64 {
        self.members() as u64 + u64::from(self.with == Some(Operation::NewMember))
    }

    pub(super) fn server_cores(&self, host_cpus: usize) -> usize {
        let share = (host_cpus * self.members() / 4).max(1);
        self.server_cores.unwrap_or(if self.scaled { 1 } else { share })
    }

    pub(super) fn limit_bytes(&self, host_bytes: u64) -> Option<u64> {
        let default = if self.scaled { (16 << 30) / self.processes() } else { host_bytes / 4 };
        let mib = self.limit_mib.map_or(default >> 20, |mib| mib as u64);
        (0 < mib).then_some(mib << 20)
    }

    pub(super) fn nodes_max(&self) -> u32 {
        self.max_nodes.map_or(if self.scaled { 250_000 } else { NODES_MAX }, |nodes| nodes as u32)
    }

    pub(super) fn file_bytes_max(&self) -> u64 {
        if self.scaled { 55_000_000_000 } else { u64::MAX }
    }

    pub(super) fn cluster(&self, program: &Program, cores: usize) -> LocalOptions {
        let mut flags = match program.kind() {
            Kind::Corestone => self.flags.clone(),
            Kind::Etcd => Vec::new(),
        };
        if !flags.iter().any(|flag| flag.starts_with("--quota-backend-bytes")) {
            flags.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
        }
        LocalOptions {
            program: program.clone(),
            members: self.members(),
            cores,
            directory: self.servers.directory.clone(),
            protection: Protection::Tls,
            flags,
        }
    }
}

/// The objects of this many nodes exceed the quota.
const NODES_MAX: u32 = 2_000_000;
const QUOTA_BYTES: u64 = 64 << 30;
