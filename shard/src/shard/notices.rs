//! Notifies the other cores of changes to the leader, the members and the catalog.

use std::sync::Arc;

use super::{LocalReplica, Shard};
use crate::call::{LeaderState, Message};
use crate::catalog::Catalog;
use crate::config::DEFAULT_OWNER;
use crate::effect::Effects;
use crate::ids::CoreId;
use crate::publisher::Publisher;
use crate::wal::GroupWal;

impl Shard {
    /// Notifies other cores of changes. Keyspace owners exchange membership changes, and the
    /// default keyspace's owner sends leader changes to the cores without a keyspace.
    pub(super) fn notify_cores(&mut self, leader: LeaderState, fx: &mut Effects) {
        let local = self.local.as_mut().expect("only a keyspace owner notifies");
        let membership_change = local.replica.take_membership_change();
        let is_leader_sent =
            self.sent_leader == LeaderState { revision: self.sent_leader.revision, ..leader };
        if membership_change.is_some() || !is_leader_sent {
            self.send_changes(membership_change, leader, is_leader_sent, fx);
        }
        let publisher = self.local.as_ref().and_then(|local| local.publisher.as_ref());
        if publisher.is_some_and(Publisher::has_work) {
            self.publish_catalog(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn send_changes(
        &mut self,
        membership_change: Option<bool>,
        leader: LeaderState,
        is_leader_sent: bool,
        fx: &mut Effects,
    ) {
        self.sent_leader = leader;
        let local = self.local.as_mut().expect("only a keyspace owner notifies");
        let config = &self.sessions.context.config;
        let owners = config.keyspaces.len() as u16;
        if config.follows_default() {
            if membership_change.is_some() {
                let message = Message::KeyspaceMembers(self.core, local.replica.holder_ids());
                fx.forward(DEFAULT_OWNER, message);
            }
            return;
        }
        if let Some(is_removed) = membership_change {
            local.publisher.as_mut().expect("this is the default keyspace").on_change();
            for core in (1..owners).map(CoreId) {
                let cluster_version = leader.cluster_version;
                let message = Message::MembersChanged { is_removed, cluster_version };
                fx.forward(core, message);
            }
        }
        if is_leader_sent {
            return;
        }
        let is_budget_shared = std::mem::replace(&mut self.is_budget_shared, true);
        for core in (owners..config.cores).map(CoreId) {
            if !is_budget_shared {
                let message = Message::Budget(self.sessions.context.memory.shared.clone());
                fx.forward(core, message);
            }
            fx.forward(core, Message::Leader(leader));
        }
    }

    /// Sends the hosting cores the catalog, once it may be published.
    #[cold]
    #[inline(never)]
    fn publish_catalog(&mut self, fx: &mut Effects) {
        let Some(LocalReplica { replica, log, publisher: Some(publisher), .. }) = &mut self.local
        else {
            unreachable!("the caller checked");
        };
        let mut wal = GroupWal { wal: &mut self.wal, log };
        let catalog = publisher.run(&mut wal, |index_min| replica.catalog(index_min));
        replica.on_host_reports(publisher);
        // The responses leave through the outbox, and so after the catalog.
        replica.on_catalog_due(catalog.as_ref().map(|catalog| catalog.index));
        let Some(catalog) = catalog.map(Arc::new) else { return };
        replica.on_catalog(&catalog);
        for to in (1..self.sessions.context.config.cores).map(CoreId) {
            fx.forward(to, Message::Catalog(catalog.clone()));
        }
        self.on_catalog(catalog, fx);
        fx.step_again();
    }

    pub(super) fn on_catalog(&mut self, catalog: Arc<Catalog>, fx: &mut Effects) {
        self.sessions.on_message(&mut Message::Catalog(Arc::clone(&catalog)));
        self.hosted.as_mut().expect("only hosting cores get a catalog").on_catalog(catalog, fx);
    }
}
