//! Checks the repository's own text: its citations, its file names, its imports and
//! where it uses `unsafe`. Each test lists all of its findings, with what to do about
//! them.

#[path = "tidy/imports.rs"]
mod imports;

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use kit::process::Release;
use regex::Regex;

/// Files that are not checked: generated ones, recordings and their labels, and this file.
const RECORDED: &[&str] = &[
    "LICENSE",
    "Cargo.lock",
    "go.sum",
    "/testdata/",
    "net/src/peer/golden_test.rs",
    "tests/fixtures/format-",
    "tests/tidy.rs",
];

/// The files that may use `unsafe`. Outside `member` and `server`, only test and benchmark code does.
const UNSAFE_FILES: &[&str] = &[
    "bench/src/floor.rs",
    "member/src/base/machine/cpu_mask.rs",
    "member/src/driver/net/connection/buffers.rs",
    "member/src/driver/pages/checked_read.rs",
    "member/src/driver/pages/fault_signal.rs",
    "member/src/driver/pages/major_faults.rs",
    "member/src/driver/pages/page_cache.rs",
    "member/src/driver/pages/page_file.rs",
    "member/src/driver/pages/write_back.rs",
    "member/src/driver/uring/read_ring.rs",
    "member/src/driver/uring/ring.rs",
    "member/src/tls/aws_lc/certificate.rs",
    "member/src/tls/aws_lc/mod.rs",
    "member/src/tls/aws_lc/path.rs",
    "member/src/tls/peer_address.rs",
    "net/tests/counting/mod.rs",
    "server/src/memory_limits.rs",
    "server/src/process_list.rs",
    "server/src/static_resolver.rs",
    "tests/e2e/hostile/kernel.rs",
    "tests/e2e/hostile/power_cut.rs",
    "tests/e2e/hostile/threads.rs",
];

/// The files of the pure crates that may hold state that threads share.
const ATOMIC_FILES: &[&str] = &[
    "api/src/memory/mod.rs",
    "shard/src/cross_core.rs",
    "shard/src/lone_member.rs",
    "shard/src/memory/groups.rs",
    "shard/src/memory/pages.rs",
    "shard/src/metrics/counters.rs",
    "shard/src/placement/census.rs",
];

/// These include files of the kit by their paths. They are built without this release's crates, or belong to a
/// package that can be published.
const WITHOUT_THE_KIT: &[&str] = &[
    "tests/e2e/etcd-client/lib.rs",
    "member/src/driver/uring/mod.rs",
    "member/tests/driver/main.rs",
    "server/tests/bootstrap.rs",
];

struct File {
    /// The path from the repository's root.
    path: String,
    /// Empty for a binary or recorded file.
    text: String,
}

/// Every file that is committed or could be.
static FILES: LazyLock<Vec<File>> = LazyLock::new(|| {
    let listing = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .expect("git is installed");
    assert!(listing.status.success(), "the tidy test needs a git checkout");
    let listing = String::from_utf8(listing.stdout).expect("file names are UTF-8");
    let read = |path: &str| {
        let is_recorded = RECORDED.iter().any(|part| path.contains(part));
        let text = std::fs::read_to_string(root().join(path)).ok().filter(|_| !is_recorded);
        File { path: path.to_owned(), text: text.unwrap_or_default() }
    };
    listing.split_terminator('\0').filter(|path| root().join(path).exists()).map(read).collect()
});

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the root")
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

fn text_of(path: &str) -> Option<&'static str> {
    FILES.iter().find(|file| file.path == path).map(|file| file.text.as_str())
}

/// Calls `check` with each line of each file, and fails if it returns any finding.
fn check_lines(check: impl Fn(&File, &str) -> Vec<String>) {
    let mut findings = Vec::new();
    for file in FILES.iter() {
        for (number, line) in (1..).zip(file.text.lines()) {
            let locate = |finding| format!("{}:{number}: {finding}", file.path);
            findings.extend(check(file, line).into_iter().map(locate));
        }
    }
    assert_none(&findings);
}

fn assert_none(findings: &[String]) {
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

/// Resolves `link` against the folder of `from`, without touching the disk.
fn resolve(from: &str, link: &str) -> String {
    let mut path = PathBuf::from(from);
    path.pop();
    for component in Path::new(link).components() {
        match component {
            Component::ParentDir => drop(path.pop()),
            Component::CurDir => {}
            other => path.push(other),
        }
    }
    path.to_string_lossy().into_owned()
}

/// Whether `cited` is a file or folder, given in full or by its last components.
fn exists(cited: &str) -> bool {
    let cited = format!("/{}/", cited.trim_start_matches("../").trim_end_matches('/'));
    FILES.iter().any(|file| format!("/{}/", file.path).contains(&cited))
}

#[test]
fn the_checks_recognise_their_examples() {
    assert_eq!(resolve("docs/design/a.md", "../b.md"), "docs/b.md");
    assert!(exists("replica/mod.rs") && exists("raft/src/") && !exists("plica/mod.rs"));
}

#[test]
fn text_cites_nothing_that_a_reader_cannot_open() {
    let citation = regex(r"(?i)fact sheets?|\bissues? #?\d+");
    check_lines(|_, line| {
        Vec::from_iter(
            citation.find(line).map(|it| format!("state the fact instead of {:?}", it.as_str())),
        )
    });
}

#[test]
fn file_names_have_no_dates() {
    let date = regex(r"20\d\d-?[01]\d-?[0-3]\d");
    let dated = FILES.iter().filter(|file| date.is_match(&file.path));
    assert_none(&Vec::from_iter(dated.map(|file| format!("{}: remove the date", file.path))));
}

#[test]
fn cited_files_exist() {
    let file_name = r"[\w./-]*\w\.(?:md|rs|sh)\b";
    let folder = r"`(?:api|bench|client|docs|engine|member/(?:console|src|tests)|net|raft|server|shard|tests|tools|tuning)/[a-z0-9_/-]+`";
    let citation = regex(&format!("{file_name}|{folder}"));
    check_lines(|file, line| {
        // In Rust and in scripts, only comments cite.
        let prose = match Path::new(&file.path).extension().and_then(|it| it.to_str()) {
            Some("md") => line,
            Some("rs" | "proto" | "go") => line.split_once("// ").map_or_else(
                || line.split_once("//! ").map_or("", |(_, comment)| comment),
                |(_, comment)| comment,
            ),
            _ => line.split_once("# ").map_or("", |(_, comment)| comment),
        };
        let cited = citation.find_iter(prose).map(|found| found.as_str().trim_matches('`'));
        // The benchmark and the nightly script write these files.
        let generated = ["summary.md", "target/nightly-report.md"];
        let missing = cited.filter(|path| !generated.contains(path) && !exists(path));
        missing.map(|path| format!("{path} is not in the repository")).collect()
    });
}

#[test]
fn every_rust_file_has_a_module_header() {
    let lacks_header = |file: &&File| {
        let is_generated = file.text.lines().next().is_some_and(|line| line.contains("enerated"));
        file.path.ends_with(".rs")
            && !file.text.is_empty()
            && !is_generated
            && !file.text.starts_with("//!")
    };
    let findings = FILES.iter().filter(lacks_header).map(|file| file.path.clone());
    assert_none(&findings.collect::<Vec<_>>());
}

#[test]
fn only_the_listed_files_use_unsafe() {
    let keyword = regex(r"\bunsafe (\{|fn |impl |extern )");
    let uses_unsafe = |file: &&File| file.path.ends_with(".rs") && keyword.is_match(&file.text);
    let mut found: Vec<_> = FILES.iter().filter(uses_unsafe).map(|file| &file.path).collect();
    found.sort();
    assert_eq!(found, UNSAFE_FILES);
}

#[test]
fn code_asks_for_a_feature_instead_of_comparing_cluster_versions() {
    let product = regex(r"^(engine|net|shard|member|tools)/src/.*\.rs$");
    let comparison =
        regex(r"ClusterVersion::V\d+ ([<>]|[=!]=)| ([<>]=?|[=!]=) ClusterVersion::V\d");
    let compares = |file: &&File| {
        let code = file.text.split("#[cfg(test)]").next().unwrap_or_default();
        let is_test = file.path.ends_with("_test.rs");
        product.is_match(&file.path) && !is_test && comparison.is_match(code)
    };
    let finding =
        |file: &File| format!("{}: name the behaviour in engine/src/feature.rs", file.path);
    assert_none(&FILES.iter().filter(compares).map(finding).collect::<Vec<_>>());
}

/// The simulator runs the cores one after the other, so it cannot find a race between them.
#[test]
fn only_the_listed_files_of_the_pure_crates_hold_atomics() {
    let pure = regex(r"^(api|raft|engine|net|shard)/src/.*\.rs$");
    let has_atomics =
        |file: &&File| pure.is_match(&file.path) && file.text.contains("sync::atomic");
    let mut found: Vec<_> = FILES.iter().filter(has_atomics).map(|file| &file.path).collect();
    found.sort();
    assert_eq!(found, ATOMIC_FILES);
}

/// Whether `line` of the file `from` includes a file across the border of a suite or of the kit.
fn borrows_a_file(from: &str, line: &str) -> bool {
    static ATTRIBUTE: LazyLock<Regex> = LazyLock::new(|| regex(r#"#\[path *= *"([^"]+)""#));
    static SUITE: LazyLock<Regex> =
        LazyLock::new(|| regex("^((tests/e2e|bench/tests)/[^/]+|tests/kit)/"));
    let suite_of = |path: &str| SUITE.find(path).map(|found| found.as_str().to_owned());
    ATTRIBUTE.captures(line).is_some_and(|found| {
        let target = resolve(from, &found[1]);
        let is_shared = suite_of(&target).is_none_or(|suite| suite == "tests/kit/");
        suite_of(from) != suite_of(&target) && !(is_shared && WITHOUT_THE_KIT.contains(&from))
    })
}

#[test]
fn suites_share_code_only_through_the_kit() {
    let borrows = |from, path| borrows_a_file(from, &format!("#[path = \"{path}\"]"));
    assert!(
        borrows("tests/e2e/a/main.rs", "../b/c.rs") && !borrows("tests/e2e/a/b/c.rs", "../d.rs")
    );
    assert!(borrows("bench/tests/a/b.rs", "../../../tests/kit/c.rs"));
    assert!(borrows(WITHOUT_THE_KIT[0], "../b/c.rs"));
    check_lines(|file, line| {
        let advice = || "put shared code in tests/kit, and import it from there".to_owned();
        Vec::from_iter(borrows_a_file(&file.path, line).then(advice))
    });
}

#[test]
fn ci_runs_every_long_suite() {
    let manifests = ["tests/Cargo.toml", "tests/e2e/Cargo.toml", "bench/Cargo.toml"];
    let manifests = manifests.map(|path| text_of(path).expect("the manifest exists")).concat();
    let long_suite = regex(r#"\[\[test\]\]\nname = "(\w+)"\npath = .*\ntest = false"#);
    let long: Vec<_> = long_suite.captures_iter(&manifests).map(|it| it[1].to_owned()).collect();
    let line = format!("long_suites=({})", long.join(" "));
    assert!(text_of(".ci/setup.sh").expect("the script exists").contains(&line), "expected {line}");
}

/// A package that is optimised less than its dependents may lend them its copies of generic functions.
#[test]
fn release_builds_optimise_every_package_alike() {
    let manifest = text_of("Cargo.toml").expect("the manifest exists");
    let exception = regex(r#"\[profile\.(release|dist|bench)\.package|inherits = "(dev|test)""#);
    assert_eq!(exception.find(manifest), None);
}

/// With `--package`, cargo gives the dependencies other features, and compiles the product again.
#[test]
fn documented_tests_share_one_build() {
    let command = regex(r"cargo test\b([^`]*)");
    check_lines(|_, line| {
        let is_separate = |found: &regex::Captures<'_>| {
            let options = found[1].trim_start();
            let is_shared =
                ["--workspace", "--manifest-path"].iter().any(|it| options.starts_with(it));
            options.starts_with('-') && !is_shared
        };
        let separate = command.captures_iter(line).filter(is_separate);
        separate.map(|_| "write `cargo test --workspace --test SUITE`".to_owned()).collect()
    });
}

#[test]
fn releases_have_names_of_their_own() {
    let (releases, current) = (Release::all(), env!("CARGO_PKG_VERSION"));
    let names: Vec<_> = releases.iter().map(|release| release.name).chain([current]).collect();
    let numbers =
        |name: &&str| name.split('.').map(|it| it.parse().ok()).collect::<Vec<Option<u32>>>();
    assert!(names.iter().map(numbers).is_sorted_by(|a, b| a < b), "raise the version: {names:?}");
    let changelog = text_of("CHANGELOG.md").expect("the changelog exists");
    let heading = regex(r"(?m)^## (\d\S*)");
    let headings: Vec<_> =
        heading.captures_iter(changelog).map(|it| it.extract::<1>().1[0]).collect();
    assert!(headings.iter().rev().eq(&names), "the changelog has {headings:?}");
    let chart = text_of("tuning/helm/Chart.yaml").expect("the chart exists");
    assert!(chart.contains(&format!("appVersion: \"{current}\"")), "update the chart's version");
    check_lines(|file, line| {
        let is_exempt = file.path == "tests/releases.txt" || file.path.ends_with(".md");
        let cited = releases.iter().filter(|release| !is_exempt && line.contains(release.commit));
        cited.map(|release| format!("name release {}, not its commit", release.name)).collect()
    });
}

#[test]
fn each_nightly_stage_is_run_and_described() {
    let names = |pattern: &str, text: &'static str| {
        let pattern = regex(pattern);
        let found = pattern.captures_iter(text).map(|it| it.extract::<1>().1[0]);
        found.flat_map(str::split_whitespace).collect::<BTreeSet<_>>()
    };
    let script = text_of(".ci/nightly").expect("the script exists");
    let defined = names(r"(?m)^stage_(\w+)\(", script);
    assert_eq!(names(r"(?m)^stages=\(([^)]+)", script), defined);
    let page = text_of("tests/TRACK_RECORD.md").expect("the page exists");
    let section = page.split("\n## ").find(|section| section.starts_with("Nightly stages"));
    assert_eq!(names(r"(?m)^\| `(\w+)` \|", section.expect("the page lists the stages")), defined);
}

#[test]
fn skips_are_recorded() {
    let printed = regex(r#"["'`](\\n)?skipped:"#);
    check_lines(|file, line| {
        let is_test = file.path.contains("tests/") || file.path.starts_with(".ci/");
        let is_exempt = file.path.contains("/skip.") || file.path.ends_with(".md");
        let is_unrecorded = is_test && !is_exempt && printed.is_match(line);
        Vec::from_iter(is_unrecorded.then(|| "call `skip`, so that CI sees this".to_owned()))
    });
}

#[test]
fn troubleshooting_quotes_messages_that_exist() {
    let continuation = regex(r"\\\n\s*");
    let is_product = |file: &&File| file.path.contains("/src/") && file.path.ends_with(".rs");
    let sources = FILES.iter().filter(is_product);
    let source: String = sources.map(|file| continuation.replace_all(&file.text, "")).collect();
    let quoted = regex(r#""([^"]+)""#);
    check_lines(|file, line| {
        let quotes_messages = file.path.ends_with("/troubleshooting.md");
        let first_cell = line.split('|').nth(1).filter(|_| quotes_messages);
        let messages = quoted.captures_iter(first_cell.unwrap_or_default());
        let missing = messages.filter(|message| !source.contains(&message[1]));
        missing.map(|message| format!("no source file has {}", &message[0])).collect()
    });
}

/// A package with other features is compiled again, and so is all that depends on it.
#[test]
fn the_tests_reuse_the_dependencies_of_the_server() {
    let packages = |selection: &[&str]| -> BTreeSet<String> {
        let mut tree = Command::new(env!("CARGO"));
        tree.args(["tree", "--offline", "--prefix=none", "--format={p} {f}"]).args(selection);
        let output = tree.current_dir(root()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let lines = String::from_utf8(output.stdout).unwrap();
        lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let (server, all) = (packages(&["--edges=no-dev"]), packages(&["--workspace"]));
    let differing: Vec<_> = server.difference(&all).collect();
    assert!(differing.is_empty(), "add the tests' features to server/Cargo.toml: {differing:?}");
}
