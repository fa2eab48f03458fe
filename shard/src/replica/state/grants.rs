//! The one rule for a credential that ends while its call runs: a watch, an observer, a waiting lock or
//! election, a streamed range or a backup.
//!
//! Such a call keeps the identity with which it was admitted, and needs no token again. It ends when its user
//! is deleted, loses the permission, or is a root that was reset, and when authentication is turned on. An
//! ordinary change of password does not end it.
//!
//! Invariant: the store says only since when a user's credentials are valid. A change of that time ends the
//! user's calls, unless this replica has itself seen that a password change caused it.
//!
//! Source: docs/design/security.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Caller, Reject};
use engine::auth::{Auth, LostAccess};

use super::identity::Identity;

#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// For each user whose password has changed, the auth revisions since which its credentials were valid
    /// before the first change, and after the last.
    changes: BTreeMap<String, (u64, u64)>,
}

impl Grants {
    /// An entry has changed the rules. If it changed a password, `password` has the user and the revision
    /// since which the old one was valid.
    pub fn on_rules_changed(
        &mut self,
        rules: &Auth,
        lost: &LostAccess,
        password: Option<&(String, u64)>,
    ) {
        if let Some((name, before)) = password
            && let Some(user) = rules.users().get(name)
        {
            let earlier = self.changes.get(name).filter(|(_, last)| last == before);
            let first = earlier.map_or(*before, |(first, _)| *first);
            self.changes.insert(name.clone(), (first, user.since));
        }
        let is_current = |name: &str, (_, last): &(u64, u64)| {
            rules.users().get(name).is_some_and(|user| user.since == *last)
        };
        match lost {
            LostAccess::Anyone => self.changes.retain(|name, change| is_current(name, change)),
            LostAccess::User(name) => {
                if self.changes.get(name).is_some_and(|change| !is_current(name, change)) {
                    self.changes.remove(name);
                }
            }
            LostAccess::Holders(_) | LostAccess::FormerHolders(_) | LostAccess::Token(_) => {}
        }
    }

    /// The identity by which the current rules judge a call that was admitted as `admitted`.
    pub fn current(&self, rules: &Auth, admitted: &Identity) -> Result<Identity, Reject> {
        let (name, revision) = match admitted {
            Identity::User(name, revision) if rules.is_enabled() => (name, *revision),
            Identity::Anonymous if rules.is_enabled() => return Err(Reject::UserEmpty),
            _ => return Ok(admitted.clone()),
        };
        let since = rules.users().get(&**name).map(|user| user.since);
        let is_excused = |&&(first, last): &&(u64, u64)| {
            Some(last) == since && first.max(rules.enabled_since()) <= revision
        };
        if self.changes.get(&**name).filter(is_excused).is_none() {
            rules.user_of(Some(&Caller { name, revision }))?;
        }
        Ok(Identity::User(Arc::clone(name), rules.revision()))
    }
}
