//! Asks a member for a *cut*: one revision for each shard of a keyspace, all from the same moment.
//!
//! Source: docs/design/keyspaces.md.

use std::convert::Infallible;
use std::time::Duration;

use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{CutRequest, CutResponse};
use net::etcd::proto::etcdserverpb::SnapshotRequest;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::grpc_client::Connection;
use crate::files::data_directory::random_u64;

const ATTEMPTS_MAX: u32 = 4;
/// More than the member's own limit, unless its election timeout exceeds 10 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The member keeps the backups for 60 s.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// One moment of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// In the order of the shards. They cover every write that was acknowledged before the call.
    pub revisions: Vec<i64>,
    /// Names the backups that the member keeps, or is 0.
    pub id: u64,
}

/// What a cut is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Only its revisions are needed.
    Revisions,
    /// The member also keeps each shard's backup at the cut.
    Backups,
}

/// Takes a cut, and repeats an attempt that was disturbed. `connection` has selected any shard of the
/// keyspace, and may call `Snapshot` there.
///
/// # Errors
/// The message says why there is no cut. The code is `Unimplemented` if the member or a leader runs an
/// older release, and `Unavailable` if a shard has no leader or all attempts were disturbed.
pub async fn take(connection: &Connection, purpose: Purpose) -> Result<Cut, Status> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let id = if purpose == Purpose::Backups { random_u64()?.max(1) } else { 0 };
        let status = match call(connection, CutRequest { id, renew: false }).await {
            Ok(CutResponse { revisions }) => return Ok(Cut { revisions, id }),
            Err(status) => status,
        };
        let text = status.message().strip_prefix("corestone: ");
        return Err(match (status.code(), text) {
            (Code::Aborted, _) if attempts < ATTEMPTS_MAX => continue,
            (Code::Aborted, Some(text)) => Status::unavailable(text),
            (Code::Unimplemented, None) => Status::unimplemented(
                "the member runs a release before 0.3.0, which takes no cuts; upgrade every member",
            ),
            (code, Some(text)) => Status::new(code, text),
            (_, None) => status.clone(),
        });
    }
}

impl Cut {
    /// The request for a shard's backup at this cut. Each shard serves it once, at the same member.
    pub fn request(&self) -> SnapshotRequest {
        SnapshotRequest { cut: self.id }
    }

    /// Has the member keep the backups for as long as this runs. `connection` selects the shard that took
    /// the cut. If the renewals fail, so do the downloads that begin too late.
    pub async fn keep(&self, connection: &Connection) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let renewal = call(connection, CutRequest { id: self.id, renew: true });
            let _ = timeout(RENEWAL_INTERVAL, renewal).await;
        }
    }
}

async fn call(connection: &Connection, request: CutRequest) -> Result<CutResponse, Status> {
    let silent = |_| Status::deadline_exceeded(format!("no response within {CALL_TIMEOUT:?}"));
    timeout(CALL_TIMEOUT, connection.unary(Method::Cut, request)).await.map_err(silent)?
}
