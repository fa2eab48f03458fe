//! A blocking gRPC client, so that one test can use both corestone and etcd.

use std::collections::BTreeMap;

use ::tests::process::Member;
use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use prost::Message;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::TIMEOUT;
use crate::model::State;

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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let endpoint = Endpoint::from_shared(url).unwrap().timeout(TIMEOUT);
        let channel = runtime.block_on(endpoint.connect()).unwrap();
        Client { channel, keyspace: keyspace.map(str::to_owned), runtime }
    }

    #[track_caller]
    pub fn call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> R {
        let mut request = tonic::Request::new(request);
        if let Some(name) = &self.keyspace {
            request.metadata_mut().insert("corestone-keyspace", name.parse().unwrap());
        }
        let mut grpc =
            tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let response = self.runtime.block_on(async {
            grpc.ready().await.unwrap();
            grpc.unary(request, method.path().parse().unwrap(), ProstCodec::default()).await
        });
        response.unwrap().into_inner()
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

    /// Reads all keys and leases.
    pub fn state(&self) -> State {
        let all = Bytes::from_static(b"\0");
        let request = pb::RangeRequest { key: all.clone(), range_end: all, ..Default::default() };
        let range: pb::RangeResponse = self.call(Method::Range, request);
        let list: pb::LeaseLeasesResponse =
            self.call(Method::LeaseLeases, pb::LeaseLeasesRequest {});
        let with_ttl = |lease: &pb::LeaseStatus| {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: false };
            let response: pb::LeaseTimeToLiveResponse = self.call(Method::LeaseTimeToLive, request);
            (lease.id, response.granted_ttl)
        };
        State {
            revision: range.header.unwrap().revision,
            keys: range.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect(),
            leases: list.leases.iter().map(with_ttl).collect::<BTreeMap<_, _>>(),
        }
    }
}
