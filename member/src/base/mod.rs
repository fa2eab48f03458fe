//! What every other module may use: errors, the log, the reader of input, text that is safe to print, the
//! checksum of backups, and facts about the host.

pub mod checksum;
pub mod config_error;
pub(crate) mod descriptors;
pub mod error;
pub mod input;
pub(crate) mod launch_script;
pub mod log;
pub mod log_file;
pub mod machine;
pub mod progress;
pub mod safe_text;
pub mod secrets;
pub(crate) mod streams;
pub mod syncs;

/// The etcd version whose API is served.
pub const ETCD_VERSION: &str = "3.7.1";
