//! Measures each step of a table's run, and prints the sums of each phase.
//!
//! Callgrind counts only inside `Driver::measured_step`, and writes a numbered profile whenever
//! [`end_of_step`] is called. The meter reads its count, and keeps it if the step is the phase's longest.
//!
//! Invariant: every instruction of a step is in exactly one profile, so no step is reported as shorter than it was.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The measurements of one phase, in instructions. Without callgrind they are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct Phase {
    pub name: String,
    pub steps: u64,
    pub longest: u64,
    pub total: u64,
}

impl Phase {
    /// Reads a line that a meter has printed.
    pub fn parse(line: &str) -> Option<Phase> {
        let mut words = line.split_whitespace();
        let name = words.next()?.to_owned();
        let mut number = || words.next()?.parse().ok();
        Some(Phase { name, steps: number()?, longest: number()?, total: number()? })
    }
}

pub struct Meter {
    /// Where callgrind writes, if this process runs under it.
    profiles: Option<PathBuf>,
    dumps: u64,
    /// The time of the steps since the last profile.
    uncounted: Duration,
    phase: Phase,
}

impl Meter {
    pub fn new(profiles: Option<PathBuf>) -> Meter {
        Meter { profiles, dumps: 0, uncounted: Duration::ZERO, phase: Phase::default() }
    }

    /// Ends the current phase. One without a name is not reported.
    pub fn begin(&mut self, name: &str) {
        if !self.uncounted.is_zero() {
            self.count();
        }
        let next = Phase { name: name.to_owned(), ..Phase::default() };
        let Phase { name, steps, longest, total } = std::mem::replace(&mut self.phase, next);
        if !name.is_empty() {
            println!("{name:<16} {steps:>6} {longest:>12} {total:>14}");
        }
    }

    /// Records the step that has just taken `time`.
    pub fn on_step(&mut self, time: Duration) {
        self.phase.steps += 1;
        self.uncounted += time;
        if self.profiles.is_none() || UNCOUNTED_MAX < self.uncounted {
            self.count();
        }
    }

    fn count(&mut self) {
        let time = std::mem::take(&mut self.uncounted);
        self.dumps += 1;
        let cost = self.profiles.as_ref().map_or(time.as_nanos() as u64, |it| self.dump(it));
        self.phase.longest = self.phase.longest.max(cost);
        self.phase.total += cost;
    }

    fn dump(&self, profiles: &Path) -> u64 {
        end_of_step();
        let path = profiles.join(format!("{DUMP}.{}", self.dumps));
        let file = File::open(&path).expect("callgrind writes a profile when it is asked");
        let mut lines = BufReader::new(file).lines().map_while(Result::ok);
        let count = lines.find_map(|line| line.strip_prefix("summary: ")?.trim().parse().ok());
        let count = count.filter(|it| 0 < *it).expect("callgrind counts the step");
        let result = match self.phase.longest < count {
            true => fs::rename(path, profile_of(profiles, &self.phase.name)),
            false => fs::remove_file(path),
        };
        result.expect("the directory of the profiles is writable");
        count
    }
}

/// Callgrind finds this function by name.
#[inline(never)]
fn end_of_step() {
    std::hint::black_box(DUMP);
}

/// The command that runs a program under callgrind, as a [`Meter`] with these `profiles` needs it.
pub fn callgrind(profiles: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--tool=callgrind", "--collect-atstart=no"]);
    command.args(["--toggle-collect=cost::driver::Driver::measured_step*"]);
    command.args(["--dump-before=corestone_cost::steps::meter::end_of_step*"]);
    command.arg(format!("--callgrind-out-file={}", profiles.join(DUMP).display()));
    // Valgrind counts `rep movsb` and `rep stosb` once per byte, so glibc must use its vector loops.
    let never = u32::MAX;
    let tunables = format!(
        "glibc.cpu.x86_rep_movsb_threshold={never}:glibc.cpu.x86_rep_stosb_threshold={never}"
    );
    command.env("GLIBC_TUNABLES", tunables);
    command
}

/// The profile of a phase's longest step.
pub fn profile_of(profiles: &Path, phase: &str) -> PathBuf {
    profiles.join(format!("{phase}.out"))
}

const DUMP: &str = "step";
/// A profile takes callgrind longer than most steps, so steps that took less than this together count as part of the next.
/// That adds a few hundred thousand instructions to it at most.
const UNCOUNTED_MAX: Duration = Duration::from_millis(2);
