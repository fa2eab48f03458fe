//! `corestone-bench`: compares corestone with etcd, and runs single loads. This file only parses
//! the command line and chooses the exit status.
//!
//! Source: bench/README.md.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bench::error::{BenchError, io_error};
use bench::{compare, interrupt, kubernetes, limited, programs};
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

const NAME: &str = "corestone-bench";
/// The status with which a shell reports SIGINT.
const INTERRUPTED_STATUS: u8 = 130;

const EXAMPLES: &str = "\
Examples:
  corestone-bench compare --etcd /usr/local/bin/etcd --out results
  corestone-bench compare --etcd /usr/local/bin/etcd --out results --quick
  corestone-bench compare --target staging=http://10.0.0.1:2379 --out results
  corestone-bench kubernetes --etcd /usr/local/bin/etcd --directory /mnt/nvme --scaled
  corestone-bench memory --etcd /usr/local/bin/etcd --directory /mnt/nvme
  corestone-bench load --operation put --clients 256

`corestone-bench COMMAND --help` describes a command.";

/// Benchmark corestone and etcd
#[derive(Debug, Parser)]
#[command(name = NAME, version, after_help = EXAMPLES)]
enum Command {
    Compare(Box<compare::Arguments>),
    /// Draw a report again from its report.json
    Report {
        /// The directory that `compare --out` wrote
        directory: PathBuf,
    },
    Kubernetes(Box<kubernetes::Arguments>),
    Memory(Box<limited::memory::Arguments>),
    Large(Box<limited::large::Arguments>),
    Keyspaces(programs::keyspaces::Arguments),
    NoisyNeighbour(programs::keyspaces::noisy_neighbour::Arguments),
    Follow(programs::follow::Arguments),
    RoundTrips(programs::round_trips::Arguments),
    Usage(programs::usage::Arguments),
    Load(Box<programs::load::Arguments>),
    Scale(programs::scale::Arguments),
    Stream(programs::stream::Arguments),
    Step(programs::step::Arguments),
    /// Write shell completions and man pages
    #[command(subcommand, hide = true)]
    Generate(Generate),
}

#[derive(Debug, Subcommand)]
enum Generate {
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

fn main() -> ExitCode {
    let command = Command::parse();
    let Err(error) = interrupt::install().and_then(|()| run(command)) else {
        return ExitCode::SUCCESS;
    };
    let _ = writeln!(io::stderr(), "{NAME}: {error}");
    if interrupt::requested() { ExitCode::from(INTERRUPTED_STATUS) } else { ExitCode::FAILURE }
}

fn run(command: Command) -> Result<(), BenchError> {
    match command {
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Report { directory } => compare::redraw(&directory),
        Command::Kubernetes(arguments) => kubernetes::run(&arguments),
        Command::Memory(arguments) => limited::memory::run(&arguments),
        Command::Large(arguments) => limited::large::run(&arguments),
        Command::Keyspaces(arguments) => programs::keyspaces::run(&arguments),
        Command::NoisyNeighbour(arguments) => programs::keyspaces::noisy_neighbour::run(&arguments),
        Command::Follow(arguments) => programs::follow::run(&arguments),
        Command::RoundTrips(arguments) => programs::round_trips::run(&arguments),
        Command::Usage(arguments) => programs::usage::run(&arguments),
        Command::Load(arguments) => programs::load::run(&arguments),
        Command::Scale(arguments) => programs::scale::run(&arguments),
        Command::Stream(arguments) => programs::stream::run(&arguments),
        Command::Step(arguments) => programs::step::run(&arguments),
        Command::Generate(Generate::Completion { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Command::command(), NAME, &mut script);
            io::stdout().write_all(&script).map_err(io_error("printing the script"))
        }
        Command::Generate(Generate::Man { directory }) => {
            write_man_pages(&directory).map_err(io_error("writing the man pages"))
        }
    }
}

fn write_man_pages(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut program = Command::command().disable_help_subcommand(true);
    program.build();
    let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
    for command in visible.chain([&program]) {
        let source = concat!("corestone ", env!("CARGO_PKG_VERSION"));
        Man::new(command.clone()).source(source).generate_to(directory)?;
    }
    Ok(())
}
