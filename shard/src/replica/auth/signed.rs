//! Issues and verifies signed auth tokens (JWT). The cryptography runs as jobs on another thread,
//! and the results are cached here.
//!
//! A signed token holds its user's name, so unlike etcd's simple tokens it is not replicated
//! through the Raft log. It also holds the auth revision at which it was issued, that is, the
//! version of the users and roles.
//!
//! Invariants:
//! - A token is accepted only after its signature is verified, and only until it expires.
//! - All keyspaces share the member's keys, but not their users. A *hosted* group (one of a keyspace
//!   that was created at run time) therefore names itself in its tokens, and accepts no others. No
//!   other group accepts such a token. Every group also names itself as the issuer, and refuses the
//!   tokens that another has issued.
//! - The size of the cache and the number of jobs in progress are bounded.
//!
//! Source: RFC 7519.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::HostedId;
use api::{Charge, MemoryBudget, Reject, Response, allocated_bytes, tree_entry_bytes};

use super::isolation::issuer;
use super::token_table::TokenTable;
use crate::call::{Origin, Outcome, Unavailable};
use crate::effect::TokenJob;
use crate::input::TokenOutcome;
use crate::memory::Pool;
use crate::replica::access::is_current_password;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;

/// Maximum number of cached invalid tokens. It is low because any client can make them up.
const INVALID_TOKENS_MAX: usize = 1_024;
/// A longer token is invalid. The largest signature, of 16,384 bits, takes 2,731 characters.
const TOKEN_SIZE_BYTES_MAX: usize = 4 << 10;
/// The memory of a job besides its texts.
const JOB_BYTES: usize = tree_entry_bytes::<(u64, (Waiting, Charge))>() + size_of::<TokenJob>();
/// How long an invalid token is refused without being verified again.
const INVALID_US: u64 = 1_000_000;
const ENTRY_BYTES: usize = tree_entry_bytes::<(Box<[u8]>, State)>();

#[derive(Debug, Default)]
pub(crate) struct SignedTokens {
    /// With the user and the auth revision. An evicted token is verified again when it is used.
    valid: TokenTable<(Arc<str>, u64)>,
    /// All other tokens.
    by_text: BTreeMap<Box<[u8]>, State>,
    invalid_count: usize,
    /// When the oldest invalid token expires.
    invalid_until_us: Option<u64>,
    /// For the tokens that are not known to be valid.
    unchecked_memory: MemoryBudget,
    next_number: u64,
    jobs: Vec<(u64, TokenJob)>,
    waiting: BTreeMap<u64, (Waiting, Charge)>,
}

#[derive(Debug)]
enum State {
    Verifying,
    Invalid { until_us: u64, _charge: Charge },
}

enum Waiting {
    /// A login that waits for its token to be signed.
    Signature {
        origin: Origin,
        name: String,
        revision: i64,
    },
    Verification(Box<[u8]>),
}

impl std::fmt::Debug for Waiting {
    /// Omits the token, which is a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Waiting::Signature { .. } => "Signature",
            Waiting::Verification(_) => "Reading",
        })
    }
}

/// The result of looking up a signed token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Signed {
    /// The token is valid for this user, and was issued at this auth revision.
    User(Arc<str>, u64),
    /// The token is being verified.
    Verifying,
    Invalid,
    /// No memory is left to verify it.
    Busy,
}

impl SignedTokens {
    pub fn new(memory: MemoryBudget, unchecked_memory: MemoryBudget) -> SignedTokens {
        SignedTokens { valid: TokenTable::new(memory), unchecked_memory, ..SignedTokens::default() }
    }

    /// The user of a token that has been verified, for a log line.
    pub fn user_of(&self, token: &[u8]) -> Option<&str> {
        self.valid.get(token).map(|token| &*token.holder.0)
    }

    /// Looks up a token, and starts its verification if it is not cached.
    pub fn find(&mut self, token: &[u8], now_us: u64) -> Signed {
        if TOKEN_SIZE_BYTES_MAX < token.len() {
            return Signed::Invalid;
        }
        if let Some(token) = self.valid.get(token) {
            let ((user, revision), is_live) = (&token.holder, now_us < token.expires_us);
            return if is_live {
                Signed::User(Arc::clone(user), *revision)
            } else {
                Signed::Invalid
            };
        }
        match self.by_text.get(token) {
            Some(State::Verifying) => return Signed::Verifying,
            Some(State::Invalid { until_us, .. }) if now_us < *until_us => return Signed::Invalid,
            Some(State::Invalid { .. }) | None => {}
        }
        // The cache, the job and the waiter each have a copy.
        let size_bytes = ENTRY_BYTES + JOB_BYTES + 3 * token.len();
        self.evict_invalid(size_bytes);
        let Some(charge) = self.unchecked_memory.try_charge(size_bytes) else {
            return Signed::Busy;
        };
        if let Some(State::Invalid { .. }) = self.by_text.insert(token.into(), State::Verifying) {
            self.invalid_count -= 1;
        }
        self.begin(
            TokenJob::Verify { token: token.into() },
            Waiting::Verification(token.into()),
            charge,
        );
        Signed::Verifying
    }

    fn evict_invalid(&mut self, size_bytes: usize) {
        let is_short = 0 < self.invalid_count && !self.unchecked_memory.fits(size_bytes);
        if INVALID_TOKENS_MAX <= self.invalid_count || is_short {
            self.forget_invalid();
        }
    }

    /// Frees some of the tokens that have expired, and the invalid ones once they would be verified
    /// again anyway.
    pub fn sweep(&mut self, now_us: u64) {
        self.valid.sweep(now_us, |_| false);
        if self.invalid_until_us.is_some_and(|until_us| until_us <= now_us) {
            self.forget_invalid();
        }
    }

    fn forget_invalid(&mut self) {
        (self.invalid_count, self.invalid_until_us) = (0, None);
        self.by_text.retain(|_, state| matches!(state, State::Verifying));
    }

    /// Whether a token is still being verified.
    pub fn is_verifying(&self, token: &[u8]) -> bool {
        matches!(self.by_text.get(token), Some(State::Verifying))
    }

    /// Whether jobs are waiting for the driver.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Takes the jobs for the driver, each with the number that identifies its result.
    pub fn take_jobs(&mut self) -> Vec<(u64, TokenJob)> {
        std::mem::take(&mut self.jobs)
    }

    fn begin(&mut self, job: TokenJob, waiting: Waiting, charge: Charge) {
        self.next_number += 1;
        self.jobs.push((self.next_number, job));
        self.waiting.insert(self.next_number, (waiting, charge));
    }

    /// `own` is this group's ID if it is hosted.
    fn on_verified(
        &mut self,
        token: Box<[u8]>,
        outcome: TokenOutcome,
        own: Option<HostedId>,
        now_us: u64,
    ) {
        let before = self.by_text.remove(&token);
        assert!(matches!(before, Some(State::Verifying)), "a token has one verification at a time");
        match outcome {
            TokenOutcome::Valid { user, revision, group, valid_for_us, .. } if group == own => {
                let holder = ((user.as_str().into(), revision), allocated_bytes(user.len()));
                self.valid.insert(token, holder, now_us.saturating_add(valid_for_us));
            }
            TokenOutcome::Valid { .. } | TokenOutcome::Invalid => {
                let until_us = now_us + INVALID_US;
                self.invalid_count += 1;
                self.invalid_until_us.get_or_insert(until_us);
                let charge = self.unchecked_memory.charge(ENTRY_BYTES + token.len());
                self.by_text.insert(token, State::Invalid { until_us, _charge: charge });
            }
            other => unreachable!("a token verification ended with {other:?}"),
        }
    }

    /// Issues a token to a user whose password matched `password_hash`.
    pub fn begin_signature(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        name: String,
        password_hash: &str,
    ) {
        if !is_current_password(cx.rules(), &name, password_hash) {
            return cx.respond(origin, Outcome::Refused(Reject::AuthFailed));
        }
        let charge = cx
            .charge_call(&Identity::Anonymous, JOB_BYTES + 2 * name.len(), |_| Some(Pool::Logins));
        let Some(charge) = charge else {
            return cx.fail(origin, Unavailable::Busy);
        };
        let group = HostedId::from_group(cx.config.group);
        let job = TokenJob::Sign {
            user: name.clone(),
            revision: cx.rules().revision(),
            group,
            issuer: issuer(&cx.config, &cx.engine),
        };
        self.begin(
            job,
            Waiting::Signature { origin, name, revision: cx.engine.revision() },
            charge,
        );
        cx.step.run_again();
    }

    /// Takes the result of a job.
    pub fn on_done(&mut self, cx: &mut Context, number: u64, outcome: TokenOutcome) {
        match (self.waiting.remove(&number).expect("a job finishes once").0, outcome) {
            (Waiting::Signature { origin, name, revision }, TokenOutcome::Signed(token)) => {
                cx.respond(
                    origin,
                    Outcome::Applied(Response::Authenticated { revision, name, token }),
                );
            }
            (Waiting::Signature { origin, .. }, TokenOutcome::NoSigningKey) => {
                cx.fail(origin, Unavailable::TokensReadOnly);
            }
            (Waiting::Verification(token), TokenOutcome::Valid { issuer: Some(named), .. })
                if named != issuer(&cx.config, &cx.engine) =>
            {
                self.on_verified(token, TokenOutcome::Invalid, None, cx.step.now_us());
            }
            (Waiting::Verification(token), outcome) => {
                self.on_verified(
                    token,
                    outcome,
                    HostedId::from_group(cx.config.group),
                    cx.step.now_us(),
                );
            }
            (waiting, outcome) => {
                unreachable!("the job for {waiting:?} cannot end with {outcome:?}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::token_table::TOKENS_MAX;
    use super::*;

    fn ann_in(group: Option<HostedId>) -> TokenOutcome {
        TokenOutcome::Valid {
            user: "ann".to_string(),
            revision: 7,
            group,
            issuer: None,
            valid_for_us: 50,
        }
    }

    #[test]
    fn a_token_is_valid_only_in_the_group_that_it_names() {
        // The last is a keyspace that was dropped and created again in the same slot.
        let groups = [None, Some(HostedId::new(9, 1)), Some(HostedId::new(12, 1))];
        for (named, own) in groups.into_iter().flat_map(|named| groups.map(|own| (named, own))) {
            let mut tokens = SignedTokens::default();
            tokens.find(b"a.b.c", 0);
            tokens.on_verified(b"a.b.c"[..].into(), ann_in(named), own, 0);
            assert_eq!(tokens.find(b"a.b.c", 0) != Signed::Invalid, named == own);
        }
    }

    #[test]
    fn a_token_is_verified_once_and_valid_until_it_expires() {
        let mut tokens = SignedTokens::default();
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::Verifying);
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::Verifying);
        assert_eq!(tokens.take_jobs().len(), 1);
        tokens.on_verified(b"a.b.c"[..].into(), ann_in(None), None, 100);
        assert_eq!(tokens.find(b"a.b.c", 149), Signed::User(Arc::from("ann"), 7));
        assert_eq!(tokens.find(b"a.b.c", 150), Signed::Invalid);
        assert_eq!(tokens.take_jobs(), []);
    }

    #[test]
    fn an_invalid_token_is_verified_again_later() {
        let mut tokens = SignedTokens::default();
        assert_eq!(tokens.find(b"x", 0), Signed::Verifying);
        assert!(tokens.is_verifying(b"x"));
        tokens.on_verified(b"x"[..].into(), TokenOutcome::Invalid, None, 0);
        assert_eq!(tokens.find(b"x", INVALID_US - 1), Signed::Invalid);
        assert_eq!(tokens.find(b"x", INVALID_US), Signed::Verifying);
    }

    #[test]
    fn pending_verifications_are_bounded() {
        let unchecked_memory = MemoryBudget::new(1 << 20, 0);
        let mut tokens = SignedTokens { unchecked_memory, ..SignedTokens::default() };
        let is_busy = |number: &usize| tokens.find(&number.to_le_bytes(), 0) == Signed::Busy;
        assert!((0..10_000).find(is_busy).is_some_and(|first| 1_000 < first));
    }

    #[test]
    fn invalid_tokens_do_not_evict_valid_ones() {
        let mut tokens = SignedTokens::default();
        tokens.find(b"a.b.c", 0);
        tokens.on_verified(b"a.b.c"[..].into(), ann_in(None), None, 0);
        for number in 0..2 * TOKENS_MAX {
            let token = number.to_le_bytes();
            tokens.find(&token, 0);
            tokens.on_verified(token[..].into(), TokenOutcome::Invalid, None, 0);
            tokens.waiting.clear();
            assert!(tokens.by_text.len() <= INVALID_TOKENS_MAX + 1);
        }
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::User(Arc::from("ann"), 7));
        assert_eq!(tokens.find(&[b'x'; TOKEN_SIZE_BYTES_MAX + 1], 0), Signed::Invalid);
    }
}
