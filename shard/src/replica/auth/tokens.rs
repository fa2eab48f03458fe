//! The in-memory table of "simple" auth tokens, etcd's opaque alternative to signed tokens (JWT).
//!
//! A token is created by a Raft log entry, so every member adds it to its own table. As in etcd, a
//! member forgets its tokens when it restarts.
//!
//! Invariants:
//! - A token expires one TTL after its last use.
//! - A token becomes invalid when its user is deleted or changes password, and when authentication
//!   is disabled.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Charge, MemoryBudget, allocated_bytes, tree_entry_bytes};
use engine::auth::Auth;

/// Maximum number of tokens. Beyond it, or beyond their budget, the tokens that expire first are evicted.
const TOKENS_MAX: usize = 64 << 10;
/// A shard keeps this much even if the keyspace's other shards have used up the budget.
const KEPT_BYTES_MIN: usize = 64 << 10;

/// Whether a table of `count` tokens lacks the memory for another of `size_bytes`.
pub(super) fn must_evict(memory: &MemoryBudget, count: usize, size_bytes: usize) -> bool {
    KEPT_BYTES_MIN < count * size_bytes && !memory.fits(size_bytes)
}

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    by_text: BTreeMap<String, Token>,
    pub memory: MemoryBudget,
}

#[derive(Debug)]
struct Token {
    name: Arc<str>,
    password_hash: String,
    expires_us: u64,
    _charge: Charge,
}

/// The result of looking up a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// The token is valid for this user.
    User(Arc<str>),
    /// The token is unknown. If it is genuine, the entry at this index creates it.
    Not { index: u64 },
}

impl Tokens {
    /// The user of a token, for a log line. The token is not renewed.
    pub fn user_of(&self, token: &[u8]) -> Option<&str> {
        self.by_text.get(std::str::from_utf8(token).ok()?).map(|token| &*token.name)
    }

    /// Looks up a token and renews its TTL.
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

    /// Adds a token that is valid until `expires_us`.
    pub fn insert(&mut self, text: String, user: (&str, &str), now_us: u64, expires_us: u64) {
        assert!(now_us <= expires_us);
        let texts = [text.capacity(), user.0.len(), user.1.len()].map(allocated_bytes);
        let size_bytes = tree_entry_bytes::<(String, Token)>() + texts.iter().sum::<usize>();
        let count = self.by_text.len();
        if TOKENS_MAX <= count || must_evict(&self.memory, count, size_bytes) {
            // The half that expires first goes. Their clients log in again.
            let mut ends: Vec<u64> = self.by_text.values().map(|token| token.expires_us).collect();
            ends.sort_unstable();
            self.expire(now_us.max(ends[ends.len() / 2]));
        }
        let (name, password_hash) = (Arc::from(user.0), user.1.to_string());
        let charge = self.memory.charge(size_bytes);
        self.by_text.insert(text, Token { name, password_hash, expires_us, _charge: charge });
    }

    /// Removes the tokens that expire by `until_us`.
    pub fn expire(&mut self, until_us: u64) {
        self.by_text.retain(|_, token| until_us < token.expires_us);
    }

    /// Removes the tokens that a change of users, of passwords or of the auth setting made invalid.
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
        // An unknown token names the entry to wait for.
        assert_eq!(tokens.find(b"def.9", 0, 100), Known::Not { index: 9 });
        assert_eq!(tokens.find(b"nonsense", 0, 100), Known::Not { index: 0 });
        assert_eq!(tokens.find(&[0xff], 0, 100), Known::Not { index: 0 });
    }

    #[test]
    fn the_table_is_bounded() {
        let mut tokens = Tokens::default();
        for number in 0..3 * TOKENS_MAX as u64 {
            tokens.insert(format!("t.{number}"), ("ann", "hash"), 0, 1_000 + number);
            assert!(tokens.by_text.len() <= TOKENS_MAX);
            assert_eq!(
                tokens.find(format!("t.{number}").as_bytes(), 0, 1_000 + number),
                user("ann")
            );
        }
    }

    #[test]
    fn tokens_with_long_names_stay_within_their_budget() {
        let mut tokens = Tokens { memory: MemoryBudget::new(1 << 20, 0), ..Tokens::default() };
        for number in 0..100 {
            tokens.insert(format!("t.{number}"), (&"n".repeat(100_000), "hash"), 0, 1 + number);
            assert!((100_000..=1 << 20).contains(&tokens.memory.used_bytes()));
        }
        tokens.expire(100);
        assert_eq!(tokens.memory.used_bytes(), 0);
    }
}
