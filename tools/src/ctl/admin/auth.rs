//! The `corestone ctl auth` commands: enable, disable and status.

use std::io::Write;

use api::status::{ROLE_EXISTS, ROOT_ROLE_MISSING};
use clap::Subcommand;
use corestone_client::ScopedOptions;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthStatusResponse, AuthUserGrantRoleRequest,
};

use super::client::AdminClient;
use super::exactly;
use super::report::{Done, Report};
use super::role::ROOT;
use super::shards::Shards;
use crate::common::failure::Failure;
use crate::ctl::printer::Printer;

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum AuthCommand {
    /// Require clients to log in; the user root must exist, and is given the role root
    Enable {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Let every client do everything; users and roles are kept
    Disable {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Print whether authentication is on, and the revision of the users and roles
    Status {
        #[arg(hide = true)]
        words: Vec<String>,
    },
}

pub(super) async fn run<W: Write>(
    command: AuthCommand,
    options: &ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable { words } => {
            let [] = exactly(words, "auth enable command does not accept any arguments")?;
            Shards::connect(options).await?.change(enable, |_| false).await?;
            Ok(printer.show_line("Authentication Enabled")?)
        }
        AuthCommand::Disable { words } => {
            let [] = exactly(words, "auth disable command does not accept any arguments")?;
            Done::call(options, Method::AuthDisable, AuthDisableRequest {}).await?;
            Ok(printer.show_line("Authentication Disabled")?)
        }
        AuthCommand::Status { words } => {
            let [] = exactly(words, "auth status command does not accept any arguments")?;
            let mut shards = Shards::connect(options).await?;
            let content = |status: &AuthStatusResponse| status.enabled;
            let status = shards.read(Method::AuthStatus, AuthStatusRequest {}, content).await?;
            Report::of(&status, status.header)
                .line(format!("Authentication Status: {}", status.enabled))
                .line(format!("AuthRevision: {}", status.auth_revision))
                .json("enabled", status.enabled)
                .json("authRevision", status.auth_revision)
                .show(printer)
        }
    }
}

/// Enables authentication. If the user root lacks the role root, grants it first.
async fn enable(client: &mut AdminClient) -> Result<Done, Failure> {
    match client.call(Method::AuthEnable, AuthEnableRequest {}).await {
        Err(failure) if failure.message == ROOT_ROLE_MISSING.message => {}
        outcome => return outcome,
    }
    let add = AuthRoleAddRequest { name: ROOT.to_owned() };
    match client.call::<Done>(Method::RoleAdd, add).await {
        Err(failure) if failure.message != ROLE_EXISTS.message => return Err(failure),
        _ => {}
    }
    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.call::<Done>(Method::UserGrantRole, grant).await?;
    client.call(Method::AuthEnable, AuthEnableRequest {}).await
}
