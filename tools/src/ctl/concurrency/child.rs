//! Runs the program of `corestone ctl lock` or `queue work` to its end, and passes signals on to it.

use std::fs::File;
use std::io::{self, Write};
use std::pin::pin;

use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::process::{Child, Command};

use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::signals::StopSignals;

/// etcdctl's exit code when a signal ended the program.
const EXIT_SIGNALLED: u8 = 255;

/// A program that has run.
pub(super) struct Ended {
    /// The program's failure, as that of the command.
    pub outcome: Result<(), Failure>,
    /// Whether this process was asked to stop meanwhile.
    pub was_signalled: bool,
}

pub(super) fn start(command: &mut Command) -> Result<Child, Failure> {
    command.spawn().map_err(|error| {
        let program = command.as_std().get_program();
        Failure::new(EXIT_ERROR, format!("cannot run {program:?}: {error}"))
    })
}

/// `warning` is printed if `lost` completes first.
pub(super) async fn wait(
    mut child: Child,
    lost: impl Future<Output = ()>,
    warning: &str,
    signals: &mut StopSignals,
) -> io::Result<Ended> {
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
        // The terminal sends Ctrl-C and Ctrl-\ to the program too, which must not get them twice.
        if !([Signal::INT, Signal::QUIT].contains(&signal) && is_in_foreground())
            && let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed()))
        {
            // If the program may not be signalled, it runs to its end.
            let _ = kill_process(pid, signal);
        }
    };
    let outcome = match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::new(code as u8, format!("exit status {code}"))),
        None => Err(Failure::new(EXIT_SIGNALLED, status.to_string())),
    };
    Ok(Ended { outcome, was_signalled })
}

/// Whether this process receives the keys of a controlling terminal.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
