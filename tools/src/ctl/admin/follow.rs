//! The `corestone ctl follow` commands, which show a standby's state and promote it.

use std::io::Write;
use std::time::Duration;

use clap::Subcommand;
use corestone_client::ScopedOptions;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{
    Comparison, PromoteRequest, PromoteResponse, StandbyStatusRequest, StandbyStatusResponse,
};
use serde_json::{Value, json};

use super::client::AdminClient;
use super::others::{listed, note};
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::ctl::arguments::go_duration;
use crate::ctl::printer::{Format, Printer};

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum FollowCommand {
    /// Show the standby's lag, and compare its hash with the source's
    ///
    /// The exit status is 1 if the hashes differ or the standby cannot follow. There is no time limit
    /// unless --command-timeout is given.
    Status {
        /// Leave out the comparison, which reads both stores
        #[arg(long)]
        no_hash: bool,
    },
    /// Make the standby writable, once it equals a source that has stopped changing
    ///
    /// There is no time limit unless --command-timeout is given.
    Promote {
        /// First make the source refuse writes, by raising its CORRUPT alarm
        #[arg(long, conflicts_with = "force")]
        fence: bool,
        /// How long to wait for the source to stop changing, and for the standby to catch up
        #[arg(long, default_value = "5s", value_parser = go_duration, conflicts_with = "force")]
        wait: Duration,
        /// Do not wait for the source, which is gone or has another history; writes that the standby lacks are lost
        #[arg(long)]
        force: bool,
        /// With --force, raise the revision by this much and compact, so that clients list again
        #[arg(long, default_value_t = 1_000_000_000, requires = "force")]
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        bump_revision: i64,
    },
}

pub(super) async fn run<W: Write>(
    command: FollowCommand,
    options: &ScopedOptions,
    time_limit: Option<Duration>,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut client = AdminClient::connect(options).await?;
    client.set_request_timeout(time_limit.unwrap_or(Duration::MAX));
    match command {
        FollowCommand::Status { no_hash } => {
            let request = StandbyStatusRequest { skip_hash: no_hash };
            show_status(&client.call(Method::StandbyStatus, request).await?, printer)
        }
        FollowCommand::Promote { fence, wait, force, bump_revision } => {
            if force {
                note("a standby holds one keyspace; restore any others of its source from backups");
            } else {
                let request = StandbyStatusRequest { skip_hash: true };
                let status: StandbyStatusResponse =
                    client.call(Method::StandbyStatus, request).await?;
                note_not_copied(&status.other_keyspaces);
            }
            let wait_ms = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX).max(1);
            let bump_revision = if force { bump_revision } else { 0 };
            let request = PromoteRequest { wait_ms, fence, bump_revision };
            let PromoteResponse { revision, comparison } =
                client.call(Method::StandbyPromote, request).await?;
            if printer.format() == Format::Json {
                let comparison = comparison.as_ref().map(json_of);
                return Ok(
                    printer.show_json(&json!({"revision": revision, "comparison": comparison}))?
                );
            }
            if let Some(comparison) = comparison {
                printer.show_line(&format!("Hash: {}", text_of(&comparison)))?;
            }
            Ok(printer.show_line(&format!(
                "The cluster is promoted, and takes writes after revision {revision}"
            ))?)
        }
    }
}

fn note_not_copied(keyspaces: &[String]) {
    if let Some(names) = listed(keyspaces.iter().map(|name| name.escape_debug().to_string())) {
        note(&format!(
            "a standby holds one keyspace, so these keyspaces of its source are neither copied nor \
             fenced: {names}; move them with `snapshot save` and `keyspace restore`"
        ));
    }
}

fn show_status<W: Write>(
    status: &StandbyStatusResponse,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let StandbyStatusResponse {
        state,
        revision,
        source,
        source_revision,
        lag_ms,
        comparison,
        error,
        is_source_fenced,
        other_keyspaces,
    } = status;
    note_not_copied(other_keyspaces);
    let lag_revisions = (!source.is_empty()).then(|| source_revision.saturating_sub(*revision));
    if printer.format() == Format::Json {
        printer.show_json(&json!({
            "state": state,
            "revision": revision,
            "source": source,
            "source_revision": source_revision,
            "lag_revisions": lag_revisions,
            "lag_ms": lag_ms,
            "comparison": comparison.as_ref().map(json_of),
            "error": error,
            "is_source_fenced": is_source_fenced,
            "other_keyspaces": other_keyspaces,
        }))?;
    } else {
        printer.show_line(&format!("State: {}\nRevision: {revision}", state.escape_debug()))?;
        if let Some(lag_revisions) = lag_revisions {
            let source = source.escape_debug();
            printer.show_line(&format!("Source: {source}, at revision {source_revision}"))?;
            printer.show_line(&format!("Lag: {lag_revisions} revisions, {lag_ms} ms"))?;
        } else if !error.is_empty() {
            printer.show_line(&format!("Lag: {lag_ms} ms"))?;
        }
        if let Some(comparison) = comparison {
            printer.show_line(&format!("Hash: {}", text_of(comparison)))?;
        }
        if *is_source_fenced {
            printer.show_line(
                "Fence: the source refuses writes; promote the standby, or run `etcdctl alarm disarm` \
                 on the source",
            )?;
        }
    }
    if comparison.as_ref().is_some_and(|it| it.hash != it.source_hash) {
        let message = "the standby differs from its source; see docs/standby.md";
        return Err(Failure::new(EXIT_ERROR, message));
    }
    if error.is_empty() { Ok(()) } else { Err(Failure::new(EXIT_ERROR, error)) }
}

fn text_of(Comparison { revision, method, hash, source_hash }: &Comparison) -> String {
    let what = if method == "hashkv" { "HashKV" } else { "keys and values" };
    match hash == source_hash {
        true => format!("equal at revision {revision} ({what} {hash})"),
        false => format!("DIFFERENT at revision {revision} ({what} {hash}, source {source_hash})"),
    }
}

fn json_of(Comparison { revision, method, hash, source_hash }: &Comparison) -> Value {
    json!({
        "revision": revision,
        "method": method,
        "hash": hash,
        "source_hash": source_hash,
        "is_equal": hash == source_hash,
    })
}
