//! `corestone ctl fence`, which removes the fences that the holders of locks have raised.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Subcommand;

use crate::common::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::printer::Format::{Json, Simple};
use crate::ctl::printer::Output;
use crate::ctl::store::Store;

#[derive(Clone, Debug, Subcommand)]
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

pub(in crate::ctl) async fn run(
    FenceCommand::Remove { prefix }: FenceCommand,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(REMOVED).await?;
    printer.show(&Store::connect(options).await?.remove_fences(prefix.as_bytes()).await?)
}

const REMOVED: &Output<u64> = &[
    (Simple, |out, count| out.line(count.to_string())),
    (Json, |out, count| out.json_member("removed", count)),
];
