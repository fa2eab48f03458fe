//! The `corestone ctl queue` commands, which add jobs to a work queue and run a program for each. `failed_jobs.rs`
//! has the commands for jobs that were set aside.
//!
//! Invariant: a job is finished only if its program has succeeded, and is not put back while that or any process
//! that it has started still runs.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Subcommand;
use corestone_client::{Computed, Error, Job, Retries};

use super::child::{self, Ended, Program};
use super::{Participant, connect, failed_jobs, failure_of};
use crate::common::failure::Failure;
use crate::common::terminal::warn;
use crate::ctl::arguments::positive_seconds;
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
    /// Run a program for each job
    ///
    /// The program gets the job's value on standard input, and its key in JOB_KEY. If it succeeds, the job is
    /// deleted. If it fails without --attempts, the job is put back, and this command ends with the program's exit
    /// code.
    Work {
        /// The queue's name
        name: OsString,
        /// The program and its arguments; put -- before a program that has flags
        #[arg(required = true)]
        command: Vec<OsString>,
        /// Seconds after which the job returns if this process dies or loses its connection; the program is ended
        /// before that
        #[arg(long, default_value_t = 10, value_parser = positive_seconds)]
        ttl: i64,
        /// Go on after a failure, and set a job aside after this many
        ///
        /// A job that fails goes behind the others, and pauses. Its last two attempts are a minute apart. The
        /// program also gets JOB_FIRST_KEY, which stays the same, and JOB_FAILURES.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..1_000_000_000))]
        attempts: Option<u32>,
    },
    /// Print the jobs that were set aside
    Failed {
        /// The queue's name
        name: OsString,
    },
    /// Move jobs that were set aside back to their queue, and print their new keys
    Retry {
        /// The queue's name
        name: OsString,
        /// The keys that `queue failed` has printed; without any, all jobs are moved
        keys: Vec<OsString>,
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
        QueueCommand::Work { name, command, ttl, attempts } => {
            let client = connect(ctl.start(LINE).await?.0, name.as_bytes()).await?;
            let mut worker = Participant::new(&client, ttl, EXPIRED).await?;
            let retries = attempts.map(Retries::attempts);
            work(name.as_bytes(), &command, retries, &mut worker).await.and(worker.leave().await)
        }
        QueueCommand::Failed { name } => failed_jobs::list(name.as_bytes(), ctl).await,
        QueueCommand::Retry { name, keys } => failed_jobs::retry(name.as_bytes(), &keys, ctl).await,
    }
}

const EXPIRED: &str =
    "the session has expired, so another consumer may get its job; start the command again";

/// Returns when a signal arrives. Closing the session then puts back the job that is left.
async fn work(
    name: &[u8],
    words: &[OsString],
    retries: Option<Retries>,
    worker: &mut Participant,
) -> Result<(), Failure> {
    worker.signals.add_hangup_and_quit()?;
    child::reap_orphans()?;
    let session = worker.session.clone();
    let consumer = retries.map(|retries| session.consumer(name, retries));
    let take = async || match &consumer {
        Some(consumer) => consumer.take().await,
        None => session.take(name).await,
    };
    while let Some(job) = unless_signalled(worker, take()).await? {
        let Ended { outcome, was_signalled } = run_program(words, &job, worker).await?;
        let ended = match outcome {
            Ok(()) => unless_signalled(worker, job.finish()).await?,
            Err(failure) if was_signalled || consumer.is_none() => return Err(failure),
            Err(failure) => {
                let (key, attempt) = (job.first_key().escape_ascii(), job.failures() + 1);
                warn(&format!(
                    "attempt {attempt} at the job {key} has failed: {}",
                    failure.message
                ));
                unless_signalled(worker, job.fail()).await?
            }
        };
        if was_signalled || ended.is_none() {
            break;
        }
    }
    Ok(())
}

/// Returns `None` if a signal arrives first.
async fn unless_signalled<T>(
    worker: &mut Participant,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Failure> {
    let outcome = tokio::select! {
        // A job that is to be finished must reach its session, which goes on with it while it is closed.
        biased;
        outcome = call => outcome,
        _ = worker.signals.next() => return Ok(None),
    };
    outcome.map(Some).map_err(|error| match error {
        Error::LeaseExpired => worker.expired(),
        error => failure_of(error),
    })
}

async fn run_program(
    words: &[OsString],
    job: &Job,
    worker: &mut Participant,
) -> Result<Ended, Failure> {
    let failures = job.failures().to_string();
    let variables = &[
        ("JOB_KEY", OsStr::from_bytes(job.kv().key)),
        ("JOB_FIRST_KEY", OsStr::from_bytes(job.first_key())),
        ("JOB_FAILURES", failures.as_ref()),
    ];
    let program = Program { words, variables, input: Some(job.kv().value) };
    child::run(program, worker.session.expired(), worker).await
}
