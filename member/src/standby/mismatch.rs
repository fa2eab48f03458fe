//! Stops a standby whose source does not have the history that it copied.
//!
//! Invariant: the stop is final, and changes no data, which may be the last good copy. From cluster
//! version 5 on, it is replicated. Before that, each member remembers it until it restarts.

use engine::command::standby::{Mismatch, Step};
use serde_json::json;
use shard::call::StandbyState;
use tonic::Status;

use super::Context;
use super::writer::Writer;

/// Records a mismatch, and returns it as an error.
pub(super) async fn stop(cx: &Context, mismatch: Mismatch) -> Status {
    let error = remember(cx, mismatch);
    let write = async { Writer::new(cx).await?.write(&Step::Stop(mismatch)).await };
    // After a failure, the next check writes the step again.
    let _ = write.await;
    error
}

/// Fails if the standby has stopped.
pub(super) async fn check(cx: &Context, state: &StandbyState) -> Result<(), Status> {
    match (state.standby.and_then(|standby| standby.mismatch), cx.mismatch.get()) {
        (Some(stored), _) => Err(remember(cx, stored)),
        (None, Some(found)) => Err(stop(cx, *found).await),
        (None, None) => Ok(()),
    }
}

fn remember(cx: &Context, mismatch: Mismatch) -> Status {
    let cause = match mismatch {
        Mismatch::Behind => "its revision or its compact revision was behind the standby's",
        Mismatch::HistoryId => "it has given the standby's last revision to another write",
        Mismatch::Keys => "it has other keys than the standby at the same revision",
        Mismatch::Restored => {
            "it begins after the standby's revision, and has changed or lost some of its keys"
        }
    };
    let text = format!(
        "the source has another history, as after a restore or a rebuild: {cause}; the standby keeps \
         its data, so save that or promote it with --force if you need it, and create a new standby"
    );
    if cx.mismatch.set(mismatch).is_ok() {
        let message = "the standby has stopped copying its source for good";
        cx.logger.log(crate::base::log::LogLevel::Error, message, &[("error", json!(text))]);
    }
    Status::failed_precondition(text)
}
