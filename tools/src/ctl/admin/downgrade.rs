//! The `corestone ctl downgrade` commands, which prepare an etcd cluster for an older release of etcd.

use clap::{Args, Subcommand};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::downgrade_request::DowngradeAction;
use net::etcd::proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};

use super::client::AdminClient;
use super::refuse;
use crate::common::failure::Failure;
use crate::ctl::connection::without_keyspace;
use crate::ctl::invocation::Invocation;
use crate::ctl::printer::Format::{Json, Protobuf, Simple};
use crate::ctl::printer::Output;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum DowngradeCommand {
    /// Check whether the cluster can go back to a version
    Validate(Target),
    /// Begin a downgrade
    Enable(Target),
    /// Abandon the downgrade
    Cancel,
}

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct Target {
    /// A version of etcd, such as 3.6
    #[arg(value_name = "VERSION")]
    words: Vec<String>,
}

impl Target {
    fn version(&self) -> Result<String, Failure> {
        match &self.words[..] {
            [] => Err(refuse("TARGET_VERSION not provided")),
            [version] if version.is_empty() => Err(refuse("target version not provided")),
            [version] => Ok(version.clone()),
            _ => Err(refuse("too many arguments")),
        }
    }
}

pub(super) async fn run(command: DowngradeCommand, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = &ctl.start(OUTPUT).await?;
    let (action, version) = match command {
        DowngradeCommand::Validate(target) => (DowngradeAction::Validate, target.version()?),
        DowngradeCommand::Enable(target) => (DowngradeAction::Enable, target.version()?),
        DowngradeCommand::Cancel => (DowngradeAction::Cancel, String::new()),
    };
    let mut client = AdminClient::connect(&without_keyspace(options)).await?;
    let request = DowngradeRequest { action: action.into(), version };
    printer.show(&(action, client.call(Method::Downgrade, request).await?))
}

const OUTPUT: &Output<(DowngradeAction, DowngradeResponse)> = &[
    (Simple, |out, (action, response)| {
        let action = action.as_str_name().to_lowercase();
        out.line(format!("Downgrade {action} success, cluster version {}", response.version));
    }),
    (Json, |out, (_, response)| out.grpc_json(response.header, "version", &response.version)),
    (Protobuf, |out, (_, response)| out.protobuf(response)),
];
