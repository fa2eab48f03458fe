//! The error for an invalid configuration, and the exit code that goes with it.

use super::secrets;

/// An invalid configuration. Its `Display` output has URL credentials redacted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The command line cannot be parsed. The exit code is 2.
    #[error("{}", secrets::redact(.0))]
    Usage(String),
    /// A value is invalid or refused. The exit code is 1.
    #[error("{}", secrets::redact(.0))]
    Invalid(String),
}

impl ConfigError {
    /// Returns etcd's error for a value that is not a number or not a duration, and then the `remedy`.
    pub(crate) fn unparsable(flag: &str, value: &str, remedy: &str) -> Self {
        ConfigError::Usage(format!(
            "invalid value {value:?} for flag -{flag}: parse error; {remedy}"
        ))
    }

    /// Returns the exit code that etcd uses for this kind of error.
    pub fn exit_code(&self) -> i32 {
        match self {
            ConfigError::Usage(_) => 2,
            ConfigError::Invalid(_) => 1,
        }
    }
}
