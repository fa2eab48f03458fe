//! Finds out about the keyspaces that a command was not given, so that it can cover them or name them.
//!
//! Invariant: notes and warnings go to standard error and change no exit status. A script that decides
//! whether clients may use a member must not give it up because of one tenant.

use std::collections::BTreeSet;

use member::files::data_directory::DEFAULT_KEYSPACE;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{GroupSummary, MemberSummary, SummaryRequest, SummaryResponse};
use shard::summary::verdict::{name_of, trouble_of};

use super::client::AdminClient;
use crate::common::failure::Failure;
use crate::common::terminal::{note, warn};
use crate::ctl::connection::without_keyspace;
use crate::ctl::options::CtlOptions;

const CHOOSE: &str = "use --keyspace, or a fixed keyspace's own port,";
/// The most items of a list in a note.
const LISTED_MAX: usize = 10;

/// What a member shows the caller of the keyspaces besides the default one.
pub(in crate::ctl) enum Others {
    /// Their groups. etcd has none, and neither has a port that is dedicated to one keyspace.
    Groups(Vec<GroupSummary>),
    /// The words that stand for them in a note.
    Unknown(String),
}

impl Others {
    pub async fn fetch(client: &mut AdminClient) -> Others {
        match client.call(Method::KeyspacesSummary, SummaryRequest { survey: false }).await {
            Ok(SummaryResponse { omitted_groups: 1.., .. }) => {
                Others::Unknown("the others, which only root can list".to_owned())
            }
            Ok(SummaryResponse { members, .. }) => {
                Others::Groups(members.into_iter().flat_map(|it| it.groups).skip(1).collect())
            }
            Err(_) if client.is_etcd().await => Others::Groups(Vec::new()),
            Err(Failure { message, .. }) => {
                Others::Unknown(format!("any others, which cannot be listed ({message})"))
            }
        }
    }

    /// The groups, after a note about any keyspaces whose state is not known.
    pub fn visible(self) -> Vec<GroupSummary> {
        if let Others::Groups(groups) = self {
            return groups;
        }
        if let Some(names) = self.names_except(DEFAULT_KEYSPACE) {
            note(&format!("this covers only the default keyspace; {CHOOSE} for {names}"));
        }
        Vec::new()
    }

    fn names_except(self, chosen: &str) -> Option<String> {
        let names: BTreeSet<_> = match self {
            Others::Groups(groups) => groups.into_iter().map(|group| group.keyspace).collect(),
            Others::Unknown(words) => return Some(words),
        };
        let default = (!names.is_empty()).then_some(DEFAULT_KEYSPACE);
        let all = default.into_iter().chain(names.iter().map(String::as_str));
        listed(all.filter(|name| *name != chosen).map(|name| name.escape_debug().to_string()))
    }
}

/// Has every member prove that it is current in its groups, and returns their summaries.
pub(in crate::ctl) async fn survey(
    client: &mut AdminClient,
) -> Result<Vec<MemberSummary>, Failure> {
    let request = SummaryRequest { survey: true };
    Ok(client.call::<SummaryResponse>(Method::KeyspacesSummary, request).await?.members)
}

/// Names the keyspaces other than the selected one, if there are any.
pub(super) async fn names(options: &CtlOptions) -> Option<String> {
    let chosen = options.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
    let chosen = chosen.split_once('/').map_or(chosen, |(name, _)| name);
    let mut client = AdminClient::try_connect(&without_keyspace(options)).await.ok()?;
    Others::fetch(&mut client).await.names_except(chosen)
}

/// Names the keyspaces that a command has left out, unless the user chose its keyspace.
pub(in crate::ctl) async fn note_left_out(options: &CtlOptions, what: &str) {
    if options.keyspace.is_none()
        && let Some(names) = names(options).await
    {
        note(&format!("{what}; {CHOOSE} for {names}"));
    }
}

/// Warns of the other keyspaces that are not well at an endpoint, unless the user chose a keyspace.
pub(in crate::ctl) async fn warn_of_trouble(client: &mut AdminClient, options: &CtlOptions) {
    if options.keyspace.is_some() {
        return;
    }
    let groups = Others::fetch(client).await.visible();
    let troubled =
        groups.iter().filter_map(|it| Some(format!("{} ({})", name_of(it), trouble_of(it)?)));
    if let Some(list) = listed(troubled) {
        let at = options.endpoints.join(" or ");
        warn(&format!("keyspaces at {at}: {list}; see `corestone ctl cluster check`"));
    }
}

/// Joins the first items, and counts the rest. `None` if there are no items.
pub(in crate::ctl) fn listed(mut items: impl Iterator<Item = String>) -> Option<String> {
    let mut shown: Vec<_> = items.by_ref().take(LISTED_MAX).collect();
    shown.extend(
        Some(items.count()).filter(|rest| 0 < *rest).map(|rest| format!("and {rest} more")),
    );
    (!shown.is_empty()).then(|| shown.join(", "))
}
