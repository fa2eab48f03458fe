//! The `corestone ctl lock` command, which holds a named lock while a program runs, or until a
//! signal arrives.
//!
//! Invariants:
//! - A signal does not release the lock while the program is still running.
//! - The program is ended before the lock can pass to another holder.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use corestone_client::LockGuard;

use super::child::{self, Program};
use super::{Participant, TTL_S_DEFAULT, connect};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};
use crate::ctl::arguments::seconds;
use crate::ctl::invocation::Invocation;
use crate::ctl::output::{LINE, keys};

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct LockArguments {
    /// The lock's name, then a program to run with ETCD_LOCK_KEY and ETCD_LOCK_REV set; put --
    /// before a program that has flags
    #[arg(value_name = "NAME COMMAND")]
    words: Vec<OsString>,
    /// Seconds after which the lock is released if this process dies or loses its connection; the
    /// program is ended before that
    #[arg(long, default_value_t = 10, allow_negative_numbers = true, value_parser = seconds)]
    ttl: i64,
}

pub(in crate::ctl) async fn run(arguments: LockArguments, ctl: &Invocation) -> Result<(), Failure> {
    // With a program, the command prints nothing itself.
    let (options, printer) = match arguments.words.len() {
        2.. => (ctl.start(LINE).await?.0, None),
        _ => ctl.start(keys::GET).await.map(|(options, printer)| (options, Some(printer)))?,
    };
    let Some((name, command)) = arguments.words.split_first() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    };
    let ttl_s = if arguments.ttl <= 0 { TTL_S_DEFAULT } else { arguments.ttl };
    let client = connect(options, name.as_bytes()).await?;
    let mut holder = Participant::new(&client, ttl_s, "session expired").await?;
    let held = async {
        let guard = holder.wait_for_turn(name.as_bytes(), b"").await?;
        match &printer {
            Some(printer) => holder.hold(&guard, printer).await,
            None => run_program(command, &guard, &mut holder).await,
        }
    };
    held.await.and(holder.leave().await)
}

async fn run_program(
    words: &[OsString],
    guard: &LockGuard,
    holder: &mut Participant,
) -> Result<(), Failure> {
    let revision = guard.holder().header().revision.to_string();
    let variables = &[
        ("ETCD_LOCK_KEY", OsStr::from_bytes(guard.holder().kv().key)),
        ("ETCD_LOCK_REV", revision.as_ref()),
    ];
    child::run(Program { words, variables, input: None }, guard.lost(), holder).await?.outcome
}
