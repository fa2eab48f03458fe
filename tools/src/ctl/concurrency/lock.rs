//! The `corestone ctl lock` command, which holds a named lock while a program runs, or until a
//! signal arrives.
//!
//! Invariants:
//! - A signal does not release the lock while the program is still running.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use clap::Args;
use corestone_client::LockGuard;
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::Command;

use super::{Participant, TTL_S_DEFAULT, connect};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use crate::ctl::invocation::Invocation;
use crate::ctl::output::{LINE, keys};

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct LockArguments {
    /// The lock's name, then a program to run with ETCD_LOCK_KEY and ETCD_LOCK_REV set; put --
    /// before a program that has flags
    #[arg(value_name = "NAME COMMAND")]
    words: Vec<OsString>,
    /// Seconds after which the lock is released if this process dies or loses its connection
    #[arg(long, default_value_t = 10, allow_negative_numbers = true)]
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
            None => run_program(&command[0], &command[1..], &guard, &mut holder).await,
        }
    };
    held.await.and(holder.leave().await)
}

/// Runs the program to its end, passing signals on to it. Its failure is the command's failure.
async fn run_program(
    program: &OsStr,
    words: &[OsString],
    guard: &LockGuard,
    holder: &mut Participant,
) -> Result<(), Failure> {
    let mut child = Command::new(program)
        .args(words)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(guard.holder().kv().key))
        .env("ETCD_LOCK_REV", guard.holder().header().revision.to_string())
        .stdin(Stdio::null())
        .spawn()
        .map_err(|error| Failure::new(EXIT_ERROR, format!("cannot run {program:?}: {error}")))?;
    let mut is_lost = false;
    let status = loop {
        let signal = tokio::select! {
            status = child.wait() => break status?,
            signal = holder.signals.next() => signal,
            () = guard.lost(), if !is_lost => {
                is_lost = true;
                let warning = "the lock's lease has expired or its key was deleted, so another \
                               client may take the lock while the command is still running";
                let _ = writeln!(io::stderr(), "Warning: {warning}");
                continue;
            }
        };
        // The terminal sends Ctrl-C to the program too, which must not get it twice.
        if !(signal == Signal::INT && is_in_foreground())
            && let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed()))
        {
            // If the program may not be signalled, the lock is kept until it ends.
            let _ = kill_process(pid, signal);
        }
    };
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::new(code as u8, format!("exit status {code}"))),
        None => Err(Failure::new(EXIT_SIGNALLED, status.to_string())),
    }
}

/// Whether this process receives the keys of a controlling terminal.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// etcdctl's exit code when a signal ended the program.
const EXIT_SIGNALLED: u8 = 255;
