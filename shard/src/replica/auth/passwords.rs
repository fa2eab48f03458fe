//! Serves logins and changes of passwords. Their bcrypt jobs wait in `hash_queue.rs`, and the driver runs
//! them on another thread.
//!
//! Invariant: a call waits for its job until its client leaves. Only its memory can make it be refused.

use std::sync::Arc;

use api::{AuthChange, Charge, Command, LoginKey, LoginProof, Reject, tree_entry_bytes};
use engine::command;

use super::hash_queue::{Attempt, HashQueue, Job};
use super::proofs;
use super::signed::SignedTokens;
use crate::call::{AuthCall, AuthResponse, Login, Origin, Outcome, ProposalClass, Unavailable};
use crate::effect::PasswordJob;
use crate::input::PasswordOutcome;
use crate::memory::Pool;
use crate::replica::access::is_current_password;
use crate::replica::state::cancel::Canceled;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::write::Writes;
use crate::replica::write::pending;
use crate::replica::write::propose::encoded;

/// A hash that no password matches. An empty hash would mean a user without a password.
const UNMATCHABLE_HASH: &str = "!";
/// The memory of a job besides its texts.
const JOB_BYTES: usize = tree_entry_bytes::<Job<Waiter>>() + size_of::<Attempt>() + 4 * 64;
const WAITER_BYTES: usize = 4 * size_of::<Waiter>();

#[derive(Default)]
pub(crate) struct Passwords {
    queue: HashQueue<Waiter>,
    /// The logins whose password has matched, while the group's first login key is proposed.
    keyless: Vec<(Origin, Arc<Attempt>, Charge)>,
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Passwords").field("queue", &self.queue).finish_non_exhaustive()
    }
}

struct Waiter {
    origin: Origin,
    purpose: Purpose,
    charge: Charge,
}

/// What the password is for.
enum Purpose {
    /// Hash it for the new user of this name.
    Add(String, Identity),
    /// Hash it to replace that user's password.
    Change(String, Identity),
    Login(LoginFor),
}

/// What a login produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginFor {
    /// A token that every member accepts.
    Token,
    /// An authenticated connection. A client that sends a proof, even an invalid one, gets a valid one.
    Connection(Option<LoginProof>),
}

impl Passwords {
    /// Whether a job is ready for the driver.
    pub fn has_jobs(&self) -> bool {
        self.queue.has_next()
    }

    /// Takes a job for the driver, with the number that identifies its result.
    pub fn take_job(&mut self) -> Option<(u64, PasswordJob)> {
        self.queue.begin_next()
    }

    /// Ends the calls of clients that have left.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        for waiter in self.queue.withdraw(|waiter| gone.has(waiter.origin)) {
            cx.fail(waiter.origin, Unavailable::Canceled);
        }
    }

    /// Hashes the password of a new user, or a user's new password.
    pub fn begin_change(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        origin: Origin,
        call: AuthCall,
        identity: Identity,
    ) {
        let (password, purpose, fallback) = match call {
            AuthCall::UserAdd { name, password: None } => {
                let change = AuthChange::UserAdd { name: &name, password_hash: "" };
                return propose(cx, writes, origin, change, &identity);
            }
            AuthCall::UserAdd { name, password: Some(password) } => {
                (password, Purpose::Add(name, identity.clone()), None)
            }
            // As in etcd, an empty password locks the user out until it gets another.
            AuthCall::UserChangePassword { name, password } if password.is_empty() => {
                let change =
                    AuthChange::UserChangePassword { name: &name, password_hash: UNMATCHABLE_HASH };
                return propose(cx, writes, origin, change, &identity);
            }
            AuthCall::UserChangePassword { name, password } => {
                (password, Purpose::Change(name, identity.clone()), Some(Pool::Revocations))
            }
            AuthCall::Status
            | AuthCall::UserList
            | AuthCall::UserGet { .. }
            | AuthCall::RoleList
            | AuthCall::RoleGet { .. }
            | AuthCall::Authenticate { .. }
            | AuthCall::Login { .. } => unreachable!("{call:?} is a read"),
        };
        let (Purpose::Add(name, _) | Purpose::Change(name, _)) = &purpose else {
            unreachable!("it is a change")
        };
        let size_bytes = JOB_BYTES + WAITER_BYTES + name.capacity() + password.capacity();
        let Some(charge) = cx.charge_call(&identity, size_bytes, |_| fallback) else {
            return cx.fail(origin, Unavailable::TooManyRequests);
        };
        self.queue.push(
            origin,
            None,
            PasswordJob::Hash { password },
            Waiter { origin, purpose, charge },
        );
        cx.step.run_again();
    }

    /// Compares the password that a user gave with `compared_hash`.
    pub fn begin_login(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        (name, password): (String, String),
        compared_hash: String,
        login_for: LoginFor,
    ) -> Result<(), Reject> {
        let auth = cx.engine.auth();
        if !auth.is_enabled() {
            return Err(Reject::AuthNotEnabled);
        }
        let user = auth.users().get(&name).ok_or(Reject::AuthFailed)?;
        if compared_hash.is_empty() {
            return Err(Reject::NoPasswordUser);
        }
        let attempt =
            Attempt { name, password_hash: user.password_hash.clone(), compared_hash, password };
        if let (LoginFor::Connection(Some(proof)), Some(key)) = (&login_for, cx.engine.login_key())
            && proofs::holds(key, &attempt, proof)
        {
            cx.respond(origin, login_outcome(cx, &attempt, true));
            return Ok(());
        }
        // Each waiter pays for the job, because the others may leave. The driver gets a copy of the texts.
        let texts =
            [&attempt.name, &attempt.password_hash, &attempt.compared_hash, &attempt.password];
        let size_bytes =
            JOB_BYTES + WAITER_BYTES + 2 * texts.map(String::capacity).iter().sum::<usize>();
        let Some(charge) = cx.charge_call(&Identity::Anonymous, size_bytes, |_| Some(Pool::Logins))
        else {
            cx.fail(origin, Unavailable::Busy);
            return Ok(());
        };
        let waiter = Waiter { origin, purpose: Purpose::Login(login_for), charge };
        if let Some(waiters) = self.queue.waiters_of(&attempt) {
            waiters.push(waiter);
            return Ok(());
        }
        let password_hash = attempt.compared_hash.clone();
        let job = PasswordJob::Compare { password: attempt.password.clone(), password_hash };
        self.queue.push(origin, Some(attempt), job, waiter);
        cx.step.run_again();
        Ok(())
    }

    /// Continues the calls whose job has finished.
    pub fn on_done(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        signed: &mut SignedTokens,
        number: u64,
        outcome: PasswordOutcome,
    ) {
        let Job { attempt, waiters, .. } = self.queue.remove(number);
        for Waiter { origin, purpose, charge } in waiters {
            match (purpose, &outcome, &attempt) {
                (_, PasswordOutcome::TooLong, _) => cx.fail(origin, Unavailable::PasswordTooLong),
                (_, PasswordOutcome::NoRandomness, _) => cx.fail(origin, Unavailable::NoRandomness),
                (_, PasswordOutcome::Mismatch, _) => {
                    cx.respond(origin, Outcome::Refused(Reject::AuthFailed))
                }
                (Purpose::Add(name, identity), PasswordOutcome::Hashed(password_hash), _) => {
                    let change = AuthChange::UserAdd { name: &name, password_hash };
                    propose(cx, writes, origin, change, &identity);
                }
                (Purpose::Change(name, identity), PasswordOutcome::Hashed(password_hash), _) => {
                    let change = AuthChange::UserChangePassword { name: &name, password_hash };
                    propose(cx, writes, origin, change, &identity);
                }
                (
                    Purpose::Login(LoginFor::Connection(proof)),
                    PasswordOutcome::Match { login_key, .. },
                    Some(attempt),
                ) => {
                    if proof.is_none() || cx.engine.login_key().is_some() {
                        cx.respond(origin, login_outcome(cx, attempt, proof.is_some()));
                        continue;
                    }
                    self.keyless.push((origin, Arc::clone(attempt), charge));
                    let command = Command::LoginKey(LoginKey(*login_key));
                    if self.keyless.len() == 1
                        && !writes.proposals.propose_own(cx, &command, pending::Waiter::LoginKey)
                    {
                        self.release_logins(cx);
                    }
                }
                (
                    Purpose::Login(LoginFor::Token),
                    PasswordOutcome::Match { secret, .. },
                    Some(login),
                ) => {
                    let (name, password_hash) = (&*login.name, &login.password_hash);
                    if cx.config.clients.has_signed_tokens {
                        signed.begin_signature(cx, origin, name.to_owned(), password_hash);
                        continue;
                    }
                    // The tokens of one job differ in the index of their entries. Their holders all know the password.
                    let nonce: String = secret.map(letter).iter().collect();
                    let change = AuthChange::Authenticate { name, password_hash, nonce: &nonce };
                    propose(cx, writes, origin, change, &Identity::Member);
                }
                _ => unreachable!("the outcome is that of another kind of job"),
            }
        }
    }

    /// Responds to the logins that have waited for a login key, with or without one.
    pub fn release_logins(&mut self, cx: &mut Context) {
        for (origin, attempt, _) in std::mem::take(&mut self.keyless) {
            cx.respond(origin, login_outcome(cx, &attempt, true));
        }
    }
}

/// A connection whose password matched is logged in, unless that has been changed since.
fn login_outcome(cx: &Context, attempt: &Attempt, wants_proof: bool) -> Outcome {
    let Attempt { name, password_hash, .. } = attempt;
    if !is_current_password(cx.rules(), name, password_hash) {
        return Outcome::Refused(Reject::AuthFailed);
    }
    let key = cx.engine.login_key().filter(|_| wants_proof);
    Outcome::Auth(AuthResponse::LoggedIn {
        revision: cx.engine.revision(),
        login: Arc::new(Login { name: name[..].into(), password_hash: password_hash.clone() }),
        proof: key.map(|key| Box::new(proofs::make(key, attempt))),
    })
}

fn propose(
    cx: &mut Context,
    writes: &mut Writes,
    origin: Origin,
    change: AuthChange<'_>,
    identity: &Identity,
) {
    let command = encoded(&Command::Auth(change));
    if command::decode(&command).is_err() {
        // It is too large for the tree. In the log, it would stop every member.
        return cx.respond(origin, Outcome::Refused(Reject::InvalidAuthManagement));
    }
    writes.submit(cx, origin, command, ProposalClass::Other, identity);
}

/// Maps a random byte to one of the 52 ASCII letters.
fn letter(random: u8) -> char {
    let number = random % 52;
    char::from(if number < 26 { b'a' + number } else { b'A' + number - 26 })
}
