//! The `mutants` command: mutation testing. It checks that every deliberate bug in the `list` module
//! makes a simulator seed, a scripted test or a seeded suite with real processes fail.
//! `mutants --help` lists the options.
//!
//! The command copies the sources into the target directory, inserts all mutants into the copy and
//! builds it once. The environment variable `SIM_MUTANT` then enables one mutant per run.

mod list;
mod suites;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use list::{Edit, Mutant, Test, all};
use suites::Suites;

/// The crates that mutants may edit.
const CRATES: [&str; 8] = ["api", "raft", "engine", "net", "shard", "member", "tools", "client"];
/// This is put before the first line of each of those crates.
const LINTS: &str = "#![allow(warnings, unused_must_use)] ";
/// The module that is appended to each of those crates to report which mutant is enabled.
const SWITCH: &str = r#"
#[allow(missing_docs, clippy::all)]
pub(crate) mod mutant {
    static ON: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
    pub(crate) fn is(number: usize) -> bool {
        let read = || std::env::var("SIM_MUTANT").ok().and_then(|text| text.parse().ok());
        *ON.get_or_init(|| read().unwrap_or(usize::MAX)) == number
    }
}
"#;

/// Checks that the simulator, the scripted tests and the seeded suites detect each of a list of deliberate bugs.
///
/// The exit status is 1 if a mutant survives or no longer applies to the sources, or if the test or
/// seed that detects it also fails with no mutant enabled.
#[derive(Debug, Parser)]
#[command(name = "mutants")]
struct Options {
    /// Number of the simulator's seeds that a mutant must pass to count as a survivor
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    seeds: u64,
    /// Run only the mutants that the simulator's seeds, scripted tests or suites with real processes detect
    #[arg(long = "by", value_enum)]
    detector: Option<Detector>,
    /// Run only the mutants whose name, test or suite contains this text
    #[arg(long, value_name = "WORDS")]
    only: Option<String>,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long, value_name = "T")]
    threads: Option<usize>,
    /// Print each mutant's number, name, cluster size, focus or test, and rule, and exit
    #[arg(long = "list")]
    is_listing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Detector {
    Seeds,
    Tests,
    Suites,
}

impl Detector {
    fn of(mutant: &Mutant) -> Detector {
        match (mutant.trial(), mutant.test()) {
            (Some(_), _) => Detector::Suites,
            (None, Some(_)) => Detector::Tests,
            (None, None) => Detector::Seeds,
        }
    }
}

impl Options {
    fn selects(&self, mutant: &Mutant) -> bool {
        let only = self.only.as_deref().unwrap_or("");
        (mutant.name.contains(only) || mutant.focus.contains(only))
            && self.detector.is_none_or(|selected| selected == Detector::of(mutant))
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    if options.is_listing {
        print_list();
        return ExitCode::SUCCESS;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    let work_dir = target.join("mutants");
    let copied = copy_and_mutate(root, &work_dir.join("tree"));
    copied.and_then(|()| run_all(&work_dir, &options)).unwrap_or_else(|message| {
        eprintln!("{message}");
        ExitCode::FAILURE
    })
}

fn print_list() {
    for (number, mutant) in all().into_iter().enumerate() {
        let Mutant { name, rule, members, focus, .. } = mutant;
        println!("{number} | {name} | {members} | {focus} | {rule}");
    }
}

/// Copies the files that git tracks from `root` to `tree`, with every mutant inserted.
fn copy_and_mutate(root: &Path, tree: &Path) -> Result<(), String> {
    let describe = |what: &str, error: std::io::Error| format!("{what}: {error}");
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root).output();
    let listed = listed.map_err(|error| describe("git ls-files", error))?.stdout;
    for name in listed.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let name = std::str::from_utf8(name).map_err(|_| "a file name is not UTF-8")?;
        let mut bytes = std::fs::read(root.join(name)).map_err(|error| describe(name, error))?;
        if let Some(mutated) = mutate(name, &bytes)? {
            bytes = mutated;
        }
        let copy = tree.join(name);
        // An unchanged file keeps its modification time, so cargo does not rebuild it.
        if std::fs::read(&copy).is_ok_and(|old| old == bytes) {
            continue;
        }
        let folder = copy.parent().expect("the copy is inside the tree");
        std::fs::create_dir_all(folder).map_err(|error| describe(name, error))?;
        // The wrapper for rustc must stay executable, and `copy` keeps a file's permissions.
        std::fs::copy(root.join(name), &copy).map_err(|error| describe(name, error))?;
        std::fs::write(&copy, bytes).map_err(|error| describe(name, error))?;
    }
    let is_listed = |path: &Path| {
        let name = path.strip_prefix(tree).expect("the path is inside the tree").as_os_str();
        listed.split(|byte| *byte == 0).any(|listed| listed == name.as_encoded_bytes())
    };
    remove_unlisted(tree, &is_listed).map_err(|error| describe("removing stale files", error))
}

/// Removes files left over from an earlier copy, which cargo might otherwise build.
fn remove_unlisted(folder: &Path, is_listed: &dyn Fn(&Path) -> bool) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_unlisted(&entry.path(), is_listed)?;
        } else if !is_listed(&entry.path()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns a file's contents with its mutants inserted, or `None` if the file needs no change.
fn mutate(name: &str, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let is_switch = CRATES.iter().any(|package| name == format!("{package}/src/lib.rs"));
    let mutants = all();
    let edits_of = |(number, mutant): (usize, &&'static Mutant)| {
        let mutant = *mutant;
        mutant.edits.iter().map(move |edit: &Edit| (number, mutant.name, edit))
    };
    let edits = mutants.iter().enumerate().flat_map(edits_of);
    let mut file_edits = edits.filter(|(_, _, edit)| edit.file == name).peekable();
    if file_edits.peek().is_none() && !is_switch {
        return Ok(None);
    }
    let mut text = String::from_utf8(bytes.to_vec()).map_err(|_| format!("{name} is not UTF-8"))?;
    for (number, mutant, edit) in file_edits {
        let count = text.matches(edit.find).count();
        if count != 1 {
            let find = edit.find;
            return Err(format!(
                "update the mutant \"{mutant}\": its text must occur once in {name}, but occurs \
                 {count} times: {find}"
            ));
        }
        let switch = format!("crate::mutant::is({number})");
        text = text.replacen(edit.find, &with_switch(edit.becomes, &switch), 1);
    }
    if is_switch {
        text = [LINTS, &text, SWITCH].concat();
    }
    Ok(Some(text.into_bytes()))
}

/// Replaces every occurrence of the word `IS` in `text` with `switch`.
fn with_switch(text: &str, switch: &str) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let replace = |piece: &str| match piece.trim_end_matches(is_separator) {
        "IS" => piece.replacen("IS", switch, 1),
        _ => piece.to_owned(),
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

/// A cargo command for the copy. It uses the release profile, tuned for a shorter build.
fn cargo(work_dir: &Path, package: &str, arguments: &[&str]) -> Command {
    let mut cargo = Command::new("cargo");
    cargo
        .args(arguments)
        .args(["--release", "-p", &format!("corestone-{package}"), "--quiet"])
        .args(["--config", "profile.release.lto=false"])
        .args(["--config", "profile.release.codegen-units=16"])
        .args(["--config", "profile.release.opt-level=2"])
        // Tests always unwind. With the same setting, the simulator shares their build.
        .args(["--config", "profile.release.panic=\"unwind\""])
        .env("CARGO_TARGET_DIR", work_dir.join("build"))
        .env_remove("SIM_MUTANT")
        .current_dir(work_dir.join("tree"));
    cargo
}

/// Runs a test and describes its failure. Returns `None` if it passes.
fn run_test(work_dir: &Path, test: Test, mutant: Option<usize>) -> Option<String> {
    let Test { package, target, name } = test;
    let mut command = cargo(work_dir, package, &["test", "--test", target]);
    command.args(["--", "--exact", name]);
    command.envs(mutant.map(|number| ("SIM_MUTANT", number.to_string())));
    let output = command.output().expect("cargo has already run once");
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        let is_unknown = text.contains("running 0 tests");
        return is_unknown.then(|| format!("{package} {target} | there is no test {name}"));
    }
    let failed = text.lines().find_map(|line| line.strip_prefix("---- ")?.split(' ').next());
    let errors = String::from_utf8_lossy(&output.stderr);
    Some(format!("{package} {target} | {}", failed.unwrap_or(&errors)))
}

fn build_simulator(work_dir: &Path) -> Result<(), String> {
    let built = cargo(work_dir, "tests", &["build", "--bin", "sim"]).status();
    match built {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("building the mutated sources failed: {status}")),
        Err(error) => Err(format!("cargo: {error}")),
    }
}

fn run_all(work_dir: &Path, options: &Options) -> Result<ExitCode, String> {
    let selected = || all().into_iter().enumerate().filter(|(_, mutant)| options.selects(mutant));
    let uses = |detector| selected().any(|(_, mutant)| Detector::of(mutant) == detector);
    if uses(Detector::Seeds) {
        build_simulator(work_dir)?;
    }
    let mut suites = uses(Detector::Suites).then(|| Suites::build(work_dir)).transpose()?;
    let simulator = &work_dir.join("build/release/sim");
    let tests: BTreeSet<Test> = selected().filter_map(|(_, mutant)| mutant.test()).collect();
    if let Some(failure) = tests.into_iter().find_map(|test| run_test(work_dir, test, None)) {
        return Err(format!("failed with no mutant enabled: {failure}"));
    }
    let (mut tried, mut survivors) = (0, 0);
    for (number, mutant) in selected() {
        tried += 1;
        let began = Instant::now();
        let (failure, passed) = match (mutant.trial().zip(suites.as_mut()), mutant.test()) {
            (Some((trial, suites)), _) => {
                (suites.try_mutant(trial, number)?, format!("{} {:?}", mutant.focus, trial.seeds))
            }
            (None, Some(test)) => (run_test(work_dir, test, Some(number)), mutant.focus.to_owned()),
            (None, None) => {
                let failure = run(simulator, mutant, Some(number), 0..options.seeds, options);
                if let Some((seeds, _)) = &failure
                    && let Some((_, reason)) = run(simulator, mutant, None, seeds.clone(), options)
                {
                    return Err(format!("failed with no mutant enabled: {reason}"));
                }
                (failure.map(|(_, reason)| reason), format!("{} seeds", options.seeds))
            }
        };
        let took_s = began.elapsed().as_secs_f64();
        match failure {
            Some(failure) => println!("caught   | {} | {failure} | {took_s:.0} s", mutant.name),
            None => {
                survivors += 1;
                println!("SURVIVED | {} | {passed} | {took_s:.0} s", mutant.name);
            }
        }
    }
    println!("{tried} mutants, {survivors} survived");
    Ok(ExitCode::from(u8::from(0 < survivors)))
}

/// Runs seeds with a mutant's size and focus. Unless all pass, it returns the seeds that repeat the
/// first failure, and its description.
fn run(
    simulator: &Path,
    Mutant { members, focus, .. }: &Mutant,
    enabled: Option<usize>,
    seeds: Range<u64>,
    options: &Options,
) -> Option<(Range<u64>, String)> {
    let mut command = Command::new(simulator);
    command.args(["--seeds", &format!("{seeds:?}"), "--members", &members.to_string()]);
    command.args(["--focus", focus]);
    if let Some(threads) = &options.threads {
        command.args(["--threads", &threads.to_string()]);
    }
    command.env_remove("SIM_MUTANT").stdin(Stdio::null());
    if let Some(number) = enabled {
        command.env("SIM_MUTANT", number.to_string());
    }
    let output = command.output().expect("the simulator was built just now");
    if output.status.success() {
        return None;
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let (seed, reason) = first_failure(&stdout, &stderr)
        .unwrap_or(("unknown", stderr.trim().lines().next().unwrap_or("no output")));
    let reason: String = reason.chars().take(100).collect();
    let failing = seed.parse().map_or(seeds, |seed: u64| seed..seed + 1);
    Some((failing, format!("seed {seed} | {members} | {focus} | {reason}")))
}

/// Finds the failing seed and the first line of its violation or panic in the simulator's output.
fn first_failure<'a>(stdout: &'a str, stderr: &'a str) -> Option<(&'a str, &'a str)> {
    let seed_of = |line: &'a str| line.strip_prefix("seed ")?.split([':', ' ']).next();
    let mut lines = stdout.lines();
    if let Some(seed) = lines.find_map(seed_of) {
        // The seed's summary is followed by its coverage, and then by the violation.
        return Some((seed, lines.nth(1)?));
    }
    let message = stderr.lines().skip_while(|line| !line.contains(" panicked at ")).nth(1)?;
    Some((stderr.lines().find_map(seed_of)?, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_switch_replaces_whole_words_only() {
        assert_eq!(with_switch("(IS && DISPUTE) || !IS", "on"), "(on && DISPUTE) || !on");
    }

    #[test]
    fn a_failure_is_reported_with_its_seed_and_reason() {
        let totals = "8 seeds from 0, 0 of them excepted\n9 elections\n";
        let violation = format!("seed 7: 3 members\n2 elections\nleases: too early\n{totals}");
        assert_eq!(first_failure(&violation, ""), Some(("7", "leases: too early")));
        let panic = "\nthread 'a' panicked at a.rs:1:1:\nout of order\nseed 8 panicked; again: b\n";
        assert_eq!(first_failure(totals, panic), Some(("8", "out of order")));
        assert_eq!(first_failure(totals, ""), None);
    }

    #[test]
    fn every_mutant_finds_its_place() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
        let mutants = all();
        let edits = mutants.iter().flat_map(|mutant| mutant.edits);
        let files: BTreeSet<&str> = edits.map(|edit| edit.file).collect();
        for file in files {
            let text = std::fs::read(root.join(file)).expect(file);
            let mutated = mutate(file, &text).expect("every edit matches exactly once");
            assert!(mutated.expect("the file has mutants") != text);
        }
    }

    #[test]
    fn every_named_test_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
        for test in all().into_iter().filter_map(Mutant::test) {
            let name = test.name.rsplit("::").next().expect("a name has a last part");
            let mut grep = Command::new("git");
            grep.args(["grep", "-qF", &format!("fn {name}()"), "--", test.package]);
            let status = grep.current_dir(root).status().expect("git runs");
            assert!(status.success(), "update the mutant that names the test {name}");
            let manifest = std::fs::read_to_string(root.join(test.package).join("Cargo.toml"));
            let suite = format!("[[test]]\nname = \"{}\"", test.target);
            assert!(manifest.expect(test.package).contains(&suite), "update the suite of {name}");
        }
    }

    #[test]
    fn mutants_have_unique_names_and_can_be_disabled() {
        let mutants = all();
        assert!(40 <= mutants.len(), "the list has at least forty mutants");
        let names: BTreeSet<&str> = mutants.iter().map(|mutant| mutant.name).collect();
        assert_eq!(names.len(), mutants.len());
        for mutant in mutants {
            assert!(!mutant.edits.is_empty() && !mutant.rule.is_empty());
            for edit in mutant.edits {
                assert!(edit.becomes.contains("IS"), "{}", mutant.name);
                assert!(CRATES.iter().any(|package| edit.file.starts_with(package)));
            }
        }
    }
}
