//! Passes what the catalog says about a keyspace to its running groups.

use api::policy::Policy;
use engine::auth::Auth;

use super::{HostedGroups, HostedReplica};
use crate::catalog::Catalog;
use crate::replica::Replica;

impl HostedGroups {
    /// Gives the running groups the quota, the retention and the policy that the catalog has for them.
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
        }
    }
}

pub(super) fn follow_catalog(replica: &mut Replica, catalog: &Catalog) {
    replica.on_default_changed(catalog.is_removed, catalog.cluster_version);
    replica.on_default_auth(catalog.is_auth_enabled);
    replica.adopt_policy_of(catalog);
}

impl HostedReplica<'_> {
    /// The policy that it enforces.
    pub fn policy(&self) -> Option<&Policy> {
        self.replica.policy()
    }

    /// The users and roles in its store.
    pub fn auth(&self) -> &Auth {
        self.replica.rules()
    }
}
