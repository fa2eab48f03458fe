//! The *source thread* of a member that runs with `--follow`. It connects a standby, a read-only copy
//! of another cluster, to that cluster, its source.
//!
//! On the leader, the thread copies the source (`copy`). On every member it keeps a connection to a
//! source with the same history (`link`, `proof`), measures the lag (`lag`), confirms linearizable reads
//! (`reads`), serves the requests for the status and the promotion, and afterwards renews the leases
//! that the source still renews (`inherited`). It reaches the member's replica through calls (`local`),
//! and changes a standby's store only by proposing steps (`writer`).
//!
//! Invariant: the thread keeps nothing that a restart or a new leader needs.
//!
//! Source: `docs/design/standby.md`.

mod base;
mod compare;
mod copy;
mod inherited;
mod lag;
mod leases;
mod link;
mod local;
mod mismatch;
mod overlap;
mod promote;
mod proof;
mod quota;
mod reads;
mod snapshot;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::status::{self, TOO_MANY_REQUESTS};
use engine::command::standby::Mismatch;
use link::Link;
use local::Local;
use shard::call::{Call, Message, Origin, Outcome, StandbyCall, StandbyResponse};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::base::log::Logger;
use crate::driver::mesh::{BATCHES_MAX, Mesh};
use crate::driver::threads::STANDBY_BLOCKING_THREADS;
use crate::remote::source::SourceAddress;

/// The most requests for the status or the promotion that are served at a time.
const REQUESTS_MAX: usize = 4;

/// What the thread's tasks share.
struct Context {
    local: Local,
    link: Link,
    /// The mismatch with the source that this member has logged.
    mismatch: OnceLock<Mismatch>,
    /// Where a snapshot is stored while it is read.
    directory: PathBuf,
    logger: Logger,
}

/// Starts the thread, which runs until the process ends.
pub(crate) fn start(
    address: SourceAddress,
    mesh: &Arc<Mesh>,
    directory: PathBuf,
    logger: Logger,
) -> io::Result<()> {
    let (sender, batches) = mpsc::channel(BATCHES_MAX);
    mesh.attach_source_thread(sender);
    let (local, link) = (Local::new(Arc::clone(mesh)), Link::new(address));
    let cx = Arc::new(Context { local, link, mismatch: OnceLock::new(), directory, logger });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(STANDBY_BLOCKING_THREADS)
        .thread_keep_alive(Duration::from_secs(u32::MAX.into()))
        .build()?;
    // tokio panics if it is refused a blocking thread while it has none, so one is kept from now on.
    drop(runtime.spawn_blocking(|| ()));
    let run = move || runtime.block_on(dispatch(cx, batches));
    std::thread::Builder::new().name("source".to_owned()).spawn(run).map(drop)
}

/// Hands each message from the replica to its task, without waiting for any.
async fn dispatch(cx: Arc<Context>, mut batches: mpsc::Receiver<Vec<Message>>) {
    let (reads, waiting_reads) = mpsc::channel(reads::WAITING_MAX);
    tokio::spawn(reads::confirm(Arc::clone(&cx), waiting_reads));
    tokio::spawn(link::prove_on_demand(Arc::clone(&cx)));
    tokio::spawn(lag::measure(Arc::clone(&cx)));
    tokio::spawn(inherited::run(Arc::clone(&cx)));
    tokio::spawn(copy::run(Arc::clone(&cx)));
    // Dropping a request's sender cancels it.
    let mut requests: BTreeMap<Origin, oneshot::Sender<()>> = BTreeMap::new();
    let mut batch = Vec::new().into_iter();
    loop {
        let Some(message) = batch.next() else {
            let Some(next) = batches.recv().await else { return };
            batch = next.into_iter();
            continue;
        };
        let refused = match message {
            Message::Response(response) => {
                cx.local.on_response(response);
                continue;
            }
            Message::Call(origin, Call::Standby(call)) => {
                requests.retain(|_, cancel| !cancel.is_closed());
                let is_full = requests.len() == REQUESTS_MAX;
                if !is_full {
                    let (cancel, canceled) = oneshot::channel();
                    requests.insert(origin, cancel);
                    tokio::spawn(serve(Arc::clone(&cx), origin, *call, canceled));
                }
                is_full.then_some(origin)
            }
            Message::Call(origin, Call::Abandon) => {
                requests.remove(&origin);
                None
            }
            Message::ChargedCall(read) => reads.try_send(*read).err().map(|it| it.into_inner().0),
            other => unreachable!("{other:?} is not for the source thread"),
        };
        if let Some(origin) = refused {
            cx.local.respond(origin, failed(TOO_MANY_REQUESTS)).await;
        }
    }
}

/// A promotion that outlived its client could fence the source, or promote the standby, after the
/// operator has given up.
async fn serve(
    cx: Arc<Context>,
    origin: Origin,
    call: StandbyCall,
    canceled: oneshot::Receiver<()>,
) {
    let work = async {
        match call {
            StandbyCall::Status(request) => {
                compare::status(&cx, request).await.map(StandbyResponse::Status)
            }
            StandbyCall::Promote(request) => {
                promote::run(&cx, request).await.map(StandbyResponse::Promoted)
            }
            other => unreachable!("the replica serves {other:?}"),
        }
    };
    let response = tokio::select! {
        biased;
        _ = canceled => Err(Status::cancelled("the client canceled the request")),
        response = work => response,
    };
    let outcome = match response {
        Ok(response) => Outcome::Standby(Box::new(response)),
        Err(error) => {
            let message =
                format!("corestone: {}", text_of(&error).trim_start_matches("corestone: "));
            failed(status::Status::new(status::Code::FailedPrecondition, message))
        }
    };
    cx.local.respond(origin, outcome).await;
}

fn failed(status: status::Status) -> Outcome {
    Outcome::Standby(Box::new(StandbyResponse::Failed(status)))
}

/// An error's message, which may quote the source, without control characters.
fn text_of(error: &Status) -> String {
    error.message().replace(char::is_control, " ")
}

/// Whether `error` is this refusal of the replica.
fn is(error: &Status, refusal: &status::Status) -> bool {
    error.message() == refusal.message
}
