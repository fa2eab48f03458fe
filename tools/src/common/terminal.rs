//! Writes what the commands print for people.
//!
//! Invariants:
//! - No name, path or message from outside can control the terminal.
//! - A message shows no credentials in a URL.
//! - A message that cannot be written is dropped. The exit status still reports the outcome.

use std::fmt::Display;
use std::io::{self, Write};

use member::base::safe_text::for_terminal;
use member::base::secrets::redact;

/// Escapes the control characters in the text that is written to a stream. A write must hold whole characters.
pub(crate) struct Terminal<W>(pub W);

impl<W: Write> Write for Terminal<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(for_terminal(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Prints a command's result on standard output.
pub(crate) fn show(line: impl Display) {
    let _ = writeln!(Terminal(io::stdout()), "{line}");
}

/// Prints a message on standard error.
pub(crate) fn say(line: impl Display) {
    let _ = writeln!(Terminal(io::stderr()), "{}", redact(&line.to_string()));
}

pub(crate) fn note(text: &str) {
    say(format_args!("Note: {text}"));
}

pub(crate) fn warn(text: &str) {
    say(format_args!("Warning: {text}"));
}

pub(crate) fn report_error(error: impl Display) {
    say(format_args!("Error: {error}"));
}
