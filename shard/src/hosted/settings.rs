//! Passes what the catalog says about a keyspace to its running groups.

use api::policy::Policy;
use api::protection::Inheritance;
use engine::auth::Auth;

use super::{HostedGroups, HostedReplica};
use crate::catalog::Catalog;
use crate::replica::Replica;

impl HostedGroups {
    /// Gives the running groups the quota, the retention, the policy and the authentication that the catalog
    /// has for them.
    pub(super) fn update_settings(&mut self) {
        for (id, hosted) in &self.listed {
            let running = self.running.get(id.key());
            if running.is_some_and(|it| it.hosted.keyspace.options != hosted.keyspace.options) {
                let group = self.running.for_input(id.slot(), self.now_us).expect("it is running");
                group.hosted = hosted.clone();
                group.replica.on_settings(self.config.for_hosted(hosted.clone(), &[]));
            }
            if self
                .running
                .get(id.key())
                .is_some_and(|it| it.replica.lacks_policy_of(&self.catalog))
            {
                let group = self.running.for_input(id.slot(), self.now_us).expect("it is running");
                group.replica.adopt_policy_of(&self.catalog);
            }
            let group = self.running.get_mut(id.slot()).filter(|group| group.id == *id);
            if group.is_some_and(|group| group.replica.adopt_auth_of(&self.catalog)) {
                self.running.for_input(id.slot(), self.now_us);
            }
        }
    }
}

pub(super) fn follow_catalog(replica: &mut Replica, catalog: &Catalog) {
    replica.on_default_changed(catalog.is_removed, catalog.cluster_version);
    replica.adopt_auth_of(catalog);
    replica.adopt_policy_of(catalog);
}

impl HostedReplica<'_> {
    /// The policy that it enforces.
    pub fn policy(&self) -> Option<&Policy> {
        self.replica.policy()
    }

    /// The index of its last applied entry, and what its store has inherited by then.
    pub fn inheritance(&self) -> (u64, Inheritance) {
        self.replica.inheritance()
    }

    /// The users and roles in its store.
    pub fn auth(&self) -> &Auth {
        self.replica.rules()
    }
}
