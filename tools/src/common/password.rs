//! Reads passwords from the terminal or standard input. This is not left to `rpassword`, which prompts before
//! it turns the echo off, drops a password's tabs, and reads without a bound.
//!
//! Invariants:
//! - A terminal does not echo a password: echo is off before the prompt appears.
//! - The terminal's settings are restored afterwards, also after Ctrl-C.
//! - Prompts never go to standard output, which programs parse.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, BorrowedFd};

use member::base::safe_text::for_terminal;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

/// Prompts on the controlling terminal, which leaves standard input to the command. Without one,
/// reads standard input.
pub(crate) fn from_terminal(prompt: &str) -> io::Result<String> {
    match File::options().read(true).write(true).open("/dev/tty") {
        Ok(terminal) => ask(prompt, &terminal, terminal.as_fd(), BufReader::new(&terminal)),
        Err(_) => from_stdin(prompt),
    }
}

/// Prompts on standard error, unless `prompt` is empty, and reads a line of standard input.
pub(crate) fn from_stdin(prompt: &str) -> io::Result<String> {
    let stdin = io::stdin();
    ask(prompt, io::stderr(), stdin.as_fd(), stdin.lock())
}

fn ask(
    prompt: &str,
    mut prompts: impl Write,
    descriptor: BorrowedFd<'_>,
    input: impl BufRead,
) -> io::Result<String> {
    let no_echo = NoEcho::start(descriptor)?;
    prompts.write_all(for_terminal(prompt).as_bytes())?;
    let line = read_line(input, no_echo.as_ref().and_then(NoEcho::interrupt_key));
    drop(no_echo);
    if !prompt.is_empty() {
        prompts.write_all(b"\n")?;
    }
    if line.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {
        signal_hook::low_level::raise(signal_hook::consts::SIGINT)?;
    }
    line
}

/// Reads up to the end of a line or of the input, and returns the line without its ending.
fn read_line(input: impl BufRead, interrupt_key: Option<u8>) -> io::Result<String> {
    let mut line = Vec::new();
    for byte in input.bytes() {
        match byte? {
            b'\n' => break,
            byte if Some(byte) == interrupt_key => return Err(io::ErrorKind::Interrupted.into()),
            _ if line.len() == LINE_BYTES_MAX => {
                return Err(io::Error::other(format!("it has more than {LINE_BYTES_MAX} bytes")));
            }
            byte => line.push(byte),
        }
    }
    let line = String::from_utf8(line).map_err(|_| io::Error::other("it is not UTF-8"))?;
    Ok(line.trim_end_matches('\r').to_owned())
}

/// Turns a terminal's echo off until it is dropped. Meanwhile the interrupt key ends the line
/// instead of the process, which would leave the echo off.
struct NoEcho<'a> {
    terminal: BorrowedFd<'a>,
    before: Termios,
}

impl NoEcho<'_> {
    /// Returns `None` if the descriptor is not a terminal.
    fn start(terminal: BorrowedFd<'_>) -> io::Result<Option<NoEcho<'_>>> {
        let Ok(before) = tcgetattr(terminal) else { return Ok(None) };
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        silent.special_codes[SpecialCodeIndex::VEOL] =
            before.special_codes[SpecialCodeIndex::VINTR];
        silent.special_codes[SpecialCodeIndex::VINTR] = libc::_POSIX_VDISABLE;
        tcsetattr(terminal, OptionalActions::Now, &silent)?;
        Ok(Some(NoEcho { terminal, before }))
    }

    fn interrupt_key(&self) -> Option<u8> {
        let key = self.before.special_codes[SpecialCodeIndex::VINTR];
        (key != libc::_POSIX_VDISABLE).then_some(key)
    }
}

impl Drop for NoEcho<'_> {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.before);
    }
}

const LINE_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_bounded_line_of_text() {
        let mut input = &b"two\twords\r\nlast"[..];
        assert_eq!(read_line(&mut input, None).unwrap(), "two\twords");
        assert_eq!(read_line(&mut input, None).unwrap(), "last");
        assert_eq!(read_line(&mut input, None).unwrap(), "");
        assert!(read_line(&[b'a'; LINE_BYTES_MAX][..], None).is_ok());
        assert!(read_line(BufReader::new(io::repeat(b'a')), None).is_err());
        assert!(read_line(&b"\xff\n"[..], None).is_err());
    }
}
