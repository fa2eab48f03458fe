//! Why a member is not started: what it says, and the exit code that goes with it.

use std::fmt;

use super::{flags, secrets};

/// Why a member is not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// The command line cannot be read: exit code 2.
    Usage(String),
    /// What it says is wrong or refused: exit code 1.
    Invalid(String),
}

impl ConfigError {
    /// A flag that promises safety which is not built.
    pub fn refused(flag: &str, value: &str) -> Self {
        let dashes = if flags::find(flag).is_some() { "--" } else { "" };
        let value = secrets::shown_value(flag, value);
        ConfigError::Invalid(format!(
            "{dashes}{flag} ({value}) promises TLS, authentication, discovery or a check that \
             corestone does not build yet; it refuses to start without what was asked for"
        ))
    }

    /// etcd's exit code.
    pub fn exit_code(&self) -> i32 {
        match self {
            ConfigError::Usage(_) => 2,
            ConfigError::Invalid(_) => 1,
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::Usage(text) | ConfigError::Invalid(text) => {
                f.write_str(&secrets::redact(text))
            }
        }
    }
}

impl std::error::Error for ConfigError {}
