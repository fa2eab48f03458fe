//! The tokens that speak for users, in memory: every member learns of each from the log, and forgets
//! them with its process, as etcd does.
//!
//! Invariants: a token is good for as long after its last use as it was made for, for the user who had
//! that password, and while authentication stays on.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::auth::Auth;

/// Tokens beyond these push the ones out that end first.
const TOKENS_MAX: usize = 64 << 10;
/// Fewer are not looked through for those that are over.
const PURGE_MIN: usize = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    by_text: BTreeMap<String, Token>,
    /// With so many, those that are over are let go.
    purge_at: usize,
}

#[derive(Debug)]
struct Token {
    name: Arc<str>,
    password_hash: String,
    expires_us: u64,
}

/// What is known of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It speaks for this user.
    User(Arc<str>),
    /// Nothing; if it is one, the entry of this index brings it.
    Not { index: u64 },
}

impl Tokens {
    /// Whom a token speaks for; its time begins anew.
    pub fn find(&mut self, token: &[u8], now_us: u64, ttl_us: u64) -> Known {
        let Ok(text) = std::str::from_utf8(token) else { return Known::Not { index: 0 } };
        match self.by_text.get_mut(text) {
            Some(token) if now_us < token.expires_us => {
                token.expires_us = now_us + ttl_us;
                Known::User(Arc::clone(&token.name))
            }
            Some(_) => Known::Not { index: 0 },
            None => {
                let index = text.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
                Known::Not { index: index.unwrap_or(0) }
            }
        }
    }

    /// A new token, good until `expires_us`.
    pub fn insert(&mut self, text: String, user: (&str, &str), now_us: u64, expires_us: u64) {
        assert!(now_us <= expires_us);
        if self.purge_at.max(PURGE_MIN) <= self.by_text.len() {
            self.purge(now_us);
        }
        let (name, password_hash) = (Arc::from(user.0), user.1.to_string());
        self.by_text.insert(text, Token { name, password_hash, expires_us });
    }

    /// Lets those go that are over; where too many are left, the half that would end first.
    fn purge(&mut self, now_us: u64) {
        self.by_text.retain(|_, token| now_us < token.expires_us);
        if TOKENS_MAX <= self.by_text.len() {
            let mut ends: Vec<u64> = self.by_text.values().map(|token| token.expires_us).collect();
            ends.sort_unstable();
            let middle_us = ends[ends.len() / 2];
            self.by_text.retain(|_, token| middle_us < token.expires_us);
        }
        self.purge_at = (2 * self.by_text.len()).min(TOKENS_MAX);
    }

    /// Users or their passwords changed, or authentication went off.
    pub fn retain_valid(&mut self, auth: &Auth) {
        self.by_text.retain(|_, token| {
            let user = auth.users().get(&*token.name);
            auth.is_enabled() && user.is_some_and(|user| user.password_hash == token.password_hash)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> Known {
        Known::User(Arc::from(name))
    }

    #[test]
    fn a_token_lives_as_long_as_it_is_used() {
        let mut tokens = Tokens::default();
        tokens.insert("abc.7".to_string(), ("ann", "hash"), 0, 100);
        assert_eq!(tokens.find(b"abc.7", 90, 100), user("ann"));
        assert_eq!(tokens.find(b"abc.7", 189, 100), user("ann"));
        assert_eq!(tokens.find(b"abc.7", 289, 100), Known::Not { index: 0 });
        // Only one that is not known yet is worth waiting for.
        assert_eq!(tokens.find(b"def.9", 0, 100), Known::Not { index: 9 });
        assert_eq!(tokens.find(b"nonsense", 0, 100), Known::Not { index: 0 });
        assert_eq!(tokens.find(&[0xff], 0, 100), Known::Not { index: 0 });
    }

    #[test]
    fn there_are_never_too_many() {
        let mut tokens = Tokens::default();
        for number in 0..3 * TOKENS_MAX as u64 {
            tokens.insert(format!("t.{number}"), ("ann", "hash"), 0, 1_000 + number);
            assert!(tokens.by_text.len() <= TOKENS_MAX);
            assert_eq!(
                tokens.find(format!("t.{number}").as_bytes(), 0, 1_000 + number),
                user("ann")
            );
        }
        tokens.purge_at = 0;
        tokens.insert("last".to_string(), ("ann", "hash"), u64::MAX, u64::MAX);
        assert_eq!(tokens.by_text.len(), 1, "all others are over");
    }
}
