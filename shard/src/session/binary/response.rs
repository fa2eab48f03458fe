//! Encodes a replica's response to a call as the response of corestone's binary client protocol.
//!
//! Invariants:
//! - Every outcome sends exactly one response or error.
//!
//! Source: docs/format/wire.md.

use api::wire::{
    KeyspaceReply, LeaseTimeToLive, MemberStatus, Opcode, Outbox, VersionRequest, Versions,
    WireResponse, WireResponseHeader,
};
use api::{ClusterVersion, Response, status};
use net::etcd::method::Method;

use super::in_flight::Kind;
use crate::call::errors::status_of;
use crate::call::{
    AdminResponse, AuthResponse, CallResponse, KeyspaceResponse, MemberChangeKind, Outcome,
    StandbyResponse, Unavailable,
};
use crate::session::Context;

/// Sends the response to a request of this `kind`. Large parts are taken out of `response`.
#[inline(never)]
pub(super) fn send(
    response: &mut CallResponse,
    kind: &Kind,
    outbox: &mut Outbox,
    context: &Context,
) {
    let (id, term) = (response.origin.stream, response.raft_term);
    let epoch = || context.memory.shared.flags(response.origin.group).epoch();
    match &mut response.outcome {
        Outcome::Applied(Response::Done { revision }) if matches!(kind, Kind::Import) => {
            let reply = &KeyspaceReply::Import;
            outbox.respond(id, term, WireResponse::Keyspace { revision: *revision, reply });
        }
        Outcome::Applied(Response::Rejected { reject, .. }) => {
            outbox.settle(id, epoch(), &status::from_reject(*reject));
        }
        Outcome::Failed(why @ (Unavailable::ResponseLost | Unavailable::PrevKvLost)) => {
            outbox.settle(id, epoch(), &status_of(*why));
        }
        Outcome::Applied(applied) => outbox.respond_with_applied(id, term, applied),
        Outcome::Range(Ok(range)) => {
            let opcode = match kind {
                Kind::Logged(it) if it.method == Method::RangeStream => Opcode::RangeStreamReply,
                Kind::Logged(it) if it.method == Method::List => Opcode::ListReply,
                _ => Opcode::RangeReply,
            };
            outbox.send_range((opcode, id), term, range);
        }
        Outcome::RangeChunk(_) => unreachable!("a chunk does not end its request"),
        Outcome::ReadTxn(Ok(txn)) => outbox.respond(id, term, WireResponse::Txn(txn)),
        Outcome::Range(Err(reject))
        | Outcome::ReadTxn(Err(reject))
        | Outcome::HashKv(Err(reject)) => outbox.error(id, &status::from_reject(*reject)),
        Outcome::LeaseKeepAlive { revision, id: lease, ttl_s } => {
            let (revision, ttl_s) = (*revision, *ttl_s);
            outbox.respond(id, term, WireResponse::LeaseKeepAlive { revision, id: *lease, ttl_s });
        }
        Outcome::LeaseTimeToLive(lease) => {
            let time_to_live = LeaseTimeToLive {
                id: lease.id,
                ttl_s: lease.ttl_s,
                granted_ttl_s: lease.granted_ttl_s,
                keys: Vec::new(),
            };
            let (revision, keys) = (lease.revision, &lease.keys);
            outbox.respond(
                id,
                term,
                WireResponse::LeaseKeys { revision, lease: &time_to_live, keys },
            );
        }
        Outcome::Admin(AdminResponse::LeaseIds { revision, ids }) => {
            outbox.respond(
                id,
                term,
                WireResponse::Leases { revision: *revision, ids: ids.as_slice() },
            );
        }
        Outcome::Status(status) if matches!(kind, Kind::Leader) => {
            // The caller may not have logged in, so it does not learn the revision.
            let reply = &KeyspaceReply::Leader(status.leader);
            outbox.respond(id, term, WireResponse::Keyspace { revision: 0, reply });
        }
        Outcome::Status(status) => {
            if let Kind::History(point) = kind {
                return super::history::respond(outbox, (id, term), *point, status);
            }
            let revision = status.revision;
            let status = member_status(status, context);
            outbox.respond(id, term, WireResponse::Status { revision, status: &status });
        }
        Outcome::Failed(why) => outbox.error(id, &status_of(*why)),
        Outcome::Admin(AdminResponse::Members(members)) => {
            outbox.respond(id, term, WireResponse::MemberList { members });
        }
        Outcome::MembersChanged { kind, members } => {
            let members = &members[..];
            let changed = match *kind {
                MemberChangeKind::Added { id } => WireResponse::MemberAdd { id, members },
                MemberChangeKind::Removed => WireResponse::MemberRemove { members },
                MemberChangeKind::Updated => WireResponse::MemberUpdate { members },
                MemberChangeKind::Promoted { .. } => WireResponse::MemberPromote { members },
            };
            outbox.respond(id, term, changed);
        }
        Outcome::Upgraded(version) => {
            outbox.respond(
                id,
                term,
                WireResponse::Versions(VersionRequest::Upgrade, &versions(*version)),
            );
        }
        Outcome::Done => outbox.respond(id, term, WireResponse::MoveLeader),
        Outcome::Keyspace(done) => {
            let reply = &match std::mem::replace(done, KeyspaceResponse::Done) {
                KeyspaceResponse::Created(keyspace) => KeyspaceReply::Create(*keyspace),
                KeyspaceResponse::Done => KeyspaceReply::Drop,
                KeyspaceResponse::List(keyspaces) => KeyspaceReply::List(keyspaces),
                KeyspaceResponse::Failed(status) => return outbox.error(id, &status),
                KeyspaceResponse::Summary(_)
                | KeyspaceResponse::Status(_)
                | KeyspaceResponse::Access(_) => unreachable!("only gRPC has this request"),
            };
            outbox.respond(id, term, WireResponse::Keyspace { revision: 0, reply });
        }
        Outcome::Insight(_) | Outcome::Cut(_) => {
            unreachable!("only gRPC and the gateway have these requests")
        }
        Outcome::Standby(response) => match &**response {
            StandbyResponse::Failed(status) => outbox.error(id, status),
            _ => unreachable!("the binary protocol has only reads, which a standby may refuse"),
        },
        Outcome::Refused(reject) => outbox.error(id, &status::from_reject(*reject)),
        Outcome::Auth(AuthResponse::LoggedIn { revision, proof, .. }) => {
            let header = WireResponseHeader { revision: *revision, raft_term: term };
            outbox.respond_to_login(id, header, proof.as_deref());
        }
        Outcome::Auth(_)
        | Outcome::Hash { .. }
        | Outcome::HashKv(Ok(_))
        | Outcome::Backup(_)
        | Outcome::Admin(_)
        | Outcome::NoDowngrade
        | Outcome::Health(_) => {
            unreachable!("the binary protocol has no request with this outcome")
        }
    }
}

pub(super) fn versions(in_effect: ClusterVersion) -> Versions {
    Versions::new(crate::config::RELEASE, in_effect.number(), ClusterVersion::NEWEST.number())
}

fn member_status(status: &crate::call::Status, context: &Context) -> MemberStatus {
    MemberStatus {
        version: context.config.server_version.clone(),
        storage_version: crate::metrics::cluster_version(&context.config.server_version),
        db_size_bytes: status.db_size_bytes,
        db_size_in_use_bytes: status.db_size_in_use_bytes,
        db_size_quota_bytes: status.db_size_quota_bytes,
        leader: status.leader,
        raft_index: status.raft_index,
        raft_applied_index: status.raft_applied_index,
        is_learner: status.is_learner,
        errors: status.errors(),
    }
}
