//! Hashes and compares passwords. One bcrypt operation takes as long as thousands of puts, so it is
//! handed as a job to the driver (the server's I/O layer), which runs it on another thread.
//!
//! Invariants:
//! - A password is handed to the driver once, is kept no longer than its job runs, and is never
//!   printed.
//! - The number of jobs in progress is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{AuthChange, Charge, Command, Reject};
use engine::command;
use engine::page::map::PageMap;

use super::access::{Identity, is_current_password};
use super::isolation::hash_to_compare;
use super::signed::SignedTokens;
use crate::call::{AuthCall, AuthResponse, Login, Origin, Outcome, ProposalClass, Unavailable};
use crate::effect::PasswordJob;
use crate::input::PasswordOutcome;
use crate::memory::Pool;
use crate::replica::cancel::Canceled;
use crate::replica::context::Context;
use crate::replica::write::Writes;
use crate::replica::write::propose::encoded;

/// A hash that no password matches. An empty hash would mean a user without a password.
const UNMATCHABLE_HASH: &str = "!";
/// The memory of a job besides its user's name: two copies each of a password and of a hash.
const JOB_BYTES: usize = size_of::<(Waiting, PasswordJob)>() + 4 * 96;
/// Maximum number of pending logins, and of pending changes. Each takes up to 100 ms of CPU.
const PASSWORDS_MAX: usize = 64;
/// Maximum number of connections that share one comparison.
const CONNECTIONS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Passwords {
    next_number: u64,
    jobs: Vec<(u64, PasswordJob)>,
    waiting: BTreeMap<u64, (Waiting, Charge)>,
}

#[derive(Debug)]
struct Waiting {
    origin: Origin,
    name: String,
    purpose: Purpose,
}

/// What the password is for.
#[derive(Debug)]
enum Purpose {
    /// Hash it for a new user.
    Add(Identity),
    /// Hash it to replace a user's password.
    Change(Identity),
    /// It was to be hashed for one of these, but the client has left.
    Withdrawn(Identity),
    /// Compare it with this hash, then issue a token.
    Login { password_hash: String },
    /// Compare it with this hash, then authenticate every connection that sent the same password.
    Connections { password_hash: String, password: Secret, others: Vec<Origin> },
}

impl Purpose {
    /// The caller, unless this is a login.
    fn administrator(&self) -> Option<&Identity> {
        match self {
            Purpose::Add(identity) | Purpose::Change(identity) | Purpose::Withdrawn(identity) => {
                Some(identity)
            }
            Purpose::Login { .. } | Purpose::Connections { .. } => None,
        }
    }
}

/// A password that is being compared. It is never printed.
struct Secret(String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Given")
    }
}

/// What a login produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginFor {
    /// A token that every member accepts.
    Token,
    /// An authenticated connection.
    Connection,
}

impl Passwords {
    /// Whether jobs are waiting for the driver.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Takes the jobs for the driver, each with the number that identifies its result.
    pub fn take_jobs(&mut self) -> Vec<(u64, PasswordJob)> {
        std::mem::take(&mut self.jobs)
    }

    /// Keeps the changes of clients that have left from being proposed.
    pub fn withdraw(&mut self, gone: &Canceled) {
        for (waiting, _) in self.waiting.values_mut().filter(|(it, _)| gone.has(it.origin)) {
            if let Some(identity) = waiting.purpose.administrator() {
                waiting.purpose = Purpose::Withdrawn(identity.clone());
            }
        }
    }

    /// Queues a job, or refuses its call. Logins cannot take the places of changes.
    fn begin<M: PageMap>(&mut self, cx: &mut Context<M>, job: PasswordJob, waiting: Waiting) {
        let payer = waiting.purpose.administrator();
        let is_alike = |other: &Waiting| other.purpose.administrator().is_some() == payer.is_some();
        let alike = self.waiting.values().filter(|(other, _)| is_alike(other)).count();
        let fallback = match waiting.purpose {
            Purpose::Add(_) => None,
            Purpose::Change(_) => Some(Pool::Revocations),
            _ => Some(Pool::Logins),
        };
        let size_bytes = JOB_BYTES + waiting.name.capacity();
        let charge =
            cx.charge_call(payer.unwrap_or(&Identity::Anonymous), size_bytes, |_| fallback);
        let Some(charge) = charge.filter(|_| alike < PASSWORDS_MAX) else {
            return cx.fail(waiting.origin, Unavailable::TooManyRequests);
        };
        self.next_number += 1;
        self.jobs.push((self.next_number, job));
        self.waiting.insert(self.next_number, (waiting, charge));
    }

    /// Adds a connection to a running comparison of the same password, so that many clients of one
    /// user that reconnect together cost one hash.
    fn join(&mut self, origin: Origin, (name, hash): (&str, &str), password: &str) -> bool {
        for (waiting, charge) in self.waiting.values_mut().filter(|(it, _)| it.name == name) {
            if let Purpose::Connections { password_hash, password: given, others } =
                &mut waiting.purpose
                && *password_hash == hash
                && given.0 == password
                && others.len() < CONNECTIONS_MAX
                && charge.try_resize(charge.size_bytes() + size_of::<Origin>())
            {
                others.push(origin);
                return true;
            }
        }
        false
    }

    /// Hashes the password of a new user, or a user's new password.
    pub fn begin_change<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        writes: &mut Writes,
        origin: Origin,
        call: AuthCall,
        identity: Identity,
    ) {
        let (name, password, purpose) = match call {
            AuthCall::UserAdd { name, password: None } => {
                let change = AuthChange::UserAdd { name: &name, password_hash: "" };
                return propose(cx, writes, origin, change, &identity);
            }
            AuthCall::UserAdd { name, password: Some(password) } => {
                (name, password, Purpose::Add(identity))
            }
            // As in etcd, an empty password locks the user out until it gets another.
            AuthCall::UserChangePassword { name, password } if password.is_empty() => {
                let change =
                    AuthChange::UserChangePassword { name: &name, password_hash: UNMATCHABLE_HASH };
                return propose(cx, writes, origin, change, &identity);
            }
            AuthCall::UserChangePassword { name, password } => {
                (name, password, Purpose::Change(identity))
            }
            AuthCall::Status
            | AuthCall::UserList
            | AuthCall::UserGet { .. }
            | AuthCall::RoleList
            | AuthCall::RoleGet { .. }
            | AuthCall::Authenticate { .. }
            | AuthCall::Login { .. } => unreachable!("{call:?} is a read"),
        };
        self.begin(cx, PasswordJob::Hash { password }, Waiting { origin, name, purpose });
        cx.step.run_again();
    }

    /// Compares the password that a user gave with its hash.
    pub fn begin_login<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        origin: Origin,
        name: String,
        password: String,
        login_for: LoginFor,
    ) -> Result<(), Reject> {
        let auth = cx.engine.auth();
        if !auth.is_enabled() {
            return Err(Reject::AuthNotEnabled);
        }
        let user = auth.users().get(&name).ok_or(Reject::AuthFailed)?;
        if user.password_hash.is_empty() {
            return Err(Reject::NoPasswordUser);
        }
        let password_hash = user.password_hash.clone();
        let is_for_connection = login_for == LoginFor::Connection;
        if is_for_connection && self.join(origin, (&name, &password_hash), &password) {
            return Ok(());
        }
        let purpose = if is_for_connection {
            let (password, others) = (Secret(password.clone()), Vec::new());
            Purpose::Connections { password_hash: password_hash.clone(), password, others }
        } else {
            Purpose::Login { password_hash: password_hash.clone() }
        };
        let password_hash = hash_to_compare(&cx.config, &name, password_hash);
        self.begin(
            cx,
            PasswordJob::Compare { password, password_hash },
            Waiting { origin, name, purpose },
        );
        cx.step.run_again();
        Ok(())
    }

    /// Continues the call whose job has finished.
    pub fn on_done<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        writes: &mut Writes,
        signed: &mut SignedTokens,
        number: u64,
        outcome: PasswordOutcome,
    ) {
        let Waiting { origin, name, purpose } =
            self.waiting.remove(&number).expect("a job finishes once").0;
        let name = name.as_str();
        match (purpose, outcome) {
            (Purpose::Withdrawn(_), _) => cx.fail(origin, Unavailable::Canceled),
            (Purpose::Add(identity), PasswordOutcome::Hashed(hash)) => {
                propose(
                    cx,
                    writes,
                    origin,
                    AuthChange::UserAdd { name, password_hash: &hash },
                    &identity,
                );
            }
            (Purpose::Change(identity), PasswordOutcome::Hashed(hash)) => {
                let change = AuthChange::UserChangePassword { name, password_hash: &hash };
                propose(cx, writes, origin, change, &identity);
            }
            (Purpose::Connections { password_hash, others, .. }, outcome) => {
                let login = Arc::new(Login { name: name.into(), password_hash });
                for origin in std::iter::once(origin).chain(others) {
                    cx.respond(origin, login_outcome(cx, &login, &outcome));
                }
            }
            (Purpose::Login { password_hash }, PasswordOutcome::Match { .. })
                if cx.config.clients.has_signed_tokens =>
            {
                signed.begin_signature(cx, origin, name.to_string(), &password_hash);
            }
            (Purpose::Login { password_hash }, PasswordOutcome::Match { secret }) => {
                let nonce: String = secret.into_iter().map(letter).collect();
                let change =
                    AuthChange::Authenticate { name, password_hash: &password_hash, nonce: &nonce };
                propose(cx, writes, origin, change, &Identity::Member);
            }
            (_, PasswordOutcome::TooLong) => cx.fail(origin, Unavailable::PasswordTooLong),
            (_, PasswordOutcome::Mismatch) => {
                cx.respond(origin, Outcome::Refused(Reject::AuthFailed))
            }
            (purpose, outcome) => {
                unreachable!("the job for {purpose:?} cannot end with {outcome:?}")
            }
        }
    }
}

/// A connection is logged in if its password matched and has not been changed since.
fn login_outcome<M: PageMap>(
    cx: &Context<M>,
    login: &Arc<Login>,
    outcome: &PasswordOutcome,
) -> Outcome {
    match outcome {
        PasswordOutcome::Match { .. }
            if is_current_password(cx.rules(), &login.name, &login.password_hash) =>
        {
            Outcome::Auth(AuthResponse::LoggedIn {
                revision: cx.engine.revision(),
                login: Arc::clone(login),
            })
        }
        PasswordOutcome::TooLong => Outcome::Failed(Unavailable::PasswordTooLong),
        _ => Outcome::Refused(Reject::AuthFailed),
    }
}

fn propose<M: PageMap>(
    cx: &mut Context<M>,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    fn origin(connection: u64) -> Origin {
        Origin {
            core: CoreId(0),
            group: Default::default(),
            connection: ConnectionId(connection),
            stream: 1,
        }
    }

    #[test]
    fn connections_with_the_same_password_share_one_hash() {
        let mut passwords = Passwords::default();
        let (password_hash, password) = ("hash".to_owned(), "pw".to_owned());
        let (given, others) = (Secret(password), Vec::new());
        let purpose = Purpose::Connections { password_hash, password: given, others };
        let waiting = Waiting { origin: origin(0), name: "ann".to_owned(), purpose };
        passwords.waiting.insert(1, (waiting, Charge::default()));
        assert!(passwords.join(origin(1), ("ann", "hash"), "pw"));
        for (name, hash, password) in
            [("eve", "hash", "pw"), ("ann", "new", "pw"), ("ann", "hash", "guess")]
        {
            assert!(!passwords.join(origin(2), (name, hash), password));
        }
        let joined = (0..2 * CONNECTIONS_MAX as u64)
            .filter(|number| passwords.join(origin(*number), ("ann", "hash"), "pw"));
        assert_eq!(joined.count(), CONNECTIONS_MAX - 1);
        assert!(!passwords.has_jobs(), "joining starts no job");
        assert!(!format!("{passwords:?}").contains("pw"), "the password is never logged");
    }
}
