//! The in-memory table of "simple" auth tokens, etcd's opaque alternative to signed tokens (JWT).
//!
//! A token is created by a Raft log entry, so every member adds it to its own table. As in etcd, a
//! member forgets its tokens when it restarts.
//!
//! Invariants:
//! - A token expires one TTL after its last use.
//! - A token becomes invalid at a logout, when its user is deleted or changes password, and when
//!   authentication is disabled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use api::{MemoryBudget, allocated_bytes, tree_entry_bytes};
use engine::auth::{Auth, LostAccess};

use super::token_table::TokenTable;
use crate::replica::access::is_current_password;

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    table: TokenTable<Weak<Account>>,
    /// The users who have tokens. Removing one ends all its tokens, which later sweeps free.
    accounts: BTreeMap<Arc<str>, Arc<Account>>,
}

#[derive(Debug)]
struct Account {
    name: Arc<str>,
    password_hash: String,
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
    pub fn new(memory: MemoryBudget) -> Tokens {
        Tokens { table: TokenTable::new(memory), accounts: BTreeMap::new() }
    }

    /// The user of a token, for a log line. The token is not renewed.
    pub fn user_of(&self, token: &[u8]) -> Option<&str> {
        let account = self.table.get(token)?.holder.upgrade()?;
        self.accounts.get(&account.name).map(|account| &*account.name)
    }

    /// Looks up a token and renews its TTL.
    pub fn find(&mut self, text: &[u8], now_us: u64, ttl_us: u64) -> Known {
        let Some(token) = self.table.get_mut(text) else {
            let parts = std::str::from_utf8(text).ok().and_then(|text| text.rsplit_once('.'));
            return Known::Not { index: parts.and_then(|it| it.1.parse().ok()).unwrap_or(0) };
        };
        match token.holder.upgrade() {
            Some(account) if now_us < token.expires_us => {
                token.expires_us = now_us + ttl_us;
                Known::User(Arc::clone(&account.name))
            }
            _ => Known::Not { index: 0 },
        }
    }

    /// Adds a token that is valid until `expires_us`, for a user with its current password.
    pub fn insert(&mut self, text: &str, (name, password_hash): (&str, &str), expires_us: u64) {
        // A replay after a repair issues old tokens again. They must end with their password.
        if self.accounts.get(name).is_some_and(|account| account.password_hash != password_hash) {
            self.accounts.remove(name);
        }
        let account = self.accounts.entry(name.into()).or_insert_with_key(|name| {
            Arc::new(Account { name: Arc::clone(name), password_hash: password_hash.into() })
        });
        // Any of the user's tokens may be the last, so each pays for the account.
        let parts = [name.len(), password_hash.len(), size_of::<Account>()].map(allocated_bytes);
        let size_bytes =
            tree_entry_bytes::<(Arc<str>, Arc<Account>)>() + parts.iter().sum::<usize>();
        let holder = (Arc::downgrade(account), size_bytes);
        let evicted = self.table.insert(text.as_bytes().into(), holder, expires_us);
        self.release(evicted);
    }

    /// Frees some of the tokens that have expired or become invalid.
    pub fn sweep(&mut self, now_us: u64) {
        let removed = self.table.sweep(now_us, |account| account.strong_count() == 0);
        self.release(removed);
    }

    /// Removes the accounts whose last tokens these were.
    fn release(&mut self, holders: Vec<Weak<Account>>) {
        for holder in holders {
            if let Some(account) = holder.upgrade().filter(|_| holder.weak_count() == 1) {
                self.accounts.remove(&account.name);
            }
        }
    }

    pub fn end_all(&mut self) {
        self.accounts.clear();
    }

    /// Ends the tokens that a logout, or a change of users, of passwords or of the auth setting, made invalid.
    pub fn review(&mut self, auth: &Auth, lost: &LostAccess) {
        let is_valid = |it: &Account| is_current_password(auth, &it.name, &it.password_hash);
        match lost {
            LostAccess::Anyone => self.accounts.retain(|_, account| is_valid(account)),
            LostAccess::User(name) => {
                if self.accounts.get(&**name).is_some_and(|account| !is_valid(account)) {
                    self.accounts.remove(&**name);
                }
            }
            LostAccess::Token(text) => {
                if let Some(token) = self.table.get_mut(text.as_bytes()) {
                    token.expires_us = 0;
                }
            }
            LostAccess::Holders(_) | LostAccess::FormerHolders(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::token_table::TOKENS_MAX;
    use super::*;

    fn user(name: &str) -> Known {
        Known::User(Arc::from(name))
    }

    #[test]
    fn a_token_lives_as_long_as_it_is_used() {
        let mut tokens = Tokens::default();
        tokens.insert("abc.7", ("ann", "hash"), 100);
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
            tokens.insert(&format!("t.{number}"), ("ann", "hash"), 1_000 + number);
            assert!(tokens.table.len() <= TOKENS_MAX);
            assert_eq!(
                tokens.find(format!("t.{number}").as_bytes(), 0, 1_000 + number),
                user("ann")
            );
        }
    }

    #[test]
    fn tokens_with_long_names_stay_within_their_budget() {
        let memory = MemoryBudget::new(1 << 20, 0);
        let mut tokens = Tokens::new(memory.clone());
        for number in 0..100 {
            let name = format!("{number}{}", "n".repeat(100_000));
            tokens.insert(&format!("t.{number}"), (&name, "hash"), 1 + number);
            assert!((100_000..=1 << 20).contains(&memory.used_bytes()));
            assert_eq!(tokens.accounts.len(), tokens.table.len());
        }
        tokens.sweep(100);
        assert_eq!((memory.used_bytes(), tokens.accounts.len()), (0, 0));
    }

    #[test]
    fn a_token_that_has_ended_stays_invalid_when_its_user_returns() {
        let mut tokens = Tokens::default();
        tokens.insert("old.1", ("ann", "hash"), 100);
        tokens.insert("other.2", ("bob", "hash"), 100);
        tokens.review(&Auth::default(), &LostAccess::User("ann".into()));
        tokens.insert("new.3", ("ann", "hash"), 100);
        assert_eq!(tokens.find(b"old.1", 0, 100), Known::Not { index: 0 });
        tokens.sweep(0);
        assert_eq!(tokens.table.len(), 2);
        assert_eq!(tokens.find(b"new.3", 0, 100), user("ann"));
        assert_eq!(tokens.find(b"other.2", 0, 100), user("bob"));
        tokens.insert("later.4", ("bob", "another hash"), 100);
        assert_eq!(tokens.find(b"other.2", 0, 100), Known::Not { index: 0 });
    }
}
