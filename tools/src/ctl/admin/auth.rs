//! The `corestone ctl auth` commands: enable, disable and status.

use api::status::{ROLE_EXISTS, ROOT_ROLE_MISSING};
use clap::Subcommand;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthStatusResponse, AuthUserGrantRoleRequest,
};

use super::client::AdminClient;
use super::done::Done;
use super::exactly;
use super::role::ROOT;
use super::shards::Shards;
use crate::common::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::output::{LINE, Text};
use crate::ctl::printer::Format::{Json, Protobuf, Simple};
use crate::ctl::printer::Output;

#[derive(Clone, Debug, Subcommand)]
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

pub(super) async fn run(command: AuthCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable { words } => {
            let (options, printer) = &ctl.start(LINE).await?;
            let [] = exactly(words, "auth enable command does not accept any arguments")?;
            Shards::connect(options).await?.change(enable, |_| false).await?;
            printer.show("Authentication Enabled")
        }
        AuthCommand::Disable { words } => {
            let (options, printer) = &ctl.start(LINE).await?;
            let [] = exactly(words, "auth disable command does not accept any arguments")?;
            Done::call(options, Method::AuthDisable, AuthDisableRequest {}).await?;
            printer.show("Authentication Disabled")
        }
        AuthCommand::Status { words } => {
            let (options, printer) = &ctl.start(STATUS).await?;
            let [] = exactly(words, "auth status command does not accept any arguments")?;
            let mut shards = Shards::connect(options).await?;
            let content = |status: &AuthStatusResponse| status.enabled;
            printer.show(&shards.read(Method::AuthStatus, AuthStatusRequest {}, content).await?)
        }
    }
}

const STATUS: &Output<AuthStatusResponse> = &[
    (Simple, |out, status| {
        out.line(format!("Authentication Status: {}", status.enabled));
        out.line(format!("AuthRevision: {}", status.auth_revision));
    }),
    (Json, |out, status| {
        out.grpc_json(status.header, "enabled", status.enabled);
        out.json_unless_zero("authRevision", status.auth_revision);
    }),
    (Protobuf, Text::protobuf),
];

/// Enables authentication. If the user root lacks the role root, grants it first.
async fn enable(client: &mut AdminClient) -> Result<Done, Failure> {
    match client.call(Method::AuthEnable, AuthEnableRequest {}).await {
        Err(failure) if failure.is(&ROOT_ROLE_MISSING) => {}
        outcome => return outcome,
    }
    let add = AuthRoleAddRequest { name: ROOT.to_owned() };
    match client.call::<Done>(Method::RoleAdd, add).await {
        Err(failure) if !failure.is(&ROLE_EXISTS) => return Err(failure),
        _ => {}
    }
    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.call::<Done>(Method::UserGrantRole, grant).await?;
    client.call(Method::AuthEnable, AuthEnableRequest {}).await
}
