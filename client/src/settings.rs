//! Changes a running client's endpoints and credentials, by hand or as the membership changes.
//!
//! Invariant: a URL that a member advertises becomes an endpoint only after it has led to that member,
//! and to the client's keyspace.

use std::sync::Arc;
use std::time::Duration;

use api::Member;
use api::wire::{Answer, ClusterRequest};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::client::Client;
use crate::connection::Body;
use crate::destination::{Destination, Purpose};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::options::Credentials;
use crate::search::search_at;
use crate::shared::Shared;

const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

impl Client {
    /// Replaces the endpoints of this client and all its clones. It moves if its own is not among them.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] if an endpoint cannot be parsed or the list is empty, and [`Error::Status`]
    /// if their host names stand for different keyspaces. Nothing changes then.
    pub fn set_endpoints<E: Into<String>>(
        &self,
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<(), Error> {
        let mut options = self.shared().destination().options;
        options.endpoints = endpoints.into_iter().map(Into::into).collect();
        let parsed = Endpoint::parse_all(&options)?;
        self.shared().reconfigure(|destination| destination.endpoints = parsed);
        Ok(())
    }

    /// Replaces the credentials of this client and all its clones. Later requests use them, and the
    /// watches move to a connection that does.
    pub fn set_credentials(&self, credentials: Option<Credentials>) {
        self.shared().reconfigure(|destination| destination.options.credentials = credentials);
    }

    /// From now on, replaces the endpoints every 5 s with the URLs that the members advertise for the kind
    /// of port in use, provided that most members can be reached at them.
    ///
    /// A client that is connected to a client URL gets the members' `--advertise-client-urls`. A
    /// client that is connected to a binary port gets their `--advertise-binary-urls`.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn follow_members(&self) {
        self.shared().follower.call_once(|| drop(tokio::spawn(follow(self.shared().for_task()))));
    }
}

async fn follow(shared: Arc<Shared>) {
    let mut checked = Vec::new();
    loop {
        let (epoch, purpose) = (shared.epoch(), shared.destination().purpose);
        let shard = (purpose != Purpose::Unsharded).then_some(0);
        match shared.call(shard, &ClusterRequest::MemberList { is_linearizable: false }).await {
            Ok((_, Body::Common(Answer::MemberList(members)))) => {
                let destination =
                    Destination { purpose: Purpose::AnyShard, ..shared.destination() };
                let found = join_all(
                    members.iter().map(|member| endpoint_of(member, &checked, &destination)),
                )
                .await;
                checked = found.into_iter().flatten().collect();
                let endpoints: Vec<_> =
                    checked.iter().map(|(_, endpoint)| endpoint.clone()).collect();
                if members.len() < 2 * endpoints.len() && endpoints != destination.endpoints {
                    // The user's own change is newer than this list.
                    shared.reconfigure(|it| {
                        if shared.epoch() == epoch {
                            it.endpoints = endpoints;
                        }
                    });
                }
            }
            Err(Error::Closed) => return,
            // The endpoints stay as they are until the next round.
            Ok(_) | Err(_) => {}
        }
        sleep(MEMBERS_INTERVAL).await;
    }
}

/// The member's ID, with the first of its URLs that leads to it now, or did so when it was `checked`.
async fn endpoint_of(
    member: &Member,
    checked: &[(u64, Endpoint)],
    destination: &Destination,
) -> Option<(u64, Endpoint)> {
    let advertised = destination.advertised(&member.binary_urls);
    if let Some(known) =
        checked.iter().find(|(id, endpoint)| *id == member.id && advertised.contains(endpoint))
    {
        return Some(known.clone());
    }
    for endpoint in advertised {
        if let Some((member_id, keyspace_id)) = identify(&endpoint, destination).await
            && member_id == member.id
            && identify(&destination.last.as_ref()?.endpoint, destination).await?.1 == keyspace_id
        {
            return Some((member_id, endpoint));
        }
    }
    None
}

/// The member and the keyspace at an endpoint. A port or a TLS server name may decide the keyspace.
async fn identify(endpoint: &Endpoint, destination: &Destination) -> Option<(u64, u64)> {
    let greeting = search_at(endpoint.clone(), destination).await.ok()?.greeting;
    Some((greeting.member_id, greeting.shard_map?.id))
}
