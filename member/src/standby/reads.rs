//! Makes a standby's reads linearizable with respect to its source. The reads that wait share one
//! request for the source's revision, and are served once this member has that revision.
//!
//! Invariant: the source is asked after a read has arrived, and before the standby is promoted.

use std::sync::Arc;
use std::time::Duration;

use api::{Charge, status};
use shard::call::{Call, Origin};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::link::{self, is_standby};
use super::{Context, failed};

/// The most reads that wait for the next request to the source.
pub(super) const WAITING_MAX: usize = 10_000;
/// How long reads wait for the source, and for this member to catch up with it.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) async fn confirm(cx: Arc<Context>, mut waiting: mpsc::Receiver<(Origin, Call, Charge)>) {
    let mut reads = Vec::new();
    while 0 < waiting.recv_many(&mut reads, WAITING_MAX).await {
        let is_current = matches!(timeout(2 * WAIT_MAX, catch_up(&cx)).await, Ok(Ok(())));
        cx.local.report_current(is_current).await;
        let verdict = match cx.local.current_state().await {
            Ok(state) if is_standby(&state) => is_current.then_some(true),
            // After the promotion, they are ordinary reads.
            state => state.ok().map(|_| false),
        };
        for (origin, mut read, _charge) in reads.drain(..) {
            match verdict {
                Some(is_confirmed) => {
                    if is_confirmed {
                        read.make_serializable();
                    }
                    cx.local.submit(origin, read).await;
                }
                None => cx.local.respond(origin, failed(refusal())).await,
            }
        }
    }
}

async fn catch_up(cx: &Context) -> Result<(), Status> {
    let (_, head) = link::head(cx, &cx.local.state().await?).await?;
    cx.local.catch_up(head.revision, Instant::now() + WAIT_MAX).await
}

/// The caller need not be an operator, so this names neither the source nor its error.
fn refusal() -> status::Status {
    let message = "corestone: this standby cannot confirm that it is current; use a serializable \
                   read, and see `corestone ctl follow status`";
    status::Status::new(status::Code::Unavailable, message)
}
