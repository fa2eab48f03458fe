//! Accounts for what the hosted groups of one core share: their part in the member's memory budget,
//! and the buffers and traffic of their WAL and peer connections.
//!
//! Invariant: a buffer is counted once. Core 0's WAL is counted by the default keyspace.

use api::Member;

use crate::config::Config;
use crate::cross_core::MemberWide;
use crate::memory::GroupShare;
use crate::metrics::{Metrics, Scalar};
use crate::peers::shared::SharedPeers;
use crate::wal::ShardWal;

const SAMPLE_INTERVAL_US: u64 = 20_000;

#[derive(Debug)]
pub(super) struct Accounts {
    share: GroupShare,
    /// The core owns a keyspace, which counts the WAL and decides which peers have metrics.
    is_owner: bool,
    /// The other members, until they have their slots in the metrics.
    new_peers: Option<Vec<u64>>,
    next_sample_us: u64,
    /// A group has started or stopped since the driver last took their metrics.
    pub have_groups_changed: bool,
}

impl Accounts {
    pub fn new(member: &MemberWide, config: &Config) -> Accounts {
        Accounts {
            share: member.join(config),
            is_owner: config.is_owner(),
            new_peers: None,
            next_sample_us: 0,
            have_groups_changed: false,
        }
    }

    pub fn on_members(&mut self, members: &[Member], own_id: u64) {
        let mut ids: Vec<_> = members.iter().map(|it| it.id).filter(|id| *id != own_id).collect();
        ids.sort_unstable();
        self.new_peers = Some(ids).filter(|_| !self.is_owner);
    }

    /// Publishes the traffic and the memory, unless that was done a moment ago.
    #[inline]
    pub fn sample(
        &mut self,
        (wal, peers): (&ShardWal, &mut SharedPeers),
        now_us: u64,
        metrics: &mut Metrics,
    ) {
        if now_us < self.next_sample_us {
            return;
        }
        self.next_sample_us = now_us + SAMPLE_INTERVAL_US;
        if let Some(ids) = self.new_peers.take() {
            metrics.set_peers(&ids);
        }
        peers.publish(metrics);
        let used_bytes = peers.unsent_bytes() + if self.is_owner { 0 } else { wal.memory_bytes() };
        self.share.set_uses(used_bytes, 0);
        self.share.set_heap(used_bytes);
        metrics.set(Scalar::MemoryHostedBuffers, used_bytes);
    }
}
