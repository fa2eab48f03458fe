//! `corestone ctl`, a command-line client.
//!
//! Its commands, flags, variables, output and exit codes follow etcdctl 3.7.1, so that existing scripts
//! keep working. The commands in `admin` use gRPC. The others use the binary protocol, which `adapter`
//! translates for a server that has only gRPC.

mod adapter;
mod admin;
mod arguments;
mod capacity;
mod commands;
mod computed;
mod concurrency;
mod connection;
mod grpc;
mod interactive_watch;
mod invocation;
mod json;
mod keyspace;
mod keyspace_list;
mod keyspace_status;
mod lease;
mod listing;
mod local;
mod membership;
mod options;
mod output;
mod parsing;
mod policy;
mod printer;
mod program;
mod quorum;
mod quoted;
mod requests;
mod restore;
mod root;
mod status;
mod store;
mod streamed_get;
mod summary;
mod target;
mod txn_text;
mod upgrade;
mod watch;

use std::cell::RefCell;
use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::rc::Rc;

pub use arguments::CtlArguments;
use clap::CommandFactory;
use clap::error::ErrorKind;
pub use concurrency::supervisor;
use program::Program;
pub(crate) use target::backup_endpoints;

use crate::common::directions;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::common::terminal::report_error;

/// Returns the syntax of `corestone ctl`, for manual pages and shell completions.
pub fn command() -> clap::Command {
    CtlArguments::command()
}

/// Runs a parsed command to completion.
pub fn run(arguments: CtlArguments) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(&Failure::from(error)),
    };
    let outcome = runtime.block_on(commands::run(arguments, Rc::new(RefCell::new(io::stdout()))));
    // The lookup of an endpoint that was passed over must not delay the exit.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report_failure(&failure),
    }
}

/// Parses the arguments after `corestone ctl` and runs the command. Usage errors get etcdctl's exit
/// codes.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_as(Program::Ctl, words.into_iter().collect())
}

/// Runs the arguments that this program was given under the name `etcdctl`.
pub fn run_as_etcdctl(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_as(Program::Etcdctl, words.into_iter().collect())
}

fn run_as(program: Program, words: Vec<OsString>) -> ExitCode {
    match parsing::parse(program, words.clone(), std::env::vars_os()) {
        Ok(arguments) => run(arguments),
        Err(error) => {
            // If the message cannot be written, the exit code still reports the failure.
            let _ = match program {
                Program::Ctl if is_about_backups(&words) => directions::print_usage_error(&error),
                _ => error.print(),
            };
            ExitCode::from(exit_code_of(error.kind()))
        }
    }
}

fn is_about_backups(words: &[OsString]) -> bool {
    let lenient =
        command().no_binary_name(true).ignore_errors(true).allow_external_subcommands(true);
    lenient.try_get_matches_from(words).is_ok_and(|matches| match matches.subcommand() {
        Some(("keyspace", rest)) => rest.subcommand_name() == Some("restore"),
        other => matches!(other, Some(("snapshot" | "backup" | "restore", _))),
    })
}

fn exit_code_of(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => 0,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => 0,
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand | ErrorKind::InvalidValue => {
            EXIT_ERROR
        }
        ErrorKind::ValueValidation => EXIT_ERROR,
        _ => EXIT_BAD_ARGUMENTS,
    }
}

fn report_failure(failure: &Failure) -> ExitCode {
    report_error(&failure.message);
    ExitCode::from(failure.code)
}

#[cfg(test)]
mod end_to_end_test;
// Shared with the client crate's tests, which use more of it.
#[cfg(test)]
#[allow(dead_code)]
#[path = "../../../client/tests/fake/mod.rs"]
mod fake;
#[cfg(test)]
mod printer_test;
