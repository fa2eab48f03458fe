//! Tests what the command-line tools do on a terminal: progress bars and password prompts. The
//! `script` program of util-linux provides the pseudo-terminal.

use std::io::{Read, Write};
use std::process::{Child, Command};
use std::sync::mpsc;

use kit::process::{corestone_binary, installed};
use kit::tool::{Tool, member, spawn};
use kit::wait::TIMEOUT;

/// A shell command that runs on its own terminal.
struct Terminal {
    child: Child,
    output: mpsc::Receiver<u8>,
    screen: Vec<u8>,
}

impl Terminal {
    /// `None` if there is no `script`.
    fn start(line: &str) -> Option<Terminal> {
        let script = installed("script")?;
        // Background jobs of a shell inherit an ignored SIGINT, which a terminal's commands do not.
        let mut command = Command::new("env");
        command.arg("--default-signal=INT").arg(script);
        command.args(["--quiet", "--return", "--command", line, "/dev/null"]);
        let mut child = spawn(command.env("TERM", "xterm").env("SHELL", "/bin/sh"));
        let stdout = std::io::BufReader::new(child.stdout.take().unwrap());
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || stdout.bytes().try_for_each(|byte| sender.send(byte.unwrap())));
        Some(Terminal { child, output, screen: Vec::new() })
    }

    /// Waits for `prompt`, and types `keys`.
    fn respond(&mut self, prompt: &str, keys: &str) {
        while !self.screen.ends_with(prompt.as_bytes()) {
            let byte = self.output.recv_timeout(TIMEOUT);
            let screen = &mut self.screen;
            screen.push(byte.unwrap_or_else(|_| panic!("{}", screen.escape_ascii())));
        }
        self.child.stdin.as_ref().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for the command to succeed, and returns everything that the terminal received.
    fn finish(mut self) -> String {
        loop {
            match self.output.recv_timeout(TIMEOUT) {
                Ok(byte) => self.screen.push(byte),
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
                Err(error) => panic!("{error}: {}", self.screen.escape_ascii()),
            }
        }
        let screen = String::from_utf8_lossy(&self.screen).into_owned();
        assert!(self.child.wait().unwrap().success(), "{screen:?}");
        screen
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn long_work_shows_a_bar_only_on_a_terminal_and_erases_it() {
    const ERASE_LINE: &str = "\x1b[2K";
    let (mut member, folder) = (member(&[]), tempfile::tempdir().unwrap());
    let ctl = Tool::ctl(&member);
    ctl.ok("put a 1");
    let (corestone, folder) = (corestone_binary().display(), folder.path().display());
    let data = member.data_directory().display().to_string();
    let save = format!("{} snapshot save {folder}/saved", ctl.words.join(" "));
    let restore = format!("{corestone} snapshot restore {folder}/saved --data-dir {folder}/new");
    let salvage = format!("{corestone} snapshot salvage {data} {folder}/salvaged");
    for (line, steps, result) in [
        (save, &["Saving ["][..], "Snapshot saved at"),
        (restore, &["Verifying the checksum [", "Restoring ["], "restored member"),
        (salvage, &["Reading the WAL [", "Applying the log [", "Saving ["], "saved 1 key"),
        (format!("{corestone} inspect pages {folder}/new"), &["Verifying pages ["], "checkpoint:"),
        (format!("{corestone} inspect wal {data}"), &["Reading the WAL ["], "intact frames"),
        (format!("{corestone} inspect log {data}"), &["Reading the WAL ["], "{\"commit\":"),
    ] {
        let Some(terminal) = Terminal::start(&line) else { return };
        let screen = terminal.finish();
        let (erased, kept) = screen.rsplit_once(ERASE_LINE).unwrap_or_else(|| panic!("{screen:?}"));
        assert!(
            steps.iter().all(|step| erased.contains(step) && !kept.contains(step)),
            "{screen:?}"
        );
        assert!(kept.contains(result), "{screen:?}");
        if member.is_running() {
            member.terminate();
        }
    }
    // Standard error decides, even if standard output is a terminal.
    let line = format!("{corestone} inspect wal {data} 2>{folder}/errors; cat {folder}/errors");
    let screen = Terminal::start(&line).unwrap().finish();
    assert!(screen.contains("intact frames") && !screen.contains("Reading"), "{screen:?}");
}

#[test]
fn passwords_are_not_echoed_and_echo_comes_back() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member).words.join(" ");
    let line = format!(
        "{ctl} user add root && {ctl} auth enable && {ctl} --user root user list </dev/null; \
         {ctl} --user root user list; echo status $?; printf 'name: '; read name"
    );
    let Some(mut terminal) = Terminal::start(&line) else { return };
    terminal.respond("Password of root: ", "s3cret\n");
    terminal.respond("again for confirmation: ", "s3cret\n");
    terminal.respond("Password: ", "s3cret\n");
    terminal.respond("root\r\nPassword: ", "s3c\x03");
    terminal.respond("name: ", "visible\n");
    let screen = terminal.finish();
    assert!(screen.contains("status 130") && screen.contains("visible"), "{screen:?}");
    assert!(!screen.contains("s3c"), "{screen:?}");
}

#[test]
fn a_program_under_a_lock_reads_the_terminal_and_gets_one_interrupt() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member).words.join(" ");
    // SIGTERM takes the way through `ctl` on which a second interrupt would come before it.
    let script = "trap \"echo interrupt; kill $PPID\" INT; trap \"echo end; exit 0\" TERM; \
                  printf name:; read name </dev/tty; printf \"hello $name\"; while :; do sleep 0.1; done";
    let line = format!("exec {ctl} lock job --ttl=600 -- sh -c '{script}'");
    let Some(mut terminal) = Terminal::start(&line) else { return };
    terminal.respond("name:", "world\n");
    terminal.respond("hello world", "\x03");
    let screen = terminal.finish();
    assert!(screen.matches("interrupt").count() == 1 && screen.contains("end"), "{screen:?}");
}
