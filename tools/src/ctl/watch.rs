//! The `corestone ctl watch` command: prints events until it is stopped, and can run a program for
//! each.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use corestone_client::{
    Client, Cursor, Error, Event, EventType, ResponseHeader, ScopedOptions, ShardedWatch,
    WatchMessage, WatchRequest,
};

use super::arguments::WatchArguments;
use super::printable::Printable;
use super::printer::{Format, Printer};
use super::quoted::quote;
use super::requests::key_range;
use super::store::{Store, cursor_needs_shards};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, EXIT_INTERRUPTED, Failure};

pub(super) async fn run<W: Write>(
    arguments: WatchArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let needs = "bad number of arguments";
    let (key, range_end) = key_range(arguments.words, arguments.prefix, false, needs)?;
    let request = WatchRequest {
        key,
        range_end,
        start_revision: arguments.rev,
        progress_notify: arguments.progress_notify,
        prev_kv: arguments.prev_kv,
        ..WatchRequest::default()
    };
    let watch = match (Store::connect(options).await?, &arguments.cursor) {
        (Store::Unsharded(client), None) => {
            return follow(&client, request, &arguments.exec, printer).await;
        }
        (Store::Unsharded(_), Some(_)) => return Err(cursor_needs_shards()),
        (Store::Sharded(client), None) => client.watch(request).await,
        (Store::Sharded(client), Some(cursor)) => client.watch_after(request, cursor).await,
    };
    follow_shards(watch.map_err(failure_of)?, &arguments.exec, printer).await
}

async fn follow<W: Write>(
    client: &Client,
    request: WatchRequest,
    exec: &[OsString],
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut watch = client.watch(request).await.map_err(failure_of)?;
    let header = watch.header();
    while let Some(message) = watch.next().await {
        let message = message.map_err(failure_of)?;
        let header = ResponseHeader { revision: message.revision, ..header };
        printer.show(&header, &Printable::Watch(&message))?;
        run_for_each(exec, &message, None)?;
    }
    Ok(())
}

async fn follow_shards<W: Write>(
    mut watch: ShardedWatch,
    exec: &[OsString],
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    while let Some(message) = watch.next().await {
        let (shard, message) = message.map_err(failure_of)?;
        let header = ResponseHeader { revision: message.revision, ..watch.header() };
        if message.is_progress() && printer.format() == Format::Simple {
            printer.show_line(&format!("progress notify: {}", watch.cursor()))?;
        } else {
            printer.show_at(&header, &Printable::Watch(&message), Some(watch.cursor()))?;
        }
        run_for_each(exec, &message, Some((shard, watch.cursor().clone())))?;
    }
    Ok(())
}

/// Converts a watch error. Like etcdctl, first prints the reason if the server cancelled the watch.
fn failure_of(error: Error) -> Failure {
    let reason = match &error {
        Error::Compacted { .. } => "etcdserver: mvcc: required revision has been compacted",
        Error::WatchCanceled { reason } => reason,
        _ => return Failure::from(error),
    };
    // If the message cannot be written, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "watch was canceled ({reason})");
    Failure::new(EXIT_INTERRUPTED, "watch is canceled by the server")
}

/// Runs the program for each event. In a sharded keyspace, `position` has the message's shard and
/// the watch's cursor.
fn run_for_each(
    exec: &[OsString],
    message: &WatchMessage,
    mut position: Option<(u16, Cursor)>,
) -> Result<(), Failure> {
    let Some((program, arguments)) = exec.split_first() else {
        return Ok(());
    };
    let mut events = message.events.iter().peekable();
    while let Some(event) = events.next() {
        let mut command = command(program, arguments, message.revision, &event);
        if let Some((shard, cursor)) = &mut position {
            // The cursor passes a revision only with its last event, so resuming loses none.
            let revision = event.kv.mod_revision;
            let is_last = events.peek().is_none_or(|next| next.kv.mod_revision != revision);
            cursor.set(*shard, if is_last { revision } else { revision - 1 });
            command.env("CORESTONE_WATCH_CURSOR", cursor.to_string());
        }
        let status = command.status().map_err(|error| {
            let message = format!("command {program:?} cannot run: {error}");
            Failure::new(EXIT_BAD_ARGUMENTS, message)
        })?;
        if !status.success() {
            return Err(Failure::new(EXIT_ERROR, format!("command {program:?}: {status}")));
        }
    }
    Ok(())
}

/// Builds the command for one event. The event is passed in environment variables, quoted as
/// etcdctl does.
fn command(program: &OsStr, arguments: &[OsString], revision: i64, event: &Event<'_>) -> Command {
    let event_type = match event.event_type {
        EventType::Put => "\"PUT\"",
        EventType::Delete => "\"DELETE\"",
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", event_type)
        .env("ETCD_WATCH_KEY", OsStr::from_bytes(quote(event.kv.key).as_bytes()))
        .env("ETCD_WATCH_VALUE", OsStr::from_bytes(quote(event.kv.value).as_bytes()));
    command
}
