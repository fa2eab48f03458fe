//! The logins of one connection to the shards of a keyspace. Each shard has its own users, and a
//! client's first login there costs the server about 100 ms, so a connection logs in to a shard when it first uses it.
//!
//! Invariants:
//! - At most one login per shard is under way.
//! - A refused login is tried again only for a call that began after the refusal.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::LoginProof;
use api::status::AUTH_NOT_ENABLED;
use api::wire::{Password, Request};

use crate::destination::Destination;
use crate::error::{Error, is_temporary};
use crate::options::Credentials;

/// The proofs of a client's last logins, by shard. With one, any member accepts the same password at once.
/// Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Proofs(Arc<Mutex<BTreeMap<u16, LoginProof>>>);

impl Proofs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, LoginProof>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of(&self, shard: u16) -> LoginProof {
        self.lock().get(&shard).copied().unwrap_or_default()
    }

    /// Keeps the proof that may follow the header in the body of a response.
    pub(crate) fn on_logged_in(&self, shard: u16, body: &[u8]) {
        self.lock().extend(body.last_chunk().map(|proof| (shard, LoginProof(*proof))));
    }
}

pub(crate) struct Logins {
    pub(crate) proofs: Proofs,
    credentials: Option<Credentials>,
    shards: BTreeMap<u16, Attempt>,
    /// The shard of each login that is under way, by request ID.
    requests: BTreeMap<u64, u16>,
}

/// Whether a request can be sent to a shard.
pub(crate) enum Login {
    Done,
    Pending,
    Refused(Error),
}

enum Attempt {
    Sent,
    Succeeded,
    /// The server was busy or had no leader.
    Postponed,
    /// `number` counts the client's refusals, including this one.
    Refused {
        error: Error,
        number: u64,
    },
}

impl Logins {
    pub(crate) fn new(destination: &Destination) -> Logins {
        let (proofs, credentials) =
            (destination.proofs.clone(), destination.options.credentials.clone());
        Logins { proofs, credentials, shards: BTreeMap::new(), requests: BTreeMap::new() }
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// Starts a login if the shard needs one; `send` queues it and returns its request ID.
    /// `refusals` is the number of the client's refusals when the call began.
    pub(crate) fn require(
        &mut self,
        shard: u16,
        refusals: u64,
        send: impl FnOnce(&Request<'_>, LoginProof) -> u64,
    ) -> Login {
        let Some(Credentials { name, password }) = &self.credentials else { return Login::Done };
        match self.shards.get(&shard) {
            Some(Attempt::Succeeded) => Login::Done,
            Some(Attempt::Sent | Attempt::Postponed) => Login::Pending,
            Some(Attempt::Refused { error, number }) if refusals < *number => {
                Login::Refused(error.clone())
            }
            Some(Attempt::Refused { .. }) | None => {
                let id = send(
                    &Request::Authenticate { name, password: Password(password) },
                    self.proofs.of(shard),
                );
                self.requests.insert(id, shard);
                self.shards.insert(shard, Attempt::Sent);
                Login::Pending
            }
        }
    }

    /// If the response with this ID is that of a login, returns its shard.
    pub(crate) fn take_shard_of(&mut self, request_id: u64) -> Option<u16> {
        self.requests.remove(&request_id)
    }

    /// Records the response to a login. A refusal gets the number `number`, and is returned.
    pub(crate) fn finish(
        &mut self,
        shard: u16,
        error: Option<(u32, String)>,
        number: u64,
    ) -> Option<Error> {
        let (attempt, refusal) = match error {
            None => (Attempt::Succeeded, None),
            Some((_, message)) if message == AUTH_NOT_ENABLED.message => (Attempt::Succeeded, None),
            Some((code, _)) if is_temporary(code) => (Attempt::Postponed, None),
            Some((_, message)) => {
                let error = Error::LoginRefused { message };
                (Attempt::Refused { error: error.clone(), number }, Some(error))
            }
        };
        self.shards.insert(shard, attempt);
        refusal
    }

    /// Lets postponed logins start again, and returns whether there were any.
    pub(crate) fn retry_postponed(&mut self) -> bool {
        let before = self.shards.len();
        self.shards.retain(|_, attempt| !matches!(attempt, Attempt::Postponed));
        self.shards.len() < before
    }
}
