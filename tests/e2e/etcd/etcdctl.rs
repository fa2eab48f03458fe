//! Tests that `etcdctl` prints the expected output against corestone or etcd. Scripts list the
//! commands, each with its recorded output.
//!
//! The scripts use the format of [`crate::script`], with etcdctl commands in place of RPCs:
//! - `ctl get a` runs a command to completion.
//! - `ctl/4 watch a` kills the command after its fourth line of output.
//! - Continuation lines are the command's standard input, and `~` is an empty line.
//! - `$lease` is the last lease ID printed, and `$member` is the member's ID.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use kit::fields::id;
use kit::grpc::Client;
use kit::process::{Cluster, LogCapture, Member, Program, etcdctl_binary};
use kit::runtime::block_on;

use crate::normalize::without_ports;
use crate::script::{Script, Step, conclude, script_path};

/// Runs the release's script against a fresh member of `program`.
///
/// # Panics
/// If any output differs. The message lists all differences.
pub fn check(release: &str, program: &Program) {
    let Some(tool) = etcdctl_binary(release) else { return };
    let name = format!("etcdctl-{release}");
    let text = std::fs::read_to_string(script_path(&name)).unwrap();
    let mut script = Script::parse(&text);
    let member = Member::start(program, &["--bcrypt-cost=4"]);
    let differences = run_script(&mut script, &mut Shell::new(tool, &member), program);
    conclude(&name, program, &script, &differences);
}

/// Runs the release's script through each member of a three-member cluster, with a fresh cluster
/// each time. Skips the case that prints the membership.
///
/// # Panics
/// If any output differs. The message lists all differences.
pub fn check_each_of_three(release: &str, program: &Program) {
    let Some(tool) = etcdctl_binary(release) else { return };
    let name = format!("etcdctl-{release}");
    let text = std::fs::read_to_string(script_path(&name)).unwrap();
    let mut script = Script::parse(&text);
    script.remove_cases(&["the member"]);
    let mut differences = Vec::new();
    for number in 0..3 {
        let cluster = Cluster::start(program, 3, &["--bcrypt-cost=4"]);
        let mut shell = Shell::new(tool.clone(), &cluster.members()[number]);
        let found = run_script(&mut script, &mut shell, program);
        differences
            .extend(found.into_iter().map(|text| format!("through member {number}: {text}")));
    }
    conclude(&name, program, &script, &differences);
}

fn run_script(script: &mut Script, shell: &mut Shell, program: &Program) -> Vec<String> {
    let mut differences = Vec::new();
    for case in script.cases_mut() {
        for step in case.steps {
            let response = shell.run(step);
            let expected = step.expected(program);
            if *expected != response {
                let found = format!("case {}, {}", case.name, step.difference(expected, &response));
                differences.push(found);
            }
            step.recorded = response;
        }
    }
    differences
}

struct Shell {
    tool: PathBuf,
    endpoint: String,
    /// In hexadecimal, as the tool prints them.
    member_id: String,
    cluster_id: String,
    lease_id: String,
}

impl Shell {
    fn new(tool: PathBuf, member: &Member) -> Shell {
        let endpoint = member.client_url();
        let status = block_on(async {
            Client::connect(&endpoint).await.rpc("Maintenance.Status", "").await.unwrap()
        });
        let hexadecimal = |path: &str| format!("{:x}", id(&status, path));
        Shell {
            tool,
            endpoint,
            member_id: hexadecimal("header.member_id"),
            cluster_id: hexadecimal("header.cluster_id"),
            lease_id: String::new(),
        }
    }

    fn run(&mut self, step: &Step) -> Vec<String> {
        let mut source = step.source();
        let command = source.next().unwrap();
        let input: String =
            source.map(|line| format!("{}\n", line.trim_start_matches('~'))).collect();
        let (word, arguments) = command.split_once(' ').unwrap();
        let lines_wanted = word.split_once('/').map(|(_, count)| count.parse().unwrap());
        let arguments =
            arguments.replace("$lease", &self.lease_id).replace("$member", &self.member_id);
        let lines = run(&self.tool, &self.endpoint, &arguments, &input, lines_wanted);
        lines.iter().map(|line| self.normalised(&arguments, line)).collect()
    }

    /// Replaces the parts of an output line that vary between runs.
    fn normalised(&mut self, arguments: &str, line: &str) -> String {
        let line = without_ports(line)
            .replace(&self.member_id, "MEMBER")
            .replace(&self.cluster_id, "CLUSTER")
            .replace(&decimal(&self.member_id), "MEMBER")
            .replace(&decimal(&self.cluster_id), "CLUSTER");
        // Durations are at the end of the line, so cut them off.
        for until in ["took = ", " took ", " took: "] {
            if let Some((before, _)) = line.split_once(until) {
                return before.trim_end().to_owned();
            }
        }
        if arguments.starts_with("endpoint status") || arguments.starts_with("endpoint hashkv") {
            return measured_columns(&line);
        }
        let mut line = line;
        for measure in ["\"RaftTerm\" : ", "\"raft_term\":"] {
            line = without_number(&line, measure);
        }
        if !line.ends_with(" 0") {
            line = without_number(&line, "\"Lease\" : ");
        }
        self.without_lease_ids(&line)
    }

    fn without_lease_ids(&mut self, line: &str) -> String {
        let is_lease = |word: &str| {
            (15..=16).contains(&word.len()) && word.chars().all(|letter| letter.is_ascii_hexdigit())
        };
        let mut words = Vec::new();
        for word in line.split(' ') {
            if is_lease(word) {
                self.lease_id = word.to_owned();
                words.push("LEASE");
            } else if word.starts_with("remaining(") {
                words.push("remaining(some),");
            } else {
                words.push(word);
            }
        }
        words.join(" ").trim_end().to_owned()
    }
}

/// Runs etcdctl and returns its standard output, then its standard error, then its exit status if
/// it failed. With `lines_wanted`, returns only that many output lines and kills it.
fn run(
    tool: &Path,
    endpoint: &str,
    arguments: &str,
    input: &str,
    lines_wanted: Option<usize>,
) -> Vec<String> {
    let mut child = Command::new(tool)
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={endpoint}"))
        .args(words(arguments))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let output = LogCapture::start(child.stdout.take().unwrap());
    let stderr = LogCapture::start(child.stderr.take().unwrap());
    // Dropping the pipe ends the input. The write fails if the tool has already exited.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let mut lines = output.wait_for_count(lines_wanted.unwrap_or(usize::MAX), TIMEOUT);
    if lines_wanted.is_some() {
        child.kill().unwrap();
        child.wait().unwrap();
        return lines;
    }
    // Both pipes close when the tool exits. If it hangs, it is killed below.
    let stderr = stderr.wait_for_count(usize::MAX, TIMEOUT);
    // Skip the tool's JSON log lines.
    lines.extend(stderr.into_iter().filter(|line| !line.starts_with('{')));
    let _ = child.kill();
    let status = child.wait().unwrap();
    if !status.success() {
        lines.push(format!("exit {}", status.code().unwrap_or(-1)));
    }
    lines
}

/// Splits at spaces; `''` stands for an empty argument.
fn words(arguments: &str) -> impl Iterator<Item = &str> {
    arguments.split(' ').map(|word| if word == "''" { "" } else { word })
}

/// Replaces the number after `label` with `some`.
fn without_number(line: &str, label: &str) -> String {
    let Some((before, after)) = line.split_once(label) else { return line.to_owned() };
    let rest = after.trim_start_matches(|letter: char| letter.is_ascii_digit());
    format!("{before}{label}some{rest}")
}

fn decimal(hexadecimal: &str) -> String {
    u64::from_str_radix(hexadecimal, 16).unwrap().to_string()
}

/// Replaces the columns that hold sizes, versions, terms and hashes with `some`.
fn measured_columns(line: &str) -> String {
    let keep = |column: &&str| {
        ["", "true", "false", "MEMBER", "CLUSTER"].contains(column) || column.contains("127.0.0.1")
    };
    let columns = line.split(", ");
    let columns: Vec<&str> =
        columns.map(|column| if keep(&column) { column } else { "some" }).collect();
    columns.join(", ")
}

/// How long to wait for a command's output.
const TIMEOUT: Duration = Duration::from_secs(15);
