//! Authenticates clients, and serves the read-only requests of etcd's Auth service. What an
//! authenticated client may do is decided in `access.rs`.
//!
//! A client identifies itself in one of four ways:
//! - a simple token: an opaque string that members learn from a Raft log entry (`tokens.rs`);
//! - a signed token, or JWT (`signed.rs`);
//! - a password given on its connection (`passwords.rs`), perhaps with the proof of an earlier login (`proofs.rs`);
//! - its TLS certificate.
//!
//! The cluster's operator may also have a ticket (`tickets.rs`).
//!
//! None of this costs anything while authentication is off.
//!
//! A request may have to wait for its token's log entry, for its token's signature to be verified, or
//! for its group to follow the default keyspace's authentication (`inheritor.rs`).
//!
//! Invariant: a request that waits holds back the later requests on the same client stream, so
//! they stay in order.
//!
//! Source: docs/design/security.md.

mod hash_queue;
mod held;
mod inheritor;
pub(super) mod isolation;
mod passwords;
mod proofs;
mod signed;
mod tickets;
mod token_table;
mod tokens;

use std::sync::Arc;

use api::{Access, Reject, Response};
use engine::auth::{Auth, LostAccess, ROOT};
use engine::engine::Engine;
use held::{Awaited, Due, HeldCalls};
use inheritor::Inheritor;
use passwords::{LoginFor, Passwords};
use raft::RaftNode;
use signed::{Signed, SignedTokens};
use tickets::{Tickets, is_ticket};
use tokens::{Known, Tokens};

use super::access::{is_current_password, is_stranger};
use super::read::queue::ReadQueue;
use super::state::cancel::Canceled;
use super::state::context::Context;
use super::state::identity::Identity;
use super::state::memory::Memory;
use super::write::Writes;
use crate::call::{AuthCall, AuthResponse, Call, Claim, Credentials, Origin, Outcome, Unavailable};
use crate::effect::{Effect, Effects};
use crate::input::{PasswordOutcome, TokenOutcome};
use crate::memory::Pool;

/// A call waits for its token's entry only if that is at most this far ahead of the commit index.
const TOKEN_ENTRIES_AHEAD_MAX: u64 = 1 << 16;

/// The result of authenticating a call.
pub(super) enum Admission {
    Admitted(Call, Identity),
    /// It waits until its token is known.
    Held,
    Refused(Call, Reject),
    /// No memory is left to hold it while its token is checked.
    Busy(Call),
    /// It is beyond a limit that the operator has set, or this member cannot serve it now.
    Limited(Call, Unavailable),
}

#[derive(Debug, Default)]
pub(super) struct Authenticator {
    tokens: Tokens,
    signed: SignedTokens,
    passwords: Passwords,
    held: HeldCalls,
    pub inheritor: Inheritor,
    pub tickets: Tickets,
}

impl Authenticator {
    pub fn new(memory: &Memory) -> Authenticator {
        let [valid, unchecked] =
            [Pool::Tokens, Pool::AnonymousCalls].map(|pool| memory.budget(pool));
        let mut new = Authenticator::default();
        (new.tokens, new.held.memory) = (Tokens::new(valid.clone()), unchecked.clone());
        new.signed = SignedTokens::new(valid.clone(), unchecked.clone());
        new
    }

    /// Frees some of the tokens that have ended. Called at each tick.
    pub fn expire_tokens(&mut self, now_us: u64) {
        self.tokens.sweep(now_us);
        self.signed.sweep(now_us);
    }

    #[inline]
    pub fn may_hold_calls(&self) -> bool {
        !self.held.is_empty() || self.inheritor.is_unsettled()
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.passwords.has_jobs() && !self.signed.has_jobs() && self.held.is_empty()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        self.held.next_deadline_us().into_iter().chain(self.inheritor.next_wake_us()).min()
    }

    /// The user of a known token, for a log line.
    pub fn user_of_token(&self, token: &[u8]) -> Option<&str> {
        let user = self.tokens.user_of(token).or_else(|| self.signed.user_of(token));
        user.or_else(|| self.tickets.holder_of(token))
    }

    /// Authenticates a new call, unless an earlier call of its stream is still held.
    #[inline]
    pub fn admit(
        &mut self,
        cx: &mut Context,
        reads: &ReadQueue,
        origin: Origin,
        claim: Claim,
        call: Call,
    ) -> Admission {
        if let Call::WatchStreamClosed | Call::Abandon = call {
            self.held.forget(origin);
        }
        if self.held.has(origin) {
            return self.hold(cx, Awaited::Turn, origin, claim, call);
        }
        self.authenticate(cx, reads, origin, claim, call)
    }

    /// Takes the held calls whose tokens are known by now, or whose deadlines have passed.
    /// No call waits for an entry if this member sends it away.
    pub fn take_due(&mut self, cx: &Context) -> Vec<Due> {
        let applied_index = |origin, call: &Call| {
            if cx.sends_call_away(origin, call) { u64::MAX } else { cx.engine.applied_index() }
        };
        self.held.take_due(
            applied_index,
            (&self.signed, !self.inheritor.is_unsettled()),
            cx.step.now_us(),
        )
    }

    /// Keeps the writes of clients that have left from being proposed, and their logins from being checked.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        self.held.withdraw(gone);
        self.passwords.withdraw(cx, gone);
    }

    pub fn resume(&mut self, cx: &mut Context, reads: &ReadQueue, due: Due) -> Admission {
        match due.is_ready {
            true => self.authenticate(cx, reads, due.origin, due.claim, due.call),
            false if self.inheritor.is_unsettled() => {
                Admission::Limited(due.call, Unavailable::Behind)
            }
            false => Admission::Refused(due.call, Reject::InvalidAuthToken),
        }
    }

    fn authenticate(
        &mut self,
        cx: &mut Context,
        reads: &ReadQueue,
        origin: Origin,
        claim: Claim,
        call: Call,
    ) -> Admission {
        let rules = cx.rules();
        let needed =
            if rules.is_enabled() { call.properties().credentials } else { Credentials::Ignored };
        // After its first piece, a backup needs no token.
        if let Call::Backup { .. } = call
            && let Some(backup) = reads.begun_backup(origin)
        {
            let check = |identity: Identity| match identity {
                Identity::Member => Ok(()),
                identity => rules.check_root(identity.caller().as_ref()),
            };
            return match cx.grants.current(rules, &backup.identity).and_then(check) {
                Ok(()) => Admission::Admitted(call, Identity::Member),
                // As in any call that needs root.
                Err(_) if is_stranger(cx, &backup.identity) => {
                    Admission::Refused(call, Reject::UserNotFound)
                }
                Err(reject) => Admission::Refused(call, reject),
            };
        }
        let identity = match &claim {
            Claim::Member => Identity::Member,
            Claim::Certified(user) => Identity::User(Arc::clone(user), rules.revision()),
            Claim::Token(token) if is_ticket(token, &call) => {
                match self.tickets.admit(token, &call, cx.step.now_us()) {
                    Ok(identity) => identity,
                    Err(reject) => return Admission::Refused(call, reject),
                }
            }
            Claim::Token(_) if needed == Credentials::Ignored => Identity::Anonymous,
            Claim::Token(token) if cx.config.clients.has_signed_tokens => {
                match self.signed.find(token, cx.step.now_us()) {
                    Signed::User(name, revision) => Identity::User(name, revision),
                    Signed::Verifying => {
                        cx.step.run_again();
                        return self.hold(cx, Awaited::Verification, origin, claim, call);
                    }
                    Signed::Invalid => return Admission::Refused(call, Reject::InvalidAuthToken),
                    Signed::Busy => return Admission::Busy(call),
                }
            }
            Claim::Token(token) => {
                match self.tokens.find(token, cx.step.now_us(), cx.config.clients.auth_token_ttl_us)
                {
                    Known::User(name) => Identity::User(name, rules.revision()),
                    Known::Not { index }
                        if !cx.sends_call_away(origin, &call)
                            && may_be_applied_soon(&cx.raft, &cx.engine, index) =>
                    {
                        return self.hold(cx, Awaited::Entry(index), origin, claim, call);
                    }
                    Known::Not { .. } => return Admission::Refused(call, Reject::InvalidAuthToken),
                }
            }
            Claim::LoggedIn(login) if needed == Credentials::Required => {
                if !is_current_password(rules, &login.name, &login.password_hash) {
                    return Admission::Refused(call, Reject::InvalidAuthToken);
                }
                Identity::User(Arc::clone(&login.name), rules.revision())
            }
            Claim::LoggedIn(_) | Claim::Anonymous => Identity::Anonymous,
        };
        if self.inheritor.is_unsettled() && self.inheritor.delays(cx, &call, &identity) {
            return self.hold(cx, Awaited::Inheritance, origin, claim, call);
        }
        Admission::Admitted(call, identity)
    }

    fn hold(
        &mut self,
        cx: &Context,
        awaited: Awaited,
        origin: Origin,
        claim: Claim,
        call: Call,
    ) -> Admission {
        match self.held.hold((awaited, cx.request_deadline_us()), origin, claim, call) {
            Ok(()) => Admission::Held,
            Err(call) => Admission::Busy(call),
        }
    }

    /// Hands the queued password and token jobs to the driver.
    pub fn start_jobs(&mut self, fx: &mut Effects) {
        while let Some((number, job)) = self.passwords.take_job() {
            fx.push(Effect::Password { number, job });
        }
        for (number, job) in self.signed.take_jobs() {
            fx.push(Effect::Token { number, job });
        }
    }

    /// Adds a user or changes a password.
    pub fn set_password(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        origin: Origin,
        call: AuthCall,
        identity: Identity,
    ) {
        self.passwords.begin_change(cx, writes, origin, call, identity);
    }

    pub fn on_password(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        number: u64,
        outcome: PasswordOutcome,
    ) {
        self.passwords.on_done(cx, writes, &mut self.signed, number, outcome);
    }

    /// The proposal of a login key was applied or lost.
    pub fn release_logins(&mut self, cx: &mut Context) {
        self.passwords.release_logins(cx);
    }

    pub fn on_token(&mut self, cx: &mut Context, number: u64, outcome: TokenOutcome) {
        self.signed.on_done(cx, number, outcome);
    }

    /// An entry changed users or roles, or issued a token.
    #[cold]
    #[inline(never)]
    pub fn on_rules_changed(&mut self, cx: &mut Context, response: &Response) {
        // Followers must not go on serving by the old rules, so the commit notice is not held back.
        cx.raft.broadcast_commit();
        cx.step.run_again();
        let Response::Authenticated { name, token, .. } = response else {
            // The member's summary shows how each group is protected.
            return cx.step.refresh_gauges();
        };
        let user = cx.engine.auth().users().get(name).expect("the user was just given a token");
        let expires_us = cx.step.now_us() + cx.config.clients.auth_token_ttl_us;
        self.tokens.insert(token, (name, &user.password_hash), expires_us);
    }

    /// Ends the simple tokens that a change of the `rules` has made invalid.
    pub fn review_tokens(&mut self, rules: &Auth, lost: &LostAccess) {
        self.tokens.review(rules, lost);
    }

    /// Drops all simple tokens, because a snapshot may have skipped entries that invalidated some.
    pub fn forget_tokens(&mut self) {
        self.tokens.end_all();
    }

    /// Serves a read of users or roles, or begins a login. `None` means that the response comes later.
    pub fn read(&mut self, cx: &mut Context, origin: Origin, call: AuthCall) -> Option<Outcome> {
        let (revision, auth) = (cx.engine.revision(), cx.engine.auth());
        let names = |names: Vec<String>| AuthResponse::Names { revision, names };
        let response = match call {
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
                    let all_keys = (Vec::new(), vec![0]);
                    AuthResponse::Permissions {
                        revision,
                        permissions: vec![(all_keys, Access::ReadWrite)],
                    }
                }
                Some(permissions) => {
                    let permissions =
                        permissions.iter().map(|(range, access)| (range.clone(), *access));
                    AuthResponse::Permissions { revision, permissions: permissions.collect() }
                }
                None => return Some(Outcome::Refused(Reject::RoleNotFound)),
            },
            AuthCall::Authenticate { .. } | AuthCall::Login { .. } => {
                return self.log_in(cx, origin, call);
            }
            AuthCall::UserAdd { .. } | AuthCall::UserChangePassword { .. } => {
                unreachable!("{call:?} is not a read")
            }
        };
        Some(Outcome::Auth(response))
    }

    fn log_in(&mut self, cx: &mut Context, origin: Origin, call: AuthCall) -> Option<Outcome> {
        let (AuthCall::Authenticate { name, .. } | AuthCall::Login { name, .. }) = &call else {
            unreachable!("{call:?} is not a login")
        };
        let auth = cx.engine.auth();
        let user = auth.users().get(name).filter(|_| auth.is_enabled());
        let stored = user.map_or("", |user| &user.password_hash);
        let Some(hash) = self.inheritor.hash_to_compare(cx, name, stored) else {
            let held =
                self.hold(cx, Awaited::Inheritance, origin, Claim::Anonymous, Call::Auth(call));
            return matches!(held, Admission::Busy(_))
                .then_some(Outcome::Failed(Unavailable::Busy));
        };
        let (given, login_for) = match call {
            AuthCall::Authenticate { name, password } => ((name, password), LoginFor::Token),
            AuthCall::Login { name, password, proof } => {
                ((name, password), LoginFor::Connection(proof.map(|proof| *proof)))
            }
            _ => unreachable!("it is a login"),
        };
        self.passwords.begin_login(cx, origin, given, hash, login_for).err().map(Outcome::Refused)
    }
}

/// Whether the entry at `index`, which would issue an unknown token, may be applied here soon.
fn may_be_applied_soon(raft: &RaftNode, engine: &Engine, index: u64) -> bool {
    engine.applied_index() < index && index <= raft.commit().0 + TOKEN_ENTRIES_AHEAD_MAX
}
