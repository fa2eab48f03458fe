//! Compares the output of `corestone ctl` with that of etcdctl.

use kit::tool::{Outcome, Tool, member};
use regex::Regex;

/// Runs each line with etcdctl and with `corestone ctl`, each against its own member, and expects
/// the same output, errors and exit codes.
pub fn assert_same_as_etcdctl(flags: &[&str], lines: &[&str]) {
    // The same cluster settings give both members the same IDs.
    let peer = "http://127.0.0.1:1";
    let (url, cluster) = (
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
    );
    let flags = [&[&url[..], &cluster], flags].concat();
    let members = [member(&flags), member(&flags)];
    let Some(etcdctl) = Tool::etcdctl(&members[0]) else { return };
    let ctl = Tool::ctl(&members[1]);
    let differences = lines.iter().filter_map(|line| {
        let (expected, found) = (comparable(etcdctl.run(line)), comparable(ctl.run(line)));
        (expected != found).then(|| format!("{line}\n  etcdctl: {expected:?}\n  ctl: {found:?}\n"))
    });
    let differences: String = differences.collect();
    assert!(differences.is_empty(), "{differences}");
}

/// Removes what differs between two runs, and etcdctl's log lines.
fn comparable(outcome: Outcome) -> Outcome {
    let replace =
        |text: &str, pattern, new| Regex::new(pattern).unwrap().replace_all(text, new).into_owned();
    let stdout = replace(&outcome.stdout, r"\[.*\]\. took .*", "[ENDPOINT]. took TIME");
    // Go's protobuf library varies its spacing from build to build.
    let stdout = replace(&stdout, " +alarm:", " alarm:");
    let errors = outcome.stderr.lines().filter(|line| line.starts_with("Error: "));
    Outcome { code: outcome.code, stdout, stderr: errors.collect() }
}
