//! Runs the same command lines through etcdctl 3.7, through corestone under the name etcdctl, and through
//! `corestone ctl`. Output, errors and exit codes must agree, apart from what
//! docs/reference/ctl.md lists.

mod coverage;
mod script;
mod site;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kit::process::{Program, corestone_binary, etcd, etcdctl_binary};
use kit::tool::{CORESTONE, Outcome, in_parallel};
use script::{ANY_STATE, Line, all_lines, lines};
use site::{Site, regex};

use crate::launchers::private_dns::with_private_dns;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    Etcdctl,
    NamedEtcdctl,
    Ctl,
}

const CLIENTS: [Client; 3] = [Client::Etcdctl, Client::NamedEtcdctl, Client::Ctl];
const PATIENT: &str = "40s";

impl Client {
    fn run(self, etcdctl: &Path, site: &Site, line: &Line, limit: &str) -> Outcome {
        let mut command =
            Command::new(if self == Client::Etcdctl { etcdctl } else { corestone_binary() });
        match self {
            Client::Ctl => command.arg("ctl"),
            _ => command.arg0("etcdctl"),
        };
        command.args(["--dial-timeout", limit, "--command-timeout", limit]);
        let folder = tempfile::tempdir().unwrap();
        let values = [&site.values[..], &[("$DIR", folder.path().display().to_string())]].concat();
        let mut outcome = line.run(command, &values);
        if self == Client::Ctl && line.has("status") {
            let added =
                r#"(?m), [\d.]+, \d+, \d+$|,"corestone":\{.*?\}|^"(Release|ClusterVersion).*\n"#;
            outcome.stdout = regex(added).replace_all(&outcome.stdout, "").into_owned();
        }
        if line.has("status") {
            // etcdctl 3.7.1 prints the term twice.
            let repeated_term = regex(r#"("RaftIndex" : \d+\n)"RaftTerm" : \d+\n"#);
            outcome.stdout = repeated_term.replace_all(&outcome.stdout, "$1").into_owned();
        }
        if let Some(versions) = outcome.stdout.strip_prefix("etcdctl version: 3.7.") {
            outcome.stdout = versions.trim_start_matches(char::is_numeric).to_owned();
        }
        outcome
    }

    fn difference(self, line: &Line, expected: &Outcome, found: &Outcome) -> Option<String> {
        let agrees = match line.number("ctl") {
            Some(code) if self == Client::Ctl => {
                found.code == code || found.code == 0 && found == expected
            }
            _ => found == expected,
        };
        (!agrees)
            .then(|| format!("{}\n  Etcdctl: {expected:?}\n  {self:?}: {found:?}\n", line.text))
    }
}

/// Gives each client a server of its own, because the commands change it.
fn compare_in_order(server: &Program, script: &[Line], prepare: fn(&Site)) {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    with_private_dns(|zone| {
        let sizes = regex(r"\b[\d.]+ [kM]B|\b\d{1,9}\b|[─ ]+");
        let outcomes = in_parallel(&CLIENTS, |client| {
            let mut site = Site::start(server, *client as u16, zone);
            prepare(&site);
            let run = |line: &Line| {
                let outcome = client.run(&etcdctl, &site, line, PATIENT);
                site.learn_from(&outcome.stdout);
                let mut outcome = site.comparable(line, outcome);
                if line.has("status") {
                    outcome.stdout = sizes.replace_all(&outcome.stdout, "_").into_owned();
                }
                outcome
            };
            script.iter().map(run).collect::<Vec<_>>()
        });
        let mut differences = String::new();
        for (slot, line) in script.iter().enumerate() {
            for client in [Client::NamedEtcdctl, Client::Ctl] {
                let found = &outcomes[client as usize][slot];
                differences.extend(client.difference(line, &outcomes[0][slot], found));
            }
        }
        assert!(differences.is_empty(), "{differences}");
        let successes = outcomes[0].iter().filter(|outcome| outcome.code == 0).count();
        assert!(script.len() < 2 * successes, "the clients agree only in failing");
    });
}

#[test]
fn on_a_healthy_cluster() {
    compare_in_order(&CORESTONE, &all_lines(), |_| {});
}

#[test]
fn against_etcd() {
    let Some(etcd) = etcd() else { return };
    compare_in_order(&etcd, &all_lines(), |_| {});
}

#[test]
fn under_an_alarm() {
    compare_in_order(&CORESTONE, &lines(ANY_STATE), |site| {
        site.ctl.fails(&format!("put big < {}", "v".repeat(1_500_000)), 1, "space exceeded");
        site.ctl.wait_for("alarm list", "NOSPACE");
    });
}

/// Nothing can change, so all commands share one member and wait for their time limits together. The
/// errors differ on purpose.
#[test]
fn without_a_quorum() {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    with_private_dns(|zone| {
        let site = Site::start(&CORESTONE, 0, zone);
        let add_voter = &lines("member add absent --peer-urls=http://127.0.0.1:4")[0];
        Client::NamedEtcdctl.run(&etcdctl, &site, add_voter, PATIENT).succeeds();
        // A watch ends once the member has been without a leader for a while.
        assert_eq!(Client::Etcdctl.run(&etcdctl, &site, &lines("watch a")[0], PATIENT).code, 5);
        let differences = in_parallel(&lines(ANY_STATE), |line| {
            let limit = if line.has("local") || line.has("watch") { PATIENT } else { "1s" };
            let run = |client: Client| Outcome {
                stderr: String::new(),
                ..site.comparable(line, client.run(&etcdctl, &site, line, limit))
            };
            let expected = (!line.has("waits")).then(|| run(Client::Etcdctl));
            let check = |client: Client| match &expected {
                _ if client == Client::Ctl && line.has("watch") => None,
                Some(expected)
                    if client != Client::Ctl || !(line.has("login") || line.has("behind")) =>
                {
                    client.difference(line, expected, &run(client))
                }
                _ => (run(client).code <= 0)
                    .then(|| format!("{}: {client:?} did not fail\n", line.text)),
            };
            [Client::NamedEtcdctl, Client::Ctl].into_iter().filter_map(check).collect::<String>()
        });
        assert!(differences.concat().is_empty(), "{}", differences.concat());
    });
}
