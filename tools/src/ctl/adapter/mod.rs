//! Serves the binary protocol inside `corestone ctl` by calling etcd's gRPC API.
//!
//! The client turns to this adapter when an endpoint has only gRPC: etcd or a proxy. So each command has one
//! implementation, and keeps the client's failover, resumed watches and locks.
//!
//! Invariants:
//! - Each request makes one call, which is never repeated here.
//! - When the gRPC connection fails, the client's connection closes. The client then decides what is
//!   safe to repeat.
//! - A request for another keyspace than the default one never reaches etcd, which would ignore the name.

mod calls;
pub(super) mod convert;
mod coordination;
mod link;
mod watch;

use std::sync::{Arc, OnceLock};

use api::wire::{FeedOutcome, ServerIdentity, ServerLimits, WireSession, limits};
use corestone_client::Options;
use corestone_client::adapter::{ADAPTER, Adapter};
use futures_util::future::BoxFuture;
use member::remote::grpc_client::InvalidEndpoint;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::{Code, Status};

use super::grpc;
use calls::Calls;
use link::Link;

/// The cluster identity that stands for any etcd. It separates etcd from a corestone that has taken over
/// its cluster ID.
const ETCD_IDENTITY: u64 = u64::MAX;
/// Stands for the keyspace's ID, which gRPC does not report.
const UNKNOWN_KEYSPACE: u64 = u64::MAX;
const BUFFER_BYTES: usize = 64 * 1024;

pub(super) struct GrpcAdapter {
    settings: grpc::Settings,
}

impl GrpcAdapter {
    /// Gives all clients of this process the adapter.
    pub(super) fn install(settings: grpc::Settings) {
        static INSTANCE: OnceLock<GrpcAdapter> = OnceLock::new();
        ADAPTER.get_or_init(|| INSTANCE.get_or_init(|| GrpcAdapter { settings }));
    }
}

impl Adapter for GrpcAdapter {
    fn keeps_order(&self) -> bool {
        true
    }

    fn is_required(&self) -> bool {
        self.settings.is_required
    }

    fn open<'a>(
        &self,
        url: String,
        options: &'a Options,
        only_etcd: bool,
    ) -> BoxFuture<'a, Result<DuplexStream, String>> {
        let settings = self.settings.clone();
        Box::pin(async move {
            let link =
                connect(&url, options, settings).await.map_err(|it| it.message().to_owned())?;
            if only_etcd && !link.is_etcd {
                return Err("this is not etcd".to_owned());
            }
            let (near, far) = tokio::io::duplex(BUFFER_BYTES);
            tokio::spawn(serve(far, Arc::new(link)));
            Ok(near)
        })
    }
}

async fn connect(url: &str, options: &Options, settings: grpc::Settings) -> Result<Link, Status> {
    let invalid = |error: InvalidEndpoint| Status::invalid_argument(error.to_string());
    let server = grpc::open(&url.parse().map_err(invalid)?, options, false).await?;
    let is_etcd = grpc::is_etcd(&server).await?;
    let header = match calls::current_header(&server).await {
        // The endpoint is a keyspace's host name. Each call is refused likewise, unless it names the keyspace.
        Err(status) if status.code() == Code::FailedPrecondition => Default::default(),
        header => header?,
    };
    let (cluster_id, member_id) = (header.cluster_id, header.member_id);
    let identity = ServerIdentity { cluster_id, member_id, server_version: String::new() };
    // The server applies its own limit.
    let request_size_bytes_max = (limits::FRAME_SIZE_BYTES_MAX - limits::FRAME_SLACK_BYTES) as u32;
    let limits = ServerLimits { request_size_bytes_max, ..ServerLimits::default() };
    let cluster_identity = if is_etcd { ETCD_IDENTITY } else { 0 };
    let session =
        WireSession::new(identity, limits).with_failover(cluster_identity).with_coordination();
    Ok(Link::new(session, server, settings, is_etcd))
}

/// Serves one connection until either side fails or closes.
async fn serve(mut client: DuplexStream, link: Arc<Link>) -> Option<()> {
    let (mut calls, mut buffer) = (Calls::new(Arc::clone(&link)), vec![0; BUFFER_BYTES]);
    let mut size = 0;
    loop {
        let fed = link.session().feed(&buffer[..std::mem::take(&mut size)], &mut calls);
        let output = link.session().outbox().take_output(Vec::new());
        link.capacity_changed.notify_waiters();
        if !output.is_empty() {
            client.write_all(&output).await.ok()?;
            continue;
        }
        if fed == FeedOutcome::Closed {
            return None;
        }
        tokio::select! {
            biased;
            () = link.has_output.notified() => {}
            Some(ended) = calls.tasks.join_next() => ended.ok()?.ok()?,
            read = client.read(&mut buffer), if fed == FeedOutcome::Drained => {
                size = read.ok().filter(|size| 0 < *size)?;
            }
        }
    }
}
