//! Keeps the file that makes a directory or prefix the archive of one cluster.
//!
//! Invariants:
//! - No segment is written before the marker has the current format and a trial write has passed.
//! - A start does not wait for either, because on a full disk files must expire first.

use std::sync::{Arc, OnceLock};

use member::base::log::LogLevel;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::context::{Context, Warning};
use crate::archive::error::ArchiveError;
use crate::archive::group::Group;
use crate::archive::series::Series;
use crate::archive::store::Store;

#[derive(Debug, Default)]
pub(super) struct Marker {
    cluster_id: OnceLock<u64>,
    prepared: OnceCell<()>,
}

/// The cluster that the marker names, in any format.
pub(super) async fn owner(store: &Store) -> Result<Option<u64>, ArchiveError> {
    match store.format_1_owner().await? {
        None => store.cluster_id().await,
        owner => Ok(owner),
    }
}

fn check_owner(store: &Store, owner: Option<u64>, cluster_id: u64) -> Result<(), ArchiveError> {
    let Some(owner) = owner.filter(|owner| *owner != cluster_id) else { return Ok(()) };
    Err(ArchiveError::Refused(format!(
        "{} is the archive of cluster {owner:x}, and the endpoints belong to cluster {cluster_id:x}; \
         give --to another destination",
        store.location()
    )))
}

impl Marker {
    /// Makes this the archive of a cluster, unless it is another's.
    pub(super) async fn claim(&self, store: &Store, cluster_id: u64) -> Result<(), ArchiveError> {
        let mut owner = owner(store).await?;
        if owner.is_none() {
            // The marker alone may have been lost.
            let series = Series::open(store, &Group::default_keyspace()).await?;
            owner = series.tail.map(|tail| tail.cluster_id);
        }
        check_owner(store, owner, cluster_id)?;
        self.cluster_id.get_or_init(|| cluster_id);
        match self.prepare(store).await {
            Err(ArchiveError::Full(_)) => Ok(()),
            prepared => prepared,
        }
    }

    /// Makes a claimed archive ready for segments.
    pub(super) async fn prepare(&self, store: &Store) -> Result<(), ArchiveError> {
        let cluster_id = *self.cluster_id.get().expect("the tasks start after the claim");
        let prepare = || async {
            if store.format_1_owner().await?.is_none() {
                store.claim(cluster_id).await?;
            }
            store.check_writes(cluster_id).await?;
            store.upgrade().await
        };
        self.prepared.get_or_try_init(prepare).await.copied()
    }
}

/// Writes the marker again whenever it is missing. Returns once it is corrupt or another cluster's.
pub(super) async fn keep(context: Arc<Context>, cluster_id: u64) -> ArchiveError {
    let mut warning = Warning::default();
    loop {
        sleep(context.check_interval()).await;
        match recheck(&context, cluster_id).await {
            Ok(()) => context.metrics.lacks_marker.set(0),
            Err(error @ ArchiveError::Refused(_)) => return error,
            Err(error) => warning.log(&context.logger, "cannot check the archive's files", error),
        }
    }
}

async fn recheck(context: &Context, cluster_id: u64) -> Result<(), ArchiveError> {
    let owner = owner(&context.store).await?;
    if owner.is_some() {
        return check_owner(&context.store, owner, cluster_id);
    }
    if context.metrics.lacks_marker.get() == 0 {
        let message = "the archive's marker is missing, and is written again; check that the \
                       storage is mounted and that nothing else removes files";
        context.logger.log(LogLevel::Error, message, &[]);
    }
    context.metrics.lacks_marker.set(1);
    // If files are still being removed, the next check tries again.
    context.store.claim(cluster_id).await.map_err(|error| ArchiveError::Failed(error.to_string()))
}
