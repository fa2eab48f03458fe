//! Turns SIGINT, SIGTERM and SIGHUP into a request to stop, so that a benchmark can clean up.
//!
//! Invariants:
//! - The first signal only sets a flag. A later SIGINT or SIGTERM ends the process at once.
//! - A process that ends without cleaning up, by such a signal or by a panic, first prints every
//!   live `Reminder`.
//! - Printing never panics, because the terminal is gone after SIGHUP.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::error::{BenchError, io_error};

static REQUESTED: AtomicBool = AtomicBool::new(false);
static SLEEPERS: (Mutex<()>, Condvar) = (Mutex::new(()), Condvar::new());
static REMINDERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Starts handling the signals. Later calls do nothing.
///
/// # Errors
/// If the handlers or their thread cannot be set up.
pub fn install() -> Result<(), BenchError> {
    static INSTALLED: AtomicBool = AtomicBool::new(false);
    if INSTALLED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    let hangup = (!is_hangup_ignored()).then_some(SIGHUP);
    let signals = Signals::new([SIGINT, SIGTERM].into_iter().chain(hangup));
    let signals = signals.map_err(io_error("handling signals"))?;
    let thread = std::thread::Builder::new().name("signals".to_owned());
    thread.spawn(move || handle(signals)).map_err(io_error("starting the signal thread"))?;
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        print_reminders();
    }));
    Ok(())
}

/// Whether a signal has arrived.
pub fn requested() -> bool {
    REQUESTED.load(Ordering::Relaxed)
}

/// Lets a caller stop with `?`.
///
/// # Errors
/// [`BenchError::Interrupted`] once a signal has arrived.
pub fn check() -> Result<(), BenchError> {
    if requested() { Err(BenchError::Interrupted) } else { Ok(()) }
}

/// Sleeps for `duration`, or until a signal arrives.
///
/// # Errors
/// [`BenchError::Interrupted`] once a signal has arrived.
pub fn sleep(duration: Duration) -> Result<(), BenchError> {
    let (mutex, wakeup) = &SLEEPERS;
    drop(wakeup.wait_timeout_while(lock(mutex), duration, |()| !requested()));
    check()
}

/// Awaits `work`, until it ends or a signal arrives.
///
/// # Errors
/// [`BenchError::Interrupted`] once a signal has arrived.
pub async fn during<T>(work: impl Future<Output = T>) -> Result<T, BenchError> {
    let mut work = std::pin::pin!(work);
    loop {
        check()?;
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(100), &mut work).await {
            return Ok(result);
        }
    }
}

/// A line that says what to clean up by hand. It is printed if the process ends before the
/// reminder is dropped.
#[derive(Debug)]
pub(crate) struct Reminder(String);

impl Reminder {
    pub(crate) fn new(line: String) -> Reminder {
        lock(&REMINDERS).push(line.clone());
        Reminder(line)
    }
}

impl Drop for Reminder {
    fn drop(&mut self) {
        lock(&REMINDERS).retain(|line| *line != self.0);
    }
}

/// Prints a line to standard error, if that still exists.
pub(crate) fn print(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn handle(mut signals: Signals) {
    let mut first: Option<Instant> = None;
    for signal in signals.forever() {
        match first {
            None => {
                first = Some(Instant::now());
                let (mutex, wakeup) = &SLEEPERS;
                let guard = lock(mutex);
                REQUESTED.store(true, Ordering::Relaxed);
                drop(guard);
                wakeup.notify_all();
                print("\nStopping and cleaning up. Press Ctrl-C again to exit at once.");
            }
            Some(first) if signal == SIGHUP || first.elapsed() < SAME_REQUEST => {}
            Some(_) => {
                print_reminders();
                signal_hook::low_level::exit(128 + signal);
            }
        }
    }
}

fn print_reminders() {
    lock(&REMINDERS).iter().for_each(|line| print(line));
}

/// Whether the program was started by `nohup`, and so must keep running after SIGHUP.
fn is_hangup_ignored() -> bool {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign & (1 << (SIGHUP - 1)) != 0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Signals this close together are one request: `timeout` signals both its child and its group.
const SAME_REQUEST: Duration = Duration::from_millis(200);
