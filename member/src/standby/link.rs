//! The connection on which every member of a standby asks for its source's revision.
//!
//! Invariants:
//! - A connection is handed out only after the source's history was proved to contain the standby's.
//! - A failed call ends that proof, because behind a proxy the connection outlives the source's process.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use shard::call::StandbyState;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

use super::{Context, mismatch, proof};
use crate::remote::source::{Head, Source, SourceAddress};

/// The pause between proofs while the leader downloads a snapshot. Each one logs in to the source.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Link {
    address: SourceAddress,
    proof: watch::Sender<Proof>,
    lag: Mutex<Duration>,
    /// Why this member's last attempt to copy the source failed, until one succeeds.
    copy_error: Mutex<String>,
}

#[derive(Clone)]
enum Proof {
    Wanted,
    Holds(Arc<Source>),
    NeedsSnapshot,
    Failed(Status),
}

impl Link {
    pub fn new(address: SourceAddress) -> Link {
        let (lag, copy_error) = Default::default();
        Link { address, proof: watch::Sender::new(Proof::NeedsSnapshot), lag, copy_error }
    }

    /// Connects to the source's next member, and proves nothing about it.
    pub async fn dial(&self) -> Result<(Source, Head), Status> {
        self.address.connect().await.map_err(unreadable)
    }

    /// Opens a second connection to a member. It reaches the same history, because the first one still
    /// works afterwards.
    pub async fn duplicate(&self, source: &Source) -> Result<Source, Status> {
        let (second, _) = self.address.connect_to(source.endpoint()).await.map_err(unreadable)?;
        source.head().await.map(|_| second)
    }

    /// The standby has just loaded a snapshot from `source`, so it needs no further proof.
    pub async fn trust(&self, source: &Source) -> Result<(), Status> {
        self.proof.send_replace(Proof::Holds(Arc::new(self.duplicate(source).await?)));
        Ok(())
    }

    /// Closes the connection after `error`. The next caller gets a new one, with a new proof.
    pub fn distrust(&self, error: Status) {
        if matches!(*self.proof.borrow(), Proof::Holds(_)) {
            self.proof.send_replace(Proof::Failed(error));
        }
    }

    /// Tries the current connection, and then a new one.
    async fn proved_head(&self) -> Result<Option<(Source, Head)>, Status> {
        let known = self.proof.borrow().clone();
        if let Proof::Holds(source) = &known
            && let Ok(head) = source.head().await
        {
            return Ok(Some((Source::clone(source), head)));
        }
        self.proof.send_if_modified(|proof| {
            let is_outdated = match (&*proof, &known) {
                (Proof::Holds(current), Proof::Holds(failed)) => Arc::ptr_eq(current, failed),
                (Proof::Holds(_) | Proof::Wanted, _) => false,
                (Proof::NeedsSnapshot | Proof::Failed(_), _) => true,
            };
            if is_outdated {
                *proof = Proof::Wanted;
            }
            is_outdated
        });
        match self.wait_for(|proof| !matches!(proof, Proof::Wanted)).await {
            Proof::Holds(source) => {
                let head = source.head().await.map_err(unreadable);
                let head = head.inspect_err(|error| self.distrust(error.clone()))?;
                Ok(Some((Source::clone(&source), head)))
            }
            Proof::Failed(error) => Err(error),
            Proof::NeedsSnapshot | Proof::Wanted => Ok(None),
        }
    }

    async fn wait_for(&self, is_wanted: impl FnMut(&Proof) -> bool) -> Proof {
        self.proof.subscribe().wait_for(is_wanted).await.expect("this has the sender").clone()
    }

    pub fn lag(&self) -> Duration {
        *self.lag.lock().expect("a panic ends the process")
    }

    pub fn set_lag(&self, lag: Duration) {
        *self.lag.lock().expect("a panic ends the process") = lag;
    }

    pub fn copy_error(&self) -> String {
        self.copy_error.lock().expect("a panic ends the process").clone()
    }

    pub fn set_copy_error(&self, error: String) {
        *self.copy_error.lock().expect("a panic ends the process") = error;
    }
}

pub(super) fn unreadable(error: Status) -> Status {
    Status::unavailable(format!("cannot read the source: {}", error.message()))
}

/// Returns a member of the source with its current revision, or `None` if the standby needs a snapshot
/// before anything can be proved. Read `state` before the call.
pub(super) async fn try_head(
    cx: &Context,
    state: &StandbyState,
) -> Result<Option<(Source, Head)>, Status> {
    mismatch::check(cx, state).await?;
    if state.standby.unwrap_or_default().is_loading() {
        return Ok(None);
    }
    let Some((source, head)) = cx.link.proved_head().await? else { return Ok(None) };
    proof::check_head(cx, state, head).await.map(|()| Some((source, head)))
}

/// Like [`try_head`], for a caller that cannot load a snapshot.
pub(super) async fn head(cx: &Context, state: &StandbyState) -> Result<(Source, Head), Status> {
    let message = "the standby must first load a new snapshot of its source; see its leader's log";
    try_head(cx, state).await?.ok_or_else(|| Status::unavailable(message))
}

/// Makes the proofs that are wanted. One can take longer than its callers wait.
pub(super) async fn prove_on_demand(cx: Arc<Context>) {
    loop {
        cx.link.wait_for(|proof| matches!(proof, Proof::Wanted)).await;
        let proved = tokio::select! {
            biased;
            _ = cx.link.wait_for(|proof| !matches!(proof, Proof::Wanted)) => continue,
            proved = proof::connect(&cx) => proved,
        };
        let needs_snapshot = matches!(proved, Ok(None));
        cx.link.proof.send_replace(match proved {
            Ok(Some(source)) => Proof::Holds(Arc::new(source)),
            Ok(None) => Proof::NeedsSnapshot,
            Err(error) => Proof::Failed(error),
        });
        if needs_snapshot {
            sleep(SNAPSHOT_PAUSE).await;
        }
    }
}

/// Whether the cluster is a standby that has not been promoted.
pub(super) fn is_standby(state: &StandbyState) -> bool {
    state.standby.is_some_and(|standby| !standby.is_promoted)
}
