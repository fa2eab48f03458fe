//! The gate on the longest step. It grows each *table*, which is something that clients can multiply, to
//! N and to 10 N, and counts the instructions of every step while clients create, use and drop its items.
//!
//! Each run of a table is a process of its own under callgrind. `bench/README.md` describes the use.

mod bounds;
mod member;
mod meter;
pub(crate) mod requests;
mod tables;

use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;

use meter::{Meter, Phase};
use tables::{TABLES, Table};

pub const USAGE: &str =
    "corestone-cost steps check PROFILES [TABLE[=SIZE]...] | time TABLE[=SIZE] | list";

/// The tables that run at the same time. The largest takes a few GiB of memory.
const RUNS_MAX: usize = 4;

pub fn main(arguments: &[String]) -> ExitCode {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let has_passed = match words[..] {
        ["list"] => {
            TABLES.iter().for_each(|table| println!("{}={}", table.name, table.size));
            Some(true)
        }
        ["time", case] => Case::parse(case).map(|case| case.run(None)),
        ["count", case, profiles] => Case::parse(case).map(|it| it.run(Some(profiles.into()))),
        ["check", profiles] => {
            Some(check(profiles.as_ref(), TABLES.iter().map(Case::of).collect()))
        }
        ["check", profiles, ref cases @ ..] => {
            let cases: Option<_> = cases.iter().map(|case| Case::parse(case)).collect();
            cases.map(|cases| check(profiles.as_ref(), cases))
        }
        _ => None,
    };
    if has_passed.is_none() {
        eprintln!("usage: {USAGE}");
    }
    has_passed.map_or(ExitCode::from(2), |has_passed| ExitCode::from(u8::from(!has_passed)))
}

/// A table at one size.
#[derive(Clone, Copy)]
struct Case {
    table: &'static Table,
    size: u64,
}

impl Case {
    fn of(table: &'static Table) -> Case {
        Case { table, size: table.size }
    }

    fn parse(text: &str) -> Option<Case> {
        let (name, size) = text.split_once('=').map_or((text, None), |it| (it.0, Some(it.1)));
        let table = TABLES.iter().find(|table| table.name == name)?;
        Some(Case { table, size: size.map_or(Some(table.size), |size| size.parse().ok())? })
    }

    /// Runs in this process, and prints the phases.
    fn run(self, profiles: Option<PathBuf>) -> bool {
        let configure = |config: &mut _| (self.table.configure)(config, self.size);
        let mut member = member::Member::new(Meter::new(profiles), configure);
        member.phase("");
        (self.table.run)(&mut member, self.size);
        member.phase("");
        true
    }

    fn profiles(self, root: &Path) -> PathBuf {
        root.join(format!("{}-{}", self.table.name, self.size))
    }

    /// Runs under callgrind. Returns `None` if the run fails.
    fn count(self, root: &Path) -> Option<Vec<Phase>> {
        let profiles = self.profiles(root);
        std::fs::create_dir_all(&profiles).expect("the directory of the profiles is writable");
        let mut command = meter::callgrind(&profiles);
        command.arg(std::env::current_exe().expect("the program has a path"));
        command.args(["steps", "count", &format!("{}={}", self.table.name, self.size)]);
        let output = command.arg(profiles).stderr(Stdio::inherit()).output();
        let output = output.expect("valgrind is installed");
        let phases = String::from_utf8_lossy(&output.stdout).lines().map(Phase::parse).collect();
        output.status.success().then_some(phases)?
    }
}

/// Prints a line for each phase, and returns whether all are within their bounds.
fn check(root: &Path, cases: Vec<Case>) -> bool {
    println!("Millions of instructions at N and at 10 N:");
    println!("{:<42} {:>17} {:>19} {:>6}", "", "longest step", "total", "ratio");
    let cases = Mutex::new(cases.into_iter());
    let next = || cases.lock().expect("taking a case does not panic").next();
    let count_faults = || std::iter::from_fn(next).filter(|it| !check_case(root, *it)).count();
    std::thread::scope(|scope| {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cpus.min(RUNS_MAX)).map(|_| scope.spawn(count_faults)).collect();
        threads.into_iter().all(|thread| thread.join().is_ok_and(|faults| faults == 0))
    })
}

fn check_case(root: &Path, large: Case) -> bool {
    let name = format!("{}={}", large.table.name, large.size);
    let small = Case { size: large.size / 10, ..large };
    let Some((at_small, at_large)) =
        small.count(root).and_then(|it| Some((it, large.count(root)?)))
    else {
        println!("{name} FAILED TO RUN");
        return false;
    };
    let (mut has_passed, _lines_stay_together) = (true, std::io::stdout().lock());
    for (small, phase) in at_small.iter().zip(&at_large) {
        let [a, b, c, d] =
            [small.longest, phase.longest, small.total, phase.total].map(|it| it as f64 / 1e6);
        let verdict = bounds::judge(large.table.name, small, phase);
        let (label, ratio) = (format!("{name} {}", phase.name), d / c);
        print!("{label:<42} {a:>8.1} {b:>8.1} {c:>9.0} {d:>9.0} {ratio:>6.1}");
        match verdict {
            Ok(remark) => println!("{remark}"),
            Err(fault) => {
                let profile = meter::profile_of(&large.profiles(root), &phase.name);
                println!("  {fault}: {}", profile.display());
                has_passed = false;
            }
        }
    }
    has_passed
}
