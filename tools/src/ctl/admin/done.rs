//! Makes and prints the changes whose response has only a header.

use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb;
use prost::Message;

use super::client::AdminClient;
use super::shards::{Shards, is_done};
use crate::common::failure::Failure;
use crate::ctl::options::CtlOptions;
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple};
use crate::ctl::printer::Output;

/// A response, and its line in the `simple` format.
pub(super) const DONE: &Output<(Done, Vec<u8>)> = &[
    (Simple, |out, (_, line)| out.raw_line(line)),
    (Json, |out, (done, _)| out.grpc_json_header(done.header)),
    (Fields, |out, (done, _)| out.grpc_header_fields(done.header)),
    (Protobuf, |out, (done, _)| out.protobuf(done)),
];

/// Any response of which only the header matters. Every response has it as its first field.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Done {
    #[prost(message, optional, tag = "1")]
    header: Option<etcdserverpb::ResponseHeader>,
}

impl Done {
    /// Connects, and makes one call in every shard.
    pub(super) async fn call(
        options: &CtlOptions,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<Done, Failure> {
        Done::call_each(&mut Shards::connect(options).await?, method, request).await
    }

    pub(super) async fn call_each(
        shards: &mut Shards,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<Done, Failure> {
        let call = async |client: &mut AdminClient| client.call(method, request.clone()).await;
        shards.change(call, |failure| is_done(method, failure)).await
    }
}
