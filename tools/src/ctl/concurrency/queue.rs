//! The `corestone ctl queue` commands, which add jobs to a work queue and run a program for each.
//!
//! Invariant: a job is finished only if its program has succeeded, and is not put back while that still runs.

use std::ffi::{OsStr, OsString};
use std::io::{self, Seek, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Subcommand;
use corestone_client::{Computed, Error, Job};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::process::Command;

use super::child::{self, Ended};
use super::{Participant, connect, failure_of};
use crate::common::failure::Failure;
use crate::ctl::computed;
use crate::ctl::invocation::Invocation;
use crate::ctl::output::LINE;
use crate::ctl::requests::read_value;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum QueueCommand {
    /// Add a job to the end of a queue, and print its key
    Add {
        /// The queue's name
        name: OsString,
        /// The job's value; without one, it is read from standard input
        value: Option<OsString>,
    },
    /// Run a program for each job, until it fails or this command is stopped
    ///
    /// The program gets the job's value on standard input, and its key in JOB_KEY. If it succeeds, the job is
    /// deleted. Otherwise the job is put back, and this command ends with the program's exit code.
    Work {
        /// The queue's name
        name: OsString,
        /// The program and its arguments; put -- before a program that has flags
        #[arg(required = true)]
        command: Vec<OsString>,
        /// Seconds after which the job returns if this process dies or loses its connection
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(i64).range(1..))]
        ttl: i64,
    },
}

pub(in crate::ctl) async fn run(command: QueueCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        QueueCommand::Add { name, value } => {
            let (options, printer) = ctl.start(computed::RESULT).await?;
            let value = match value {
                Some(value) => value.into_vec(),
                None => read_value(Some(&mut io::stdin()), "")?,
            };
            let client = connect(options, name.as_bytes()).await?;
            let added = client.enqueue(name.as_bytes(), value).await?;
            printer.show_at(added.header, &Computed::Key(added.body), None)
        }
        QueueCommand::Work { name, command, ttl } => {
            let client = connect(ctl.start(LINE).await?.0, name.as_bytes()).await?;
            let mut worker = Participant::new(&client, ttl, EXPIRED).await?;
            work(name.as_bytes(), &command, &mut worker).await.and(worker.leave().await)
        }
    }
}

const EXPIRED: &str =
    "the session has expired, so another consumer may get its job; start the command again";

/// Returns when a signal arrives. Revoking the lease then puts back the job that is left.
async fn work(name: &[u8], words: &[OsString], worker: &mut Participant) -> Result<(), Failure> {
    let failure = |worker: &Participant, error| match error {
        Error::LeaseExpired => worker.expired(),
        error => failure_of(error),
    };
    loop {
        let taken = tokio::select! {
            biased;
            _ = worker.signals.next() => return Ok(()),
            taken = worker.session.take(name) => taken,
        };
        let job = taken.map_err(|error| failure(worker, error))?;
        let warning = "the session has expired, so another consumer may get the job while the \
                       command is still running";
        let lost = (worker.session.expired(), warning);
        let Ended { was_signalled } =
            child::run(&mut command_for(&job, words)?, lost, &mut worker.signals).await?;
        job.finish().await.map_err(|error| failure(worker, error))?;
        if was_signalled {
            return Ok(());
        }
    }
}

/// The value is in a file, so that a program which does not read it blocks nothing.
fn command_for(job: &Job, words: &[OsString]) -> io::Result<Command> {
    let mut input = std::fs::File::from(memfd_create("job", MemfdFlags::CLOEXEC)?);
    input.write_all(job.kv().value)?;
    input.rewind()?;
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env("JOB_KEY", OsStr::from_bytes(job.kv().key)).stdin(input);
    Ok(command)
}
