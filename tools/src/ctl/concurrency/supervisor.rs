//! The *supervisor*: the process between `corestone ctl lock` or `queue work` and one run of its program.
//!
//! It needs nothing from `ctl` to end the run in time, so `ctl` may be frozen or killed. It exits with the run, so
//! it never adopts another run's process, and what a successful program leaves behind goes on.
//!
//! Invariants:
//! - The program stays in the process group and on the terminal of `ctl`. The supervisor leaves both, so that
//!   whatever stops or kills that group spares it.
//! - It writes nothing before the run has ended, because a full pipe would block it.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, getpid, getppid, kill_process, set_child_subreaper, setsid};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::descendants::{Descendants, GRACE, Kinship};
use super::orders::{Channel, Limits, Order, Report, Start, name_survivors, now};
use crate::common::signals::StopSignals;
use crate::common::terminal::report_error;

/// The first argument of a supervisor. The program and its arguments follow.
pub const WORD: &str = "ctl-supervisor";

/// Supervises a run of the program that `words` name.
pub fn run(words: impl Iterator<Item = OsString>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve(words))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report_error(error);
            ExitCode::FAILURE
        }
    }
}

async fn serve(mut words: impl Iterator<Item = OsString>) -> io::Result<()> {
    let (ctl, socket) = (getppid(), UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
    let (Ok(_), Some(program)) = (socket.local_addr(), words.next()) else {
        return Err(io::Error::other(format!("`{WORD}` is internal; use `corestone ctl lock`")));
    };
    let mut channel = Channel::new(socket)?;
    let Some(start) = channel.receive().await else { return Ok(()) };
    let report = match supervise(Command::new(&program).args(words), start, ctl, &mut channel).await
    {
        Ok(report) => report,
        Err(error) => Report::Refused(format!("cannot run {program:?}: {error}")),
    };
    match (channel.send(&report).await, report) {
        (false, Report::Ended { survivors, .. }) => {
            name_survivors(&survivors).map_or(Ok(()), |text| Err(io::Error::other(text)))
        }
        _ => Ok(()),
    }
}

/// Fails only before the program runs.
async fn supervise(
    command: &mut Command,
    Start { mark, input, mut limits }: Start,
    ctl: Option<Pid>,
    channel: &mut Channel,
) -> io::Result<Report> {
    command.env(&mark, "1").stdin(input.map_or(Ok(Stdio::null()), |it| file_with(&it))?);
    // Emulators and sandboxes may lack this call.
    let kinship =
        set_child_subreaper(Some(getpid())).map_or(Kinship::Parent, |()| Kinship::Subreaper);
    let (mut signals, mut endings) = (StopSignals::catch()?, unix::signal(SignalKind::child())?);
    signals.add_hangup_and_quit()?;
    if limits.kill_at <= now() {
        return Ok(Report::Ended { status: None, survivors: Vec::new() });
    }
    let program = Pid::from_child(&command.spawn()?);
    // This fails only for the leader of a process group.
    let _ = setsid();
    let mut all = Descendants::new(Some(program), mark, kinship);
    channel.send(&Report::Started(program.as_raw_pid())).await;
    let (status, grace) = loop {
        tokio::select! {
            biased;
            order = channel.receive() => match order {
                Some(Order::Limits(new)) => limits = new,
                // If the program may not be signalled, it runs to its end.
                Some(Order::Signal(number)) => {
                    _ = Signal::from_named_raw(number).map(|it| kill_process(program, it));
                }
                None => break (None, GRACE),
            },
            // A program that signals its parent means `ctl`.
            signal = signals.next() => drop(ctl.map(|ctl| kill_process(ctl, signal))),
            () = sleep(limits.terminate_at.saturating_sub(now())) => {
                break (None, limits.kill_at.saturating_sub(now()));
            }
            _ = endings.recv() => if let Some(status) = all.status() {
                break (Some(status), GRACE);
            },
        }
    };
    let survivors = match status {
        Some(status) if status.success() => Vec::new(),
        _ => {
            let (latest, limits) = (now() + grace, Cell::new(limits));
            let time_left = || limits.get().kill_at.min(latest).saturating_sub(now());
            tokio::select! {
                survivors = all.end(time_left) => survivors,
                never = follow_limits(channel, &limits) => match never {},
            }
        }
    };
    Ok(Report::Ended { status: status.map(ExitStatusExt::into_raw), survivors })
}

async fn follow_limits(channel: &mut Channel, limits: &Cell<Limits>) -> std::convert::Infallible {
    while let Some(order) = channel.receive().await {
        if let Order::Limits(new) = order {
            limits.set(new);
        }
    }
    std::future::pending().await
}

/// The input is in a file, so that a program which does not read it blocks nothing.
fn file_with(encoded: &str) -> io::Result<Stdio> {
    let mut file = File::from(memfd_create("job", MemfdFlags::CLOEXEC)?);
    file.write_all(&BASE64_STANDARD.decode(encoded).map_err(io::Error::other)?)?;
    file.rewind()?;
    Ok(file.into())
}
