//! `corestone pod`: the steps that the Helm chart runs around a member, in an image without a shell.
//! They use the pods' DNS names and ports. Only `marker` uses the Kubernetes API.
//!
//! `prepare` is the init container, `promote` runs beside the member, and `upgrade` is Helm's hook.
//! `stop` keeps a deleted pod's member running while the quorum needs it.
//!
//! Invariant: a step may be killed at any point and run again. It derives its next action from the
//! volume and from the other pods.
//!
//! Source: docs/reference/kubernetes.md and docs/design/replication.md.

mod announcement;
mod bootstrap;
mod census;
mod copy;
mod force;
mod marker;
mod pods;
mod prepare;
mod promote;
mod quorum;
mod restore;
mod retry;
mod stop;
mod upgrade;
mod volume;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::{Args, CommandFactory, Parser};
use pods::Pods;
use retry::{Result, report};
use signal_hook::consts::SIGTERM;

use crate::{archive, ctl};

/// Run a step of the Helm chart, inside one of its pods
#[derive(Debug, Parser)]
#[command(name = "corestone pod", max_term_width = 100)]
enum Arguments {
    /// Give the pod's volume a member: keep its own, join as a learner, or bootstrap the cluster
    Prepare(bootstrap::Bootstrap),
    /// Promote the pod's member once it has caught up, and then pass the readiness probe
    Promote,
    /// In a deleted pod, wait until the quorum can do without its member
    PreStop,
    /// Let this pod's member stop when the pod is deleted, even if the quorum needs it
    AllowStop,
    /// Remove the members of the pods that will go, and check that a rolling update can begin
    PreUpgrade(upgrade::Upgrade),
    /// Make this pod the only member, after a majority has lost its volumes or if its own is a copy
    ForceNewCluster,
    /// Run `corestone ctl` against the pod's member, as root
    Ctl(Words),
    /// Run `corestone backup run` with the pod's credentials
    Backup(Words),
}

#[derive(Debug, Args)]
struct Words {
    /// The arguments of that command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<OsString>,
}

/// Returns the syntax of `corestone pod`, for manual pages and shell completions.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// Parses the arguments after `corestone pod` and runs the command.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let name = OsString::from("corestone pod");
    run(Arguments::parse_from(std::iter::once(name).chain(words))).unwrap_or_else(|error| {
        report(&format!("Error: {error}"));
        ExitCode::FAILURE
    })
}

fn run(arguments: Arguments) -> Result<ExitCode> {
    let pods = Pods::from_environment()?;
    let with_credentials = |first: String, Words { words }| -> Result<Vec<OsString>> {
        let own = std::iter::once(first).chain(pods.credential_flags()?);
        Ok(own.map(OsString::from).chain(words).collect())
    };
    let exits_on_signal = Arc::new(AtomicBool::new(true));
    if !matches!(arguments, Arguments::Ctl(_) | Arguments::Backup(_)) {
        // The kernel ignores a signal's default action for a container's first process.
        let condition = Arc::clone(&exits_on_signal);
        signal_hook::flag::register_conditional_shutdown(SIGTERM, 128 + SIGTERM, condition)?;
    }
    match arguments {
        Arguments::Prepare(bootstrap) => prepare::run(&pods, &bootstrap)?,
        Arguments::Promote => promote::run(&pods, &exits_on_signal)?,
        Arguments::PreStop => stop::await_decision(),
        Arguments::AllowStop => stop::allow()?,
        Arguments::PreUpgrade(upgrade) => upgrade.run(&pods)?,
        Arguments::ForceNewCluster => {
            let own = pods.own()?;
            if !copy::request(&pods, own)? {
                force::request(&pods, own)?;
            }
        }
        Arguments::Ctl(words) => {
            let endpoint = format!("--endpoints={}", pods.client_url(pods.own()?));
            return Ok(ctl::run_from(with_credentials(endpoint, words)?));
        }
        Arguments::Backup(words) => {
            return Ok(archive::run_from(with_credentials("run".to_owned(), words)?));
        }
    }
    Ok(ExitCode::SUCCESS)
}
