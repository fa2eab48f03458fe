//! Runs the program of `corestone ctl lock` or `queue work` under a supervisor (`supervisor.rs`), and notifies that
//! of signals and of the lease's deadline.
//!
//! Invariant: a run's limits are before the deadline that the last acknowledged renewal gave.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::pin::pin;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Pid, Signal, WaitOptions, getpgrp, wait};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::{self, SignalKind};

use super::Participant;
use super::descendants::{Descendants, GRACE, Kinship};
use super::orders::{Channel, Limits, Order, Report, Start, name_survivors, now};
use super::supervisor::WORD;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::terminal::warn;

/// etcdctl's exit code when a signal ended the program.
const EXIT_SIGNALLED: u8 = 255;
/// SIGTERM comes when one in this many parts of the TTL is left. A renewal is due with two thirds left, so an
/// outage may last for 7/15 of the TTL.
const NOTICE_PARTS: u32 = 5;
/// SIGKILL comes this long before the deadline, because finding and killing the processes takes time.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// What to run.
pub(super) struct Program<'a> {
    pub words: &'a [OsString],
    pub variables: &'a [(&'a str, &'a OsStr)],
    pub input: Option<&'a [u8]>,
}

/// A program that has ended by itself, or by a signal that was passed on.
pub(super) struct Ended {
    /// The program's failure, as that of the command.
    pub outcome: Result<(), Failure>,
    /// Whether this process was asked to stop meanwhile.
    pub was_signalled: bool,
}

/// From now on, every child that ends is reaped. As a container's first process, this one adopts what runs leave.
pub(super) fn reap_orphans() -> io::Result<()> {
    let mut endings = unix::signal(SignalKind::child())?;
    tokio::spawn(async move {
        while endings.recv().await.is_some() {
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        }
    });
    Ok(())
}

/// Runs a program for as long as the lease is safe and `lost` has not completed. Otherwise it fails.
pub(super) async fn run(
    program: Program<'_>,
    lost: impl Future<Output = ()>,
    holder: &mut Participant,
) -> Result<Ended, Failure> {
    let (mut lost, notice) = (pin!(lost), holder.ttl / NOTICE_PARTS);
    let mut deadline = holder.session.deadline();
    // Just after an outage, the renewal may still be on its way.
    while deadline <= Instant::now() + notice {
        tokio::select! {
            biased;
            () = &mut lost => return Err(holder.expired()),
            later = holder.session.renewed(deadline) => deadline = later,
        }
    }
    let (mark, mut limits) = (new_mark()?, limits_of(deadline, notice));
    let (mut supervisor, mut channel) = start_supervisor(&program).map_err(|error| {
        Failure::new(EXIT_ERROR, format!("cannot start the command's supervisor: {error}"))
    })?;
    let input = program.input.map(|input| BASE64_STANDARD.encode(input));
    channel.send(&Start { mark: mark.clone(), input, limits }).await;
    let (mut pid, mut is_lost, mut was_signalled) = (None, false, false);
    let report = loop {
        let order = tokio::select! {
            biased;
            signal = holder.signals.next() => {
                was_signalled = true;
                // The terminal sends Ctrl-C and Ctrl-\ to the program too, which must not get them twice.
                if [Signal::INT, Signal::QUIT].contains(&signal) && is_in_foreground() {
                    continue;
                }
                Order::Signal(signal.as_raw())
            }
            report = channel.receive() => match report {
                Some(Report::Started(id)) => {
                    pid = Pid::from_raw(id);
                    continue;
                }
                last => break last,
            },
            () = &mut lost, if !is_lost => {
                (is_lost, limits) = (true, Limits::default());
                Order::Limits(limits)
            }
            later = holder.session.renewed(deadline), if !is_lost => {
                (deadline, limits) = (later, limits_of(later, notice));
                Order::Limits(limits)
            }
        };
        channel.send(&order).await;
    };
    // It is about to exit, and may have been reaped already.
    let _ = supervisor.wait();
    let (why, survivors) = match report {
        Some(Report::Refused(reason)) => return Err(Failure::new(EXIT_ERROR, reason)),
        Some(Report::Ended { status: Some(status), survivors }) => {
            name_survivors(&survivors).inspect(|text| warn(text));
            return Ok(Ended { outcome: outcome_of(ExitStatus::from_raw(status)), was_signalled });
        }
        Some(Report::Ended { status: None, survivors }) => (CUT_SHORT, survivors),
        // A signal to the process group has met the supervisor before that could catch it.
        None if was_signalled && pid.is_none() => {
            return Err(Failure::new(
                EXIT_SIGNALLED,
                "a signal has kept the command from starting",
            ));
        }
        Some(Report::Started(_)) | None => {
            let kill_at = limits.kill_at.min(now() + GRACE);
            let mut orphans = Descendants::new(pid, mark, Kinship::None);
            (SUPERVISOR_DIED, orphans.end(|| kill_at.saturating_sub(now())).await)
        }
    };
    let rest = name_survivors(&survivors).map(|text| format!("; {text}")).unwrap_or_default();
    Err(Failure::new(EXIT_ERROR, format!("{why}{rest}")))
}

const CUT_SHORT: &str = "session expired: its lease was not renewed in time, or its key was deleted, so the \
                         command was ended; start it again, with a longer --ttl if it must outlast such an outage";
const SUPERVISOR_DIED: &str =
    "the command's supervisor has died, so the command was ended; start it again";

fn start_supervisor(program: &Program<'_>) -> io::Result<(Child, Channel)> {
    // Unlike the file's own path, this one outlasts an upgrade.
    let mut path = OsString::from("/proc/self/exe");
    if !Path::new(&path).exists() {
        path = std::env::args_os().next().unwrap_or(path);
    }
    let (own, other) = UnixStream::pair()?;
    let channel = Channel::new(own)?;
    let mut command = Command::new(path);
    command.arg0("corestone").arg(WORD).args(program.words).envs(program.variables.iter().copied());
    Ok((command.stdin(OwnedFd::from(other)).spawn()?, channel))
}

/// The name is unique, and not the value, so that a run within a run has both marks.
fn new_mark() -> io::Result<String> {
    let mut bytes = [0; 8];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(format!("CORESTONE_RUN_{:016X}", u64::from_le_bytes(bytes)))
}

fn limits_of(deadline: Instant, notice: Duration) -> Limits {
    // In this order, a pause between the two readings of the clock makes the limits earlier.
    let deadline = now() + deadline.saturating_duration_since(Instant::now());
    Limits {
        terminate_at: deadline.saturating_sub(notice),
        kill_at: deadline.saturating_sub(KILL_MARGIN),
    }
}

fn outcome_of(status: ExitStatus) -> Result<(), Failure> {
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
