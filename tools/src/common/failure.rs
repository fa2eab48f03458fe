//! The failure of a command, with etcdctl's exit codes.
//!
//! Source: etcd's `pkg/cobrautl/error.go`.

use std::io;

use corestone_client::Error;

/// A failed command: etcdctl's exit code, and the message to print after `Error: `.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub code: u8,
    pub message: String,
}

/// A general failure, including an error from the server.
pub(crate) const EXIT_ERROR: u8 = 1;
/// etcdctl's code for a bad connection; also used for a refused login, and when a lease to renew
/// does not exist.
pub(crate) const EXIT_BAD_CONNECTION: u8 = 2;
/// The transaction on standard input cannot be parsed.
pub(crate) const EXIT_INVALID_INPUT: u8 = 3;
/// A flag has an unsupported value.
pub(crate) const EXIT_BAD_FEATURE: u8 = 4;
/// The server cancelled a watch, or a backup could not be saved.
pub(crate) const EXIT_INTERRUPTED: u8 = 5;
/// Reading standard input or writing standard output failed.
pub(crate) const EXIT_IO: u8 = 6;
/// Arguments are missing, surplus or incompatible.
pub(crate) const EXIT_BAD_ARGUMENTS: u8 = 128;

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(EXIT_ERROR, error.to_string())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::new(EXIT_IO, error.to_string())
    }
}
