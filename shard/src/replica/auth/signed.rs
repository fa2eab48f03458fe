//! Tokens that are signed (JWT): each says by itself who its bearer is, so no member tells another of it. The
//! world signs and reads them; what it read is remembered.
//!
//! Invariants: nobody is believed whose token was not read; a token speaks for its user as of the revision
//! of the rules that it was made at, until its time is over; what is remembered and what is under way are
//! bounded.
//! Source: RFC 7519; fact sheet of etcd's command line, section 1 (--auth-token).

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Reject, Response};
use engine::page::map::PageMap;

use super::Replica;
use crate::call::{Origin, Outcome, Unavailable};
use crate::effect::TokenOrder;
use crate::input::TokenOutcome;

/// Tokens remembered that were signed here; beyond them all are read anew.
const TOKENS_MAX: usize = 64 << 10;
/// Wrong ones remembered: anybody can make them up.
const WRONG_TOKENS_MAX: usize = 1_024;
/// A longer one is wrong. The largest signature, of 16,384 bits, takes 2,731 letters.
const TOKEN_SIZE_BYTES_MAX: usize = 4 << 10;
/// Tokens being read or signed at a time; more callers are refused.
const ORDERS_MAX: usize = 1_024;
/// A wrong token is not looked at again for this long.
const WRONG_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct SignedTokens {
    by_text: BTreeMap<Box<[u8]>, State>,
    wrong_count: usize,
    next_number: u64,
    orders: Vec<(u64, TokenOrder)>,
    waiting: BTreeMap<u64, Waiting>,
}

#[derive(Debug)]
enum State {
    UnderWay,
    Names { user: Arc<str>, revision: u64, expires_us: u64 },
    Wrong { until_us: u64 },
}

enum Waiting {
    /// Who logs in.
    Signature {
        origin: Origin,
        name: String,
        revision: i64,
    },
    Reading(Box<[u8]>),
}

impl std::fmt::Debug for Waiting {
    /// Without the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Waiting::Signature { .. } => "Signature",
            Waiting::Reading(_) => "Reading",
        })
    }
}

/// What is known of a signed token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Signed {
    /// It speaks for this user, who knew the rules of this revision.
    User(Arc<str>, u64),
    /// Nothing before it was read.
    UnderWay,
    Wrong,
    /// Too many are being read.
    Busy,
}

impl SignedTokens {
    /// Whom a token speaks for; it is read if that is not known.
    pub fn find(&mut self, token: &[u8], now_us: u64) -> Signed {
        if TOKEN_SIZE_BYTES_MAX < token.len() {
            return Signed::Wrong;
        }
        match self.by_text.get(token) {
            Some(State::UnderWay) => return Signed::UnderWay,
            Some(State::Names { user, revision, expires_us }) if now_us < *expires_us => {
                return Signed::User(Arc::clone(user), *revision);
            }
            Some(State::Names { .. }) => return Signed::Wrong,
            Some(State::Wrong { until_us }) if now_us < *until_us => return Signed::Wrong,
            Some(State::Wrong { .. }) | None => {}
        }
        if ORDERS_MAX <= self.waiting.len() {
            return Signed::Busy;
        }
        self.make_room(now_us);
        if let Some(State::Wrong { .. }) = self.by_text.insert(token.into(), State::UnderWay) {
            self.wrong_count -= 1;
        }
        self.begin(TokenOrder::Read { token: token.into() }, Waiting::Reading(token.into()));
        Signed::UnderWay
    }

    /// Wrong tokens go first, then those whose time is over, and good ones only if that was not enough.
    fn make_room(&mut self, now_us: u64) {
        if WRONG_TOKENS_MAX <= self.wrong_count {
            self.by_text.retain(|_, state| !matches!(state, State::Wrong { .. }));
            self.wrong_count = 0;
        }
        if TOKENS_MAX <= self.by_text.len() {
            let is_over = |state: &State| match state {
                State::Names { expires_us, .. } => *expires_us <= now_us,
                State::UnderWay | State::Wrong { .. } => false,
            };
            self.by_text.retain(|_, state| !is_over(state));
        }
        if TOKENS_MAX <= self.by_text.len() {
            self.by_text.retain(|_, state| !matches!(state, State::Names { .. }));
        }
    }

    /// Whether a token is still being read.
    pub fn is_under_way(&self, token: &[u8]) -> bool {
        matches!(self.by_text.get(token), Some(State::UnderWay))
    }

    /// Whether something is to be done.
    pub fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }

    /// What is to be done, with numbers for the answers.
    pub fn take_orders(&mut self) -> Vec<(u64, TokenOrder)> {
        std::mem::take(&mut self.orders)
    }

    fn begin(&mut self, order: TokenOrder, waiting: Waiting) {
        self.next_number += 1;
        self.orders.push((self.next_number, order));
        self.waiting.insert(self.next_number, waiting);
    }

    fn on_read(&mut self, token: Box<[u8]>, outcome: TokenOutcome, now_us: u64) {
        let state = match outcome {
            TokenOutcome::Names { user, revision, good_for_us } => {
                let expires_us = now_us.saturating_add(good_for_us);
                State::Names { user: user.into(), revision, expires_us }
            }
            TokenOutcome::Wrong => {
                self.wrong_count += 1;
                State::Wrong { until_us: now_us + WRONG_US }
            }
            other => unreachable!("a token that was read came to {other:?}"),
        };
        let before = self.by_text.insert(token, state);
        assert!(matches!(before, Some(State::UnderWay)), "a token is read once at a time");
    }
}

impl<M: PageMap> Replica<M> {
    /// A user has shown its password: it gets a token that says so.
    pub(crate) fn begin_signature(&mut self, origin: Origin, name: String, password_hash: &str) {
        if !self.is_password_of(&name, password_hash) {
            return self.answer(origin, Outcome::Refused(Reject::AuthFailed));
        }
        let order = TokenOrder::Sign { user: name.clone(), revision: self.rules().revision() };
        if ORDERS_MAX <= self.gate.signed.waiting.len() {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        let revision = self.engine.revision();
        self.gate.signed.begin(order, Waiting::Signature { origin, name, revision });
        self.needs_step = true;
    }

    /// The world is done with a token.
    pub fn on_token(&mut self, number: u64, outcome: TokenOutcome) {
        let waiting = self.gate.signed.waiting.remove(&number);
        match (waiting.expect("each order is answered once"), outcome) {
            (Waiting::Signature { origin, name, revision }, TokenOutcome::Signed(token)) => {
                let response = Response::Authenticated { revision, name, token };
                self.answer(origin, Outcome::Applied(response));
            }
            (Waiting::Signature { origin, .. }, TokenOutcome::NotSigned) => {
                self.fail(origin, Unavailable::TokensReadOnly);
            }
            (Waiting::Reading(token), outcome) => {
                self.gate.signed.on_read(token, outcome, self.now_us);
            }
            (waiting, outcome) => unreachable!("{waiting:?} came to {outcome:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_once_and_good_until_its_time() {
        let mut tokens = SignedTokens::default();
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::UnderWay);
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::UnderWay);
        assert_eq!(tokens.take_orders().len(), 1);
        let names = TokenOutcome::Names { user: "ann".to_string(), revision: 7, good_for_us: 50 };
        tokens.on_read(b"a.b.c"[..].into(), names, 100);
        assert_eq!(tokens.find(b"a.b.c", 149), Signed::User(Arc::from("ann"), 7));
        assert_eq!(tokens.find(b"a.b.c", 150), Signed::Wrong);
        assert_eq!(tokens.take_orders(), []);
    }

    #[test]
    fn a_wrong_token_is_looked_at_again_later() {
        let mut tokens = SignedTokens::default();
        assert_eq!(tokens.find(b"x", 0), Signed::UnderWay);
        assert!(tokens.is_under_way(b"x"));
        tokens.on_read(b"x"[..].into(), TokenOutcome::Wrong, 0);
        assert_eq!(tokens.find(b"x", WRONG_US - 1), Signed::Wrong);
        assert_eq!(tokens.find(b"x", WRONG_US), Signed::UnderWay);
    }

    #[test]
    fn what_is_under_way_is_bounded() {
        let mut tokens = SignedTokens::default();
        let mut find = |number: usize| tokens.find(&number.to_le_bytes(), 0);
        assert!((0..ORDERS_MAX).all(|number| find(number) == Signed::UnderWay));
        assert_eq!(find(ORDERS_MAX), Signed::Busy);
    }

    #[test]
    fn who_makes_tokens_up_costs_others_theirs_not() {
        let mut tokens = SignedTokens::default();
        tokens.find(b"a.b.c", 0);
        let names = TokenOutcome::Names { user: "ann".to_string(), revision: 7, good_for_us: 50 };
        tokens.on_read(b"a.b.c"[..].into(), names, 0);
        for number in 0..2 * TOKENS_MAX {
            let token = number.to_le_bytes();
            tokens.find(&token, 0);
            tokens.on_read(token[..].into(), TokenOutcome::Wrong, 0);
            tokens.waiting.clear();
            assert!(tokens.by_text.len() <= WRONG_TOKENS_MAX + 1);
        }
        assert_eq!(tokens.find(b"a.b.c", 0), Signed::User(Arc::from("ann"), 7));
        assert_eq!(tokens.find(&[b'x'; TOKEN_SIZE_BYTES_MAX + 1], 0), Signed::Wrong);
    }
}
