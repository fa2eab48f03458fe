//! One run of a `corestone ctl` command that contacts a server.
//!
//! Invariant: a command gets its connection options only with its printer, so a format that it lacks is
//! refused before anything is read or sent. (etcdctl reports this only after making the change.)

use std::cell::OnceCell;

use api::status::AUTH_FAILED;

use super::arguments::{CtlArguments, CtlCommand, LeaseCommand};
use super::options::{self, CtlOptions};
use super::output::Style;
use super::printer::{Output, Printer, Sink};
use super::program::Program;
use super::quorum;
use crate::common::failure::{Cause, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure};

pub(super) struct Invocation {
    pub arguments: CtlArguments,
    sink: Sink,
    options: OnceCell<CtlOptions>,
}

impl Invocation {
    pub(super) fn new(arguments: CtlArguments, sink: Sink) -> Invocation {
        Invocation { arguments, sink, options: OnceCell::new() }
    }

    /// The first step of every command.
    pub(super) async fn start<T: ?Sized>(
        &self,
        output: &Output<T>,
    ) -> Result<(CtlOptions, Printer<T>), Failure> {
        let printer = self.printer(output)?;
        let options = Box::pin(options::prepare(&self.arguments)).await?;
        Ok((self.options.get_or_init(|| options).clone(), printer))
    }

    pub(super) fn printer<T: ?Sized>(&self, output: &Output<T>) -> Result<Printer<T>, Failure> {
        let CtlArguments { ref write_out, hex, program, .. } = self.arguments;
        Printer::new(
            output,
            write_out,
            Style { hex, program, values_only: false },
            self.sink.clone(),
        )
    }

    /// Gives the command's failure etcdctl's exit code, and adds what the members wait for.
    pub(super) async fn explain(&self, mut failure: Failure) -> Failure {
        use LeaseCommand::{KeepAlive, List, Timetolive};
        let Some(options) = self.options.get() else { return failure };
        let CtlArguments { ref command, program, .. } = self.arguments;
        let is_about_lease =
            matches!(command, CtlCommand::Lease(List | Timetolive { .. } | KeepAlive { .. }));
        let has_no_login = options.credentials.is_some()
            && (matches!(failure.cause, Cause::Unreachable { .. }) || failure.is(&AUTH_FAILED));
        if program == Program::Etcdctl
            && failure.code == EXIT_ERROR
            && (is_about_lease || has_no_login)
        {
            failure.code = EXIT_BAD_CONNECTION;
        }
        match quorum::diagnose(&failure, options).await {
            Some(diagnosis) => failure.reworded(|why| format!("{why}; {diagnosis}")),
            None => failure,
        }
    }
}
