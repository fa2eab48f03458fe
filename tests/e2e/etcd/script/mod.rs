//! Runs the scripts in `tests/e2e/etcd/scripts`. A script lists requests with the responses
//! recorded from etcd, and the server under test must return the same responses.
//!
//! ```text
//! == name of a case             starts with no keys or leases; revisions count from here
//! KV.Put key: "a" value: "1"    a request; lines indented by two spaces continue it
//! < header: +1                  etcd's recorded response
//! ! reason                      why corestone deliberately differs
//! !< header: +1                 corestone's response in that case
//! ```
//!
//! - Streams: `open NAME Watch.Watch`, `send NAME ...`, `receive NAME`, `events NAME COUNT`,
//!   `progress NAME`, `half-close NAME`, `end NAME` and `drop NAME`. `submit NAME ...` sends, half-closes
//!   and waits for a log entry. It orders a call that neither responds nor changes a key.
//! - HTTP/1.1: `http POST /path body`.
//! - Prefixes: `with name=value` adds metadata, and `as USER` adds the token from an earlier `login
//!   USER PASSWORD`.
//! - Placeholders: `$+3` is the third revision of the case, `$member` is the member's ID, `$x(5)`
//!   is five letters, and `@3{... % ...}` is three numbered copies.
//!
//! To record the responses again, run the command below. Commit the result only if you understand
//! what changed it.
//!
//! ```text
//! UPDATE=1 CORESTONE_TEST_ETCD=path cargo test --workspace --test etcd real_etcd
//! ```

mod coverage;
mod expand;
mod http;
mod parse;
mod run;

use std::path::PathBuf;

use kit::process::{Cluster, Member, Program};
use kit::runtime::{block_on, new_runtime};
pub use parse::{Case, Script, Step};
pub use run::Runner;

/// The path of the script `name`.
pub fn script_path(name: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/etcd/scripts")).join(format!("{name}.txt"))
}

/// Runs a script against a fresh member of `program` and compares every response.
///
/// # Panics
/// If any response differs. The message lists all differences.
pub fn check(name: &str, program: &Program) {
    let text = std::fs::read_to_string(script_path(name)).unwrap();
    let mut script = Script::parse(&text);
    let differences = block_on(run_script(&mut script, program));
    conclude(name, program, &script, &differences);
}

/// Records etcd's responses in the script if `UPDATE` is set; otherwise asserts that none differed.
///
/// # Panics
/// If any response differs. The message lists all differences.
pub fn conclude(name: &str, program: &Program, script: &Script, differences: &[String]) {
    let path = script_path(name);
    if matches!(program, Program::Etcd(_)) && std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, script.text()).unwrap();
        return;
    }
    assert!(
        differences.is_empty(),
        "{} responses of {program:?} differ from {}:\n{}",
        differences.len(),
        path.display(),
        differences.join("\n")
    );
}

/// Runs a script through each member of a three-member cluster and compares every response. Skips
/// the cases in `skipped` and those that need a fresh store.
///
/// # Panics
/// If any response differs. The message lists all differences.
pub fn check_each_of_three(name: &str, program: &Program, skipped: &[&str]) {
    let text = std::fs::read_to_string(script_path(name)).unwrap();
    let mut script = Script::parse(&text);
    script.remove_cases(skipped);
    let flags: Vec<&str> = script.flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::start(program, 3, &flags);
    let runtime = new_runtime();
    let mut differences = Vec::new();
    for number in 0..cluster.size() {
        let found = runtime.block_on(async {
            let mut runner = Runner::connect(&cluster.members()[number], true).await;
            let mut found = Vec::new();
            for case in script.cases_mut() {
                runner.begin().await;
                found.extend(run_case(case, &mut runner, cluster.member(number), program).await);
            }
            found
        });
        differences
            .extend(found.into_iter().map(|text| format!("through member {number}: {text}")));
    }
    runtime.shutdown_background();
    conclude(name, program, &script, &differences);
}

async fn run_script(script: &mut Script, program: &Program) -> Vec<String> {
    let flags: Vec<String> = script.flags.clone();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut member = Member::start(program, &flags);
    let mut runner = Runner::connect(&member, false).await;
    let mut differences = Vec::new();
    for case in script.cases_mut() {
        if !member.is_running() {
            member = Member::start(program, &flags);
            runner = Runner::connect(&member, false).await;
        }
        if !case.is_absolute {
            runner.begin().await;
        }
        differences.extend(run_case(case, &mut runner, &mut member, program).await);
    }
    differences
}

/// Runs the steps of one case, and stops early if the process exits.
async fn run_case(
    case: Case<'_>,
    runner: &mut Runner,
    member: &mut Member,
    program: &Program,
) -> Vec<String> {
    let mut differences = Vec::new();
    for step in case.steps {
        let response = runner.run(&step.command).await;
        let expected = step.expected(program);
        if *expected != response {
            differences.push(format!(
                "case {}, {}",
                case.name,
                step.difference(expected, &response)
            ));
        }
        step.recorded = response;
        if !member.is_running() {
            let log = member.log().tail(12);
            differences.push(format!("case {}: the process ended:\n{log}", case.name));
            break;
        }
    }
    differences
}
