//! Fuzz targets for corestone's parsers, with their seeds. `replay` runs them as ordinary tests, and
//! the `libfuzzer` program runs them under libFuzzer.

mod database;
mod etcd;
mod golden;
mod input;
#[cfg(test)]
mod replay;
mod targets;
mod x509;

use targets::TARGETS;

/// A parser and the checks of its results.
pub struct Target {
    /// The name of its module.
    pub name: &'static str,
    /// Returns whether the parser accepted the input, and panics at a finding.
    pub run: fn(&[u8]) -> bool,
    seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Returns the target with this name, which must exist.
    pub fn named(name: &str) -> &'static Target {
        TARGETS.iter().find(|it| it.name == name).unwrap_or_else(|| panic!("no target {name}"))
    }

    /// Returns the seeds. Panics unless each is accepted, because the mutations of a seed that a
    /// change of format has made invalid would test little.
    pub fn checked_seeds(&self) -> Vec<Vec<u8>> {
        let seeds = (self.seeds)();
        assert!(!seeds.is_empty(), "{} has no seeds", self.name);
        let refused: Vec<_> = (0..seeds.len()).filter(|at| !(self.run)(&seeds[*at])).collect();
        assert!(refused.is_empty(), "{} refuses its seeds {refused:?}", self.name);
        seeds
    }
}

/// A directory for the files of one run. It is in memory if possible, where a sync takes no time.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a temporary directory")
}
