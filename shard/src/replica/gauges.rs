//! Publishes a replica's gauge metrics. Their values change on most passes of the event loop, so
//! they are sampled on a timer rather than at each change.

use api::ClusterVersion;

use super::checkpoint::Checkpoints;
use super::state::context::Context;
use crate::metrics::{Metrics, Scalar};

#[inline(never)]
pub(super) fn publish(
    cx: &mut Context,
    checkpoints: &Checkpoints,
    pending_proposals: usize,
    is_recovering: bool,
    metrics: &mut Metrics,
) {
    cx.step.on_gauges_published();
    metrics.add(Scalar::PutBytes, cx.engine.take_put_bytes());
    metrics.set_alarms(&cx.alarms());
    let engine = &cx.engine;
    metrics.set(Scalar::HasLeader, cx.leader().is_some().into());
    metrics.set(Scalar::IsLeader, cx.is_leader().into());
    metrics.set(Scalar::IsLearner, cx.members.is_learner().into());
    metrics.set(Scalar::ClusterVersion, engine.cluster_version().number().into());
    metrics.set(Scalar::ClusterVersionMax, ClusterVersion::NEWEST.number().into());
    metrics.set(Scalar::InitialCorruptCheck, cx.config.storage.has_initial_corrupt_check.into());
    metrics.set(Scalar::RollbackRecovery, is_recovering.into());
    metrics.set(Scalar::SnapshotApplying, cx.store.is_installing().into());
    metrics.set(Scalar::DiskStalled, cx.disk.stall().is_some().into());
    metrics.set(Scalar::SyncsSkipped, cx.lone().skips_syncs().into());
    metrics.set(Scalar::StoreCorrupt, cx.is_store_corrupt().into());
    metrics.set(Scalar::ProposalsCommitted, cx.raft.commit().0);
    metrics.set(Scalar::ProposalsApplied, engine.applied_index());
    metrics.set(Scalar::ProposalsPending, pending_proposals as u64);
    metrics.set(Scalar::Revision, engine.revision() as u64);
    metrics.set(Scalar::CompactRevision, engine.compact_revision().max(0) as u64);
    metrics.set(Scalar::AuthRevision, engine.auth().revision());
    metrics.set(Scalar::IsStandby, engine.is_standby().into());
    metrics
        .set(Scalar::StandbyLag, if engine.is_standby() { cx.counters.standby_lag_us } else { 0 });
    metrics.set(Scalar::Keys, engine.keys_count());
    metrics.set(Scalar::DbSize, checkpoints.space.db_size_bytes(engine));
    metrics.set(Scalar::DbSizeInUse, engine.in_use_size_bytes());
    metrics.set(Scalar::QuotaBytes, cx.config.storage.quota_bytes().unwrap_or(u64::MAX));
}
