//! Where a client connects, as whom, and what it expects to find there.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;

use api::routing::check_hosts;
use api::wire::{ClientSession, ShardMap};

use crate::adapter::ADAPTER;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::logins::Proofs;
use crate::options::ScopedOptions;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The requests of an ordinary client, which name no shard.
    Unsharded,
    /// Requests to any shard, through any member.
    AnyShard,
    /// Requests to the shards that one member runs on the same core as `shard`.
    Core { member_id: u64, shard: u16 },
}

/// Everything that it takes to open a client's next connection.
#[derive(Clone)]
pub(crate) struct Destination {
    /// With the credentials that were set last.
    pub(crate) options: ScopedOptions,
    pub(crate) endpoints: Vec<Endpoint>,
    /// Gives the client its own random order of endpoints and addresses, unless it keeps the given one.
    pub(crate) shuffle: Option<RandomState>,
    pub(crate) proofs: Proofs,
    pub(crate) purpose: Purpose,
    /// The cluster of the latest connection.
    pub(crate) cluster: Option<Cluster>,
    /// The shard map of the latest connection, if it selected a keyspace.
    pub(crate) shard_map: Option<ShardMap>,
    /// The address that was used last, which is tried after all others.
    pub(crate) last: Option<Target>,
}

/// One address of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) endpoint: Endpoint,
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
}

/// Identifies a cluster. Its ID follows from its flags, so a restored cluster may have the same one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    /// A random number, or 0 if it is unknown.
    pub(crate) identity: u64,
}

impl Destination {
    pub(crate) fn new(options: ScopedOptions, purpose: Purpose) -> Result<Destination, Error> {
        let endpoints = Endpoint::parse_all(&options)?;
        let shuffle =
            ADAPTER.get().is_none_or(|adapter| !adapter.keeps_order()).then(RandomState::new);
        let (proofs, cluster, shard_map, last) = Default::default();
        Ok(Destination { options, endpoints, shuffle, proofs, purpose, cluster, shard_map, last })
    }

    /// The endpoints, with the one that the client prefers first.
    pub(crate) fn ranked_endpoints(&self) -> Vec<Endpoint> {
        let mut endpoints = self.endpoints.clone();
        if let Some(shuffle) = &self.shuffle {
            endpoints.sort_by_key(|endpoint| shuffle.hash_one(&endpoint.address));
        }
        endpoints
    }

    /// Ranks the addresses of one endpoint likewise. The family that the resolver prefers stays first.
    pub(crate) fn rank(&self, targets: &mut [Target]) {
        let family = |target: &Target| target.address.map(|address| address.is_ipv6());
        if let Some((shuffle, first)) = self.shuffle.as_ref().zip(targets.first().map(family)) {
            targets
                .sort_by_key(|target| (family(target) != first, shuffle.hash_one(target.address)));
        }
    }

    /// Whether a client at a learner, which it chose because the others were slow, can expect to move.
    pub(crate) fn may_find_voter(&self) -> bool {
        1 < self.endpoints.len()
    }

    /// Parses the URLs that a member advertises. A client that was given TLS endpoints uses none without, and
    /// one whose host names choose its keyspace uses none that stands for another.
    pub(crate) fn advertised(&self, urls: &[String]) -> Vec<Endpoint> {
        let needs_tls = self.endpoints.iter().any(|endpoint| endpoint.uses_tls);
        let parsed = urls.iter().filter_map(|url| Endpoint::parse(url, &self.options).ok());
        let keeps_keyspace = |endpoint: &Endpoint| {
            let hosts = [&self.endpoints[0], endpoint].map(Endpoint::host);
            self.options.keyspace.is_some() || check_hosts(hosts).is_ok()
        };
        parsed.filter(|endpoint| endpoint.uses_tls || !needs_tls).filter(keeps_keyspace).collect()
    }

    /// The same keyspace in another cluster, where it has an ID of its own.
    pub(crate) fn in_cluster(&self, cluster: Cluster) -> Destination {
        let shard_map = self.shard_map.clone().map(|map| ShardMap { id: 0, ..map });
        Destination { cluster: Some(cluster), shard_map, ..self.clone() }
    }

    pub(crate) fn is_for_one_core(&self) -> bool {
        matches!(self.purpose, Purpose::Core { .. })
    }

    /// Records the cluster of a new connection. Returns whether it replaces another one.
    pub(crate) fn enter(&mut self, cluster: Cluster) -> bool {
        let is_other = self.cluster.is_some_and(|known| !known.matches(cluster));
        if is_other || self.cluster.is_none_or(|known| known.identity == 0) {
            self.cluster = Some(cluster);
        }
        is_other
    }
}

impl Cluster {
    pub(crate) fn of(session: &ClientSession) -> Cluster {
        let server = session.server().expect("dialing completes the handshake");
        Cluster { id: server.identity.cluster_id, identity: session.cluster_identity() }
    }

    pub(crate) fn matches(self, other: Cluster) -> bool {
        self.id == other.id
            && (self.identity == other.identity || self.identity.min(other.identity) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn an_advertised_url_does_not_lead_away_from_the_keyspace_of_a_host_name() {
        let urls = ["http://m1.test", "http://orders.keyspace.m1.test"].map(String::from);
        let count_with = |options: ScopedOptions| {
            Destination::new(options, Purpose::AnyShard).unwrap().advertised(&urls).len()
        };
        let options = Options::new(["http://orders.keyspace.test"]);
        assert_eq!(count_with(options.clone().into()), 1);
        assert_eq!(count_with(options.in_keyspace("orders")), 2);
    }
}
