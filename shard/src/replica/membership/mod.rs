//! Tracks the cluster's members on one replica, and updates Raft and the peer connections when the
//! membership changes.
//!
//! Invariants:
//! - The member records in the store and Raft's configuration agree at every applied index.
//! - A new cluster's store has no member records at first. Until they are written, Raft's
//!   configuration comes from `--initial-cluster`.
//!
//! Source: docs/design/replication.md.

pub(super) mod bootstrap;
mod cluster_version;
pub(super) mod force;
pub(super) mod keyspaces;
pub(super) mod leader_move;
mod mirror;
pub(super) mod possible_copy;
mod removal;
mod revision;

use api::random::Random;
use cluster_version::Versions;
use engine::engine::Engine;
use keyspaces::CatalogWaiters;
use leader_move::LeaderMoves;
use mirror::Mirror;
use removal::Removal;

use super::state::context::Context;
use super::state::members::Members;
use super::write::member_change;
use crate::config::{Config, MemberOrigin};
use crate::effect::Effects;
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

#[derive(Debug)]
pub(super) struct Membership {
    pub removal: Removal,
    pub mirror: Mirror,
    pub versions: Versions,
    pub moves: LeaderMoves,
    pub catalog_waiters: CatalogWaiters,
    /// Draws the IDs of added members.
    random: Random,
}

impl Membership {
    pub fn new(config: &Config) -> Membership {
        Membership {
            removal: Removal::default(),
            mirror: Mirror::default(),
            versions: Versions::default(),
            moves: LeaderMoves::default(),
            catalog_waiters: CatalogWaiters::default(),
            random: Random::new(config.seed ^ 0x6d65_6d62),
        }
    }

    pub fn draw_member_id(&mut self) -> u64 {
        self.random.bits().max(1)
    }

    /// Reads the members again after an entry or a snapshot changed them. Their pages have just
    /// been verified.
    #[cold]
    #[inline(never)]
    pub fn reload(&mut self, config: &Config, engine: &Engine, members: &mut Members) {
        members.load(engine, config.member_id).expect("the member records were verified");
        self.mirror.on_members_changed();
    }

    /// Gives Raft a configuration change that the store has just applied.
    #[cold]
    #[inline(never)]
    pub fn apply_configuration(&mut self, cx: &mut Context, entry: &[u8], fx: &mut Effects) {
        if cx.members.is_forcing {
            // This member stays the only voter, but the next start relies on the commit index.
            cx.members.is_configuration_new = true;
            return;
        }
        let change = member_change::configuration_change(entry).expect("the store just applied it");
        if cx.raft.apply_configuration(&change).is_err() {
            // Raft's own rules refuse it, on every replica alike.
            return;
        }
        cx.members.is_configuration_new = true;
        if cx.members.was_removed(cx.config.member_id) {
            self.removal.on_applied(cx, fx);
        }
    }

    /// Checks whether a snapshot contains this member's removal.
    pub fn check_removed(&mut self, cx: &mut Context, fx: &mut Effects) {
        if cx.members.was_removed(cx.config.member_id) {
            self.removal.on_removed(cx, fx);
        }
    }

    /// Disconnects removed members and connects new ones.
    #[inline]
    pub fn update_peers(
        &mut self,
        cx: &mut Context,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.removal.disconnect_removed(cx.members.removed_ids(), wal, peers, fx);
        if std::mem::take(&mut cx.members.are_peers_behind) {
            self.set_peers(cx, peers);
        }
    }

    #[cold]
    #[inline(never)]
    fn set_peers(&self, cx: &Context, peers: &mut GroupPeers<'_>) {
        let applied = cx.members.list();
        if applied.is_empty() {
            let (MemberOrigin::Initial { members } | MemberOrigin::Joined { members }) =
                &cx.config.origin;
            return peers.set_members(
                members.iter().map(|member| (member.id, member.peer_urls.as_slice())),
            );
        }
        let urls = applied.iter().map(|member| (member.id, member.peer_urls.as_slice()));
        peers.set_members(urls.chain(self.mirror.newcomers()));
    }

    /// Whether this group still counts on a member that the default keyspace has removed.
    pub fn is_leaving(&self, config: &Config, members: &Members) -> bool {
        self.mirror.is_dismissed()
            && !self.removal.is_removed()
            && members.contains(config.member_id)
    }

    /// Whether this member is out of the group for good, so that its process may exit.
    #[inline]
    pub fn has_left(&self, cx: &Context, fx: &mut Effects) -> bool {
        match self.removal.is_removed() {
            true => self.removal.is_complete(cx.step.now_us(), fx),
            false => self.mirror.was_never_added(cx, fx),
        }
    }
}
