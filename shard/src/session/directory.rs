//! Finds the keyspace that a client has named, and the Raft group that serves it. A request names a
//! keyspace itself, or gets the one that its connection's port or TLS server name has chosen.
//!
//! Invariants:
//! - A name that is invalid or unknown never selects the default keyspace.
//! - A port that is dedicated to a keyspace serves no other.
//! - A request for one keyspace's host name is not served by another keyspace, even if its own does not
//!   exist, or a proxy has ended TLS and with it the server name.
//! - A keyspace counts as dropped only if the catalog is newer than its creation. The catalogs of a
//!   member's cores may differ for a moment.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::{GroupKey, HostedId, KeyspaceRecord};
use api::routing::{HOST_LABEL, KeyspaceHost, split_shard};
use api::status::{Code, Status};
use net::url::Url;

use super::Context;
use super::route::Route;
use crate::catalog::Catalog;
use crate::config::{Config, MemberOrigin};
use crate::ids::CoreId;
use crate::keyspace::{DEFAULT_NAME, is_valid_name};
use crate::turns::KeyspaceId;

/// How long a request waits for a keyspace that this core does not know. It may just have been
/// created through another member.
pub(super) const KEYSPACE_WAIT_US: u64 = 1_000_000;

const INVALID_NAME: Status = Status::fixed(
    Code::InvalidArgument,
    "corestone: invalid keyspace name; give one NAME, or NAME/SHARD, where a name has up to 32 \
     lowercase letters, digits and dashes and begins with a letter",
);

const OTHER_KEYSPACE_PORT: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: this port is dedicated to another keyspace; use a URL from --listen-client-urls or \
     --listen-binary-urls",
);

const FIXED_KEYSPACE: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: this keyspace is served only on its own port; use its URL from \
     --listen-keyspace-urls or --listen-keyspace-binary-urls",
);

const MISDIRECTED: &str = "corestone: the request's host name belongs to another keyspace \
    than its connection; open a TLS connection to that name, and let every proxy pass TLS through, or \
    name the keyspace, as with --keyspace";

const SHARDED: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the keyspace is sharded, so it lacks the single sequence of revisions that etcd's \
     API promises; use corestone-client or `corestone ctl`, or name one shard as NAME/SHARD",
);

/// The keyspace that a host name chooses. The member's own host names choose none.
fn keyspace_host(name: &str, config: &Config) -> Option<KeyspaceHost> {
    KeyspaceHost::parse(name).filter(|_| !is_advertised(name, config))
}

fn is_advertised(name: &str, config: &Config) -> bool {
    let urls = config.client_urls.iter().chain(&config.binary_urls);
    urls.filter_map(|url| Url::parse(url).ok())
        .any(|url| url.server_name().eq_ignore_ascii_case(name))
}

/// What a connection's port and TLS server name say about its keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Binding {
    /// The server name, if it chooses the keyspace of requests that name none.
    host: Option<Box<KeyspaceHost>>,
    /// The keyspace that the port is dedicated to.
    port: Option<Box<str>>,
    /// The client sent a server name, and not one of the form `NAME.keyspace.DOMAIN`.
    has_plain_server_name: bool,
}

impl Binding {
    pub fn on_dedicated_port(&mut self, keyspace: &str) {
        self.port = Some(keyspace.into());
    }

    pub fn on_server_name(&mut self, server_name: &str, config: &Config) {
        self.host = keyspace_host(server_name, config).map(Box::new);
        self.has_plain_server_name = server_name.split('.').nth(1) != Some(HOST_LABEL);
    }

    /// Why a request for `authority` is refused, if that is the host name of another keyspace than the
    /// one that would serve it. HTTP/2 lets a client reuse a connection for any name in the certificate.
    #[inline]
    pub fn misdirected(
        &self,
        authority: &[u8],
        named: Option<&[u8]>,
        context: &Context,
    ) -> Option<&'static str> {
        let dot = authority.iter().position(|byte| *byte == b'.').unwrap_or(authority.len());
        let (name, rest) = authority.split_at(dot);
        let label = rest.get(1..=HOST_LABEL.len()).unwrap_or_default();
        let has_label = label.eq_ignore_ascii_case(HOST_LABEL.as_bytes());
        let is_as_connected = match self.host() {
            Some(own) => has_label && name.eq_ignore_ascii_case(own.keyspace.as_bytes()),
            None => !has_label,
        };
        (!is_as_connected && self.serves_other_than(authority, named, context))
            .then_some(MISDIRECTED)
    }

    #[inline(never)]
    fn serves_other_than(&self, authority: &[u8], named: Option<&[u8]>, context: &Context) -> bool {
        let Context { directory, config, .. } = context;
        let authority = String::from_utf8_lossy(authority).to_ascii_lowercase();
        let name = authority.split(':').next().unwrap_or_default().trim_end_matches('.');
        let Some(meant) = keyspace_host(name, config) else {
            // The member's own names stand for its own keyspace. A client that sets the server name by hand
            // sends the address that it dialed, which stands for none.
            let is_address = name == "localhost" || name.parse::<IpAddr>().is_ok();
            return named.is_none()
                && !is_address
                && self.host().is_some_and(|host| {
                    *host.keyspace != *directory.own
                        && (host.domain.eq_ignore_ascii_case(name) || is_advertised(name, config))
                });
        };
        // A keyspace that is missing may be misspelled, dropped or not yet known here.
        let keyspace = &*meant.keyspace;
        let is_keyspace = named.is_none() && !meant.may_be_coincidence()
            || self.host.is_some()
            || self.has_plain_server_name
            || directory.fixed.iter().any(|fixed| fixed == keyspace)
            || directory.catalog().is_some_and(|catalog| catalog.find(keyspace).is_some());
        let served = self.name_for(named).unwrap_or(directory.own.as_bytes());
        is_keyspace && served.split(|byte| *byte == b'/').next() != Some(keyspace.as_bytes())
    }

    pub fn host(&self) -> Option<&KeyspaceHost> {
        self.host.as_deref()
    }

    pub fn has_dedicated_port(&self) -> bool {
        self.port.is_some()
    }

    /// The name that applies to a request, or `None` for the core's own keyspace.
    #[inline]
    pub fn name_for<'a>(&'a self, named: Option<&'a [u8]>) -> Option<&'a [u8]> {
        let default = self.host().map(|host| &*host.keyspace).or(self.port.as_deref());
        named.or(default.map(str::as_bytes))
    }
}

/// The keyspace that a name has selected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selected<'a> {
    /// `None` for the core's own keyspace.
    pub record: Option<&'a Arc<KeyspaceRecord>>,
    /// The shard, if the name has one. It exists.
    pub shard: Option<u16>,
}

impl Selected<'_> {
    /// The route for a client that expects one sequence of revisions.
    pub fn only_route(self) -> Result<Route, Status> {
        match (self.record, self.shard) {
            (Some(record), None) if 1 < record.options.shards => Err(SHARDED),
            (record, shard) => Route::to_shard(record.map(Arc::as_ref), shard.unwrap_or(0)),
        }
    }
}

/// The keyspaces that one core knows of.
pub(crate) struct Directory {
    /// The name of the core's own keyspace.
    own: String,
    /// The names of the keyspaces that have a core to themselves.
    fixed: Vec<String>,
    /// On core 0: whether the fixed keyspace of each other core knows of a member that holds its data.
    are_held: BTreeMap<CoreId, bool>,
    catalog: Option<Arc<Catalog>>,
    /// The creation indexes of the catalog's keyspaces, in ascending order.
    created: Vec<u64>,
    /// By slot. A free slot has the route of the core's own keyspace.
    routes: Vec<Route>,
    /// The keyspaces that have their own limit on a transaction's operations, by [`Route::created_index`].
    txn_ops_max: BTreeMap<u64, usize>,
}

impl Directory {
    pub fn new(config: &Config) -> Directory {
        let own = config.keyspaces.iter().find(|keyspace| keyspace.group == config.group);
        let own = own.expect("a core serves one of the member's keyspaces").name.clone();
        let fixed = config.keyspaces.iter().map(|keyspace| keyspace.name.clone()).collect();
        Directory {
            own,
            fixed,
            are_held: BTreeMap::new(),
            catalog: None,
            created: Vec::new(),
            routes: vec![Route::OWN],
            txn_ops_max: BTreeMap::new(),
        }
    }

    /// The newest catalog, once this core has been sent one.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref()
    }

    pub fn on_catalog(&mut self, catalog: Arc<Catalog>) {
        self.created = catalog.keyspaces.iter().map(|record| record.created_index).collect();
        self.created.sort_unstable();
        self.routes.truncate(1);
        for (id, record, shard) in catalog.groups() {
            let slot = usize::from(id.slot());
            self.routes.resize(self.routes.len().max(slot + 1), Route::OWN);
            self.routes[slot] = Route::to_shard(Some(record), shard).expect("the shard is listed");
        }
        self.adopt_policies_of(&catalog);
        self.catalog = Some(catalog);
    }

    pub fn on_fixed_holders(&mut self, core: CoreId, ids: &[u64]) {
        self.are_held.insert(core, !ids.is_empty());
    }

    /// The fixed keyspaces that are known to exist, once each has reported. A member that joined beside
    /// release 0.2.4 may have a name from its flags that no group has, and must not pass that on.
    pub fn existing_fixed(&self, config: &Config) -> Option<Vec<&str>> {
        let is_initial = matches!(config.origin, MemberOrigin::Initial { .. });
        let mut names = Vec::new();
        for (core, name) in (0..).map(CoreId).zip(&self.fixed).skip(1) {
            if is_initial || *self.are_held.get(&core)? {
                names.push(name.as_str());
            }
        }
        Some(names)
    }

    /// Takes from a catalog only what a fixed keyspace's core needs.
    pub fn adopt_policies_of(&mut self, catalog: &Catalog) {
        let given = catalog.policies.iter().filter(|(_, policy)| policy.txn_ops_max != 0);
        let limits = given.filter_map(|(name, policy)| {
            let index = if *name == self.own { 0 } else { catalog.find(name)?.created_index };
            Some((index, policy.txn_ops_max as usize))
        });
        self.txn_ops_max = limits.collect();
    }

    /// The keyspace's own limit on the operations in each list of a transaction.
    #[inline]
    pub fn txn_ops_max(&self, route: Route) -> Option<usize> {
        self.txn_ops_max.get(&route.created_index()).copied()
    }

    /// The route to a group, if this core knows it.
    #[inline]
    pub fn route_to(&self, group: GroupKey) -> Option<Route> {
        self.routes.get(usize::from(group.slot())).copied().filter(|route| route.group() == group)
    }

    /// Whose turns the work for a group uses.
    #[inline]
    pub fn turn_of(&self, group: GroupKey) -> KeyspaceId {
        self.route_to(group).map_or(KeyspaceId::UNKNOWN, |route| KeyspaceId::of(route.hosted()))
    }

    /// Finds the keyspace of a request that has `named` one, or none. `Ok(None)` means that the
    /// catalog lacks it so far.
    pub fn find(
        &self,
        binding: &Binding,
        named: Option<&[u8]>,
    ) -> Result<Option<Selected<'_>>, Status> {
        let Some(text) = binding.name_for(named) else {
            return Ok(Some(Selected { record: None, shard: None }));
        };
        let (name, shard) = str::from_utf8(text).ok().and_then(split_shard).ok_or(INVALID_NAME)?;
        if name != DEFAULT_NAME && !is_valid_name(name) {
            return Err(INVALID_NAME);
        }
        if binding.port.as_deref().is_some_and(|port| port != name) {
            return Err(OTHER_KEYSPACE_PORT);
        }
        let record = self.catalog.as_ref().and_then(|catalog| catalog.find(name));
        if record.is_none() && name != self.own {
            return match self.catalog {
                _ if self.own != DEFAULT_NAME => Err(OTHER_KEYSPACE_PORT),
                Some(_) if self.fixed.iter().any(|fixed| fixed == name) => Err(FIXED_KEYSPACE),
                _ => Ok(None),
            };
        }
        if let Some(shard) = shard {
            Route::to_shard(record.map(Arc::as_ref), shard)?;
        }
        Ok(Some(Selected { record, shard }))
    }

    /// Like [`Directory::find`], for a client of etcd's API.
    pub fn route(&self, binding: &Binding, named: Option<&[u8]>) -> Result<Option<Route>, Status> {
        self.find(binding, named)?.map(Selected::only_route).transpose()
    }

    /// The name of a group's keyspace unless it has been dropped, and its shard if there are several.
    pub fn name_of(&self, group: GroupKey) -> (Option<String>, Option<u16>) {
        if group == GroupKey::OWN {
            return (Some(self.own.clone()), None);
        }
        let mut records = self.catalog.iter().flat_map(|catalog| &catalog.keyspaces);
        let found = records.find_map(|record| {
            let shard = group.slot().checked_sub(record.first_slot)?;
            let is_found = shard < record.options.shards && record.group(shard).key() == group;
            is_found.then(|| (record.name.clone(), (1 < record.options.shards).then_some(shard)))
        });
        found.map_or((None, None), |(name, shard)| (Some(name), shard))
    }

    /// Whether the keyspace of a route has been dropped. Its group then responds to nothing.
    pub fn is_dropped(&self, route: Route) -> bool {
        let index = route.hosted().map(HostedId::created_index);
        index.zip(self.catalog.as_ref()).is_some_and(|(index, catalog)| {
            index <= catalog.index && self.created.binary_search(&index).is_err()
        })
    }
}
