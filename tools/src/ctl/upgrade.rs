//! `corestone ctl cluster upgrade`, which switches to the newest cluster version.

use api::ClusterVersion;
use clap::Args;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::UpgradeRequest;

use super::admin::client::AdminClient;
use super::admin::refuse;
use super::connection::{connect, without_keyspace};
use super::invocation::Invocation;
use super::output::endpoints;
use crate::common::failure::Failure;
use crate::common::terminal::warn;

#[derive(Clone, Debug, Args)]
pub(super) struct UpgradeArguments {
    /// Mark these open keyspaces as open, so that their clients still need no credentials
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    keep_open: Vec<String>,
    /// Give the roots of these keyspaces the current password of the cluster's root, and close those that
    /// are open
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    inherit_root: Vec<String>,
}

pub(super) async fn run(arguments: UpgradeArguments, ctl: &Invocation) -> Result<(), Failure> {
    let UpgradeArguments { keep_open, inherit_root } = arguments;
    if let Some(name) = keep_open.iter().find(|name| inherit_root.contains(name)) {
        let message = format!("{name:?} is in both --keep-open and --inherit-root; choose one");
        return Err(refuse(message));
    }
    let (options, printer) = ctl.start(endpoints::UPGRADE).await?;
    let (options, request) =
        (without_keyspace(&options), UpgradeRequest { keep_open, inherit_root });
    if request != UpgradeRequest::default() {
        AdminClient::connect(&options).await?.call::<()>(Method::KeyspacesUpgrade, request).await?;
    }
    // After an upgrade, this only reports the version.
    let upgraded = connect(options)?.cluster_upgrade().await?;
    // A member knows no version above its own release's, so to it that is a success.
    let (version, newest) = (upgraded.cluster_version, ClusterVersion::NEWEST.number());
    if version < newest {
        warn(&format!(
            "member {:x} runs an older release, which keeps the cluster at version {version}; \
             to reach version {newest}, upgrade every member and run this command again",
            upgraded.header.member_id
        ));
    }
    printer.show_response(&upgraded)
}
