//! Passes what the catalog says about a keyspace to its running groups.

use engine::page::map::PageMap;

use super::HostedGroups;
use crate::catalog::Catalog;
use crate::replica::Replica;

impl<M: PageMap> HostedGroups<M> {
    /// Gives the running groups the quota and the retention that the catalog has for them.
    pub(super) fn update_settings(&mut self) {
        for (id, hosted) in &self.listed {
            let running = self.running.get(id.key());
            if running.is_some_and(|it| it.hosted.keyspace.options != hosted.keyspace.options) {
                let group = self.running.for_input(id.slot(), self.now_us).expect("it is running");
                group.hosted = hosted.clone();
                group.replica.on_settings(self.config.for_hosted(hosted.clone(), &[]));
            }
        }
    }
}

pub(super) fn follow_catalog<M: PageMap>(replica: &mut Replica<M>, catalog: &Catalog) {
    replica.on_default_changed(catalog.is_removed, catalog.cluster_version);
    replica.on_default_auth(catalog.is_auth_enabled);
}
