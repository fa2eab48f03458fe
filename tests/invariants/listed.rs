//! Checks the list of invariants in this directory's README.md: every invariant names a test, every
//! named test exists, and every test in this directory is in the list.

use std::fs;
use std::path::Path;

const README: &str = include_str!("README.md");

/// Finding fewer tests than this means that `listed_tests` no longer understands the page.
const LISTED_TESTS_MIN: usize = 80;

/// The (file, test) pairs in `text`. The test `*` stands for all tests of the file.
fn listed_tests(text: &str) -> Vec<(&str, &str)> {
    let pairs = text.split('`').filter_map(|quoted| quoted.split_once("::"));
    pairs.filter(|(file, _)| file.ends_with(".rs")).collect()
}

/// The names of the tests in a file, whose path is relative to the repository's root. A suite that
/// runs against several programs or drivers lists its tests in a macro, so all its functions count.
fn tests_in(file: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let text = fs::read_to_string(root.join(file)).unwrap_or_default();
    let has_test_macro = text.contains("macro_rules!") && text.contains("#[test]");
    let is_suite = has_test_macro || text.contains("\non_both_drivers! {");
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let tests = lines.windows(2).filter(|pair| is_suite || pair[0] == "#[test]");
    let names = tests.filter_map(|pair| pair[1].strip_prefix("fn ")?.split('(').next());
    names.map(str::to_string).collect()
}

#[test]
fn every_invariant_names_a_test() {
    for invariant in README.split("\n- ").skip(1) {
        assert!(!listed_tests(invariant).is_empty(), "no test is named for: {invariant}");
    }
}

#[test]
fn every_test_that_is_named_exists() {
    let listed = listed_tests(README);
    assert!(LISTED_TESTS_MIN <= listed.len(), "only {} tests were found", listed.len());
    let exists = |file, name| tests_in(file).iter().any(|test| name == "*" || test == name);
    let missing: Vec<_> = listed.iter().filter(|(file, name)| !exists(file, *name)).collect();
    assert!(missing.is_empty(), "tests/invariants/README.md names unknown tests: {missing:#?}");
}

#[test]
fn every_test_here_is_named() {
    let listed = listed_tests(README);
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("invariants");
    for entry in fs::read_dir(directory).unwrap() {
        let file = format!("tests/invariants/{}", entry.unwrap().file_name().display());
        if file == file!() || listed.contains(&(&file, "*")) {
            continue;
        }
        for test in tests_in(&file) {
            let is_listed = listed.contains(&(&file, &test));
            assert!(is_listed, "add {file}::{test} to tests/invariants/README.md");
        }
    }
}
