//! Makes a standby's reads linearizable with respect to its source. The reads that wait share one
//! request for the source's revision, and are served once this member has that revision.
//!
//! Invariant: the source is asked after a read has arrived, and before the standby is promoted.

use std::sync::Arc;
use std::time::Duration;

use api::status;
use shard::call::{Call, Origin};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::link::is_standby;
use super::{Context, failed, text_of};

/// The most reads that wait for the next request to the source.
pub(super) const WAITING_MAX: usize = 10_000;
/// How long reads wait for the source, and for this member to catch up with it.
const WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) async fn confirm(cx: Arc<Context>, mut waiting: mpsc::Receiver<(Origin, Call)>) {
    let mut reads = Vec::new();
    while 0 < waiting.recv_many(&mut reads, WAITING_MAX).await {
        let no_response = |_| Err(Status::unavailable("the source does not respond"));
        let caught_up = timeout(2 * WAIT_MAX, catch_up(&cx)).await.unwrap_or_else(no_response);
        let verdict = match cx.local.current_state().await {
            Ok(state) if is_standby(&state) => caught_up.map(|()| true),
            // After the promotion, they are ordinary reads.
            state => state.map(|_| false),
        };
        for (origin, mut read) in reads.drain(..) {
            match &verdict {
                Ok(is_confirmed) => {
                    if *is_confirmed {
                        read.make_serializable();
                    }
                    cx.local.submit(origin, read).await;
                }
                Err(error) => cx.local.respond(origin, failed(refusal(error))).await,
            }
        }
    }
}

async fn catch_up(cx: &Context) -> Result<(), Status> {
    let (_, head) = cx.link.head(&cx.local.state().await?).await?;
    cx.local.catch_up(head.revision, Instant::now() + WAIT_MAX).await
}

fn refusal(error: &Status) -> status::Status {
    let message = format!(
        "corestone: this standby cannot confirm that it is current, so use a serializable read: {}",
        text_of(error)
    );
    status::Status::new(status::Code::Unavailable, message)
}
