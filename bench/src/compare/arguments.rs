//! The command line of `corestone-bench compare`, and the defaults that depend on `--quick`.
//!
//! Invariant: [`recorded_command`] removes every password, because reports are passed around.

use std::path::PathBuf;
use std::time::Duration;

use crate::arguments::{count, latency, members, seconds, tick};
use crate::client::{Protocol, SecurityFlags};
use crate::load::Distribution;

const EXAMPLES: &str = "\
Examples:
  Compare both servers on this machine, in about 25 minutes:
    corestone-bench compare --etcd /usr/local/bin/etcd --out results

  Measure two workloads for longer, on the disk that will hold the data:
    corestone-bench compare --out results --directory /mnt/nvme \\
        --only put,mixed --members 3 --seconds 10

  Measure clusters that are already running:
    corestone-bench compare --out results --cacert ca.pem \\
        --target old=https://a1:2379,https://a2:2379,https://a3:2379 \\
        --target new=https://b1:2379,https://b2:2379,https://b3:2379

Run `corestone doctor` on the servers' hosts first: it finds settings that slow them down.";

const LOCAL: &str = "Servers on this machine";
const REMOTE: &str = "Running clusters";
const LOAD: &str = "Load";

/// Measure corestone and etcd under the same workloads, and write a report
#[derive(Clone, Debug, clap::Parser)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    /// The directory for report.html, report.json and the Markdown summary
    #[arg(long, value_name = "DIR", required_unless_present = "list")]
    pub out: Option<PathBuf>,
    /// Take about one minute, with less data and rough results
    #[arg(long)]
    pub quick: bool,
    /// Measure only these workloads, on every cluster size and protocol
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Measure every workload on every cluster size and protocol
    #[arg(long, conflicts_with = "only")]
    pub all: bool,
    /// Print each workload's name and load, and exit
    #[arg(long)]
    pub list: bool,

    /// The etcd binary [default: etcd in PATH]
    #[arg(long, value_name = "PATH", conflicts_with = "target", help_heading = LOCAL)]
    pub etcd: Option<PathBuf>,
    /// The corestone binary [default: beside this program, or in PATH]
    #[arg(long, value_name = "PATH", conflicts_with = "target", help_heading = LOCAL)]
    pub corestone: Option<PathBuf>,
    /// A second corestone binary, such as an earlier release, to measure in the same rounds
    #[arg(long, value_name = "PATH", conflicts_with = "target", help_heading = LOCAL)]
    pub other_corestone: Option<PathBuf>,
    /// Where the members keep their data during the run. This chooses the disk that is measured
    /// [default: --out]
    #[arg(long, value_name = "DIR", conflicts_with = "target", help_heading = LOCAL)]
    pub directory: Option<PathBuf>,
    /// The number of CPUs that a cluster's members share; the generator gets the rest, except for
    /// their sibling hyperthreads
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count(1, 1024))]
    #[arg(conflicts_with = "target", help_heading = LOCAL)]
    pub server_cores: usize,
    /// The cluster sizes
    #[arg(long, value_name = "N,...", default_value = "1,3", value_delimiter = ',')]
    #[arg(value_parser = members, conflicts_with = "target", help_heading = LOCAL)]
    pub members: Vec<usize>,
    /// Use mutual TLS for clients and peers in every workload
    #[arg(long, conflicts_with = "target", help_heading = LOCAL)]
    pub tls: bool,
    /// Make every call as an unprivileged user who has logged in; implies --tls
    #[arg(long, conflicts_with = "target", help_heading = LOCAL)]
    pub auth: bool,

    /// Rounds per measurement [default: 3, or 2 with --quick]
    #[arg(long, value_name = "N", value_parser = count(1, 100), help_heading = LOAD)]
    pub rounds: Option<usize>,
    /// The shortest round; the main workloads run two or three times as long, and the steady ones up
    /// to 30 times [default: 1, or 0.2 with --quick]
    #[arg(long, value_parser = seconds(0.05, 3600.0), help_heading = LOAD)]
    pub seconds: Option<Duration>,
    /// The protocols for corestone; etcd is always measured over gRPC
    #[arg(long, value_name = "NAME,...", default_value = "grpc,binary", value_delimiter = ',')]
    #[arg(help_heading = LOAD)]
    pub protocol: Vec<Protocol>,
    /// Keys in a data set; `kubernetes` has a twentieth as many [default: 100000, or 10000 with
    /// --quick]
    #[arg(long, value_name = "N", value_parser = count(1, 100_000_000), help_heading = LOAD)]
    pub keys: Option<usize>,
    /// The length of a key; raised if the run's prefix and the key's number need more
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = count(1, 1024))]
    #[arg(help_heading = LOAD)]
    pub key_bytes: usize,
    /// The length of a value, except in `swap-large`, `counter`, `kubernetes` and `steady-used-mix`
    /// [default: see --list]
    #[arg(long, value_name = "N", value_parser = count(16, 1 << 20), help_heading = LOAD)]
    pub value_bytes: Option<usize>,
    /// How keys are chosen
    #[arg(long, value_name = "NAME", default_value = "uniform", help_heading = LOAD)]
    pub distribution: Distribution,
    /// The puts per second in `steady-used-1kib` and `steady-used-mix`
    #[arg(long, value_name = "N", default_value_t = 3000, value_parser = count(1, 10_000_000))]
    #[arg(help_heading = LOAD)]
    pub used_rate: usize,
    /// The p99 that a rate must hold in the sweeps, such as 500us or 10ms
    #[arg(long, value_name = "TIME", default_value = "20ms", value_parser = latency)]
    #[arg(help_heading = LOAD)]
    pub p99: Duration,
    /// At a fixed rate, send the calls of each such time together, such as 1ms. The generator then
    /// wakes less often, which a virtual machine with a CPU quota needs
    #[arg(long, value_name = "TIME", value_parser = tick, help_heading = LOAD)]
    pub tick: Option<Duration>,

    /// Measure this running cluster instead of starting servers; repeatable
    #[arg(long, value_name = "NAME=URL,...", help_heading = REMOTE)]
    pub target: Vec<String>,
    /// The binary-protocol URLs of the corestone target NAME, in the same order
    #[arg(long, value_name = "NAME=URL,...", requires = "target", help_heading = REMOTE)]
    pub binary_target: Vec<String>,
    /// Where the members of the target NAME serve /metrics, in the same order [default: at their
    /// client URLs]
    #[arg(long, value_name = "NAME=URL,...", requires = "target", help_heading = REMOTE)]
    pub metrics_target: Vec<String>,
    /// The storage quota of any target that does not state one. Without it, such a target is refused
    #[arg(long, value_name = "N", requires = "target", help_heading = REMOTE)]
    pub quota_bytes: Option<u64>,
    /// Write only under this key prefix
    #[arg(long, requires = "target", help_heading = REMOTE)]
    pub prefix: Option<String>,
    /// Allow compactions, which discard the history of ALL keys in the targets
    #[arg(long, requires = "target", help_heading = REMOTE)]
    pub allow_compaction: bool,
    /// Allow backups and hashes, which read each target's whole store
    #[arg(long, requires = "target", help_heading = REMOTE)]
    pub allow_backup: bool,
    /// The targets' certificates and user.
    #[command(flatten, next_help_heading = REMOTE)]
    pub security: SecurityFlags,
}

impl Arguments {
    pub(super) fn is_remote(&self) -> bool {
        !self.target.is_empty()
    }

    pub(super) fn may_compact(&self) -> bool {
        !self.is_remote() || self.allow_compaction
    }

    pub(super) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 2 } else { 3 })
    }

    pub(super) fn round(&self) -> Duration {
        self.seconds.unwrap_or(Duration::from_millis(if self.quick { 200 } else { 1000 }))
    }

    pub(super) fn warm_up(&self) -> Duration {
        self.round() / 5
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys.unwrap_or(if self.quick { 10_000 } else { 100_000 }) as u64
    }
}

/// The command line as the report shows it: `--password` and the password in `--user` are masked.
pub(super) fn recorded_command(words: impl IntoIterator<Item = String>) -> Vec<String> {
    let mask = |flag: &str, value: &str| match (flag, value.split_once(':')) {
        ("--password", _) => Some("***".to_owned()),
        ("--user", Some((name, _))) => Some(format!("{name}:***")),
        _ => None,
    };
    let mut previous = String::new();
    let record = |word: String| {
        let joined = || {
            let (flag, value) = word.split_once('=')?;
            Some(format!("{flag}={}", mask(flag, value)?))
        };
        let recorded = mask(&previous, &word).or_else(joined).unwrap_or_else(|| word.clone());
        previous = word;
        recorded
    };
    words.into_iter().map(record).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn no_spelling_of_a_password_is_recorded() {
        for (given, recorded) in [
            ("--user a:b=c --out x:y", "--user a:*** --out x:y"),
            ("--user=a:b:c", "--user=a:***"),
            ("--user a --password b --quick", "--user a --password *** --quick"),
            ("--password=b=c", "--password=***"),
        ] {
            assert_eq!(recorded_command(given.split(' ').map(String::from)).join(" "), recorded);
        }
    }

    #[test]
    fn bad_values_and_combinations_are_refused() {
        let parse = |flags| Arguments::try_parse_from(format!("c --out o {flags}").split(' '));
        assert_eq!(parse("--p99 1.5ms").unwrap().p99, Duration::from_micros(1500));
        assert!(parse("--target a=http://127.0.0.1:1").unwrap().is_remote());
        for flags in [
            "--p99 10",
            "--p99 0ms",
            "--tick 0ms",
            "--tick 1s",
            "--seconds NaN",
            "--rounds 0",
            "--members 2",
            "--allow-compaction",
            "--target a=http://127.0.0.1:1 --members 3",
        ] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
