//! Keeps the keyspace that a binary-protocol connection is bound to, with the route and the user for
//! each of its shards. A shard is a Raft group with its own users.
//!
//! Invariants:
//! - A connection whose keyspace is unknown or dropped has no shards, so its requests never reach
//!   another keyspace.
//! - In a sharded keyspace, no request for data goes to a shard that it does not name.
//! - A login holds for one shard, and ends with the next selection.
//!
//! Source: docs/format/wire.md.

use api::keyspace::HostedId;
use api::routing::KeyspaceHost;
use api::status::KEYSPACE_NOT_FOUND;
use api::status::{Code, Status};
use api::wire::ShardMap;

use crate::call::Claim;
use crate::config::DEFAULT_OWNER;
use crate::session::Context;
use crate::session::directory::{Binding, KEYSPACE_WAIT_US};
use crate::session::route::Route;

const SHARD_NOT_NAMED: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the keyspace is sharded, but the request names no shard; use a release of \
     corestone-client or `corestone ctl` that supports shards",
);

const CATALOG_BEHIND: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member has not caught up with the creation of the keyspace; use another member",
);

const MISDIRECTED: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the endpoint is the host name of a keyspace, which works only if TLS reaches the \
     member; use TLS and let every proxy pass it through, or name the keyspace, as with --keyspace",
);

/// One shard, as a connection sees it.
pub(super) struct Target {
    pub route: Route,
    /// The user from the client's certificate, or from its most recent login to this shard.
    pub caller: Claim,
}

/// What a `KeyspaceSelect` asks for, or what the connection's port and TLS server name stand for.
#[derive(Default)]
pub(super) struct Choice {
    /// `None` if the client has sent no request.
    pub request_id: Option<u64>,
    pub name: Option<Box<str>>,
    /// The ID that the keyspace must have, or 0.
    pub id: u64,
    /// The shard whose core the connection is to move to.
    pub shard: u16,
}

/// The result of a choice that succeeded.
pub(super) struct Bound {
    pub map: ShardMap,
    /// The shard whose core the connection is to move to.
    pub home: Route,
}

/// The keyspace of one connection.
pub(super) struct Selection {
    binding: Binding,
    /// The host name that the client dialed, if it looks like a keyspace's.
    dialed: Option<Box<str>>,
    /// The user from the client's certificate.
    certified: Claim,
    choice: Choice,
    /// Until when the choice may wait for a catalog that has its keyspace.
    wait_until_us: Option<u64>,
    /// By the numbers that requests use. Empty while there is no keyspace.
    targets: Vec<Target>,
    /// Why there is no keyspace.
    refusal: Status,
    /// The memory of the logins.
    logins_bytes: usize,
}

impl Selection {
    /// Chooses the keyspace that the connection's port or TLS server name stands for.
    pub fn new(binding: Binding, certified: Claim, context: &Context) -> Selection {
        let mut selection = Selection {
            binding,
            dialed: None,
            certified,
            choice: Choice::default(),
            wait_until_us: Some(context.now_us + KEYSPACE_WAIT_US),
            targets: Vec::new(),
            refusal: KEYSPACE_NOT_FOUND,
            logins_bytes: 0,
        };
        selection.settle(context);
        selection
    }

    /// Remembers the host name that the client dialed, if it may be that of a keyspace.
    pub fn on_dialed_host(&mut self, host: &str) {
        self.dialed = KeyspaceHost::parse(host).map(|_| host.into());
    }

    /// Whether the client has dialed the name of one keyspace, and would reach another without having named it.
    /// That keyspace may have been created after the connection.
    #[inline]
    fn check_dialed(&self, context: &Context) -> Result<(), Status> {
        let Some(dialed) = self.dialed.as_deref().filter(|_| self.choice.name.is_none()) else {
            return Ok(());
        };
        self.binding
            .misdirected(dialed.as_bytes(), None, context)
            .map_or(Ok(()), |_| Err(MISDIRECTED))
    }

    /// Leaves the current keyspace, and begins to wait for another.
    pub fn choose(&mut self, choice: Choice, now_us: u64) {
        self.leave(KEYSPACE_NOT_FOUND);
        (self.choice, self.wait_until_us) = (choice, Some(now_us + KEYSPACE_WAIT_US));
    }

    /// Leaves the current keyspace. Requests then fail with `refusal`.
    pub fn leave(&mut self, refusal: Status) {
        (self.targets, self.logins_bytes, self.refusal) = (Vec::new(), 0, refusal);
    }

    pub fn is_waiting(&self) -> bool {
        self.wait_until_us.is_some()
    }

    pub fn is_dropped(&self, context: &Context) -> bool {
        self.targets.first().is_some_and(|target| context.directory.is_dropped(target.route))
    }

    /// Looks for the chosen keyspace, if that is still to be done. Returns the ID of a request that
    /// is now decided, with its result. A client that never selects gets its port's or server
    /// name's keyspace whenever that exists, as a gRPC client does.
    #[cold]
    pub fn settle(&mut self, context: &Context) -> Option<(u64, Result<Bound, Status>)> {
        let is_retried = self.choice.request_id.is_none() && self.targets.is_empty();
        if !self.is_waiting() && !is_retried {
            return None;
        }
        let has_time = self.wait_until_us.is_some_and(|until_us| context.now_us < until_us);
        let result = match self.bind(context) {
            Ok(Some(bound)) => Ok(bound),
            Ok(None) if has_time => return None,
            Ok(None) if self.choice.id != 0 => Err(CATALOG_BEHIND),
            Ok(None) => Err(context.missing_keyspace(self.binding.has_dedicated_port())),
            Err(refusal) => Err(refusal),
        };
        self.wait_until_us = None;
        if let Err(refusal) = &result {
            self.leave(refusal.clone());
        }
        Some((self.choice.request_id?, result))
    }

    /// Binds to the chosen keyspace. `Ok(None)` means that a newer catalog may have it.
    fn bind(&mut self, context: &Context) -> Result<Option<Bound>, Status> {
        // With the wrong keyspace's shard map, the client would go on to its leaders under their own names.
        self.check_dialed(context)?;
        let Context { directory, config, .. } = context;
        let name = self.choice.name.as_deref().map(str::as_bytes);
        let Some(selected) = directory.find(&self.binding, name)? else {
            return self.without_match(context);
        };
        let record = selected.record.map(|record| &**record);
        let id = record.map_or(config.group, |record| record.group(0).group());
        if self.choice.id != 0 && self.choice.id != id {
            return self.without_match(context);
        }
        let shards = match selected.shard {
            Some(shard) => shard..shard + 1,
            None => 0..record.map_or(1, |record| record.options.shards),
        };
        let target = |route| Target { route, caller: self.certified.clone() };
        let targets = shards.map(|shard| Route::to_shard(record, shard).map(target));
        self.targets = targets.collect::<Result<_, _>>()?;
        let home = self.target(self.choice.shard)?.route;
        let core_of = |target: &Target| match record {
            Some(_) => config.core_of(target.route.group()),
            None if config.is_owner() => config.core,
            None => DEFAULT_OWNER,
        };
        let cores = self.targets.iter().map(|target| core_of(target).0).collect();
        Ok(Some(Bound { map: ShardMap { id, cores }, home }))
    }

    /// The catalog lacks the chosen keyspace. Its ID, if the client gave one, shows whether it is
    /// gone or still to come.
    fn without_match(&self, context: &Context) -> Result<Option<Bound>, Status> {
        let created_index = HostedId::from_group(self.choice.id).map_or(0, HostedId::created_index);
        let is_seen = context.directory.catalog().is_some_and(|it| created_index <= it.index);
        if self.choice.id != 0 && is_seen { Err(KEYSPACE_NOT_FOUND) } else { Ok(None) }
    }

    /// The number of the shard for a request about data, which has `named` one or none.
    #[inline]
    pub fn number_for_data(&self, named: Option<u16>, context: &Context) -> Result<u16, Status> {
        self.check_dialed(context)?;
        match named {
            None if 1 < self.targets.len() => Err(SHARD_NOT_NAMED),
            named => Ok(named.unwrap_or(0)),
        }
    }

    #[inline]
    pub fn target(&self, shard: u16) -> Result<&Target, Status> {
        self.targets.get(usize::from(shard)).ok_or_else(|| self.why_missing())
    }

    #[cold]
    fn why_missing(&self) -> Status {
        let Some(last) = self.targets.len().checked_sub(1) else { return self.refusal.clone() };
        let message = format!("corestone: the shard map has only the shards 0 to {last}");
        Status::new(Code::InvalidArgument, message)
    }

    pub fn routes(&self) -> impl Iterator<Item = Route> {
        self.targets.iter().map(|target| target.route)
    }

    /// The shard of a request that is in flight.
    #[inline]
    pub fn in_use(&self, shard: u16) -> &Target {
        &self.targets[usize::from(shard)]
    }

    pub fn set_caller(&mut self, shard: u16, caller: Claim) {
        self.targets[usize::from(shard)].caller = caller;
        self.logins_bytes = self.targets.iter().map(|target| target.caller.heap_bytes()).sum();
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        let name_bytes = self.choice.name.as_ref().map_or(0, |name| name.len());
        size_of_val(&self.targets[..]) + self.logins_bytes + name_bytes
    }
}
