//! Who calls, and whether that may be done.
//!
//! A client names itself by a token that its entry brought to all members ([`tokens`]), by one that says by
//! itself who bears it ([`signed`]), or by its certificate. What it reads is judged when the
//! read is answered, by the state that answers it; what it writes when its entry is applied, by every
//! member alike, so the entry names the caller. Nothing here costs anything while authentication is off.
//! Invariants: no call is done for somebody who may not have it by the rules of that moment; other members
//! and the store itself are not asked.
//! Source: fact sheet of semantics, section 10; of the API, section 1.

mod held;
mod open_keyspace;
mod passwords;
mod signed;
mod tokens;

use std::sync::Arc;

use api::{Access, AuthChange, Caller, Command, ProposalId, Reject, Response};
use bytes::{Bytes, BytesMut};
use engine::auth::{Auth, ROOT};
use engine::command;
use engine::engine::Outcome as EntryOutcome;
use engine::page::map::{Corruption, PageMap};
use held::{Awaited, HeldCalls};
use open_keyspace::OpenKeyspace;
use passwords::{LoginFor, Passwords};
use signed::{Signed, SignedTokens};
use tokens::{Known, Tokens};

use super::Replica;
use super::read::txn_of;
use super::write::pending::Waiter;
use crate::call::{
    AuthCall, AuthResponse, Call, Claim, Origin, Outcome, ProposalClass, Unavailable,
    WatchNoticeKind,
};
use crate::effect::{Effect, Effects};

/// Entries that a token may be ahead of what is known to be committed.
const EARLY_ENTRIES_MAX: u64 = 1 << 16;

/// Who a call is done for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// Another member or the store itself: it may do everything.
    Member,
    /// A client that did not say.
    Anonymous,
    /// A user, by name, as it was known at a revision of users and roles.
    User(Arc<str>, u64),
}

impl Identity {
    /// As the rules know it.
    fn caller(&self) -> Option<Caller<'_>> {
        match self {
            Identity::User(name, revision) => Some(Caller { name, revision: *revision }),
            Identity::Member | Identity::Anonymous => None,
        }
    }
}

/// What the replica knows of callers.
#[derive(Debug, Default)]
pub(crate) struct Authenticator {
    tokens: Tokens,
    signed: SignedTokens,
    passwords: Passwords,
    held: HeldCalls,
    open_keyspace: OpenKeyspace,
    /// The rules as they were applied before the store went back to a checkpoint.
    kept: Option<Box<Auth>>,
}

impl Authenticator {
    /// Whether a call waits until it is known who makes it.
    pub fn has_early(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether nothing waits here.
    fn is_idle(&self) -> bool {
        let has_orders = self.passwords.has_jobs() || self.signed.has_jobs();
        !has_orders && !self.has_early() && self.kept.is_none()
    }
}

impl<M: PageMap> Replica<M> {
    /// The newest rules that were applied here.
    fn rules(&self) -> &Auth {
        self.gate.kept.as_deref().unwrap_or(self.engine.auth())
    }

    /// The store goes back for a while; who may what does not.
    pub(crate) fn keep_rules(&mut self) {
        self.gate.kept = Some(Box::new(self.engine.auth().clone()));
    }

    /// Whether callers have to say who they are.
    pub(crate) fn asks_callers(&self) -> bool {
        self.rules().is_enabled()
    }

    /// Finds out who calls, and does the call.
    pub(crate) fn on_claimed_call(&mut self, origin: Origin, claim: Claim, call: Call) {
        if let Call::WatchStreamClosed | Call::Abandon = call {
            // Whatever waits for the stream goes with it.
            self.gate.held.forget(origin);
        }
        if self.gate.held.has(origin) {
            return self.hold_early(Awaited::Turn, origin, claim, call);
        }
        self.admit(origin, claim, call);
    }

    fn admit(&mut self, origin: Origin, claim: Claim, call: Call) {
        let identity = match &claim {
            // Who was given the beginning of a backup gets the rest, which may take longer than a token lives.
            _ if matches!(call, Call::Backup) && self.reads.has_begun_backup(origin) => {
                Identity::Member
            }
            Claim::Member => Identity::Member,
            Claim::Certified(user) => Identity::User(Arc::clone(user), self.rules().revision()),
            Claim::Token(token)
                if self.config.clients.has_signed_tokens
                    && self.asks_callers()
                    && reads_token(&call) =>
            {
                match self.gate.signed.find(token, self.now_us) {
                    Signed::User(name, revision) => Identity::User(name, revision),
                    Signed::Verifying => {
                        self.needs_step = true;
                        return self.hold_early(Awaited::Verification, origin, claim, call);
                    }
                    Signed::Invalid => return self.refuse(origin, &call, Reject::InvalidAuthToken),
                    Signed::Busy => return self.turn_away(origin, &call),
                }
            }
            Claim::Token(token) if self.asks_callers() && reads_token(&call) => {
                let ttl_us = self.config.clients.auth_token_ttl_us;
                match self.gate.tokens.find(token, self.now_us, ttl_us) {
                    Known::User(name) => Identity::User(name, self.rules().revision()),
                    Known::Not { index } if self.may_come(index) => {
                        return self.hold_early(Awaited::Entry(index), origin, claim, call);
                    }
                    Known::Not { .. } => {
                        return self.refuse(origin, &call, Reject::InvalidAuthToken);
                    }
                }
            }
            Claim::LoggedIn(login) if self.asks_callers() && asks_who(&call) => {
                if !self.is_password_of(&login.name, &login.password_hash) {
                    return self.refuse(origin, &call, Reject::InvalidAuthToken);
                }
                Identity::User(Arc::clone(&login.name), self.rules().revision())
            }
            Claim::Token(_) | Claim::LoggedIn(_) | Claim::Anonymous => Identity::Anonymous,
        };
        self.run_call(origin, call, identity);
    }

    /// Whether a password that was compared with this hash is still the user's.
    fn is_password_of(&self, name: &str, password_hash: &str) -> bool {
        let auth = self.rules();
        let user = auth.users().get(name);
        auth.is_enabled() && user.is_some_and(|user| user.password_hash == password_hash)
    }

    /// Whether an entry that would bring a token is on its way.
    fn may_come(&self, index: u64) -> bool {
        let committed = self.raft.commit().0;
        self.engine.applied_index() < index && index <= committed + EARLY_ENTRIES_MAX
    }

    fn hold_early(&mut self, awaited: Awaited, origin: Origin, claim: Claim, call: Call) {
        let deadline_us = self.now_us + self.request_timeout_us();
        if let Err(call) = self.gate.held.hold((awaited, deadline_us), origin, claim, call) {
            self.turn_away(origin, &call);
        }
    }

    /// Passwords go to the world; calls whose tokens are known by now go on, those that waited in vain are
    /// refused.
    pub(crate) fn run_gate(&mut self, fx: &mut Effects) {
        if !self.gate.is_idle() {
            self.open_gate(fx);
        }
        self.check_open_keyspace(fx);
    }

    #[inline(never)]
    fn open_gate(&mut self, fx: &mut Effects) {
        for (number, order) in self.gate.passwords.take_jobs() {
            fx.push(Effect::Password { number, job: order });
        }
        for (number, order) in self.gate.signed.take_jobs() {
            fx.push(Effect::Token { number, job: order });
        }
        if !self.is_store_away() {
            self.gate.kept = None;
        }
        let Authenticator { held: early, signed, .. } = &mut self.gate;
        for due in early.take_due(self.engine.applied_index(), signed, self.now_us) {
            match due.is_ready {
                true => self.admit(due.origin, due.claim, due.call),
                false => self.refuse(due.origin, &due.call, Reject::InvalidAuthToken),
            }
        }
    }

    /// When calls that wait are given up.
    pub(crate) fn next_gate_us(&self) -> Option<u64> {
        self.gate.held.next_deadline_us()
    }

    /// An entry was applied: tokens come and go.
    pub(crate) fn on_auth_applied(&mut self, outcome: &EntryOutcome) {
        if outcome.auth_changed {
            self.on_rules_changed(outcome);
        }
    }

    #[cold]
    #[inline(never)]
    fn on_rules_changed(&mut self, outcome: &EntryOutcome) {
        // Who may do what is to be known everywhere.
        self.raft.broadcast_commit();
        self.needs_step = true;
        let auth = self.engine.auth();
        let Response::Authenticated { name, token, .. } = &outcome.response else {
            return self.gate.tokens.retain_valid(auth);
        };
        let user = auth.users().get(name).expect("it was given a token");
        let (now_us, ttl_us) = (self.now_us, self.config.clients.auth_token_ttl_us);
        let user = (name.as_str(), user.password_hash.as_str());
        self.gate.tokens.insert(token.clone(), user, now_us, now_us + ttl_us);
    }

    /// Another state took the place of the store's: entries with tokens may have been passed over.
    pub(crate) fn forget_tokens(&mut self) {
        self.gate.tokens = Tokens::default();
    }

    /// Tells the caller that it may not.
    pub(crate) fn refuse(&mut self, origin: Origin, call: &Call, reject: Reject) {
        self.reads.drop_backup(origin, call);
        if let Call::WatchCreate(_) = call {
            return self.notify(origin, -1, WatchNoticeKind::RefusedAuth(reject));
        }
        if call.has_response() {
            self.answer(origin, Outcome::Refused(reject));
        }
    }

    /// Tells the caller that there is no room to find out who he is; he may try again.
    fn turn_away(&mut self, origin: Origin, call: &Call) {
        self.reads.drop_backup(origin, call);
        if let Call::WatchCreate(_) = call {
            return self.notify(origin, -1, WatchNoticeKind::RefusedTooMany);
        }
        if call.has_response() {
            self.fail(origin, Unavailable::TooManyRequests);
        }
    }

    /// Names the caller in a command that was laid out without one.
    pub(crate) fn named(&self, command: BytesMut, identity: &Identity) -> Result<BytesMut, Reject> {
        if !self.asks_callers() || *identity == Identity::Member {
            return Ok(command);
        }
        let caller = identity.caller().ok_or(Reject::UserEmpty)?;
        let mut bytes = Vec::with_capacity(command.len() + caller.name.len() + 16);
        command::encode_with_caller(&caller, &command, &mut bytes);
        Ok(Bytes::from(bytes).into())
    }

    /// A command of the store's own, as root where somebody has to have asked for it.
    pub(crate) fn propose_as_root(&mut self, command: Command<'_>) -> bool {
        let revision = self.rules().revision();
        let caller = Caller { name: ROOT, revision };
        let command = match self.asks_callers() {
            true => Command::AsUser { caller, command: Box::new(command) },
            false => command,
        };
        self.propose_own(&command, Waiter::Background)
    }

    /// Whether the rules as applied here allow a call.
    pub(crate) fn authorize(
        &self,
        identity: &Identity,
        call: &Call,
    ) -> Result<Result<(), Reject>, Corruption> {
        let auth = self.rules();
        if !auth.is_enabled() || *identity == Identity::Member || !asks_who(call) {
            return Ok(Ok(()));
        }
        let caller = identity.caller();
        let caller = caller.as_ref();
        Ok(match call {
            Call::Range(range) => {
                let request = range.request();
                auth.check_range(caller, Access::Read, (request.key, request.range_end))
            }
            Call::ReadTxn { command, .. } => auth.check_txn(caller, &txn_of(command)),
            Call::WatchCreate(watch) => {
                auth.check_range(caller, Access::Read, (&watch.key, &watch.range_end))
            }
            Call::LeaseKeepAlive { id } => self.engine.check_lease(caller, Access::Write, *id)?,
            Call::LeaseTimeToLive { id, keys: true } => {
                self.engine.check_lease(caller, Access::Read, *id)?
            }
            Call::LeaseLeases if auth.check_root(caller).is_err() => {
                let mut outcome = auth.check_authenticated(caller);
                for lease in self.engine.leases()? {
                    if outcome.is_err() {
                        break;
                    }
                    outcome = self.engine.check_lease(caller, Access::Read, lease.id)?;
                }
                outcome
            }
            Call::Hash
            | Call::HashKv { .. }
            | Call::Backup
            | Call::MemberChange(_)
            | Call::MoveLeader { .. }
            | Call::ClusterUpgrade
            | Call::Defragment
            | Call::Downgrade(_)
            | Call::Auth(AuthCall::UserList | AuthCall::RoleList)
            | Call::Auth(AuthCall::UserAdd { .. } | AuthCall::UserChangePassword { .. }) => {
                auth.check_root(caller)
            }
            Call::Auth(AuthCall::UserGet { name }) => match caller {
                Some(caller) if caller.name == name => auth.check_authenticated(Some(caller)),
                caller => auth.check_root(caller),
            },
            Call::Auth(AuthCall::RoleGet { role }) => {
                let user = caller.and_then(|caller| auth.users().get(caller.name));
                match user {
                    Some(user) if user.roles.contains(role) => Ok(()),
                    _ => auth.check_root(caller),
                }
            }
            _ => auth.check_authenticated(caller),
        })
    }

    /// Answers what is asked about users and roles; `None`: the answer takes longer.
    pub(crate) fn auth_read(&mut self, origin: Origin, call: AuthCall) -> Option<Outcome> {
        let revision = self.engine.revision();
        let auth = self.engine.auth();
        let names = |names: Vec<String>| AuthResponse::Names { revision, names };
        let answer = match call {
            AuthCall::Status => AuthResponse::Status {
                revision,
                is_enabled: auth.is_enabled(),
                auth_revision: auth.revision(),
            },
            AuthCall::UserList => names(auth.users().keys().cloned().collect()),
            AuthCall::RoleList => names(auth.roles().keys().cloned().collect()),
            AuthCall::UserGet { name } => match auth.users().get(&name) {
                Some(user) => names(user.roles.iter().cloned().collect()),
                None => return Some(Outcome::Refused(Reject::UserNotFound)),
            },
            AuthCall::RoleGet { role } => match auth.roles().get(&role) {
                Some(_) if role == ROOT => {
                    let everything = (Vec::new(), vec![0]);
                    let permissions = vec![(everything, Access::ReadWrite)];
                    AuthResponse::Permissions { revision, permissions }
                }
                Some(permissions) => {
                    let permissions = permissions.iter().map(|(range, to)| (range.clone(), *to));
                    AuthResponse::Permissions { revision, permissions: permissions.collect() }
                }
                None => return Some(Outcome::Refused(Reject::RoleNotFound)),
            },
            AuthCall::Authenticate { name, password } => {
                let begun = self.begin_login(origin, name, password, LoginFor::Token);
                return begun.err().map(Outcome::Refused);
            }
            AuthCall::Login { name, password } => {
                let begun = self.begin_login(origin, name, password, LoginFor::Connection);
                return begun.err().map(Outcome::Refused);
            }
            AuthCall::UserAdd { .. } | AuthCall::UserChangePassword { .. } => {
                unreachable!("changes are no reads")
            }
        };
        Some(Outcome::Auth(answer))
    }

    /// Proposes a change of users for whom asked.
    fn propose_auth(&mut self, origin: Origin, change: AuthChange<'_>, identity: &Identity) {
        let mut bytes = Vec::new();
        command::encode(&Command::Auth(change), ProposalId::default(), &mut bytes);
        if command::decode(&bytes).is_err() {
            // Larger than any tree could hold: in the log it would end every member.
            return self.answer(origin, Outcome::Refused(Reject::InvalidAuthManagement));
        }
        self.on_propose(origin, Bytes::from(bytes).into(), ProposalClass::Other, identity);
    }
}

/// Whether a token that comes with a call has to be a good one. Whether users are asked for may be known to
/// everybody, but not to who shows a wrong one.
fn reads_token(call: &Call) -> bool {
    asks_who(call) || matches!(call, Call::Auth(AuthCall::Status))
}

/// Whether it matters who makes a call.
fn asks_who(call: &Call) -> bool {
    match call {
        Call::Health { .. } => false,
        Call::Auth(AuthCall::Status | AuthCall::Authenticate { .. } | AuthCall::Login { .. }) => {
            false
        }
        Call::WatchCreate(_) => true,
        call => call.has_response(),
    }
}
