//! The `corestone ctl watch` command: prints events until it is stopped, and can run a program for
//! each.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use api::status::NO_LEADER;
use corestone_client::identity::identify;
use corestone_client::{
    Cursor, Error, Event, ResponseHeader, ShardedWatch, WatchMessage, WatchRequest, WatchStream,
};

use super::arguments::WatchArguments;
use super::interactive_watch;
use super::invocation::Invocation;
use super::output::keys;
use super::printer::{Format, Printer};
use super::program::Program;
use super::quoted::quote;
use super::requests::key_range;
use super::store::{Store, cursor_needs_shards};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, EXIT_INTERRUPTED, Failure};
use crate::common::terminal::say;

pub(super) async fn run(arguments: WatchArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::WATCH).await?;
    if arguments.interactive {
        let alone = WatchArguments { interactive: true, ..WatchArguments::default() };
        let message =
            "with --interactive, give the key, the flags and the command on each line of input";
        ctl.arguments.program.refuse_slip(arguments != alone, message)?;
        return interactive_watch::run(&Store::connect(options).await?, &printer).await;
    }
    let request = request_of(&arguments)?;
    if printer.style.program == Program::Etcdctl
        && Box::pin(identify(&options)).await.is_ok_and(|member| member.lacks_leader)
    {
        return Err(failure_of(Error::WatchCanceled { reason: NO_LEADER.message.into_owned() }));
    }
    let store = Store::connect(options).await?;
    let mut watch = Watch::start(&store, request, arguments, printer.style.program).await?;
    loop {
        let message = watch.next().await;
        watch.show(message, &printer)?;
    }
}

/// Builds the request. Without a key in the arguments, the range comes from the environment.
pub(super) fn request_of(arguments: &WatchArguments) -> Result<WatchRequest, Failure> {
    let mut words = arguments.words.clone();
    if words.is_empty() {
        let value = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        words.extend(["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"].into_iter().map_while(value));
    }
    let (key, range_end) = key_range(words, arguments.prefix, false, "bad number of arguments")?;
    Ok(WatchRequest {
        key,
        range_end,
        start_revision: arguments.rev,
        progress_notify: arguments.progress_notify,
        prev_kv: arguments.prev_kv,
        ..WatchRequest::default()
    })
}

/// A watch, with the program to run for each event.
pub(super) struct Watch {
    source: Source,
    exec: Vec<OsString>,
}

enum Source {
    Unsharded(WatchStream),
    Sharded(ShardedWatch),
}

/// A message with its shard, or the error that ends the watch.
type Received = Result<(u16, WatchMessage), Error>;

impl Watch {
    pub(super) async fn start(
        store: &Store,
        request: WatchRequest,
        WatchArguments { cursor, exec, .. }: WatchArguments,
        program: Program,
    ) -> Result<Watch, Failure> {
        let source = match (store, &cursor) {
            (Store::Unsharded(client), None) => client.watch(request).await.map(Source::Unsharded),
            (Store::Unsharded(_), Some(_)) => return Err(cursor_needs_shards()),
            (Store::Sharded(client), None) => client.watch(request).await.map(Source::Sharded),
            (Store::Sharded(client), Some(cursor)) => {
                client.watch_after(request, cursor).await.map(Source::Sharded)
            }
        };
        let source = source.map_err(failure_of)?;
        match (&source, program) {
            (Source::Unsharded(watch), Program::Etcdctl) => watch.require_leader(),
            (Source::Sharded(watch), Program::Etcdctl) => watch.require_leader(),
            (_, Program::Ctl) => {}
        }
        Ok(Watch { source, exec })
    }

    /// This method is cancel safe.
    pub(super) async fn next(&mut self) -> Received {
        match &mut self.source {
            Source::Unsharded(watch) => Ok((0, watch.next().await.ok_or(Error::Closed)??)),
            Source::Sharded(watch) => watch.next().await.ok_or(Error::Closed)?,
        }
    }

    pub(super) fn request_progress(&self) {
        match &self.source {
            Source::Unsharded(watch) => watch.request_progress(),
            Source::Sharded(watch) => watch.request_progress(),
        }
    }

    /// Prints what [`Watch::next`] has returned, and runs the program.
    pub(super) fn show(
        &self,
        received: Received,
        printer: &Printer<WatchMessage>,
    ) -> Result<(), Failure> {
        let (shard, message) = received.map_err(failure_of)?;
        let (header, cursor) = match &self.source {
            Source::Unsharded(watch) => (watch.header(), None),
            Source::Sharded(watch) => (watch.header(), Some(watch.cursor())),
        };
        let header = ResponseHeader { revision: message.revision, ..header };
        match cursor {
            Some(cursor) if message.is_progress() && printer.format == Format::Simple => {
                printer.show_line(&format!("progress notify: {cursor}"))?;
            }
            _ => printer.show_at(header, &message, cursor)?,
        }
        run_for_each(&self.exec, &message, cursor.map(|cursor| (shard, cursor.clone())))
    }
}

/// Converts a watch error. Like etcdctl, first prints the reason if the server cancelled the watch.
fn failure_of(error: Error) -> Failure {
    let reason = match &error {
        Error::Compacted { .. } => "etcdserver: mvcc: required revision has been compacted",
        Error::WatchCanceled { reason } => reason,
        Error::Status { message, .. } if *message == NO_LEADER.message => message,
        _ => return Failure::from(error),
    };
    say(format_args!("watch was canceled ({reason})"));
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
    let event_type = quote(keys::name_of(event.event_type).as_bytes());
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", event_type)
        .env("ETCD_WATCH_KEY", OsStr::from_bytes(quote(event.kv.key).as_bytes()))
        .env("ETCD_WATCH_VALUE", OsStr::from_bytes(quote(event.kv.value).as_bytes()));
    command
}
