//! Dispatches `corestone ctl` commands and implements the key-value ones.
//!
//! Each command validates its arguments, sends a request and prints the response.

use std::io::{self, BufRead, Read, Write};

use api::status::AUTH_FAILED;
use corestone_client::{Cursor, InvalidCursor, ScopedOptions, Txn};

use super::admin::others::note;
use super::arguments::{
    ClusterCommand, CompactionArguments, CtlArguments, CtlCommand, GetArguments, LeaseCommand,
    MemberCommand, TxnArguments,
};
use super::computed::{self, OwnedComputed};
use super::concurrency::{elect, fence, lock};
use super::connection::{UNREACHABLE, connect, shards_of, without_keyspace};
use super::keyspace::{self, KeyspaceCommand};
use super::printable::Printable;
use super::printer::{Format, Printer};
use super::program::Program;
use super::requests::{OwnedDelete, OwnedPut, OwnedRange, check_like_etcdctl};
use super::store::Store;
use super::txn_text::TxnText;
use super::{
    admin, lease, listing, local, membership, options, quorum, status, streamed_get, watch,
};
use crate::common::failure::{
    EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_BAD_FEATURE, EXIT_ERROR, Failure,
};

/// Runs a command to completion and writes its output to `out`.
pub(super) async fn run<W: Write>(arguments: CtlArguments, mut out: W) -> Result<(), Failure> {
    if let Some(text) = local::run(&arguments.command, arguments.program)? {
        return Ok(out.write_all(&text)?);
    }
    let (program, variables) = (arguments.program, arguments.variables.join(", "));
    let outcome = run_remote(arguments, out).await;
    // A script that is older than the support for these variables may not know that they are set.
    if outcome.is_err() && program == Program::Ctl && !variables.is_empty() {
        note(&format!("this command used {variables}"));
    }
    outcome
}

async fn run_remote<W: Write>(arguments: CtlArguments, out: W) -> Result<(), Failure> {
    use LeaseCommand::{KeepAlive, List, Timetolive};
    let (format, program) = (Format::parse(&arguments.write_out)?, arguments.program);
    check_format(format, &arguments.command)?;
    let printer = Printer::new(format, arguments.hex, out).of_program(program);
    let options = options::prepare(&arguments).await?;
    let is_about_lease =
        matches!(arguments.command, CtlCommand::Lease(List | Timetolive { .. } | KeepAlive { .. }));
    let Err(Failure { mut code, mut message }) =
        dispatch(arguments, options.clone(), printer).await
    else {
        return Ok(());
    };
    let has_no_login = options.credentials.is_some()
        && (message.contains(UNREACHABLE) || message.contains(&*AUTH_FAILED.message));
    if program == Program::Etcdctl && code == EXIT_ERROR && (is_about_lease || has_no_login) {
        code = EXIT_BAD_CONNECTION;
    }
    if let Some(cause) = quorum::cause_of(&message, &options).await {
        message = format!("{message}; {cause}");
    }
    Err(Failure { code, message })
}

async fn dispatch<W: Write>(
    arguments: CtlArguments,
    options: ScopedOptions,
    mut printer: Printer<W>,
) -> Result<(), Failure> {
    let is_etcdctl = arguments.program == Program::Etcdctl;
    match arguments.command {
        CtlCommand::Local(_) => unreachable!("a local command has no options"),
        CtlCommand::Put(put) => {
            let mut input = io::BufReader::new(io::stdin());
            // For etcdctl, empty input is a missing value.
            let reads_value = put.words.len() == 1 && !put.ignore_value;
            let has_input = !(is_etcdctl && reads_value && input.fill_buf()?.is_empty());
            let (ttl_s, if_absent) = (put.ttl, put.if_absent);
            let put =
                OwnedPut::from_arguments(put, has_input.then_some(&mut input as &mut dyn Read))?;
            if let Some(ttl_s) = ttl_s {
                let write = OwnedComputed::PutWithTtl { put, ttl_s };
                return computed::run(write, if_absent, options, &mut printer).await;
            }
            let response = Store::connect(options).await?.put(put.request()).await?;
            printer.show(&response.header, &Printable::Put(&response.body))?;
        }
        CtlCommand::Get(get) => run_get(get, options, &mut printer).await?,
        CtlCommand::Del(mut del) => {
            // etcdctl allows the flag without a range.
            del.range &= !is_etcdctl;
            let del = OwnedDelete::from_arguments(del)?;
            let store = Store::connect(options).await?;
            let (response, cursor) = store.delete_range(del.request()).await?;
            printer.show_at(&response.header, &Printable::Del(&response.body), cursor.as_ref())?;
        }
        CtlCommand::Ls(ls) => listing::run(ls, options, &mut printer).await?,
        CtlCommand::Add(add) => {
            computed::run(OwnedComputed::add(add)?, false, options, &mut printer).await?
        }
        CtlCommand::Append(append) => {
            let write = OwnedComputed::append(append, Some(&mut io::stdin()))?;
            computed::run(write, false, options, &mut printer).await?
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
        CtlCommand::Fence(command) => fence::run(command, options, &mut printer).await?,
    }
    Ok(())
}

/// Refuses an output format that the command lacks, before any request is sent. (etcdctl reports
/// this only after making the change.)
fn check_format(format: Format, command: &CtlCommand) -> Result<(), Failure> {
    let is_supported = match (format, command) {
        (Format::Simple | Format::Json, _) => true,
        (_, CtlCommand::Get(get)) if get.summary => format == Format::Table,
        (_, CtlCommand::Put(put)) if put.ttl.is_some() => false,
        (
            _,
            CtlCommand::Ls(_) | CtlCommand::Add(_) | CtlCommand::Append(_) | CtlCommand::Fence(_),
        ) => false,
        (_, CtlCommand::Admin(command)) => command.supports(format),
        (Format::Table, CtlCommand::Keyspace(command)) => {
            matches!(**command, KeyspaceCommand::List | KeyspaceCommand::Status { .. })
        }
        (_, CtlCommand::Keyspace(_)) => false,
        (format, CtlCommand::Cluster(ClusterCommand::Check(_))) => format == Format::Table,
        (_, CtlCommand::Lock(lock)) if lock.has_program() => true,
        (_, CtlCommand::Compaction(_)) => true,
        (
            Format::Protobuf,
            CtlCommand::Lease(LeaseCommand::Revoke { .. }) | CtlCommand::Cluster(_),
        ) => false,
        (Format::Protobuf, _) => !matches!(command, CtlCommand::Endpoint(_) | CtlCommand::Status),
        (_, CtlCommand::Member(MemberCommand::List { .. })) => true,
        (_, CtlCommand::Endpoint(_) | CtlCommand::Status) => true,
        (_, CtlCommand::Member(_)) => false,
        (format, _) => format == Format::Fields,
    };
    if is_supported { Ok(()) } else { Err(unsupported(format)) }
}

fn unsupported(format: Format) -> Failure {
    Failure::new(EXIT_BAD_FEATURE, format!("{} not supported as output format", format.name()))
}

async fn run_get<W: Write>(
    mut get: GetArguments,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    if printer.program() == Program::Etcdctl {
        check_like_etcdctl(&get)?;
    }
    if std::mem::take(&mut get.summary) {
        if get.keys_only || get.count_only || get.print_value_only {
            let message =
                "--summary cannot be combined with --keys-only, --count-only or --print-value-only";
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
        }
        printer.show_summaries();
    }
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
    let (cursor, wants_stream) = (get.cursor.take(), get.stream);
    let range = OwnedRange::from_arguments(get)?;
    let may_stream = wants_stream && cursor.is_none() && shards_of(&options).await?.len() == 1;
    if may_stream && streamed_get::run(&range.request(), &options, printer).await? {
        return Ok(());
    }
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
    if let Some(request) = text.request() {
        let response = Store::connect(options).await?.txn(&Txn::from(request)).await?;
        return Ok(printer.show(&response.header, &Printable::Txn(&response.body))?);
    }
    if !matches!(printer.format(), Format::Simple | Format::Json) {
        return Err(unsupported(printer.format()));
    }
    let response = Store::connect(options).await?.extended_txn(&text.extended()).await?;
    computed::show_txn(&response, text.are_computed(response.txn.succeeded), printer)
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
