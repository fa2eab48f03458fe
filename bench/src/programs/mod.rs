//! The single-purpose benchmark programs. Each module holds a program's command line and its `run`
//! function, which its own binary calls. `corestone-bench` has `load`, `scale`, `step` and `stream`
//! as subcommands too. `follow`, `keyspaces`, `round_trips` and `usage` are only subcommands.

pub mod compare;
pub mod follow;
pub mod keyspaces;
pub mod load;
pub mod round_trips;
pub mod scale;
pub mod step;
pub mod stream;
pub mod three;
pub mod usage;

use std::process::ExitCode;

use crate::error::BenchError;
use crate::interrupt;

/// The `main` function of the program `name`: parses the command line, calls `run`, and prints its
/// error. A signal makes `run` stop its members and remove their data.
pub fn main<A: clap::Parser>(name: &str, run: fn(&A) -> Result<(), BenchError>) -> ExitCode {
    let arguments = A::parse();
    match interrupt::install().and_then(|()| run(&arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            // 130 is the status with which a shell reports SIGINT.
            if interrupt::requested() { ExitCode::from(130) } else { ExitCode::FAILURE }
        }
    }
}
