//! The single-purpose benchmark programs. Each module holds a program's command line and its `run`
//! function, which its own binary calls. `corestone-bench` has `load`, `scale`, `step` and `stream`
//! as subcommands.

pub mod compare;
pub mod load;
pub mod scale;
pub mod step;
pub mod stream;
pub mod three;

use std::process::ExitCode;

use crate::error::BenchError;

/// The `main` function of the program `name`: parses the command line, calls `run`, and prints its
/// error.
pub fn main<A: clap::Parser>(name: &str, run: fn(&A) -> Result<(), BenchError>) -> ExitCode {
    match run(&A::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}
