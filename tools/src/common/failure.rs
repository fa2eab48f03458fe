//! The failure of a command, with etcdctl's exit codes.
//!
//! Source: etcd's `pkg/cobrautl/error.go`.

use std::io;

use api::status::{self, Code, Status};
use corestone_client::Error;

/// A failed command: etcdctl's exit code, and the message to print after `Error: `.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub code: u8,
    pub message: String,
    pub cause: Cause,
}

/// What has gone wrong, however the message has been reworded since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No endpoint took the request. An attempt has stalled if it got no response or found no leader.
    Unreachable {
        has_stalled: bool,
    },
    /// The request ran out of time, or found no leader.
    Stalled,
    /// Any other status. In etcd's API, its whole message is what identifies it.
    Status(String),
    Other,
}

impl Cause {
    fn of_status(code: u32, message: &str) -> Cause {
        let has_stalled =
            code == Code::DeadlineExceeded as u32 || STALLS.iter().any(|it| it.message == message);
        if has_stalled { Cause::Stalled } else { Cause::Status(message.to_owned()) }
    }
}

const STALLS: [Status; 7] = [
    status::NO_LEADER,
    status::TIMEOUT,
    status::TIMEOUT_DUE_TO_LEADER_FAIL,
    status::TIMEOUT_DUE_TO_CONNECTION_LOST,
    status::TIMEOUT_WAIT_APPLIED_INDEX,
    status::TIMEOUT_LEADER_TRANSFER,
    Status::fixed(Code::Unknown, "context deadline exceeded"),
];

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
        Failure { code, message: message.into(), cause: Cause::Other }
    }

    /// Whether the server has responded with this status.
    pub(crate) fn is(&self, status: &Status) -> bool {
        matches!(&self.cause, Cause::Status(message) if *message == status.message)
    }

    pub(crate) fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }

    pub(crate) fn reworded(self, reword: impl FnOnce(&str) -> String) -> Failure {
        Failure { message: reword(&self.message), ..self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let cause = match &error {
            // The client's released error type has this only in its text.
            Error::Unreachable { reason } => {
                let stalls = ["deadline exceeded", "timed out", "no leader"];
                Cause::Unreachable { has_stalled: stalls.iter().any(|it| reason.contains(it)) }
            }
            Error::Timeout => Cause::Stalled,
            Error::Status { code, message } => Cause::of_status(*code, message),
            Error::LoginRefused { message } | Error::WatchCanceled { reason: message } => {
                Cause::of_status(Code::Unknown as u32, message)
            }
            _ => Cause::Other,
        };
        Failure { code: EXIT_ERROR, message: error.to_string(), cause }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::new(EXIT_IO, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_certificate_is_no_stall() {
        let of = |reason: &str| Failure::from(Error::Unreachable { reason: reason.into() }).cause;
        assert_eq!(of("invalid peer certificate"), Cause::Unreachable { has_stalled: false });
        assert_eq!(of("context deadline exceeded"), Cause::Unreachable { has_stalled: true });
    }

    #[test]
    fn the_cause_does_not_depend_on_the_wording() {
        let of = |Status { code, message }| {
            Failure::from(Error::Status { code: code as u32, message: message.into() })
                .reworded(|_| "timed out".to_owned())
        };
        assert_eq!(of(status::NO_LEADER).cause, Cause::Stalled);
        assert!(of(status::AUTH_FAILED).is(&status::AUTH_FAILED));
        assert_ne!(of(Status::fixed(Code::NotFound, "no role `no leader`")).cause, Cause::Stalled);
    }
}
