//! What several commands share: flags, output, exit codes and backup files.

pub(crate) mod batches;
pub(crate) mod bump;
pub(crate) mod directions;
pub(crate) mod failure;
pub(crate) mod keyspace_variable;
pub(crate) mod label;
pub(crate) mod part_file;
pub(crate) mod password;
pub(crate) mod root_password;
pub(crate) mod saved_settings;
pub(crate) mod security;
pub(crate) mod shards;
pub(crate) mod signals;
pub(crate) mod size;
pub(crate) mod table;
pub(crate) mod terminal;
pub(crate) mod whole_backup;
