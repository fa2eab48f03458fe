//! Passwords: hashing and comparing them takes as long as thousands of puts, so the world does it, off the
//! core.
//!
//! Invariants: a password leaves here once, for the world, and is kept no longer than it takes to compare it;
//! what is not done yet is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{AuthChange, Reject};
use engine::page::map::PageMap;

use super::{Identity, Replica};
use crate::call::{AuthCall, AuthResponse, Login, Origin, Outcome, Unavailable};
use crate::effect::PasswordJob;
use crate::input::PasswordOutcome;

/// In the place of a hash: no password comes to it. Empty would be a user who has none.
const UNMATCHABLE_HASH: &str = "!";
/// Passwords on their way; more are refused. Each takes up to a tenth of a second of a core.
const PASSWORDS_MAX: usize = 64;
/// Connections that wait for the same one.
const CONNECTIONS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Passwords {
    next_number: u64,
    jobs: Vec<(u64, PasswordJob)>,
    waiting: BTreeMap<u64, Waiting>,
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
    /// To be the new user's.
    Add(Identity),
    /// To be the user's from now on.
    Change(Identity),
    /// To be compared with this hash, for a token.
    Login { password_hash: String },
    /// The same, for the connection it came on and others that gave it meanwhile.
    Connections { password_hash: String, password: Secret, others: Vec<Origin> },
}

/// A password that is being compared. It is never printed.
struct Secret(String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Given")
    }
}

/// What a user gives its password for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginFor {
    /// A token, to be shown to any member.
    Token,
    /// The connection it came on speaks for the user from then on.
    Connection,
}

impl Passwords {
    /// Whether something is to be done.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// What is to be done, with numbers for the answers.
    pub fn take_jobs(&mut self) -> Vec<(u64, PasswordJob)> {
        std::mem::take(&mut self.jobs)
    }

    fn has_capacity(&self) -> bool {
        self.waiting.len() < PASSWORDS_MAX
    }

    fn begin(&mut self, order: PasswordJob, waiting: Waiting) {
        assert!(self.has_capacity());
        self.next_number += 1;
        self.jobs.push((self.next_number, order));
        self.waiting.insert(self.next_number, waiting);
    }

    /// Lets a connection wait for a password that is being compared already: clients of one user that come
    /// back together cost one hash, not one each.
    fn join(&mut self, origin: Origin, (name, hash): (&str, &str), password: &str) -> bool {
        for waiting in self.waiting.values_mut().filter(|waiting| waiting.name == name) {
            if let Purpose::Connections { password_hash, password: given, others } =
                &mut waiting.purpose
                && *password_hash == hash
                && given.0 == password
                && others.len() < CONNECTIONS_MAX
            {
                others.push(origin);
                return true;
            }
        }
        false
    }
}

impl<M: PageMap> Replica<M> {
    /// A change of users that comes with a password.
    pub(crate) fn on_password_call(&mut self, origin: Origin, call: AuthCall, identity: Identity) {
        let (name, password, purpose) = match call {
            AuthCall::UserAdd { name, password: None } => {
                let change = AuthChange::UserAdd { name: &name, password_hash: "" };
                return self.propose_auth(origin, change, &identity);
            }
            AuthCall::UserAdd { name, password: Some(password) } => {
                (name, password, Purpose::Add(identity))
            }
            // As in etcd the user is locked out until it gets another one.
            AuthCall::UserChangePassword { name, password } if password.is_empty() => {
                let password_hash = UNMATCHABLE_HASH;
                let change = AuthChange::UserChangePassword { name: &name, password_hash };
                return self.propose_auth(origin, change, &identity);
            }
            AuthCall::UserChangePassword { name, password } => {
                (name, password, Purpose::Change(identity))
            }
            other => unreachable!("{other:?} brings no password to keep"),
        };
        if !self.gate.passwords.has_capacity() {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        let waiting = Waiting { origin, name, purpose };
        self.gate.passwords.begin(PasswordJob::Hash { password }, waiting);
        self.needs_step = true;
    }

    /// A user gives its password.
    pub(crate) fn begin_login(
        &mut self,
        origin: Origin,
        name: String,
        password: String,
        what_for: LoginFor,
    ) -> Result<(), Reject> {
        let auth = self.engine.auth();
        if !auth.is_enabled() {
            return Err(Reject::AuthNotEnabled);
        }
        let user = auth.users().get(&name).ok_or(Reject::AuthFailed)?;
        if user.password_hash.is_empty() {
            return Err(Reject::NoPasswordUser);
        }
        let password_hash = user.password_hash.clone();
        let is_for_connection = what_for == LoginFor::Connection;
        if is_for_connection && self.gate.passwords.join(origin, (&name, &password_hash), &password)
        {
            return Ok(());
        }
        if !self.gate.passwords.has_capacity() {
            self.fail(origin, Unavailable::TooManyRequests);
            return Ok(());
        }
        let purpose = if is_for_connection {
            let (given, others) = (Secret(password.clone()), Vec::new());
            Purpose::Connections { password_hash: password_hash.clone(), password: given, others }
        } else {
            Purpose::Login { password_hash: password_hash.clone() }
        };
        let order = PasswordJob::Compare { password, password_hash };
        self.gate.passwords.begin(order, Waiting { origin, name, purpose });
        self.needs_step = true;
        Ok(())
    }

    /// The world is done with a password.
    pub fn on_password(&mut self, number: u64, outcome: PasswordOutcome) {
        let waiting = self.gate.passwords.waiting.remove(&number);
        let Waiting { origin, name, purpose } = waiting.expect("each order is answered once");
        let name = name.as_str();
        match (purpose, outcome) {
            (Purpose::Add(identity), PasswordOutcome::Hashed(hash)) => {
                let change = AuthChange::UserAdd { name, password_hash: &hash };
                self.propose_auth(origin, change, &identity);
            }
            (Purpose::Change(identity), PasswordOutcome::Hashed(hash)) => {
                let change = AuthChange::UserChangePassword { name, password_hash: &hash };
                self.propose_auth(origin, change, &identity);
            }
            (Purpose::Connections { password_hash, others, .. }, outcome) => {
                let login = Arc::new(Login { name: name.into(), password_hash });
                for origin in std::iter::once(origin).chain(others) {
                    self.let_in(origin, &login, &outcome);
                }
            }
            (Purpose::Login { password_hash }, PasswordOutcome::Match { .. })
                if self.config.clients.has_signed_tokens =>
            {
                self.begin_signature(origin, name.to_string(), &password_hash);
            }
            (Purpose::Login { password_hash }, PasswordOutcome::Match { secret }) => {
                let nonce: String = secret.into_iter().map(letter).collect();
                let (password_hash, nonce) = (password_hash.as_str(), nonce.as_str());
                let change = AuthChange::Authenticate { name, password_hash, nonce };
                self.propose_auth(origin, change, &Identity::Member);
            }
            (_, PasswordOutcome::TooLong) => self.fail(origin, Unavailable::PasswordTooLong),
            (_, PasswordOutcome::Mismatch) => {
                self.answer(origin, Outcome::Refused(Reject::AuthFailed));
            }
            (purpose, outcome) => unreachable!("{purpose:?} came to {outcome:?}"),
        }
    }

    /// Whoever gave the right password speaks for the user, unless it has another one by now.
    fn let_in(&mut self, origin: Origin, login: &Arc<Login>, outcome: &PasswordOutcome) {
        let is_right = matches!(outcome, PasswordOutcome::Match { .. })
            && self.is_password_of(&login.name, &login.password_hash);
        let outcome = match (is_right, outcome) {
            (true, _) => {
                let (revision, login) = (self.engine.revision(), Arc::clone(login));
                Outcome::Auth(AuthResponse::LoggedIn { revision, login })
            }
            (false, PasswordOutcome::TooLong) => Outcome::Failed(Unavailable::PasswordTooLong),
            (false, _) => Outcome::Refused(Reject::AuthFailed),
        };
        self.answer(origin, outcome);
    }
}

/// One of the 52 letters.
fn letter(random: u8) -> char {
    let number = random % 52;
    char::from(if number < 26 { b'a' + number } else { b'A' + number - 26 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    fn origin(connection: u64) -> Origin {
        Origin { core: CoreId(0), connection: ConnectionId(connection), stream: 1 }
    }

    #[test]
    fn connections_that_give_one_password_cost_one_hash() {
        let mut passwords = Passwords::default();
        let (password_hash, password) = ("hash".to_owned(), "pw".to_owned());
        let order = PasswordJob::Compare {
            password: password.clone(),
            password_hash: password_hash.clone(),
        };
        let (given, others) = (Secret(password), Vec::new());
        let purpose = Purpose::Connections { password_hash, password: given, others };
        passwords.begin(order, Waiting { origin: origin(0), name: "ann".to_owned(), purpose });
        assert!(passwords.join(origin(1), ("ann", "hash"), "pw"));
        for (name, hash, password) in
            [("eve", "hash", "pw"), ("ann", "new", "pw"), ("ann", "hash", "guess")]
        {
            assert!(!passwords.join(origin(2), (name, hash), password));
        }
        let joined = (0..2 * CONNECTIONS_MAX as u64)
            .filter(|number| passwords.join(origin(*number), ("ann", "hash"), "pw"));
        assert_eq!(joined.count(), CONNECTIONS_MAX - 1);
        assert_eq!(passwords.take_jobs().len(), 1);
        assert!(!format!("{passwords:?}").contains("pw"), "nobody reads it in a log");
    }
}
