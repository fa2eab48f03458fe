//! The error type of the benchmark programs. Any error ends the run with a one-line message.

use std::io;

use crate::client::CallError;

/// Why a benchmark run failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// An operating system call failed. The string names the operation.
    #[error("{0}: {1}")]
    Io(&'static str, io::Error),
    /// A member did not start, exited, or did not reach the expected state.
    #[error("member is not serving: {0}")]
    Member(String),
    /// A request failed.
    #[error("request failed: {0}")]
    Call(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// Connecting or logging in failed. The text names the endpoint and a remedy.
    #[error("{0}")]
    Connect(String),
    /// The user pressed Ctrl-C, or the process received a signal to end.
    #[error("interrupted")]
    Interrupted,
    /// Any other failure. The text is a whole message.
    #[error("{0}")]
    Other(String),
}

impl From<CallError> for BenchError {
    fn from(error: CallError) -> BenchError {
        BenchError::Call(error.to_string())
    }
}

/// Returns a `map_err` adapter that labels an I/O error with the operation `what`.
pub fn io_error<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> BenchError {
    move |error| BenchError::Io(what, error.into())
}
