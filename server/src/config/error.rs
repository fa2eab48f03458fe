//! The error for an invalid configuration, and the exit code that goes with it.

use super::{flags, secrets};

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
    /// Returns the error for a setting that corestone does not implement and cannot safely ignore.
    pub fn refused(flag: &str, value: &str) -> Self {
        let dashes = if flags::find(flag).is_some() { "--" } else { "" };
        let value = secrets::shown_value(flag, value);
        ConfigError::Invalid(format!(
            "{dashes}{flag} ({value}) is not supported, and ignoring a TLS, access-control or \
             discovery setting would be unsafe; remove it to start the member"
        ))
    }

    /// Returns etcd's error for a value that is not a number or not a duration.
    pub(super) fn unparsable(flag: &str, value: &str) -> Self {
        ConfigError::Usage(format!("invalid value {value:?} for flag -{flag}: parse error"))
    }

    /// Returns the exit code that etcd uses for this kind of error.
    pub fn exit_code(&self) -> i32 {
        match self {
            ConfigError::Usage(_) => 2,
            ConfigError::Invalid(_) => 1,
        }
    }
}
