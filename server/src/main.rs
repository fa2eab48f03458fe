//! The `corestone` binary: runs a member, or one of the subcommands `backup`, `ctl`, `doctor`,
//! `generate`, `inspect`, `pod` and `snapshot`. Under the name `etcdctl`, it is the client.
#![deny(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the reader has left")]

mod allocator;
mod memory_limits;
mod process_list;
#[cfg(target_env = "gnu")]
mod static_resolver;
mod words;

use std::env::consts::{ARCH, OS};
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use member::Ended;
use member::base::ETCD_VERSION;
use member::base::config_error::ConfigError;
use member::base::error::StartError;
use member::base::log::{LogLevel, Logger};
use member::base::safe_text::for_terminal;
use member::config::{self, Invocation, Settings};
use serde_json::json;
use tools::{archive, ctl, doctor, generate, inspect, pod, snapshot};

fn main() -> ExitCode {
    let command_line = words::read();
    process_list::hide_secrets();
    abort_on_panic();
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        static_resolver::restrict_sources();
    }
    let mut words = command_line.iter().cloned();
    match words.next() {
        Some(word) if word == "backup" => return archive::run_from(words),
        Some(word) if word == "ctl" => {
            allocator::allow_huge_pages();
            return ctl::run_from(words);
        }
        Some(word) if word == ctl::supervisor::WORD => {
            allocator::allow_huge_pages();
            return ctl::supervisor::run(words);
        }
        Some(word) if word == "doctor" => {
            return doctor::run(&as_text(words::without_program(words)), &environment());
        }
        Some(word) if word == "etcdctl" => {
            allocator::allow_huge_pages();
            return ctl::run_as_etcdctl(words);
        }
        Some(word) if word == "generate" => return generate::run_from(words),
        Some(word) if word == "inspect" => return inspect::run_from(words),
        Some(word) if word == "pod" => return pod::run_from(words),
        Some(word) if word == "snapshot" => return snapshot::run_from(words),
        _ => {}
    }
    let (arguments, environment) = (as_text(command_line.into_iter()), environment());
    let settings = config::read(&arguments, &environment).and_then(|invocation| match invocation {
        Invocation::Run(values) => Settings::check(values),
        Invocation::Version => print_and_exit(&versions()),
        Invocation::Help(text) => print_and_exit(&text),
    });
    match settings {
        Ok(settings) => std::process::exit(run(&settings)),
        Err(error) => fail(&words::client_hint(&arguments).map_or(error, ConfigError::Usage)),
    }
}

/// Makes a broken invariant in any thread end the process, also in a build that unwinds.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

fn as_text(words: impl Iterator<Item = OsString>) -> Vec<String> {
    words.map(|text| text.to_string_lossy().into_owned()).collect()
}

fn environment() -> Vec<(String, String)> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(key, value)| (text(key), text(value))).collect()
}

/// The text of `--version`. The first line has an etcd version, because tools parse it.
fn versions() -> String {
    let (release, commit) = (env!("CARGO_PKG_VERSION"), env!("CORESTONE_GIT_SHA"));
    format!(
        "etcd Version: {ETCD_VERSION}\ncorestone Version: {release}\nGit SHA: {commit}\nOS/Arch: {OS}/{ARCH}\n"
    )
}

fn print_and_exit(text: &str) -> ! {
    // A pager or `grep -q` may close the pipe before the end.
    let _ = io::stdout().write_all(text.as_bytes());
    std::process::exit(0);
}

fn fail(error: &ConfigError) -> ! {
    let _ = writeln!(io::stderr(), "{}", for_terminal(error.to_string().trim_end()));
    std::process::exit(error.exit_code());
}

/// Runs a member and returns the exit code. After a clean stop on a signal, re-raises that signal
/// instead.
fn run(settings: &Settings) -> i32 {
    let (level, outputs) = (&settings.log_level, &settings.log_outputs);
    let started =
        Logger::start_rotating(level, settings.is_log_json, outputs, settings.log_rotation);
    let logger = match started {
        Ok(logger) => logger,
        Err(error) => {
            let message = format!("cannot open the log: {error}; check --log-outputs");
            let _ = writeln!(io::stderr(), "{}", for_terminal(&message));
            let _ = memory_limits::warning().map(|warning| writeln!(io::stderr(), "{warning}"));
            return 1;
        }
    };
    // A failed allocation aborts the process, so the warning cannot wait for one.
    if let Some(warning) = memory_limits::warning() {
        logger.warn(&warning, &[]);
        logger.flush();
    }
    match member::run(settings, &logger, allocator::hand_over()) {
        Ended::Start(StartError::Config(error)) => fail(&error),
        Ended::Start(error) => log_failure(&logger, "the member cannot start", &error.to_string()),
        // As in etcd, removal from the cluster is not a failure.
        Ended::Removed => {
            logger.flush();
            0
        }
        Ended::Fault(fault) => {
            log_failure(&logger, "the member is exiting after a fatal error", &fault.to_string())
        }
        Ended::Signal(number) => {
            logger.flush();
            // The kernel ignores a signal's default action for PID 1, as in a container.
            if std::process::id() != 1 {
                // Returns only if the signal's default action is not to terminate.
                let _ = signal_hook::low_level::emulate_default_handler(number);
            }
            0
        }
    }
}

fn log_failure(logger: &Logger, message: &str, error: &str) -> i32 {
    logger.log(LogLevel::Error, message, &[("error", json!(error))]);
    logger.flush();
    1
}
