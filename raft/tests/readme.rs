//! Checks that README.md is current: the tests that it names exist, and it lists every module and
//! test file.

const README: &str = include_str!("../README.md");

/// The name and the source of each test file.
const FILES: [(&str, &str); 13] = [
    ("contract", include_str!("contract.rs")),
    ("elections", include_str!("elections.rs")),
    ("leader_transfer", include_str!("leader_transfer.rs")),
    ("membership", include_str!("membership.rs")),
    ("quorum", include_str!("quorum.rs")),
    ("reads", include_str!("reads.rs")),
    ("recovery", include_str!("recovery.rs")),
    ("replication", include_str!("replication.rs")),
    ("round_trips", include_str!("round_trips.rs")),
    ("safety", include_str!("safety.rs")),
    ("single_voter", include_str!("single_voter.rs")),
    ("snapshots", include_str!("snapshots.rs")),
    ("thrifty", include_str!("thrifty.rs")),
];

/// The `file::test` names in the README.
fn named_tests() -> Vec<(&'static str, &'static str)> {
    README.split('`').skip(1).step_by(2).filter_map(|quoted| quoted.split_once("::")).collect()
}

#[test]
fn every_test_named_in_the_readme_exists() {
    for (file, name) in named_tests() {
        let source = FILES.iter().find(|(known, _)| *known == file).map_or("", |(_, text)| text);
        assert!(source.contains(&format!("#[test]\nfn {name}()")), "{file}::{name}");
    }
}

#[test]
fn the_readme_describes_every_test_file_and_names_a_test_from_it() {
    let named = named_tests();
    for (file, _) in FILES {
        assert!(README.contains(&format!("`tests/{file}.rs`")), "{file} is not described");
        assert!(named.iter().any(|(other, _)| *other == file), "no test from {file} is named");
    }
}

#[test]
fn the_readme_lists_every_module() {
    let modules: Vec<&str> = include_str!("../src/lib.rs")
        .lines()
        .filter_map(|line| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';'))
        .collect();
    assert!(modules.contains(&"node"), "the search for modules no longer works");
    for module in modules {
        assert!(README.contains(&format!("`{module}`")), "{module} is not listed");
    }
}
