//! The `corestone ctl defrag` command, which asks each endpoint in turn to defragment its store.

use std::time::{Duration, Instant};

use clap::Args;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{DefragmentRequest, MemberListRequest, MemberListResponse};

use super::client::AdminClient;
use super::done::Done;
use super::others::note_left_out;
use super::shards::Shards;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::security::enable_tls_for_https;
use crate::common::terminal::say;
use crate::ctl::connection::{shards_of, with_endpoint, with_shard};
use crate::ctl::invocation::Invocation;
use crate::ctl::options::CtlOptions;
use crate::ctl::output::LINE;
use crate::ctl::status::without_members;

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct DefragArguments {
    /// Defragment every member of the cluster, through its advertised client URLs
    #[arg(long)]
    cluster: bool,
}

pub(super) async fn run(arguments: &DefragArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (given, printer) = ctl.start(LINE).await?;
    let mut options = given.clone();
    let shards = shards_of(&options).await?;
    if arguments.cluster {
        options.endpoints =
            client_urls(&with_shard(&options, shards[0])).await.map_err(without_members)?;
        enable_tls_for_https(&mut options)?;
    }
    let mut outcome = Ok(());
    for endpoint in &options.endpoints {
        let started_at = Instant::now();
        let options = with_endpoint(&options, endpoint);
        let done = match Shards::connect_to(&options, &shards).await {
            Ok(mut all) => {
                // It may rewrite the whole store. A member that makes no progress responds by itself.
                let timeout = ctl.arguments.command_timeout.unwrap_or(Duration::MAX);
                all.clients.iter_mut().for_each(|(_, client)| client.set_request_timeout(timeout));
                Done::call_each(&mut all, Method::Defragment, DefragmentRequest {}).await
            }
            Err(failure) => Err(failure),
        };
        let member = format!("etcd member[{endpoint}]. took {:?}", started_at.elapsed());
        match done {
            Ok(_) => printer.show(&format!("Finished defragmenting {member}"))?,
            Err(Failure { code: EXIT_ERROR, message, .. }) => {
                say(format!("Failed to defragment {member}. ({message})"));
                outcome = Err(Failure::new(EXIT_ERROR, "failed to defragment some endpoints"));
            }
            Err(failure) => return Err(failure),
        }
    }
    outcome?;
    note_left_out(&given, "only the default keyspace was defragmented").await;
    Ok(())
}

/// Lists the members' client URLs. Their binary URLs would not do: those may name each
/// member's own loopback address.
async fn client_urls(options: &CtlOptions) -> Result<Vec<String>, Failure> {
    let mut client = AdminClient::connect(options).await?;
    let request = MemberListRequest { linearizable: true };
    let list: MemberListResponse = client.call(Method::MemberList, request).await?;
    Ok(list.members.into_iter().flat_map(|member| member.client_urls).collect())
}
