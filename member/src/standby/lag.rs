//! Measures how long this member takes to reach a revision that its source has shown, for the metric
//! and the health checks. While the source cannot be read, the lag is the age of its last revision.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::link::{self, is_standby};
use super::{Context, reads};

/// How often the lag is measured and published.
const INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn measure(cx: Arc<Context>) {
    let (mut lag, mut shown_at) = (Duration::ZERO, Instant::now());
    let mut awaited = None;
    loop {
        cx.link.set_lag(lag);
        let Ok(state) = cx.local.report_lag(lag).await else {
            sleep(INTERVAL).await;
            continue;
        };
        if !is_standby(&state) {
            return cx.link.distrust(Status::unavailable("the standby is promoted"));
        }
        if awaited.is_none() {
            sleep(INTERVAL).await;
            match timeout(2 * reads::WAIT_MAX, link::head(&cx, &state)).await {
                Ok(Ok((_, head))) => (awaited, shown_at) = (Some(head.revision), Instant::now()),
                // The state is from before the pause, and the snapshot may be complete by now.
                _ if state.standby.is_some_and(|standby| standby.is_loading()) => {}
                _ => cx.local.report_current(false).await,
            }
        }
        if let Some(revision) = awaited
            && cx.local.catch_up(revision, Instant::now() + INTERVAL).await.is_ok()
        {
            (awaited, lag) = (None, Duration::ZERO);
            cx.local.report_current(shown_at.elapsed() <= reads::WAIT_MAX).await;
        }
        lag = lag.max(shown_at.elapsed());
    }
}
