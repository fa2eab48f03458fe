//! Why a call failed, and the escaping that makes a server's text safe for a terminal.

use api::status::Code;
pub use member::base::safe_text::escaped_controls as printable;
use net::grpc::status::{OUT_OF_RANGE, UNAVAILABLE};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The server refused the call.
    #[error("{message} ({})", code_name(*.code))]
    Status {
        /// The gRPC status code.
        code: u32,
        /// The server's message, with control characters escaped.
        message: String,
    },
    /// The connection is unusable. The call may or may not have taken effect.
    #[error("{0}")]
    Broken(String),
    /// The binary protocol lacks the call.
    #[error("the binary protocol has no {0}; use gRPC")]
    Unsupported(&'static str),
    /// The response could not be decoded.
    #[error("the server sent a malformed response: {0}")]
    Malformed(&'static str),
}

impl CallError {
    pub(super) fn status(code: u32, message: &str) -> CallError {
        CallError::Status { code, message: printable(message) }
    }

    pub(super) fn compacted() -> CallError {
        CallError::status(OUT_OF_RANGE, COMPACTED)
    }

    /// Whether the caller must connect again.
    pub fn is_broken(&self) -> bool {
        matches!(self, CallError::Broken(_))
    }

    /// Whether the connection broke or the member cannot serve now, as during an election.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, CallError::Broken(_) | CallError::Status { code: UNAVAILABLE, .. })
    }

    /// Whether the requested revision has been compacted.
    pub fn is_compacted(&self) -> bool {
        self.says(COMPACTED)
    }

    /// Whether the lease has expired or never existed.
    pub fn is_lease_not_found(&self) -> bool {
        self.says("requested lease not found")
    }

    /// Whether the store is over its quota.
    pub fn is_out_of_space(&self) -> bool {
        self.says("space exceeded")
    }

    /// Whether a new login could make the call succeed.
    pub(super) fn is_token_refused(&self) -> bool {
        ["invalid auth token", "revision of auth store is old", NO_USER]
            .iter()
            .any(|text| self.says(text))
    }

    /// Adds a remedy if the server requires a user and the client has none.
    pub(super) fn with_login_remedy(mut self) -> CallError {
        if let CallError::Status { message, .. } = &mut self
            && message.contains(NO_USER)
        {
            message.push_str("; the cluster requires a login, so pass --user");
        }
        self
    }

    pub(super) fn says(&self, text: &str) -> bool {
        matches!(self, CallError::Status { message, .. } if message.contains(text))
    }
}

const NO_USER: &str = "user name is empty";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn code_name(code: u32) -> String {
    Code::from_u32(code).map_or_else(|| format!("code {code}"), |code| code.name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_servers_text_cannot_command_a_terminal() {
        let error = CallError::status(14, "é\x1b[2J\n\u{9b}");
        assert_eq!(error.to_string(), "é\\u{1b}[2J\\n\\u{9b} (Unavailable)");
        assert!(error.is_unavailable() && !error.is_broken());
    }
}
