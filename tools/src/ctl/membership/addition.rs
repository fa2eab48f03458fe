//! The `corestone ctl member add` command.
//!
//! A new voter counts towards the quorum before it has started, so one wrong URL can stop a small cluster for
//! good. The command therefore adds a learner, which the cluster promotes when it has caught up.
//!
//! Invariant: only under the name `etcdctl` does the command add a voter, as etcd's launchers expect.

use std::collections::BTreeMap;

use corestone_client::{ClusterMember, MemberAdded, Response, ResponseHeader};
use member::base::safe_text::{escaped_controls, is_control, shell_word};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{JoinRequest, MemberSummary, SummaryRequest, SummaryResponse};
use net::etcd::proto::etcdserverpb::MemberAddResponse;
use shard::call::CLUSTER_VERSION_TOO_OLD;

use super::split;
use crate::common::failure::{Cause, EXIT_BAD_ARGUMENTS, Failure};
use crate::common::terminal::{note, warn};
use crate::ctl::adapter::convert;
use crate::ctl::admin::client::{AdminClient, LACKS_COMMAND};
use crate::ctl::connection::{connect, without_keyspace};
use crate::ctl::invocation::Invocation;
use crate::ctl::options::CtlOptions;
use crate::ctl::output::members;
use crate::ctl::printer::Format;
use crate::ctl::program::Program;
use crate::ctl::quoted::quote;

/// Adds a member. The simple format also prints the settings to start it with.
pub(super) async fn run(
    words: &[String],
    peer_urls: &str,
    is_learner: bool,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(members::ADD).await?;
    let name = match words {
        [] => return Err(Failure::new(EXIT_BAD_ARGUMENTS, "member name not provided")),
        [name] => name,
        _ => return Err(Failure::new(EXIT_BAD_ARGUMENTS, "too many arguments")),
    };
    let (options, urls) = (without_keyspace(&options), split(peer_urls)?);
    let is_as_etcd = is_learner || ctl.arguments.program == Program::Etcdctl;
    let Response { header, body: added } = match is_as_etcd {
        true => connect(options)?.member_add(&urls, is_learner).await?,
        false => join(options, &urls).await?,
    };
    printer.show_at(header, &(added.clone(), is_learner || !is_as_etcd), None)?;
    let name_of = |member: &ClusterMember| match member.id == added.id {
        true => name.clone(),
        false => member.name.clone(),
    };
    let members = added.members.iter().map(|it| ClusterMember { name: name_of(it), ..it.clone() });
    let members: Vec<_> = members.collect();
    warn_of_shared_names(members.iter().map(|member| (member.id, &*member.name)));
    if printer.format == Format::Simple {
        for line in environment((added.id, name), peer_urls, &members) {
            printer.show_line(&line)?;
        }
    }
    Ok(())
}

/// Adds a joining member. Where the cluster cannot promote one, as in etcd, it adds a plain learner.
async fn join(options: CtlOptions, urls: &[&str]) -> Result<Response<MemberAdded>, Failure> {
    let mut client = AdminClient::connect(&options).await?;
    let request = JoinRequest { peer_urls: urls.iter().map(|url| url.to_string()).collect() };
    let is_unsupported = |failure: &Failure| {
        failure.is(&CLUSTER_VERSION_TOO_OLD) || failure.cause == Cause::Status(LACKS_COMMAND.into())
    };
    let added = match client.call(Method::KeyspacesJoin, request).await {
        Ok(response) => {
            note(
                "the new member is a learner until it has caught up, and the cluster then promotes \
                 it; start it, and run `corestone ctl cluster check --wait`",
            );
            response_of(response)
        }
        Err(failure) if is_unsupported(&failure) => {
            let added = connect(options)?.member_add(urls, true).await?;
            note(&format!(
                "the new member is a learner, which this cluster does not promote by itself; start \
                 it, and when it has caught up, run `corestone ctl member promote {:x}`",
                added.id
            ));
            added
        }
        Err(failure) => return Err(failure),
    };
    // The member has been added, so a failure of this call must not fail the command.
    let summary = client.call(Method::KeyspacesSummary, SummaryRequest { survey: false }).await;
    if let Ok(SummaryResponse { members, .. }) = summary {
        warn_of_unlisted_urls(&members);
    }
    Ok(added)
}

fn response_of(response: MemberAddResponse) -> Response<MemberAdded> {
    let header = response.header.unwrap_or_default();
    let id = response.member.map_or(0, |member| member.id);
    Response {
        header: ResponseHeader {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        },
        body: MemberAdded { id, members: convert::members(response.members) },
    }
}

/// Warns of members that a new member would look for at URLs that their flags no longer have.
pub(in crate::ctl) fn warn_of_unlisted_urls(members: &[MemberSummary]) {
    for member in members.iter().filter(|member| !member.unlisted_peer_urls.is_empty()) {
        warn(&format!(
            "the member list has other peer URLs for {} than its flags, and a new member would use \
             those of the list; run `corestone ctl member update {:x} --peer-urls={}`, and use those \
             URLs in a new member's --initial-cluster",
            escaped_controls(&member.name),
            member.id,
            shell_word(&member.unlisted_peer_urls.join(",")),
        ));
    }
}

/// Warns of each name that several of these members have.
pub(in crate::ctl) fn warn_of_shared_names<'a>(members: impl Iterator<Item = (u64, &'a str)>) {
    let mut holders: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (id, name) in members.filter(|(_, name)| !name.is_empty()) {
        holders.entry(name).or_default().push(format!("{id:x}"));
    }
    for (name, ids) in holders.iter().filter(|(_, ids)| 1 < ids.len()) {
        let (name, ids) = (escaped_controls(name), ids.join(" and "));
        warn(&format!("members {ids} share the name {name}; start each with a --name of its own"));
    }
}

/// Returns the lines that give the new member's settings as environment variables.
///
/// `--initial-cluster` takes equal names for one member, so another member whose name is shared is called by its
/// ID. The new member identifies the others by their URLs.
fn environment((id, name): (u64, &str), peer_urls: &str, members: &[ClusterMember]) -> [String; 5] {
    let mut cluster = Vec::new();
    for member in members {
        let is_shared = members.iter().any(|it| it.id != member.id && it.name == member.name);
        let name = match is_shared && member.id != id {
            true => format!("{:x}", member.id),
            false => member.name.clone(),
        };
        cluster.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    // Launchers expect etcdctl's double quotes. Within those, a shell would expand `$` and keep the escapes.
    let is_special = |character| matches!(character, '$' | '`' | '!') || is_control(character);
    let quoted = |text: &str| {
        if text.contains(is_special) { shell_word(text) } else { quote(text.as_bytes()) }
    };
    [
        String::new(),
        format!("ETCD_NAME={}", quoted(name)),
        format!("ETCD_INITIAL_CLUSTER={}", quoted(&cluster.join(","))),
        format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quoted(peer_urls)),
        "ETCD_INITIAL_CLUSTER_STATE=\"existing\"".to_owned(),
    ]
}
