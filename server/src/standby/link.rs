//! The connection on which every member of a standby asks for its source's revision, and the lag that
//! it measures with that.
//!
//! Invariant: a source that is another cluster than the one that was copied, or that is behind the
//! standby, is refused.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use shard::call::StandbyState;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::Context;
use crate::source::{Head, Source, SourceAddress};

/// How often the lag is measured and published.
const LAG_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Link {
    pub address: SourceAddress,
    source: Mutex<Option<Source>>,
    lag: Mutex<Duration>,
    /// Why this member's last attempt to copy the source failed, until one succeeds.
    copy_error: Mutex<String>,
}

impl Link {
    pub fn new(address: SourceAddress) -> Link {
        let (source, lag, copy_error) = Default::default();
        Link { address, source, lag, copy_error }
    }

    /// Returns a member of the source with its current revision. Read `state` before the call.
    pub async fn head(&self, state: &StandbyState) -> Result<(Source, Head), Status> {
        let known = self.source.lock().expect("a panic ends the process").clone();
        if let Some(source) = known
            && let Ok(head) = source.head().await
        {
            return check_source(state, head).map(|()| (source, head));
        }
        let connected = self.connect(state).await;
        let source = connected.as_ref().ok().map(|(source, _)| source.clone());
        *self.source.lock().expect("a panic ends the process") = source;
        connected
    }

    /// Like [`Link::head`], on a new connection.
    pub async fn connect(&self, state: &StandbyState) -> Result<(Source, Head), Status> {
        let (source, head) = self.address.connect().await.map_err(|error| {
            Status::unavailable(format!("cannot read the source: {}", error.message()))
        })?;
        check_source(state, head).map(|()| (source, head))
    }

    pub fn lag(&self) -> Duration {
        *self.lag.lock().expect("a panic ends the process")
    }

    pub fn copy_error(&self) -> String {
        self.copy_error.lock().expect("a panic ends the process").clone()
    }

    pub fn set_copy_error(&self, error: String) {
        *self.copy_error.lock().expect("a panic ends the process") = error;
    }
}

fn check_source(state: &StandbyState, head: Head) -> Result<(), Status> {
    let source_id = state.standby.unwrap_or_default().source_id;
    if source_id != 0 && source_id != head.cluster_id {
        return Err(Status::failed_precondition(format!(
            "--follow names cluster {:x}, but this standby is a copy of cluster {source_id:x}; \
             correct the flag, or create a new standby",
            head.cluster_id
        )));
    }
    if head.revision < state.revision {
        return Err(Status::failed_precondition(format!(
            "the source is at revision {}, behind the standby's {}; if it was restored from a \
             backup, create a new standby",
            head.revision, state.revision
        )));
    }
    Ok(())
}

/// Whether the cluster is a standby that has not been promoted.
pub(super) fn is_standby(state: &StandbyState) -> bool {
    state.standby.is_some_and(|standby| !standby.is_promoted)
}

/// Measures how long this member takes to reach a revision that the source has shown. While the source
/// cannot be read, the lag is the age of the last revision that it showed.
pub(super) async fn measure_lag(cx: Arc<Context>) {
    let (mut lag, mut shown_at) = (Duration::ZERO, Instant::now());
    let mut awaited = None;
    loop {
        *cx.link.lag.lock().expect("a panic ends the process") = lag;
        let Ok(state) = cx.local.report_lag(lag).await else {
            sleep(LAG_INTERVAL).await;
            continue;
        };
        if !is_standby(&state) {
            return;
        }
        if awaited.is_none() {
            sleep(LAG_INTERVAL).await;
            if let Ok((_, head)) = cx.link.head(&state).await {
                (awaited, shown_at) = (Some(head.revision), Instant::now());
            }
        }
        if let Some(revision) = awaited
            && cx.local.catch_up(revision, Instant::now() + LAG_INTERVAL).await.is_ok()
        {
            (awaited, lag) = (None, Duration::ZERO);
        }
        lag = lag.max(shown_at.elapsed());
    }
}
