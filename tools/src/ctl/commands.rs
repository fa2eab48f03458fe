//! Dispatches `corestone ctl` commands and implements the key-value ones.
//!
//! Each command validates its arguments, sends a request and prints the response.

use std::io::{self, BufRead, Read, Write};

use api::status::COMPACTED;
use corestone_client::{Cursor, Error, InvalidCursor, RangeRequest, Txn};

use super::arguments::{
    ClusterCommand, CompactionArguments, CtlArguments, CtlCommand, EndpointCommand, GetArguments,
    TxnArguments,
};
use super::computed::{self, OwnedComputed};
use super::concurrency::{elect, fence, lock, queue};
use super::connection::shards_of;
use super::invocation::Invocation;
use super::output::{LINE, keys};
use super::printer::{Format, Sink};
use super::program::Program;
use super::requests::{OwnedDelete, OwnedPut, OwnedRange, check_like_etcdctl};
use super::store::Store;
use super::summary::range::SUMMARIES;
use super::txn_text::TxnText;
use super::{admin, keyspace, lease, listing, local, membership, status, streamed_get, watch};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::terminal::note;

/// Runs a command to completion and writes its output to `out`.
pub(super) async fn run(arguments: CtlArguments, out: Sink) -> Result<(), Failure> {
    if let Some(text) = local::run(&arguments.command, arguments.program)? {
        return Ok(out.borrow_mut().write_all(&text)?);
    }
    let (program, variables) = (arguments.program, arguments.variables.join(", "));
    let ctl = Invocation::new(arguments, out);
    let Err(failure) = dispatch(&ctl).await else { return Ok(()) };
    let failure = ctl.explain(failure).await;
    // The user may not know that these variables are set.
    if program == Program::Ctl && !variables.is_empty() {
        note(&format!("this command used {variables}"));
    }
    Err(failure)
}

async fn dispatch(ctl: &Invocation) -> Result<(), Failure> {
    let is_etcdctl = ctl.arguments.program == Program::Etcdctl;
    match ctl.arguments.command.clone() {
        CtlCommand::Local(_) => unreachable!("a local command has no options"),
        CtlCommand::Put(put) => {
            let (ttl_s, if_absent) = (put.ttl, put.if_absent);
            let read = || {
                let mut input = io::BufReader::new(io::stdin());
                // For etcdctl, empty input is a missing value.
                let reads_value = put.words.len() == 1 && !put.ignore_value;
                let has_input = !(is_etcdctl && reads_value && input.fill_buf()?.is_empty());
                let input = has_input.then_some(&mut input as &mut dyn Read);
                OwnedPut::from_arguments(put, input, ctl.arguments.program)
            };
            if let Some(ttl_s) = ttl_s {
                let read = || Ok(OwnedComputed::PutWithTtl { put: read()?, ttl_s });
                return computed::run(read, if_absent, ctl).await;
            }
            let (options, printer) = ctl.start(keys::PUT).await?;
            let put = read()?;
            printer.show_response(&Store::connect(options).await?.put(put.request()).await?)
        }
        CtlCommand::Get(get) => run_get(get, ctl).await,
        CtlCommand::Del(mut del) => {
            let (options, printer) = ctl.start(keys::DEL).await?;
            // etcdctl allows the flag without a range.
            del.range &= !is_etcdctl;
            let del = OwnedDelete::from_arguments(del)?;
            let store = Store::connect(options).await?;
            let (response, cursor) = store.delete_range(del.request()).await?;
            printer.show_at(response.header, &response.body, cursor.as_ref())
        }
        CtlCommand::Ls(ls) => listing::run(ls, ctl).await,
        CtlCommand::Add(add) => computed::run(|| OwnedComputed::add(add), false, ctl).await,
        CtlCommand::Append(append) => {
            computed::run(|| OwnedComputed::append(append, Some(&mut io::stdin())), false, ctl)
                .await
        }
        CtlCommand::Claim(claim) => computed::claim(claim, ctl).await,
        CtlCommand::Txn(txn) => run_txn(&txn, ctl).await,
        CtlCommand::Watch(watch) => watch::run(watch, ctl).await,
        CtlCommand::Lease(command) => lease::run(command, ctl).await,
        CtlCommand::Compaction(compaction) => run_compaction(compaction, ctl).await,
        CtlCommand::Status => status::run(EndpointCommand::Status, false, ctl).await,
        CtlCommand::Endpoint(it) => status::run(it.command, it.cluster, ctl).await,
        CtlCommand::Member(command) => membership::run(command, ctl).await,
        CtlCommand::Cluster(ClusterCommand::Check(check)) => admin::check::run(&check, ctl).await,
        CtlCommand::Cluster(ClusterCommand::Upgrade(it)) => super::upgrade::run(it, ctl).await,
        CtlCommand::Keyspace(command) => keyspace::run(*command, ctl).await,
        CtlCommand::MoveLeader { words } => membership::move_leader(&words, ctl).await,
        CtlCommand::Admin(command) => admin::run(command, ctl).await,
        CtlCommand::Lock(lock) => lock::run(lock, ctl).await,
        CtlCommand::Elect(elect) => elect::run(elect, ctl).await,
        CtlCommand::Queue(command) => queue::run(command, ctl).await,
        CtlCommand::Fence(command) => fence::run(command, ctl).await,
    }
}

async fn run_get(mut get: GetArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, mut printer) = ctl.start(if get.summary { SUMMARIES } else { keys::GET }).await?;
    if printer.style.program == Program::Etcdctl {
        check_like_etcdctl(&get)?;
    }
    if std::mem::take(&mut get.summary) && (get.keys_only || get.count_only || get.print_value_only)
    {
        let message =
            "--summary cannot be combined with --keys-only, --count-only or --print-value-only";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }

    if get.count_only && printer.format != Format::Fields {
        let message = "--count-only is only for `--write-out=fields`";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }
    if get.print_value_only {
        if printer.format != Format::Simple {
            let message = "print-value-only is only for `--write-out=simple`";
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
        }
        printer.style.values_only = true;
    }
    let (cursor, wants_stream) = (get.cursor.take(), get.stream);
    let range = OwnedRange::from_arguments(get)?;
    let may_stream = wants_stream && cursor.is_none() && shards_of(&options).await?.len() == 1;
    if may_stream && streamed_get::run(&range.request(), &options, &printer).await? {
        return Ok(());
    }
    let store = Store::connect(options).await?;
    let (response, cursor) = store.range(range.request(), cursor.as_ref()).await?;
    printer.show_at(response.header, &response.body, cursor.as_ref())
}

async fn run_txn(txn: &TxnArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::TXN).await?;
    let mut prompts = io::stdout();
    let prompts: Option<&mut dyn Write> = if txn.interactive { Some(&mut prompts) } else { None };
    let text = TxnText::read(io::stdin(), prompts, ctl.arguments.program)?;
    if let Some(request) = text.request() {
        let response = Store::connect(options).await?.txn(&Txn::from(request)).await?;
        return printer.show_response(&response);
    }
    let printer = ctl.printer(computed::TXN)?;
    let response = Store::connect(options).await?.extended_txn(&text.extended()).await?;
    let are_computed = text.are_computed(response.txn.succeeded).collect();
    printer.show_at(response.header, &(response.body, are_computed), None)
}

async fn run_compaction(compaction: CompactionArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(LINE).await?;
    let [word] = &compaction.words[..] else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "compaction command needs 1 argument"));
    };
    let store = Store::connect(options).await?;
    let is_current = word == "current" && ctl.arguments.program == Program::Ctl;
    let revision = if is_current { current_revision(&store).await? } else { word.clone() };
    let (outcome, line) = match store {
        Store::Unsharded(client) => {
            let revision: i64 = revision.parse().map_err(|_not_a_number| {
                Failure::new(EXIT_ERROR, format!("parsing {revision:?}: invalid syntax"))
            })?;
            let outcome = match compaction.physical {
                true => client.compact_physical(revision).await.map(drop),
                false => client.compact(revision).await.map(drop),
            };
            (outcome, format!("compacted revision {revision}"))
        }
        Store::Sharded(client) => {
            let cursor: Cursor = revision.parse().map_err(|error: InvalidCursor| {
                Failure::new(EXIT_BAD_ARGUMENTS, error.to_string())
            })?;
            let outcome = match compaction.physical {
                true => client.compact_physical(&cursor).await,
                false => client.compact(&cursor).await,
            };
            (outcome, format!("compacted revisions {cursor}"))
        }
    };
    match outcome {
        // The caller wants no history, and there is none.
        Err(Error::Status { message, .. }) if is_current && message == COMPACTED.message => {}
        outcome => outcome?,
    }
    printer.show(&line)
}

/// The keyspace's revision, or its cursor if it is sharded, as `compaction` takes it.
async fn current_revision(store: &Store) -> Result<String, Failure> {
    // A range without a tag goes to every shard.
    let range =
        RangeRequest { key: b"\0", range_end: b"\0\0", count_only: true, ..Default::default() };
    let (response, cursor) = store.range(range, None).await?;
    Ok(cursor.map_or_else(|| response.header.revision.to_string(), |it| it.to_string()))
}
