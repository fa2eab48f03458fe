//! `corestone generate`, which writes shell completions and man pages from the definitions of the
//! program's commands and flags.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Command, CommandFactory, Parser};
use clap_complete::Shell;
use clap_mangen::Man;
use member::config;

use crate::common::terminal::report_error;
use crate::{archive, ctl, doctor, inspect, pod, snapshot};

/// Write shell completions and man pages
#[derive(Debug, Parser)]
#[command(name = "corestone generate")]
enum Arguments {
    /// Print the completion script for a shell
    Completion {
        /// The shell that will load the script
        shell: Shell,
    },
    /// Write the man pages into a directory
    Man {
        /// The directory, which is created if it is missing
        directory: PathBuf,
    },
}

/// Runs the subcommand with the words that follow `generate`.
pub fn run_from(words: impl Iterator<Item = OsString>) -> ExitCode {
    let name = OsString::from("corestone generate");
    let written = match Arguments::parse_from(std::iter::once(name).chain(words)) {
        Arguments::Completion { shell } => io::stdout()
            .write_all(&completion(shell))
            .map_err(|error| format!("cannot print the script: {error}")),
        Arguments::Man { directory } => write_man_pages(&directory)
            .map_err(|error| format!("cannot write to {}: {error}", directory.display())),
    };
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            report_error(message);
            ExitCode::FAILURE
        }
    }
}

/// The server's flags with all subcommands, which `main` dispatches before any parsing.
fn program() -> Command {
    let subcommands = [
        ("ctl", ctl::command()),
        ("snapshot", snapshot::command()),
        ("backup", archive::command()),
        ("inspect", inspect::command()),
        ("doctor", doctor::command()),
        ("pod", pod::command()),
        ("generate", Arguments::command()),
    ];
    config::command()
        .about("A linearizable, replicated key-value store that serves the etcd v3 API")
        .disable_help_subcommand(true)
        .subcommands(subcommands.map(|(name, command)| command.name(name)))
}

fn completion(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program(), "corestone", &mut script);
    script
}

fn write_man_pages(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut program = program();
    program.build();
    write_man_page(&program, directory)
}

/// Writes one page for `command`, and one for each command below it.
fn write_man_page(command: &Command, directory: &Path) -> io::Result<()> {
    let source = concat!("corestone ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).generate_to(directory)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_man_page(command, directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_man_page_with_its_flags() {
        let directory = tempfile::tempdir().unwrap();
        write_man_pages(directory.path()).unwrap();
        for (page, flag) in [
            ("corestone.1", r"\-\-data\-dir"),
            ("corestone-backup-restore.1", r"\-\-to\-time"),
            ("corestone-ctl-get.1", r"\-\-prefix"),
            ("corestone-doctor.1", r"\-\-json"),
            ("corestone-snapshot-restore.1", r"\-\-bump\-revision"),
        ] {
            let text = std::fs::read_to_string(directory.path().join(page)).unwrap();
            assert!(text.contains(flag), "{page}: {text}");
        }
    }

    #[test]
    fn completions_cover_the_server_and_the_subcommands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(completion(shell)).unwrap();
            for word in ["listen-client-urls", "bump-revision", "to-time", "endpoints", "doctor"] {
                assert!(script.contains(word), "{shell} lacks {word}");
            }
        }
    }
}
