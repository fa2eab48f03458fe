//! The options and the value parsers that several commands share.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{RangedU64ValueParser, TypedValueParser};

use crate::cluster::member::MemberOptions;
use crate::cluster::{Program, check_directory};
use crate::error::BenchError;

/// Which corestone a command starts, and where.
#[derive(Debug, clap::Args)]
pub struct Servers {
    /// The corestone binary [default: the one beside this program, or in PATH]
    #[arg(long, alias = "program", value_name = "PATH")]
    corestone: Option<PathBuf>,
    /// Where the members keep their data. This chooses the disk that is measured
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub directory: PathBuf,
}

impl Servers {
    pub(crate) fn corestone(&self) -> Program {
        Program::corestone(self.corestone.clone())
    }

    /// corestone, and then etcd if it has a path.
    pub(crate) fn and_etcd(&self, etcd: &Option<PathBuf>) -> Vec<Program> {
        [self.corestone()].into_iter().chain(etcd.clone().map(Program::Etcd)).collect()
    }

    /// Checks that `programs` are the right ones, and that the directory can take `data_bytes`
    /// beside what even the smallest run needs. Returns the names and versions.
    pub(crate) fn check(
        &self,
        programs: &[Program],
        data_bytes: u64,
    ) -> Result<String, BenchError> {
        let named = |it: &Program| Ok(format!("{} {}", it.name(), it.version()?));
        let versions = programs.iter().map(named).collect::<Result<Vec<_>, BenchError>>()?;
        check_directory(&self.directory, (512 << 20) + data_bytes)?;
        Ok(versions.join(", "))
    }

    /// The options of members that share `cores` CPUs, or all of them if that is 0.
    pub(crate) fn member(&self, program: Program, cores: usize, flags: &[String]) -> MemberOptions {
        MemberOptions { program, cores, directory: self.directory.clone(), flags: flags.to_vec() }
    }
}

pub(crate) fn count(min: u64, max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min..=max)
}

pub(crate) fn members(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|size| [1, 3].contains(size)).ok_or("expected 1 or 3")
}

pub(crate) fn seconds(min: f64, max: f64) -> impl TypedValueParser<Value = Duration> {
    move |text: &str| {
        let seconds = text.parse().ok().filter(|seconds| (min..=max).contains(seconds));
        seconds.map(Duration::from_secs_f64).ok_or(format!("expected {min} to {max} seconds"))
    }
}

pub(crate) fn latency(text: &str) -> Result<Duration, &'static str> {
    let time = member::config::duration::parse(text).ok().filter(|time| !time.is_zero());
    time.ok_or("expected a time with its unit, such as 10ms")
}

pub(crate) fn tick(text: &str) -> Result<Duration, &'static str> {
    let time = latency(text).ok().filter(|time| *time <= Duration::from_millis(100));
    time.ok_or("expected a time of at most 100ms, such as 1ms")
}
