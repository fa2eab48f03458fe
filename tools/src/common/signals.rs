//! Catches SIGINT and SIGTERM, and on request SIGHUP and SIGQUIT, for the commands that must clean up before they exit.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a command to stop. Once this exists, they no longer end the process.
pub(crate) struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: Option<unix::Signal>,
    quit: Option<unix::Signal>,
}

impl StopSignals {
    pub(crate) fn catch() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
            hangup: None,
            quit: None,
        })
    }

    /// Catches SIGHUP and SIGQUIT too. One that this process ignores, as under `nohup`, stays ignored.
    pub(crate) fn add_hangup_and_quit(&mut self) -> io::Result<()> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0);
        let catch = |kind: SignalKind| {
            let is_ignored = ignored & 1 << (kind.as_raw_value() - 1) != 0;
            (!is_ignored).then(|| unix::signal(kind)).transpose()
        };
        (self.hangup, self.quit) = (catch(SignalKind::hangup())?, catch(SignalKind::quit())?);
        Ok(())
    }

    /// Waits for a signal. One that arrived earlier is not lost.
    pub(crate) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Signal::HUP,
            Some(()) = async { self.quit.as_mut()?.recv().await } => Signal::QUIT,
        }
    }
}
