//! Serves the calls that create, update, drop and list a cluster's keyspaces (its independent stores).
//!
//! The default keyspace's store decides each change when it applies the log entry. This module
//! refuses what the store cannot know of: the *fixed* keyspaces, which the member's identity lists, and
//! a keyspace that this member's machine cannot hold. It then
//! holds the response until this member has published the new *catalog* (the list of keyspaces), so
//! that the client can use the keyspace at once.
//!
//! Invariants:
//! - No response has a password hash.
//! - A response is held no longer than a request may wait.

use std::collections::VecDeque;

use api::keyspace::{DEFAULT_NAME, KeyspaceInfo, KeyspaceKind, KeyspaceOptions, is_valid_name};
use api::keyspace::{GROUPS_MAX, SHARDS_MAX};
use api::policy::{Configuration, RecordChange};
use api::status::{Code, Status};
use api::{Command, Reject};
use engine::auth::ROOT;
use engine::engine::Engine;

use crate::call::{KeyspaceCall, KeyspaceResponse, Origin, Outcome, ProposalClass, Unavailable};
use crate::config::Config;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::state::members::Members;
use crate::replica::write::Writes;
use crate::replica::write::propose::encoded;
use crate::resource_plan::{ResourcePlan, Shortage};

/// The most responses that wait for a catalog. Further ones are sent at once.
const HELD_MAX: usize = 4_096;
const MARK_NEEDS_ROOT: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: only the cluster's root can mark a keyspace open; run `auth enable` first, or use the \
     client certificate of a user with the role root",
);

/// Proposes to create, update or drop a keyspace, or refuses the call.
#[cold]
#[inline(never)]
pub(crate) fn change(
    cx: &mut Context,
    writes: &mut Writes,
    origin: Origin,
    call: &KeyspaceCall,
    identity: &Identity,
) {
    match class_of(cx, call, identity).and_then(|class| Ok((command_of(cx, call)?, class))) {
        Ok((command, class)) => writes.submit(cx, origin, encoded(&command), class, identity),
        Err(refusal) => cx.respond(origin, refusal),
    }
}

/// Also refuses a mark of an open keyspace that the caller may not set. The store would accept it from anyone
/// while authentication is off, and it would then outlast `auth enable`.
fn class_of(
    cx: &Context,
    call: &KeyspaceCall,
    identity: &Identity,
) -> Result<ProposalClass, Outcome> {
    let KeyspaceCall::Configure(it) = call else { return Ok(ProposalClass::Keyspace) };
    let user = identity.user().and_then(|name| cx.rules().users().get(&**name));
    let is_checked = cx.rules().is_enabled() || user.is_some_and(|user| user.roles.contains(ROOT));
    match it.policy.is_open {
        Some(_) if !cx.engine.is_followed() => {
            Err(Outcome::Failed(Unavailable::ClusterVersionTooOld))
        }
        Some(true) if !is_checked => {
            Err(Outcome::Keyspace(KeyspaceResponse::Failed(MARK_NEEDS_ROOT)))
        }
        Some(_) if !it.creates() => Ok(ProposalClass::Mark),
        _ => Ok(ProposalClass::Keyspace),
    }
}

fn command_of<'c>(cx: &Context, call: &'c KeyspaceCall) -> Result<Command<'c>, Outcome> {
    let is_fixed = |name: &str| {
        cx.config.keyspaces.iter().any(|it| it.name == name) && cx.engine.keyspace(name).is_none()
    };
    let refused = |reject| Err(Outcome::Refused(reject));
    let failed = |why| Err(Outcome::Failed(why));
    let command = match call {
        KeyspaceCall::Create { name, .. } if is_fixed(name) => {
            return refused(Reject::KeyspaceExists);
        }
        KeyspaceCall::Drop { name } if name == DEFAULT_NAME => {
            return failed(Unavailable::DropOfDefaultKeyspace);
        }
        KeyspaceCall::Drop { name } if is_fixed(name) => {
            return failed(Unavailable::DropOfFixedKeyspace);
        }
        KeyspaceCall::Update { name, .. } if is_fixed(name) => {
            return failed(Unavailable::SettingsFromFlags);
        }
        KeyspaceCall::Configure(it) if is_fixed(&it.name) => {
            let is_open = it.name == DEFAULT_NAME && !cx.rules().is_enabled();
            if it.creates() {
                return refused(Reject::KeyspaceExists);
            } else if it.record != RecordChange::Update(Default::default()) {
                return failed(Unavailable::SettingsFromFlags);
            } else if is_open && it.policy.requires_auth == Some(true) {
                return refused(Reject::AuthRequired);
            }
            let record = RecordChange::Unlisted;
            Command::KeyspaceConfigure(Box::new(Configuration { record, ..(**it).clone() }))
        }
        KeyspaceCall::Configure(it) => Command::KeyspaceConfigure(it.clone()),
        // This also bounds the size of the entry.
        KeyspaceCall::Create { name, .. }
        | KeyspaceCall::Drop { name }
        | KeyspaceCall::Update { name, .. }
            if !is_valid_name(name) =>
        {
            return refused(Reject::KeyspaceNameInvalid);
        }
        KeyspaceCall::Create { name, options } => {
            options.check().map_err(Outcome::Refused)?;
            Command::KeyspaceCreate { name, options: *options }
        }
        KeyspaceCall::Drop { name } => Command::KeyspaceDrop { name },
        KeyspaceCall::Update { name, change } => Command::KeyspaceUpdate { name, change: *change },
        KeyspaceCall::List
        | KeyspaceCall::Summary
        | KeyspaceCall::Survey
        | KeyspaceCall::Group(_)
        | KeyspaceCall::Upgrade(_)
        | KeyspaceCall::Disarm(_) => unreachable!("{call:?} does not change the catalog"),
    };
    shortage_of(&cx.engine, &cx.members, cx.memory.shared.member.plan(), call)
        .map_or(Ok(command), |shortage| failed(Unavailable::Shortage(shortage)))
}

/// The next keyspace that the leader of a new cluster creates. It leaves out those that would be refused.
pub(super) fn next_of_bootstrap(cx: &Context) -> Option<String> {
    let engine = &cx.engine;
    let name = cx.config.first_keyspaces.iter().find(|name| engine.keyspace(name).is_none())?;
    let call = KeyspaceCall::Create { name: name.clone(), options: KeyspaceOptions::default() };
    let is_possible = !cx.config.follows_default()
        && !engine.is_standby()
        && engine.alarms().is_empty()
        && engine.keyspaces().count() < usize::from(GROUPS_MAX)
        && command_of(cx, &call).is_ok();
    is_possible.then(|| name.clone())
}

/// What this member's machine lacks for a keyspace that `call` creates, if its peers have the same cores.
fn shortage_of(
    engine: &Engine,
    members: &Members,
    plan: ResourcePlan,
    call: &KeyspaceCall,
) -> Option<Shortage> {
    let (name, options) = match call {
        KeyspaceCall::Create { name, options } => (name, options),
        KeyspaceCall::Configure(it) => match &it.record {
            RecordChange::Create(options, _) => (&it.name, options),
            RecordChange::Unlisted | RecordChange::Update(_) => return None,
        },
        _ => return None,
    };
    let groups = engine.keyspaces().map(|it| u64::from(it.options.shards)).sum();
    let plan = ResourcePlan { groups, ..plan };
    let peers = vec![plan.hosts(); members.list().len().saturating_sub(1)];
    // A request that no machine could serve gets its own error when it is applied.
    let is_valid = options.shards <= SHARDS_MAX && engine.keyspace(name).is_none();
    plan.creation_shortage(options.shards.into(), &peers).filter(|_| is_valid)
}

/// Lists the keyspaces.
#[cold]
#[inline(never)]
pub(crate) fn list(config: &Config, engine: &Engine) -> Outcome {
    if config.follows_default() {
        return Outcome::Failed(Unavailable::KeyspacesOfDefaultOnly);
    }
    let own = config.keyspaces.iter().filter(|it| engine.keyspace(&it.name).is_none());
    let own = own.map(|keyspace| KeyspaceInfo {
        name: keyspace.name.clone(),
        id: keyspace.group,
        kind: match keyspace.name.as_str() {
            DEFAULT_NAME => KeyspaceKind::Default,
            _ => KeyspaceKind::Fixed,
        },
        options: KeyspaceOptions::default(),
    });
    let mut all: Vec<_> = own.chain(engine.keyspaces().map(|it| it.info())).collect();
    all[1..].sort_by(|one, other| one.name.cmp(&other.name));
    Outcome::Keyspace(KeyspaceResponse::List(all))
}

/// The responses to applied changes that wait for a catalog, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CatalogWaiters(VecDeque<Held>);

#[derive(Debug)]
struct Held {
    origin: Origin,
    index: u64,
    deadline_us: u64,
    response: KeyspaceResponse,
}

impl CatalogWaiters {
    /// The entry that was just applied has changed the catalog for `origin`.
    #[cold]
    #[inline(never)]
    pub fn hold(&mut self, cx: &mut Context, origin: Origin) {
        let index = cx.engine.applied_index();
        let created = cx.engine.keyspaces().find(|keyspace| keyspace.created_index == index);
        let response = match created {
            Some(keyspace) => KeyspaceResponse::Created(Box::new(keyspace.info())),
            None => KeyspaceResponse::Done,
        };
        if HELD_MAX <= self.0.len() {
            return cx.respond(origin, Outcome::Keyspace(response));
        }
        self.0.push_back(Held { origin, index, deadline_us: cx.request_deadline_us(), response });
    }

    /// Sends the responses that are overdue, or that the catalog of index `published` covers.
    pub fn release(&mut self, cx: &mut Context, published: Option<u64>) {
        let is_due =
            |held: &&Held| Some(held.index) <= published || held.deadline_us <= cx.step.now_us();
        let due_count = self.0.iter().take_while(is_due).count();
        for held in self.0.drain(..due_count) {
            cx.respond(held.origin, Outcome::Keyspace(held.response));
        }
    }
}
