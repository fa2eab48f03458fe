//! Runs the program of `corestone ctl lock` or `queue work` to its end, and passes signals on to it.

use std::fs::File;
use std::io::{self, Write};
use std::pin::pin;

use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::Command;

use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::signals::StopSignals;

/// etcdctl's exit code when a signal ended the program.
const EXIT_SIGNALLED: u8 = 255;

/// A program that has succeeded.
pub(super) struct Ended {
    /// Whether this process was asked to stop meanwhile.
    pub was_signalled: bool,
}

/// The program's failure is the command's failure. `warning` is printed if `lost` completes first.
pub(super) async fn run(
    command: &mut Command,
    (lost, warning): (impl Future<Output = ()>, &str),
    signals: &mut StopSignals,
) -> Result<Ended, Failure> {
    let mut child = command.spawn().map_err(|error| {
        Failure::new(
            EXIT_ERROR,
            format!("cannot run {:?}: {error}", command.as_std().get_program()),
        )
    })?;
    let (mut lost, mut is_lost, mut was_signalled) = (pin!(lost), false, false);
    let status = loop {
        let signal = tokio::select! {
            biased;
            signal = signals.next() => signal,
            status = child.wait() => break status?,
            () = &mut lost, if !is_lost => {
                is_lost = true;
                let _ = writeln!(io::stderr(), "Warning: {warning}");
                continue;
            }
        };
        was_signalled = true;
        // The terminal sends Ctrl-C to the program too, which must not get it twice.
        if !(signal == Signal::INT && is_in_foreground())
            && let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed()))
        {
            // If the program may not be signalled, it runs to its end.
            let _ = kill_process(pid, signal);
        }
    };
    match status.code() {
        Some(0) => Ok(Ended { was_signalled }),
        Some(code) => Err(Failure::new(code as u8, format!("exit status {code}"))),
        None => Err(Failure::new(EXIT_SIGNALLED, status.to_string())),
    }
}

/// Whether this process receives the keys of a controlling terminal.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
