//! Makes a group follow the default keyspace's authentication. Each member compares its catalog with what the
//! group's store has inherited, and proposes an entry if the catalog is newer.
//!
//! Invariants:
//! - Once this member's catalog has a change, no call is admitted that the change shuts out. Such a call waits
//!   for the entry.
//! - An inherited password is compared only while the catalog and the store mean the same one.
//! - A catalog that is older than what the store has followed has no other effect, so a member that lags or
//!   restarts closes nothing.
//!
//! Source: docs/design/security.md.

use std::sync::Arc;

use api::Command;
use api::policy::LOCKED_HASH;
use api::protection::{Inheritance, Protection, Rule, is_inherited};
use engine::auth::ROOT;
use net::etcd::proto::corestonepb::keyspace_status_response::RootPassword;

use super::isolation::{cluster_hash, inherits_root, root_password};
use crate::call::{Call, Credentials};
use crate::catalog::{Catalog, ClusterAuth};
use crate::effect::Effects;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::identity::Identity;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

/// The entry is proposed again after this long, in case it was lost.
const RETRY_US: u64 = 500_000;
const STILL_OPEN: &str = "authentication is on in the default keyspace but off in this one, so any client \
                          that reaches it can read and write; run `corestone ctl cluster upgrade`";

#[derive(Debug, Default)]
pub(crate) struct Inheritor {
    /// `None` until the first catalog arrives. A fixed keyspace may serve before that.
    known: Option<Known>,
    /// There is no catalog, or it differs from the store.
    is_unsettled: bool,
    retry_us: Option<u64>,
    /// The cluster is protected and not upgraded, and this replica has not been checked since.
    may_be_exposed: bool,
}

/// What the newest catalog says.
#[derive(Debug)]
struct Known {
    as_of: (u64, u64),
    auth: Arc<ClusterAuth>,
    rule: Option<Rule>,
}

impl Inheritor {
    /// Returns whether the replica needs a step.
    pub fn adopt(&mut self, cx: &Context, catalog: &Catalog) -> bool {
        let auth = Arc::clone(&catalog.auth);
        let rule = auth.rule_for(catalog.policies.get(cx.config.keyspace_name()));
        let has_changed = self.known.as_ref().is_none_or(|it| (&it.auth, it.rule) != (&auth, rule));
        if has_changed {
            (self.retry_us, self.may_be_exposed) = (None, auth.is_enabled && !auth.is_followed);
        }
        self.known = Some(Known { as_of: (catalog.term, catalog.index), auth, rule });
        self.is_unsettled = self.difference(cx).is_some();
        has_changed || self.is_unsettled
    }

    #[inline]
    pub fn is_unsettled(&self) -> bool {
        self.is_unsettled
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        self.retry_us
    }

    /// What the catalog asks for, if the store has something else.
    #[inline]
    fn difference(&self, cx: &Context) -> Option<Inheritance> {
        let (known, own) = (self.known.as_ref()?, cx.engine.inheritance());
        // A forced start may have lost the entry that made this group follow.
        let rule = known.rule.or((*own != Inheritance::default()).then_some(own.rule))?;
        let root_revision = known.auth.root_revision;
        ((rule, root_revision) != (own.rule, own.root_revision)).then_some(Inheritance {
            as_of: known.as_of,
            rule,
            root_revision,
        })
    }

    /// What the group has yet to follow.
    fn due(&self, cx: &Context) -> Option<Inheritance> {
        self.difference(cx).filter(|new| cx.engine.inheritance().as_of < new.as_of)
    }

    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        if cx.config.follows_default() {
            self.is_unsettled = self.known.is_none() || self.difference(cx).is_some();
            if self.is_unsettled || self.may_be_exposed || self.retry_us.is_some() {
                self.follow(cx, proposals, fx);
            }
        }
    }

    #[cold]
    #[inline(never)]
    fn follow(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        self.retry_us.take_if(|at_us| *at_us <= cx.step.now_us() || !self.is_unsettled);
        // After a start, the last changes are applied only once a leader has committed them again.
        let is_current = cx.stage() == Stage::Serving
            && cx.store.is_open()
            && cx.leader().is_some()
            && cx.engine.applied_term() == cx.term();
        if !is_current {
            return;
        }
        if std::mem::take(&mut self.may_be_exposed) && !cx.rules().is_enabled() {
            fx.warn(STILL_OPEN, Vec::new());
        }
        let Some(inheritance) = self.due(cx).filter(|_| self.retry_us.is_none()) else { return };
        let copy =
            cx.rules().users().get(ROOT).filter(|_| root_password(cx) == RootPassword::Copied);
        let copied_since = copy.map_or(0, |root| root.since);
        let command = Command::Protection(Protection::Inherit { inheritance, copied_since }.into());
        // The group's leader raises its version to the default keyspace's.
        if command.first_version() <= cx.engine.cluster_version() {
            proposals.propose_own(cx, &command, Waiter::Unattended);
            self.retry_us = Some(cx.step.now_us() + RETRY_US);
            cx.step.run_again();
        }
    }

    /// Whether a call must wait, because the store's rules may be about to refuse it.
    #[cold]
    pub(super) fn delays(&self, cx: &Context, call: &Call, identity: &Identity) -> bool {
        let is_exempt =
            call.properties().credentials == Credentials::Ignored && !matches!(call, Call::Auth(_));
        let own = cx.engine.inheritance();
        match (self.due(cx), cx.rules().is_enabled()) {
            _ if is_exempt || *identity == Identity::Member => false,
            (None, is_enabled) => self.known.is_none() && !is_enabled && own.rule != Rule::Open,
            (Some(new), false) => new.rule != Rule::Optional && new.rule != own.rule,
            (Some(new), true) => {
                new.root_revision != own.root_revision
                    && identity.user().is_some_and(|user| &**user == ROOT)
                    && inherits_root(cx)
            }
        }
    }

    /// The hash that a password must match if the store has `stored` for the user `name`. `None` means that the
    /// login must wait.
    pub(super) fn hash_to_compare(&self, cx: &Context, name: &str, stored: &str) -> Option<String> {
        if name != ROOT || !is_inherited(stored) || !cx.config.follows_default() {
            return Some(stored.to_owned());
        }
        let (known, own) = (self.known.as_ref()?, cx.engine.inheritance());
        if known.rule.is_none() && *own == Inheritance::default() {
            return Some(cluster_hash(&cx.config).unwrap_or(LOCKED_HASH).to_owned());
        }
        (known.auth.root_revision == own.root_revision)
            .then(|| known.auth.root_password_hash.clone())
    }
}
