//! Tries mutants on the seeded suites with real processes. The suites and the server are built from the
//! mutated sources, with the profile of the tests.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::list::Trial;

/// So many seeds run at a time. They have each of the histories' sources, and each of the drills' shapes.
const BATCH: u64 = 3;

/// The mutated copy, and the batches that have passed with no mutant enabled.
pub struct Suites<'a> {
    work_dir: &'a Path,
    passed: BTreeSet<(&'static str, u64, u64)>,
}

impl Suites<'_> {
    /// Builds the server, which the suite `bootstrap` needs.
    pub fn build(work_dir: &Path) -> Result<Suites<'_>, String> {
        let suites = Suites { work_dir, passed: BTreeSet::new() };
        match suites.command("cargo", "test --workspace --quiet --no-run --test bootstrap").status()
        {
            Ok(status) if status.success() => Ok(suites),
            Ok(status) => Err(format!("building the mutated sources failed: {status}")),
            Err(error) => Err(format!("cargo: {error}")),
        }
    }

    /// Runs seeds until the suite has printed every sign, and describes the last. Returns `None` if the
    /// mutant survives, and an error if the seeds that showed a sign fail without it too.
    pub fn try_mutant(&mut self, trial: &Trial, number: usize) -> Result<Option<String>, String> {
        let (suite, mut missing) = (trial.mutant.focus, trial.signs.to_vec());
        for first in trial.seeds.clone().step_by(BATCH as usize) {
            let seeds = first..trial.seeds.end.min(first + BATCH);
            let Some(output) = self.run(suite, &seeds, Some(number)) else { continue };
            let line_with = |sign: &str| output.lines().find(|line| has_sign(line, sign));
            let Some(line) = missing.iter().find_map(|sign| line_with(sign)) else { continue };
            if self.passed.insert((suite, seeds.start, seeds.end))
                && let Some(output) = self.run(suite, &seeds, None)
            {
                return Err(format!("{output}\nfailed with no mutant enabled: {suite} {seeds:?}"));
            }
            missing.retain(|sign| line_with(sign).is_none());
            if missing.is_empty() {
                let line: String = line.trim().chars().take(150).collect();
                return Ok(Some(format!("seeds {seeds:?} | {suite} | {line}")));
            }
        }
        Ok(None)
    }

    /// Returns the suite's output, unless it passes.
    fn run(&self, suite: &str, seeds: &Range<u64>, mutant: Option<usize>) -> Option<String> {
        let mut command = match suite {
            "troubles" => self.command("bash", "client/go/check.sh troubles"),
            "drills" => self.command("cargo", "test --workspace --test drills procedures"),
            "sequences" => self.command("cargo", "test --workspace --test drills no_sequence"),
            _ => self.command("cargo", &format!("test --workspace --test {suite}")),
        };
        command.env("CORESTONE_TEST_SEEDS", format!("{seeds:?}"));
        command.envs(mutant.map(|number| ("SIM_MUTANT", number.to_string())));
        let output = command.output().expect("the suite can be started");
        let text = [output.stdout, output.stderr].concat();
        (!output.status.success()).then(|| String::from_utf8_lossy(&text).into_owned())
    }

    fn command(&self, program: &str, words: &str) -> Command {
        let (mut command, build) = (Command::new(program), self.work_dir.join("build"));
        command
            .args(words.split(' '))
            .env("CORESTONE_TEST_BINARY", build.join("debug/corestone"))
            .env("CARGO_TARGET_DIR", build)
            .env_remove("SIM_MUTANT")
            .current_dir(self.work_dir.join("tree"))
            .stdin(Stdio::null());
        command
    }
}

/// Whether `line` has the parts of `sign`, in their order.
fn has_sign(line: &str, sign: &str) -> bool {
    sign.split("...").try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_needs_all_its_parts_in_order() {
        let line = "seed 3: FAILED: {LostLease, LateWrite}";
        assert!(has_sign(line, "FAILED: {...LateWrite") && has_sign(line, "{LostLease"));
        assert!(!has_sign(line, "FAILED: {...StaleCache") && !has_sign(line, "LateWrite...FAILED"));
    }
}
