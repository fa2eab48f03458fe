//! Applies the entries that extend the default keyspace's authentication to the other keyspaces.
//!
//! Invariants:
//! - A group follows the default keyspace's states in their order, whichever members propose them.
//! - While a group's rule is [`Rule::Required`], its authentication is on.
//! - When the cluster's password changes, so does the stand-in hash of a root that inherits it. Its tokens
//!   therefore end as after any change of password.
//!
//! Source: `docs/format/cluster-version.md`.

use api::keyspace::DEFAULT_GROUP;
use api::policy::{Configuration, INHERITED_HASH, PolicyChange, RecordChange, Root};
use api::protection::{Inheritance, Protection, Rule, is_inherited};
use api::{AuthChange, ClusterVersion};

use super::{Engine, Outcome, root};
use crate::auth::{Auth, Edit, LostAccess, ROOT};
use crate::catalog::{FOLLOWED_KEY, INHERITANCE_KEY, preflight_with_policy};
use crate::command::protection::encode_inheritance;
use crate::feature::{Feature, Features};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;
use crate::tree::EntryFlags;

impl Engine {
    /// In the default keyspace: whether the others follow its authentication.
    pub fn is_followed(&self) -> bool {
        self.catalog.is_followed
    }

    /// In any other group: the last state of the default keyspace that it has followed.
    pub fn inheritance(&self) -> &Inheritance {
        &self.catalog.inheritance
    }

    /// Whether the cluster forbids this change in this group.
    pub(super) fn is_forbidden_by_cluster(&self, change: &AuthChange<'_>) -> bool {
        *change == AuthChange::Disable && self.inheritance().rule == Rule::Required
    }

    /// A cluster that lists its first members at version 15 has no keyspace whose clients could be shut out.
    pub(super) fn protect_new_cluster(&mut self) -> Result<(), PageError> {
        let is_due = self.cluster_version.has(Feature::ProtectedFromStart)
            && self.store().group() == DEFAULT_GROUP;
        if is_due { self.begin_protection(&[]) } else { Ok(()) }
    }

    /// Reads the pages that a new cluster, or else `protection`, may need.
    pub(super) fn check_protection(
        &self,
        protection: Option<&Protection>,
    ) -> Result<(), PageError> {
        let Trees { store, system, .. } = &self.trees;
        match protection {
            None => system.preflight_in_batch(store, FOLLOWED_KEY),
            Some(Protection::Begin { open }) => {
                open.iter().try_for_each(|(name, _)| preflight_with_policy(store, system, name))?;
                system.preflight_in_batch(store, FOLLOWED_KEY)
            }
            Some(Protection::Inherit { inheritance, copied_since }) => {
                let mut auth = self.auth.clone();
                for edit in inherit(&mut auth, self.inheritance(), inheritance, *copied_since) {
                    system.preflight_in_batch(store, &edit.entry().0)?;
                }
                system.preflight_in_batch(store, INHERITANCE_KEY)
            }
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn apply_protection(
        &mut self,
        protection: &Protection,
        outcome: &mut Outcome,
    ) -> Result<(), PageError> {
        match protection {
            Protection::Begin { .. } if self.is_followed() => Ok(()),
            Protection::Begin { open } => {
                outcome.catalog_changed = true;
                self.begin_protection(open).map(|()| self.upgrade(ClusterVersion::V15))
            }
            Protection::Inherit { inheritance, .. }
                if inheritance.as_of <= self.inheritance().as_of =>
            {
                Ok(())
            }
            Protection::Inherit { inheritance, copied_since } => {
                outcome.auth_changed = true;
                outcome.lost_access = Some(LostAccess::Anyone.into());
                let old_root = self.auth.users().get(ROOT).filter(|_| self.auth.is_enabled());
                outcome.password_change = old_root.map(|it| Box::new((ROOT.to_owned(), it.since)));
                let before = std::mem::replace(&mut self.catalog.inheritance, *inheritance);
                let Trees { store, system, .. } = &mut self.trees;
                for edit in inherit(&mut self.auth, &before, inheritance, *copied_since) {
                    edit.write(store, system)?;
                }
                let value = encode_inheritance(inheritance);
                system.insert(store, INHERITANCE_KEY, &value, EntryFlags::default()).map(drop)
            }
        }
    }

    fn begin_protection(&mut self, open: &[(String, u64)]) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        for (name, created_index) in open {
            // The keyspace may have been dropped, and its mark must not pass to a later one of that name.
            if self.catalog.get(name).map_or(0, |it| it.created_index) == *created_index {
                let policy = PolicyChange { is_open: Some(true), ..PolicyChange::default() };
                let mark =
                    Configuration { name: name.clone(), record: RecordChange::Unlisted, policy };
                let marked = self.catalog.configure((store, system), &mark, 0, &self.auth)?;
                assert!(marked.is_ok(), "a mark takes no space in a policy");
            }
        }
        self.catalog.is_followed = true;
        system.insert(store, FOLLOWED_KEY, &[], EntryFlags::default()).map(drop)
    }
}

/// Whether a change in the default keyspace may alter what the others inherit.
pub(super) fn concerns_keyspaces(change: &AuthChange<'_>) -> bool {
    matches!(
        change,
        AuthChange::Enable
            | AuthChange::Disable
            | AuthChange::UserAdd { name: ROOT, .. }
            | AuthChange::UserDelete { name: ROOT }
            | AuthChange::UserChangePassword { name: ROOT, .. }
    )
}

/// Makes the change in memory, and returns what to write to the system tree.
fn inherit(auth: &mut Auth, old: &Inheritance, new: &Inheritance, copied_since: u64) -> Vec<Edit> {
    let password_hash = format!("{INHERITED_HASH}.{}.{}", new.as_of.0, new.as_of.1);
    if new.rule == Rule::Required && !auth.is_enabled() {
        return root::reset(auth, &Root { password_hash, common_name: String::new() });
    }
    let root = auth.users().get(ROOT);
    if !root.is_some_and(|it| is_inherited(&it.password_hash) || it.since == copied_since) {
        return Vec::new();
    }
    let changes = [
        (old.root_revision != new.root_revision).then_some(AuthChange::UserChangePassword {
            name: ROOT,
            password_hash: &password_hash,
        }),
        (old.rule != Rule::Open && new.rule == Rule::Open).then_some(AuthChange::Disable),
    ];
    changes.iter().flatten().flat_map(|it| auth.change(it).expect("root exists")).collect()
}
