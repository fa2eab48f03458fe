//! The error type of the benchmark programs. Any error ends the run with a one-line message.

use std::{fmt, io};

/// Why a benchmark run failed.
#[derive(Debug)]
pub enum BenchError {
    /// An operating system call failed. The string names the operation.
    Io(&'static str, io::Error),
    /// A member did not start, exited, or did not reach the expected state.
    Member(String),
    /// A request failed.
    Call(String),
    /// The arguments are invalid.
    Usage(String),
}

impl fmt::Display for BenchError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BenchError::Io(what, error) => write!(formatter, "{what}: {error}"),
            BenchError::Member(log) => write!(formatter, "the member did not serve: {log}"),
            BenchError::Call(text) => write!(formatter, "a call failed: {text}"),
            BenchError::Usage(text) => formatter.write_str(text),
        }
    }
}

impl std::error::Error for BenchError {}

impl From<tonic::Status> for BenchError {
    fn from(status: tonic::Status) -> BenchError {
        BenchError::Call(format!("{:?}: {}", status.code(), status.message()))
    }
}

impl From<tonic::transport::Error> for BenchError {
    fn from(error: tonic::transport::Error) -> BenchError {
        BenchError::Call(error.to_string())
    }
}

impl From<corestone_client::Error> for BenchError {
    fn from(error: corestone_client::Error) -> BenchError {
        BenchError::Call(error.to_string())
    }
}

/// Returns a `map_err` adapter that labels an I/O error with the operation `what`.
pub fn io_error<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> BenchError {
    move |error| BenchError::Io(what, error.into())
}
