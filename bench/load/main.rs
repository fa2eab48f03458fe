//! The `load` program, which is the same as `corestone-bench load`. See [`bench::programs::load`].

use std::process::ExitCode;

use bench::programs::load::{Arguments, run};
use clap::Parser;

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}
