//! The commands of `corestone ctl` that contact no server, including those of etcdctl that only point
//! to what replaces them.

use std::ffi::OsString;

use clap::{Args, Command, CommandFactory, Subcommand};
use clap_complete::Shell;
use member::base::ETCD_VERSION;

use super::admin::AdminCommand;
use super::admin::snapshot::SnapshotCommand;
use super::arguments::{CtlArguments, CtlCommand};
use super::program::Program;
use crate::common::directions::BACKUP_COMMANDS;
use crate::common::failure::{EXIT_ERROR, Failure};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum LocalCommand {
    /// Print the release of etcdctl that this client follows
    Version,
    /// Print the flags that every command takes
    Options,
    /// Print a completion script for this client; `corestone generate` has one for all of corestone
    Completion {
        /// The shell that will load the script
        shell: Shell,
    },
    #[command(hide = true)]
    MakeMirror(Replaced),
    #[command(hide = true)]
    Check(Replaced),
}

/// Another command replaces this one; run it to see which
#[derive(Clone, Debug, Args)]
pub(super) struct Replaced {
    #[arg(hide = true, allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<OsString>,
}

/// Returns the output of a command that needs no server, and `None` for any other.
pub(super) fn run(command: &CtlCommand, program: Program) -> Result<Option<Vec<u8>>, Failure> {
    let advice = match command {
        CtlCommand::Local(LocalCommand::Version) => return Ok(Some(version(program).into())),
        CtlCommand::Local(LocalCommand::Options) => {
            let help = CtlArguments::command().help_template("{options}").render_help();
            return Ok(Some(help.to_string().into()));
        }
        CtlCommand::Local(LocalCommand::Completion { shell }) => {
            return Ok(Some(completion(*shell, program)));
        }
        CtlCommand::Local(LocalCommand::MakeMirror(_)) => {
            "start the destination as a standby, with `corestone --follow URL`, and watch it with \
             `corestone ctl follow status`"
        }
        CtlCommand::Local(LocalCommand::Check(_)) => {
            "use `corestone doctor` for a host's disk and memory, `corestone ctl top` for the load, \
             and `corestone ctl cluster check` for replication"
        }
        CtlCommand::Admin(AdminCommand::Snapshot(SnapshotCommand::Status(_))) => {
            &format!("use `corestone snapshot status FILE`\n{BACKUP_COMMANDS}")
        }
        CtlCommand::Admin(AdminCommand::Snapshot(SnapshotCommand::Restore(_))) => &format!(
            "use `corestone snapshot restore FILE`, which takes the same flags for the new \
             member\n{BACKUP_COMMANDS}"
        ),
        _ => return Ok(None),
    };
    Err(Failure::new(EXIT_ERROR, format!("this client does not have that command; {advice}")))
}

fn version(program: Program) -> String {
    let (api, _patch) = ETCD_VERSION.rsplit_once('.').expect("a version has three numbers");
    let own = match program {
        Program::Ctl => concat!("corestone version: ", env!("CARGO_PKG_VERSION"), "\n"),
        Program::Etcdctl => "",
    };
    format!("etcdctl version: {ETCD_VERSION}\nAPI version: {api}\n{own}")
}

fn completion(shell: Shell, program: Program) -> Vec<u8> {
    let mut syntax = match program {
        Program::Ctl => Command::new("corestone").subcommand(CtlArguments::command().name("ctl")),
        Program::Etcdctl => CtlArguments::command().name(program.name()),
    };
    let (name, mut script) = (syntax.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut syntax, name, &mut script);
    script
}
