//! The `corestone ctl follow` commands, which show a standby's state and promote it.

use std::time::Duration;

use clap::Subcommand;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{
    Comparison, PromoteRequest, PromoteResponse, StandbyStatusRequest, StandbyStatusResponse,
};
use serde_json::{Value, json};

use super::client::AdminClient;
use super::others::listed;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::terminal::note;
use crate::ctl::arguments::go_bool;
use crate::ctl::invocation::Invocation;
use crate::ctl::output::Text;
use crate::ctl::printer::Format::{Json, Simple};
use crate::ctl::printer::Output;

/// The `bump_revision` of a forced promotion that keeps the revision. 0 would make it an ordinary one.
const FORCE_EXACTLY: i64 = -1;

#[derive(Clone, Debug, Subcommand)]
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
    /// Give --fence, --fence=false or --force. There is no time limit unless --command-timeout is given.
    Promote {
        /// First make the source refuse writes, by raising its CORRUPT alarm; with --fence=false, the
        /// source stays writable
        #[arg(long, value_name = "BOOL", value_parser = go_bool)]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        fence: Option<bool>,
        /// Promote although the source has other keyspaces, which are neither copied nor fenced
        #[arg(long)]
        leave_keyspaces: bool,
        /// How long to wait for the source to stop changing, and for the standby to catch up
        #[arg(long, default_value = "5s", value_parser = member::config::duration::parse, conflicts_with = "force")]
        wait: Duration,
        /// Do not wait for the source, which is gone or has another history; writes that the standby lacks are lost
        #[arg(long)]
        force: bool,
        /// With --force, 0 keeps the exact revision, and an amount above the default is the least by which
        /// it rises; otherwise the clock chooses the revision
        #[arg(long, default_value_t = 1_000_000_000, requires = "force", value_name = "AMOUNT")]
        #[arg(value_parser = clap::value_parser!(i64).range(0..))]
        bump_revision: i64,
    },
}

pub(super) async fn run(command: FollowCommand, ctl: &Invocation) -> Result<(), Failure> {
    let connect = async |options| {
        let mut client = AdminClient::connect(&options).await?;
        client.set_request_timeout(ctl.arguments.command_timeout.unwrap_or(Duration::MAX));
        Ok::<_, Failure>(client)
    };
    match command {
        FollowCommand::Status { no_hash } => {
            let (options, printer) =
                ctl.start(&[(Simple, simple_status), (Json, json_status)]).await?;
            let request = StandbyStatusRequest { skip_hash: no_hash };
            let status: StandbyStatusResponse =
                connect(options).await?.call(Method::StandbyStatus, request).await?;
            left_behind(&status).iter().for_each(|text| note(text));
            printer.show(&status)?;
            let error = match status.comparison {
                Some(it) if it.hash != it.source_hash => {
                    "the standby differs from its source; see docs/standby.md"
                }
                _ => &status.error,
            };
            if error.is_empty() { Ok(()) } else { Err(Failure::new(EXIT_ERROR, error)) }
        }
        FollowCommand::Promote { fence, leave_keyspaces, wait, force, bump_revision } => {
            let fence = choose_fence(fence, force)?;
            let (options, printer) = ctl.start(PROMOTION).await?;
            let mut client = connect(options).await?;
            if force {
                note("a standby holds one keyspace; restore any others of its source from backups");
            } else {
                let request = StandbyStatusRequest { skip_hash: true };
                let status = client.call(Method::StandbyStatus, request).await?;
                check_keyspaces(&status, leave_keyspaces)?;
            }
            let wait_ms = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX).max(1);
            let bump_revision = match (force, bump_revision) {
                (false, _) => 0,
                (true, 0) => FORCE_EXACTLY,
                (true, amount) => amount,
            };
            let request = PromoteRequest { wait_ms, fence, bump_revision };
            printer.show(&client.call(Method::StandbyPromote, request).await?)
        }
    }
}

const PROMOTION: &Output<PromoteResponse> = &[
    (Simple, |out, PromoteResponse { revision, comparison }| {
        comparison.iter().for_each(|it| out.line(format!("Hash: {}", text_of(it))));
        out.line(format!("The cluster is promoted, and takes writes after revision {revision}"));
    }),
    (Json, |out, PromoteResponse { revision, comparison }| {
        out.json(&json!({"revision": revision, "comparison": comparison.as_ref().map(json_of)}))
    }),
];

/// There is no default: with a fence a rehearsal would stop the source, and without one both clusters
/// take writes.
fn choose_fence(fence: Option<bool>, force: bool) -> Result<bool, Failure> {
    let refusal = match (fence, force) {
        (None, false) => {
            "the standby is not promoted, because its source would go on taking writes; add --fence \
             to make the source refuse them, or --fence=false if you have stopped its clients or \
             this is a rehearsal"
        }
        (Some(true), true) => {
            "--force does not contact the source, so it cannot --fence it; give one"
        }
        _ => return Ok(fence == Some(true)),
    };
    Err(Failure::new(EXIT_BAD_ARGUMENTS, refusal))
}

/// Refuses a promotion that may leave keyspaces behind, unless the operator has accepted that.
fn check_keyspaces(status: &StandbyStatusResponse, is_accepted: bool) -> Result<(), Failure> {
    let reason = match left_behind(status) {
        Some(text) if is_accepted => {
            note(&text);
            return Ok(());
        }
        Some(text) => format!("{text}, and add --leave-keyspaces to promote without them"),
        // A source that did not respond has not listed its keyspaces.
        None if status.source.is_empty() && !status.error.is_empty() => {
            format!("{}; if the source is gone for good, use --force", status.error)
        }
        None => return Ok(()),
    };
    Err(Failure::new(EXIT_ERROR, format!("the standby is not promoted: {reason}")))
}

fn left_behind(status: &StandbyStatusResponse) -> Option<String> {
    let names = listed(status.other_keyspaces.iter().map(|name| name.escape_debug().to_string()))?;
    Some(format!(
        "a standby holds one keyspace, so these keyspaces of its source are neither copied nor \
         fenced: {names}; move them with `snapshot save` and `keyspace restore`"
    ))
}

fn lag_revisions(status: &StandbyStatusResponse) -> Option<i64> {
    (!status.source.is_empty()).then(|| status.source_revision.saturating_sub(status.revision))
}

fn json_status(out: &mut Text, status: &StandbyStatusResponse) {
    out.json(&json!({
        "state": status.state,
        "revision": status.revision,
        "source": status.source,
        "source_revision": status.source_revision,
        "lag_revisions": lag_revisions(status),
        "lag_ms": status.lag_ms,
        "comparison": status.comparison.as_ref().map(json_of),
        "error": status.error,
        "is_source_fenced": status.is_source_fenced,
        "other_keyspaces": status.other_keyspaces,
    }));
}

fn simple_status(out: &mut Text, status: &StandbyStatusResponse) {
    let StandbyStatusResponse { state, revision, source, source_revision, lag_ms, .. } = status;
    out.line(format!("State: {}\nRevision: {revision}", state.escape_debug()));
    if let Some(lag_revisions) = lag_revisions(status) {
        out.line(format!("Source: {}, at revision {source_revision}", source.escape_debug()));
        out.line(format!("Lag: {lag_revisions} revisions, {lag_ms} ms"));
    } else if !status.error.is_empty() {
        out.line(format!("Lag: {lag_ms} ms"));
    }
    status.comparison.iter().for_each(|it| out.line(format!("Hash: {}", text_of(it))));
    if status.is_source_fenced {
        out.line(
            "Fence: the source refuses writes; promote the standby, or run `etcdctl alarm disarm` \
             on the source",
        );
    }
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
