//! Dispatches `corestone ctl` commands and implements the key-value ones.
//!
//! Each command validates its arguments, sends a request and prints the response.

use std::io::{self, Write};
use std::time::Duration;

use corestone_client::{Cursor, InvalidCursor, Options, ScopedOptions, Txn};

use super::arguments::{
    ClusterCommand, CompactionArguments, CtlArguments, CtlCommand, GetArguments, MemberCommand,
    TxnArguments,
};
use super::concurrency::{elect, lock};
use super::connection::{connect, without_keyspace};
use super::keyspace::{self, KeyspaceCommand};
use super::printable::Printable;
use super::printer::{Format, Printer};
use super::requests::{OwnedDelete, OwnedPut, OwnedRange};
use super::store::Store;
use super::txn_text::TxnText;
use super::{admin, lease, membership, status, watch};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, EXIT_ERROR, Failure};

/// Runs a command to completion and writes its output to `out`.
pub(super) async fn run<W: Write>(arguments: CtlArguments, out: W) -> Result<(), Failure> {
    let format = Format::parse(&arguments.write_out)?;
    check_format(format, &arguments.command)?;
    let mut printer = Printer::new(format, arguments.hex, out);
    let options = options(&arguments)?;
    match arguments.command {
        CtlCommand::Put(put) => {
            let put = OwnedPut::from_arguments(put, Some(&mut io::stdin()))?;
            let response = Store::connect(options).await?.put(put.request()).await?;
            printer.show(&response.header, &Printable::Put(&response.body))?;
        }
        CtlCommand::Get(get) => run_get(get, options, &mut printer).await?,
        CtlCommand::Del(del) => {
            let del = OwnedDelete::from_arguments(del)?;
            let store = Store::connect(options).await?;
            let (response, cursor) = store.delete_range(del.request()).await?;
            printer.show_at(&response.header, &Printable::Del(&response.body), cursor.as_ref())?;
        }
        CtlCommand::Txn(txn) => run_txn(&txn, options, &mut printer).await?,
        CtlCommand::Watch(watch) => watch::run(watch, options, &mut printer).await?,
        CtlCommand::Lease(command) => lease::run(command, options, &mut printer).await?,
        CtlCommand::Compaction(compaction) => {
            run_compaction(compaction, options, &mut printer).await?
        }
        CtlCommand::Status => status::run_status(options, &mut printer).await?,
        CtlCommand::Endpoint(endpoint) => status::run(endpoint, options, &mut printer).await?,
        CtlCommand::Member(command) => membership::run(command, options, &mut printer).await?,
        CtlCommand::Cluster(ClusterCommand::Check(check)) => {
            admin::check::run(&check, &without_keyspace(&options), &mut printer).await?
        }
        CtlCommand::Cluster(ClusterCommand::Upgrade) => {
            let response = connect(without_keyspace(&options))?.cluster_upgrade().await?;
            printer.show(&response.header, &Printable::Upgraded(&response.body))?;
        }
        CtlCommand::Keyspace(command) => keyspace::run(*command, &options, &mut printer).await?,
        CtlCommand::MoveLeader { words } => {
            membership::move_leader(&words, options.clone(), &mut printer).await?;
            admin::others::note_left_out(&options, "only the default keyspace's leader moved")
                .await;
        }
        CtlCommand::Admin(command) => {
            admin::run(command, options, arguments.command_timeout, &mut printer).await?;
        }
        CtlCommand::Lock(lock) => lock::run(lock, options, &mut printer).await?,
        CtlCommand::Elect(elect) => elect::run(elect, options, &mut printer).await?,
    }
    Ok(())
}

/// Refuses an output format that the command lacks, before any request is sent. (etcdctl reports
/// this only after making the change.)
fn check_format(format: Format, command: &CtlCommand) -> Result<(), Failure> {
    let is_supported = match (format, command) {
        (Format::Simple | Format::Json, _) => true,
        (_, CtlCommand::Admin(command)) => command.supports(format),
        (Format::Table, CtlCommand::Keyspace(command)) => {
            matches!(**command, KeyspaceCommand::List | KeyspaceCommand::Status { .. })
        }
        (_, CtlCommand::Keyspace(_)) => false,
        (format, CtlCommand::Cluster(ClusterCommand::Check(_))) => format == Format::Table,
        (_, CtlCommand::Lock(lock)) if lock.has_program() => true,
        (Format::Protobuf, _) => false,
        (_, CtlCommand::Member(MemberCommand::List { .. })) => true,
        (_, CtlCommand::Endpoint(_) | CtlCommand::Status) => true,
        (_, CtlCommand::Member(_)) => false,
        (format, _) => format == Format::Fields,
    };
    if is_supported {
        return Ok(());
    }
    let message = format!("{} not supported as output format", format.name());
    Err(Failure::new(EXIT_BAD_FEATURE, message))
}

fn options(arguments: &CtlArguments) -> Result<ScopedOptions, Failure> {
    let keyspace = selected_keyspace(arguments)?;
    let mut options = Options {
        endpoints: arguments.endpoints.clone(),
        request_timeout: arguments.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT),
        connect_timeout: arguments.dial_timeout,
        keep_alive_interval: arguments.keepalive_time.max(KEEP_ALIVE_MIN),
        keep_alive_timeout: arguments.keepalive_timeout.max(KEEP_ALIVE_MIN),
        client_name: concat!("corestone-ctl/", env!("CARGO_PKG_VERSION")).to_owned(),
        ..Options::default()
    };
    arguments.security.apply(&mut options)?;
    Ok(ScopedOptions { base: options, keyspace })
}

/// The keyspace that the flag names, or else the environment. An empty name selects none.
fn selected_keyspace(arguments: &CtlArguments) -> Result<Option<String>, Failure> {
    let inherited = || Some(std::env::var_os(KEYSPACE_VARIABLE)?.to_string_lossy().into_owned());
    match arguments.keyspace.clone().or_else(inherited).filter(|name| !name.is_empty()) {
        Some(name) if !name.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(Failure::new(EXIT_BAD_ARGUMENTS, format!("invalid keyspace {name:?}")))
        }
        name => Ok(name),
    }
}

async fn run_get<W: Write>(
    mut get: GetArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    if get.count_only && printer.format() != Format::Fields {
        let message = "--count-only is only for `--write-out=fields`";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }
    if get.print_value_only {
        if printer.format() != Format::Simple {
            let message = "print-value-only is only for `--write-out=simple`";
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
        }
        printer.show_values_only();
    }
    let cursor = get.cursor.take();
    let range = OwnedRange::from_arguments(get)?;
    let store = Store::connect(options).await?;
    let (response, cursor) = store.range(range.request(), cursor.as_ref()).await?;
    Ok(printer.show_at(&response.header, &Printable::Get(&response.body), cursor.as_ref())?)
}

async fn run_txn<W: Write>(
    txn: &TxnArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let mut prompts = io::stdout();
    let prompts: Option<&mut dyn Write> = if txn.interactive { Some(&mut prompts) } else { None };
    let text = TxnText::read(&mut io::stdin().lock(), prompts)?;
    let response = Store::connect(options).await?.txn(&Txn::from(text.request())).await?;
    Ok(printer.show(&response.header, &Printable::Txn(&response.body))?)
}

async fn run_compaction<W: Write>(
    compaction: CompactionArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let [revision] = &compaction.words[..] else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "compaction command needs 1 argument"));
    };
    let client = match Store::connect(options).await? {
        Store::Unsharded(client) => client,
        Store::Sharded(client) => {
            let cursor: Cursor = revision.parse().map_err(|error: InvalidCursor| {
                Failure::new(EXIT_BAD_ARGUMENTS, error.to_string())
            })?;
            if compaction.physical {
                client.compact_physical(&cursor).await?;
            } else {
                client.compact(&cursor).await?;
            }
            return Ok(printer.show_line(&format!("compacted revisions {cursor}"))?);
        }
    };
    let revision: i64 = revision.parse().map_err(|_not_a_number| {
        Failure::new(EXIT_ERROR, format!("parsing {revision:?}: invalid syntax"))
    })?;
    if compaction.physical {
        client.compact_physical(revision).await?;
    } else {
        client.compact(revision).await?;
    }
    Ok(printer.show_line(&format!("compacted revision {revision}"))?)
}

const KEYSPACE_VARIABLE: &str = "CORESTONE_KEYSPACE";
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The lower bound for the keep-alive interval and timeout; shorter ones would fail on healthy
/// connections.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(100);
