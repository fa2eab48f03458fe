//! Reports the checks that this machine cannot run. `skip.sh` does the same for scripts.
//!
//! This file uses only the standard library, so that any crate's tests can include it with `#[path]`.

use std::fs::File;
use std::io::Write;
use std::panic::Location;
use std::path::PathBuf;

/// Reports that the calling test leaves out a check. `reason` names what is missing, in the same
/// words everywhere, because CI compares it with a list.
///
/// If `CORESTONE_TEST_SKIPS` names a file, one line is appended to it: the reason, a tab, and the
/// test's name or else the caller's location. A test that runs itself again must pass that variable on.
///
/// # Panics
/// If that path is relative or cannot be written, so that no skip is lost.
#[track_caller]
pub fn skip(reason: &str) {
    // The test harness captures only the printing macros.
    let message = format!("skipped: {reason}\n");
    std::io::stderr().write_all(message.as_bytes()).expect("standard error is open");

    let path = PathBuf::from(std::env::var_os("CORESTONE_TEST_SKIPS").unwrap_or_default());
    if path.as_os_str().is_empty() {
        return;
    }
    assert!(path.is_absolute(), "CORESTONE_TEST_SKIPS must be an absolute path");
    let caller = Location::caller();
    let line = match std::thread::current().name() {
        None | Some("main") => format!("{reason}\t{}:{}\n", caller.file(), caller.line()),
        Some(test) => format!("{reason}\t{test}\n"),
    };
    // A single write keeps the lines of concurrent tests apart.
    let file = File::options().append(true).create(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .expect("CORESTONE_TEST_SKIPS can be written");
}
