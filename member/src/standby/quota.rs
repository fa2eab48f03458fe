//! Decides whether a standby's steps count toward its quota. The same data can take up to three times the
//! space that it takes in etcd, so they count only while the source is above that quota too.

use std::time::Duration;

use serde_json::json;
use shard::call::StandbyState;
use tokio::time::Instant;
use tonic::Status;

use crate::base::log::Logger;
use crate::remote::source::Source;

/// How long the source's size is relied on.
const SIZE_LIFETIME: Duration = Duration::from_millis(500);

pub(super) struct Quota {
    source: Source,
    /// When the source was last found within the quota.
    fitted_at: Option<Instant>,
}

impl Quota {
    pub fn new(source: Source) -> Quota {
        Quota { source, fitted_at: None }
    }

    /// Whether a step of `cost_bytes` is to be refused for lack of space.
    pub async fn is_exceeded(
        &mut self,
        state: &StandbyState,
        cost_bytes: u64,
        logger: &Logger,
    ) -> Result<bool, Status> {
        if state.used_bytes + cost_bytes < state.quota_bytes
            || self.fitted_at.is_some_and(|at| at.elapsed() < SIZE_LIFETIME)
        {
            return Ok(false);
        }
        let status = self.source.status().await?;
        // etcd can end up a little above its quota, which it reports from 3.6 on.
        let fits = |bytes: i64| 0 < bytes && bytes.unsigned_abs() <= state.quota_bytes;
        if !fits(status.db_size_in_use) && !fits(status.db_size_quota) {
            return Ok(true);
        }
        if self.fitted_at.replace(Instant::now()).is_none() {
            let message = "the standby has reached its quota, and goes on because its source has not; \
                           raise its --quota-backend-bytes before you promote it";
            logger.warn(message, &[("quota-bytes", json!(state.quota_bytes))]);
        }
        Ok(false)
    }
}

/// Fails if a promoted cluster would refuse its first write.
pub(super) fn check_promotion(state: &StandbyState) -> Result<(), Status> {
    let StandbyState { used_bytes, quota_bytes, .. } = state;
    if quota_bytes <= used_bytes {
        return Err(Status::failed_precondition(format!(
            "the standby is not promoted, because it uses {used_bytes} bytes and its quota is \
             {quota_bytes}; restart its members with a higher --quota-backend-bytes"
        )));
    }
    Ok(())
}
