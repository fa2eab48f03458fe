//! `corestone ctl fence`, which removes the fences that the holders of locks have raised.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use clap::Subcommand;
use corestone_client::ScopedOptions;
use serde_json::json;

use crate::common::failure::Failure;
use crate::ctl::printer::{Format, Printer};
use crate::ctl::store::Store;

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum FenceCommand {
    /// Remove fences from every shard, and print their number
    ///
    /// This frees their space. It is safe while a lock is held: its holder raises the fence again, and
    /// no earlier holder can.
    Remove {
        /// What their names begin with, or '' for all. A fence's name is the prefix of its lock's keys,
        /// such as {leader}/
        prefix: OsString,
    },
}

pub(in crate::ctl) async fn run<W: Write>(
    FenceCommand::Remove { prefix }: FenceCommand,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    let removed = Store::connect(options).await?.remove_fences(prefix.as_bytes()).await?;
    Ok(match printer.format() {
        Format::Json => printer.show_json(&json!({ "removed": removed })),
        _ => printer.show_line(&removed.to_string()),
    }?)
}
