//! A blocking gRPC client that reconnects, and returns refusals so that they can be judged.

use std::collections::BTreeSet;

use ::tests::process::Member;
use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use prost::Message;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::TIMEOUT;
use crate::model::State;

/// As both ends of a range, this selects all keys.
pub const ALL: Bytes = Bytes::from_static(b"\0");

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Read {
    Linearizable,
    Serializable,
    /// A serializable read of an earlier revision.
    At(i64),
}

pub struct Client {
    channel: Channel,
    runtime: Runtime,
}

impl Client {
    pub fn of(member: &Member) -> Client {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let endpoint = Endpoint::from_shared(member.client_url()).unwrap().timeout(TIMEOUT);
        Client { channel: runtime.block_on(async { endpoint.connect_lazy() }), runtime }
    }

    async fn grpc(&self) -> Result<tonic::client::Grpc<Channel>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    pub fn call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let (request, path) = (Request::new(request), method.path().parse().unwrap());
        self.runtime.block_on(async {
            Ok(self.grpc().await?.unary(request, path, ProstCodec::default()).await?.into_inner())
        })
    }

    /// Watches all keys, for as long as `visit` returns true.
    pub fn watch(&self, start_revision: i64, mut visit: impl FnMut(pb::WatchResponse) -> bool) {
        let create = pb::WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let requests =
            tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
        let watch = async {
            let (mut grpc, path) = (self.grpc().await?, Method::Watch.path().parse().unwrap());
            let stream = grpc.streaming(Request::new(requests), path, ProstCodec::default());
            let mut stream = stream.await?.into_inner();
            while visit(stream.message().await?.expect("the watch stays open")) {}
            Ok::<_, Status>(())
        };
        let ended = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, watch).await });
        ended.expect("the watch delivers its events").unwrap();
    }

    /// Reads all keys.
    pub fn read(&self, read: Read) -> Result<State, Status> {
        let revision = if let Read::At(revision) = read { Some(revision) } else { None };
        let request = pb::RangeRequest {
            key: ALL,
            range_end: ALL,
            revision: revision.unwrap_or(0),
            serializable: read != Read::Linearizable,
            ..Default::default()
        };
        let range: pb::RangeResponse = self.call(Method::Range, request)?;
        let keys = range.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        Ok(State { revision: revision.unwrap_or(range.header.unwrap().revision), keys })
    }

    pub fn state(&self) -> State {
        self.read(Read::Linearizable).unwrap()
    }

    pub fn leases(&self) -> Result<BTreeSet<i64>, Status> {
        let list: pb::LeaseLeasesResponse =
            self.call(Method::LeaseLeases, pb::LeaseLeasesRequest {})?;
        Ok(list.leases.iter().map(|lease| lease.id).collect())
    }
}
