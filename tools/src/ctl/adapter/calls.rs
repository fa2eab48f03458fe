//! Starts the gRPC call for each request of the binary protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::status::Code;
use api::wire::{
    ClusterRequest, CoordinationRequest, FailoverRequest, Flow, HistoryReply, KeyspaceReply,
    KeyspaceRequest, Outbox, Request, ShardMap, ShardReport, VersionRequest, Versions,
    WireApplication, WireResponse,
};
use futures_util::future::BoxFuture;
use member::remote::grpc_client::Connection;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use prost::Message;
use tokio::task::JoinSet;
use tonic::Status;

use super::link::Link;
use super::watch::{self, Watch};
use super::{UNKNOWN_KEYSPACE, convert, coordination};
use crate::ctl::admin::client::LACKS_COMMAND;
use crate::ctl::grpc;
use crate::ctl::options::names_other;

const NOT_IN_ETCD: &str = "the endpoint is etcd, which has no call for add, append, put --ttl, ls or fence; \
    check --endpoints";

pub(super) struct Calls {
    link: Arc<Link>,
    /// A task fails only if the gRPC connection is lost.
    pub tasks: JoinSet<Result<(), Status>>,
    watches: BTreeMap<u64, Watch>,
}

impl Calls {
    pub fn new(link: Arc<Link>) -> Calls {
        Calls { link, tasks: JoinSet::new(), watches: BTreeMap::new() }
    }

    /// Runs a call that either responds to the request or returns its error.
    fn start(&mut self, id: u64, call: BoxFuture<'static, Result<(), Status>>) -> Flow {
        let link = Arc::clone(&self.link);
        self.tasks.spawn(async move {
            match call.await {
                Err(status) if !grpc::is_connection_lost(&status) => {
                    let code = Code::from_u32(status.code() as u32).unwrap_or(Code::Unknown);
                    let status = api::status::Status::new(code, status.message().to_owned());
                    link.send(|outbox| outbox.error(id, &status));
                    Ok(())
                }
                outcome => outcome,
            }
        });
        Flow::Continue
    }

    fn forward(&mut self, id: u64, method: Method, request: Vec<u8>) -> Flow {
        let link = Arc::clone(&self.link);
        let call = async move {
            let response = link.settings.apply(&link.server())?.call_raw(method, request).await?;
            let sent = link.send(|outbox| convert::respond(outbox, id, method, response));
            sent.map_err(|error| Status::internal(error.to_string()))
        };
        self.start(id, Box::pin(call))
    }

    fn log_in(&mut self, id: u64, name: String, password: String) -> Flow {
        let link = Arc::clone(&self.link);
        let call = async move {
            let mut server = link.server();
            server.log_in(&name, &password).await?;
            link.set_server(server);
            link.send(|outbox| outbox.respond(id, 0, WireResponse::Authenticate { revision: 0 }));
            Ok(())
        };
        self.start(id, Box::pin(call))
    }

    fn refuse(&self, outbox: &mut Outbox, id: u64) {
        let message = match self.link.settings.is_required {
            _ if self.link.is_etcd => LACKS_COMMAND,
            true => "this command cannot use --auth-jwt-token; use --user or a client certificate",
            false => {
                "this endpoint has only gRPC, as a proxy does; for this command, use a member's own client \
                 URL, and upgrade a member of a release before 0.2.4"
            }
        };
        outbox.error(id, &api::status::Status::fixed(Code::Unimplemented, message));
    }
}

impl WireApplication for Calls {
    fn on_request(&mut self, _: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        let (method, request) = match request {
            Request::Range(it) => (Method::Range, convert::range_request(&it).encode_to_vec()),
            Request::Put(it) => (Method::Put, convert::put_request(&it).encode_to_vec()),
            Request::DeleteRange(it) => {
                (Method::DeleteRange, convert::delete_request(&it).encode_to_vec())
            }
            Request::Txn(it) => (Method::Txn, convert::txn_request(&it).encode_to_vec()),
            Request::Compact { revision, physical } => {
                (Method::Compact, pb::CompactionRequest { revision, physical }.encode_to_vec())
            }
            Request::LeaseGrant { id, ttl_s } => {
                (Method::LeaseGrant, pb::LeaseGrantRequest { id, ttl: ttl_s }.encode_to_vec())
            }
            Request::LeaseRevoke { id } => {
                (Method::LeaseRevoke, pb::LeaseRevokeRequest { id }.encode_to_vec())
            }
            // A stream of one request looks the same on the wire as a unary call.
            Request::LeaseKeepAlive { id } => {
                (Method::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id }.encode_to_vec())
            }
            Request::LeaseTimeToLive { id, keys } => {
                (Method::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id, keys }.encode_to_vec())
            }
            Request::Leases => (Method::LeaseLeases, Vec::new()),
            Request::Status => (Method::Status, Vec::new()),
            Request::Authenticate { name, password } => {
                return self.log_in(id, name.to_owned(), password.0.to_owned());
            }
            Request::WatchCreate(create) => {
                let (watch, call) = Watch::new(Arc::clone(&self.link), id, &create);
                self.watches.retain(|_, watch| watch.is_open());
                self.watches.insert(id, watch);
                return self.start(id, call);
            }
            Request::WatchCancel => {
                self.watches.remove(&id);
                return Flow::Continue;
            }
            Request::WatchProgress => {
                self.watches.get(&id).into_iter().for_each(Watch::request_progress);
                return Flow::Continue;
            }
        };
        self.forward(id, method, request)
    }

    fn on_cluster_request(&mut self, _: &mut Outbox, id: u64, request: ClusterRequest<'_>) -> Flow {
        let owned = |urls: Vec<&str>| urls.into_iter().map(str::to_owned).collect();
        let (method, request) = match request {
            ClusterRequest::MemberList { is_linearizable: linearizable } => {
                (Method::MemberList, pb::MemberListRequest { linearizable }.encode_to_vec())
            }
            ClusterRequest::MemberAdd { is_learner, peer_urls } => {
                let add = pb::MemberAddRequest { is_learner, peer_urls: owned(peer_urls) };
                (Method::MemberAdd, add.encode_to_vec())
            }
            ClusterRequest::MemberRemove { id } => {
                (Method::MemberRemove, pb::MemberRemoveRequest { id }.encode_to_vec())
            }
            ClusterRequest::MemberUpdate { id, peer_urls } => {
                let update = pb::MemberUpdateRequest { id, peer_urls: owned(peer_urls) };
                (Method::MemberUpdate, update.encode_to_vec())
            }
            ClusterRequest::MemberPromote { id } => {
                (Method::MemberPromote, pb::MemberPromoteRequest { id }.encode_to_vec())
            }
            ClusterRequest::MoveLeader { target_id } => {
                (Method::MoveLeader, pb::MoveLeaderRequest { target_id }.encode_to_vec())
            }
        };
        self.forward(id, method, request)
    }

    /// etcd has none of these calls, and gRPC has no fences.
    fn on_coordination_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: CoordinationRequest<'_>,
    ) -> Flow {
        match request {
            _ if self.link.is_etcd => {
                outbox.error(id, &api::status::Status::fixed(Code::Unimplemented, NOT_IN_ETCD));
                Flow::Continue
            }
            CoordinationRequest::Txn(txn) if txn.fence.is_none() => {
                let request = coordination::txn_request(&txn).encode_to_vec();
                self.forward(id, Method::ExtendedTxn, request)
            }
            CoordinationRequest::List(list) => {
                self.forward(id, Method::List, coordination::list_request(&list).encode_to_vec())
            }
            CoordinationRequest::Txn(_) | CoordinationRequest::Fence(_) => {
                self.refuse(outbox, id);
                Flow::Continue
            }
        }
    }

    /// gRPC does not report the versions, so they are empty.
    fn on_version_request(&mut self, outbox: &mut Outbox, id: u64, request: VersionRequest) {
        match request {
            VersionRequest::Get => {
                outbox.respond(id, 0, WireResponse::Versions(request, &Versions::default()));
            }
            VersionRequest::Upgrade => self.refuse(outbox, id),
        }
    }

    /// Every keyspace counts as unsharded. The server refuses the calls to one that is not.
    fn on_keyspace_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: KeyspaceRequest<'_>,
    ) -> Flow {
        let KeyspaceRequest::Select { name, .. } = request else {
            self.refuse(outbox, id);
            return Flow::Continue;
        };
        let (name, mut server) = (Some(name).filter(|name| !name.is_empty()), self.link.server());
        if self.link.is_etcd && names_other(name) || server.select_keyspace(name).is_err() {
            outbox.error(
                id,
                &api::status::Status::fixed(Code::FailedPrecondition, grpc::NO_KEYSPACES),
            );
            return Flow::Continue;
        }
        self.link.set_server(server);
        let reply = KeyspaceReply::Select(ShardMap { id: UNKNOWN_KEYSPACE, cores: vec![0] });
        outbox.respond(id, 0, WireResponse::Keyspace { revision: 0, reply: &reply });
        Flow::Continue
    }

    fn on_failover_request(&mut self, _: &mut Outbox, id: u64, request: FailoverRequest) -> Flow {
        let (link, server) = (Arc::clone(&self.link), self.link.server());
        let call = async move {
            if request == FailoverRequest::Conditions {
                // etcd writes each AuthStatus to its log.
                let method = if link.is_etcd { Method::MemberList } else { Method::AuthStatus };
                let condition = grpc::condition(&server, method).await?;
                let report = ShardReport { condition, epoch: 0 };
                link.send(|outbox| outbox.respond_with_conditions(id, [report].into_iter()));
            } else {
                let header = convert::header(Some(current_header(&server).await?));
                let unknown = HistoryReply { next_term: header.raft_term, ..Default::default() };
                link.send(|outbox| outbox.respond_with_history(id, header, unknown));
            }
            Ok(())
        };
        self.start(id, Box::pin(call))
    }

    /// The watches are woken after all input.
    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}
}

/// Gets the member's IDs and revision. This needs no login and no quorum.
pub(super) async fn current_header(server: &Connection) -> Result<pb::ResponseHeader, Status> {
    let header = match server.unary::<(), pb::StatusResponse>(Method::Status, ()).await {
        Ok(status) => status.header,
        Err(_) => watch::header_of_refusal(server).await?,
    };
    Ok(header.unwrap_or_default())
}
