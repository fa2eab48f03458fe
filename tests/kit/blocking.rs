//! A blocking gRPC client for corestone and etcd. It connects on first use, and again after a failure.

use std::collections::{BTreeMap, BTreeSet};

use crate::process::Member;
use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::mvccpb::KeyValue;
use prost::Message;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::runtime::new_runtime;
use crate::wait::TIMEOUT;

/// As both ends of a range, this selects all keys.
pub const ALL: Bytes = Bytes::from_static(b"\0");

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Read {
    Linearizable,
    Serializable,
    /// A serializable read of an earlier revision.
    At(i64),
}

/// All keys and leases of a store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub revision: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// Granted TTLs by ID.
    pub leases: BTreeMap<i64, i64>,
}

pub struct Client {
    channel: Channel,
    keyspace: Option<String>,
    runtime: Runtime,
}

impl Client {
    pub fn of(member: &Member) -> Client {
        Client::at(member.client_url(), None)
    }

    pub fn at(url: String, keyspace: Option<&str>) -> Client {
        let (runtime, endpoint) =
            (new_runtime(), Endpoint::from_shared(url).unwrap().timeout(TIMEOUT));
        let channel = runtime.block_on(async { endpoint.connect_lazy() });
        Client { channel, keyspace: keyspace.map(str::to_owned), runtime }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(name) = &self.keyspace {
            request.metadata_mut().insert("corestone-keyspace", name.parse().unwrap());
        }
        request
    }

    async fn grpc(&self) -> Result<tonic::client::Grpc<Channel>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc.max_decoding_message_size(usize::MAX))
    }

    /// Makes a call that must succeed.
    #[track_caller]
    pub fn call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> R {
        self.try_call(method, request).unwrap()
    }

    pub fn try_call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let (request, path) = (self.request(request), method.path().parse().unwrap());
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
            let stream = grpc.streaming(self.request(requests), path, ProstCodec::default());
            let mut stream = stream.await?.into_inner();
            while visit(stream.message().await?.expect("the watch stays open")) {}
            Ok::<_, Status>(())
        };
        let ended = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, watch).await });
        ended.expect("the watch delivers its events").unwrap();
    }

    /// Returns the revision that was read, and all its keys.
    pub fn read(&self, read: Read) -> Result<(i64, BTreeMap<Bytes, KeyValue>), Status> {
        let revision = if let Read::At(revision) = read { Some(revision) } else { None };
        let request = pb::RangeRequest {
            key: ALL,
            range_end: ALL,
            revision: revision.unwrap_or(0),
            serializable: read != Read::Linearizable,
            ..Default::default()
        };
        let range: pb::RangeResponse = self.try_call(Method::Range, request)?;
        let keys = range.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        Ok((revision.unwrap_or(range.header.unwrap().revision), keys))
    }

    /// Puts an empty value.
    pub fn put(&self, key: &str) {
        let request = pb::PutRequest { key: key.to_owned().into(), ..Default::default() };
        let _: pb::PutResponse = self.call(Method::Put, request);
    }

    pub fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest { revision, physical: true };
        let _: pb::CompactionResponse = self.call(Method::Compact, request);
    }

    #[track_caller]
    pub fn state(&self) -> State {
        let (revision, keys) = self.read(Read::Linearizable).unwrap();
        let with_ttl = |id| {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let response: pb::LeaseTimeToLiveResponse = self.call(Method::LeaseTimeToLive, request);
            (id, response.granted_ttl)
        };
        State { revision, keys, leases: self.leases().unwrap().into_iter().map(with_ttl).collect() }
    }

    pub fn leases(&self) -> Result<BTreeSet<i64>, Status> {
        let list: pb::LeaseLeasesResponse =
            self.try_call(Method::LeaseLeases, pb::LeaseLeasesRequest {})?;
        Ok(list.leases.iter().map(|lease| lease.id).collect())
    }
}
