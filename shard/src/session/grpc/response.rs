//! Encodes the results of requests, watch events and watch notifications (such as progress or
//! cancellation) as gRPC messages.
//!
//! Invariants:
//! - Response headers are filled in as etcd fills them.
//! - A result is encoded directly into the connection's output. A large one is encoded in pieces as
//!   the client reads it.

use api::{Member, Response, status};
use net::etcd::cancel_reason;
use net::etcd::decode::WatchFilters;
use net::etcd::encode::{self, AlarmMember, Header, Responder, WatchFragments, WatchHead};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb;
use net::http2::{StreamId, Transmit};

use super::large_response::LargeResponse;
use super::shared_events::SharedEvents;
use super::stream::{Stream, finish, respond};
use super::{auth, backup, large_response, range_stream};
use crate::call::errors::{OK, error_status};
use crate::call::{
    AdminResponse, CallResponse, InsightResponse, KeyspaceResponse, MemberChangeKind, Outcome,
    StandbyResponse, WatchBatch, WatchDelivery, WatchNotice, WatchNoticeKind,
};
use crate::limits::SHARED_EVENTS_BYTES_MIN;
use crate::session::Context;

/// Sends a response, or starts a large one. Returns true if the stream has ended.
pub(super) fn send(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    response: &mut CallResponse,
    context: &mut Context,
) -> bool {
    stream.pending_responses = stream.pending_responses.saturating_sub(1);
    stream.record.on_outcome(&response.outcome);
    let method = stream.method;
    if let Outcome::RangeChunk(_) = response.outcome {
        range_stream::send_chunk(transmit, stream, response, context);
        return false;
    }
    if let Some(large) = LargeResponse::take_from(method, response, context) {
        return large_response::begin(transmit, id, stream, large, context);
    }
    if let Outcome::Backup(Ok(piece)) = &response.outcome {
        let request_id = (response.origin.connection, id);
        let is_over = backup::send(transmit, request_id, stream, piece, context);
        if is_over {
            finish(transmit, id, stream, &OK, context);
        }
        return is_over;
    }
    if let Some(status) = error_status(&response.outcome) {
        finish(transmit, id, stream, &status, context);
        return true;
    }
    let responder = context.responder(response.raft_term);
    let write = |out: &mut Vec<u8>, context: &Context| match &response.outcome {
        // The last chunk, which may be the only one.
        Outcome::Range(Ok(range)) if method == Method::RangeStream => {
            encode::encode_range_stream(out, Some(&responder.at(range.revision)), range);
        }
        outcome => encode(out, &responder, (method, outcome), context),
    };
    if method == Method::LeaseKeepAlive {
        context.metrics.grpc_sent(method.id() as usize - 1);
        transmit.send(StreamId(id), |out| write(out, context));
        return false;
    }
    respond(transmit, id, stream, context, write);
    true
}

/// Encodes the message for a successful outcome. Backups and health reports are handled elsewhere.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    responder: &Responder,
    (method, outcome): (Method, &Outcome),
    context: &Context,
) {
    match outcome {
        Outcome::Applied(response) => encode_applied(out, responder, method, response),
        Outcome::Range(Ok(response)) if method == Method::List => {
            encode::encode_list(out, responder, response)
        }
        Outcome::Range(Ok(response)) => encode::encode_range(out, responder, response),
        Outcome::ReadTxn(Ok(response)) => encode::encode_txn(out, responder, response),
        Outcome::LeaseKeepAlive { revision, id, ttl_s } => {
            encode::encode_lease_keep_alive(out, &responder.at(*revision), *id, *ttl_s);
        }
        Outcome::LeaseTimeToLive(lease) => {
            let header = responder.at(lease.revision);
            encode::encode_lease_time_to_live(out, &header, &lease.times(), lease.keys.iter());
        }
        Outcome::Admin(AdminResponse::LeaseIds { revision, ids }) => {
            encode::encode_lease_leases(
                out,
                &responder.at(*revision),
                ids.as_slice().iter().copied(),
            );
        }
        Outcome::Admin(AdminResponse::LeaseTtls(list)) => encode::encode_message(out, list),
        Outcome::Status(status) => encode_status(out, responder, status, context),
        Outcome::Auth(response) => auth::encode(out, responder, response),
        Outcome::Hash { revision, hash } => {
            encode::encode_hash(out, &responder.at(*revision), *hash);
        }
        Outcome::HashKv(Ok(hash)) => encode::encode_hash_kv(
            out,
            &responder.at(hash.revision),
            hash.hash,
            hash.compact_revision,
            hash.hash_revision,
        ),
        Outcome::Admin(AdminResponse::Alarms { revision, alarms }) => {
            let alarms = alarms
                .iter()
                .map(|(member_id, alarm)| AlarmMember { member_id: *member_id, alarm: *alarm });
            encode::encode_alarms(out, &responder.at(*revision), alarms);
        }
        Outcome::Admin(AdminResponse::Members(members)) => {
            let message = etcdserverpb::MemberListResponse {
                header: Some(responder.at(0).into()),
                members: proto_members(members),
            };
            encode::encode_message(out, &message);
        }
        Outcome::MembersChanged { kind, members } => {
            encode_members_changed(out, responder, *kind, members);
        }
        Outcome::Done
        | Outcome::Upgraded(_)
        | Outcome::Keyspace(KeyspaceResponse::Done | KeyspaceResponse::Created(_)) => {
            encode::encode_header_only(out, None)
        }
        Outcome::Keyspace(KeyspaceResponse::Summary(summary)) => {
            encode::encode_message(out, summary)
        }
        Outcome::Keyspace(KeyspaceResponse::Status(status)) => {
            encode::encode_message(out, &**status)
        }
        Outcome::Keyspace(KeyspaceResponse::Access(access)) => {
            encode::encode_message(out, &**access)
        }
        Outcome::Keyspace(_) => {
            unreachable!("only the binary protocol has this request")
        }
        Outcome::Standby(response) => match &**response {
            StandbyResponse::Status(status) => encode::encode_message(out, status),
            StandbyResponse::Promoted(promoted) => encode::encode_message(out, promoted),
            StandbyResponse::History(history) => encode::encode_message(out, history),
            _ => unreachable!("the others are errors, or are for the source thread"),
        },
        Outcome::Cut(outcome) => match &**outcome {
            crate::call::CutOutcome::Taken(cut) => encode::encode_message(out, cut),
            _ => unreachable!("the others are errors, or are for the coordinator"),
        },
        Outcome::Insight(response) => match &**response {
            InsightResponse::Usage(usage) => encode::encode_message(out, usage),
            InsightResponse::Top(top) => encode::encode_message(out, top),
            InsightResponse::Overview(overview) => encode::encode_message(out, overview),
        },
        Outcome::NoDowngrade => {
            let version = crate::metrics::cluster_version(&context.config.server_version);
            let version = version.strip_suffix(".0").unwrap_or(&version).to_owned();
            let header = Some(responder.at(context.revision).into());
            encode::encode_message(out, &etcdserverpb::DowngradeResponse { header, version });
        }
        Outcome::Range(Err(_))
        | Outcome::ReadTxn(Err(_))
        | Outcome::HashKv(Err(_))
        | Outcome::Backup(_)
        | Outcome::RangeChunk(_)
        | Outcome::Failed(_)
        | Outcome::Refused(_)
        | Outcome::Health(_) => {
            unreachable!("the caller handles errors, chunks, backups and health reports")
        }
    }
}

fn encode_applied(out: &mut Vec<u8>, responder: &Responder, method: Method, response: &Response) {
    match response {
        Response::Put(put) => encode::encode_put(out, responder, put),
        Response::DeleteRange(delete) => encode::encode_delete_range(out, responder, delete),
        Response::Txn(txn) => encode::encode_txn(out, responder, txn),
        Response::Extended(extended) => encode::encode_extended(out, responder, method, extended),
        Response::Fence { .. } => unreachable!("only the binary protocol has this request"),
        Response::Compact { revision } => {
            encode::encode_compaction(out, &responder.at(*revision));
        }
        Response::LeaseGrant { revision, id, ttl_s } => {
            encode::encode_lease_grant(out, &responder.at(*revision), *id, *ttl_s);
        }
        Response::LeaseRevoke { revision } => {
            encode::encode_lease_revoke(out, &responder.at(*revision));
        }
        Response::Alarm { revision, touched } => {
            let alarms = touched
                .iter()
                .map(|(member_id, alarm)| AlarmMember { member_id: *member_id, alarm: *alarm });
            encode::encode_alarms(out, &responder.at(*revision), alarms);
        }
        Response::Authenticated { revision, token, .. } => {
            auth::encode_token(out, responder, *revision, token);
        }
        // A change of users or roles, for which etcd returns only a header.
        Response::Done { revision } => {
            encode::encode_header_only(out, Some(&responder.at(*revision)));
        }
        Response::Rejected { .. } => unreachable!("the caller handles rejections"),
    }
}

fn encode_status(
    out: &mut Vec<u8>,
    responder: &Responder,
    status: &crate::call::Status,
    context: &Context,
) {
    let storage_version = crate::metrics::cluster_version(&context.config.server_version);
    let message = etcdserverpb::StatusResponse {
        header: Some(responder.at(status.revision).into()),
        version: context.config.server_version.clone(),
        db_size: status.db_size_bytes,
        leader: status.leader,
        raft_index: status.raft_index,
        raft_term: responder.raft_term,
        raft_applied_index: status.raft_applied_index,
        errors: status.errors(),
        db_size_in_use: status.db_size_in_use_bytes,
        is_learner: status.is_learner,
        storage_version,
        db_size_quota: status.db_size_quota_bytes,
        downgrade_info: Some(etcdserverpb::DowngradeInfo::default()),
    };
    encode::encode_message(out, &message);
}

fn proto_members(members: &[Member]) -> Vec<etcdserverpb::Member> {
    let members = members.iter().map(|member| etcdserverpb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    });
    members.collect()
}

fn encode_members_changed(
    out: &mut Vec<u8>,
    responder: &Responder,
    kind: MemberChangeKind,
    members: &[Member],
) {
    let header = Some(responder.at(0).into());
    let members = proto_members(members);
    match kind {
        MemberChangeKind::Added { id } => {
            let member = members.iter().find(|member| member.id == id).cloned();
            let message = etcdserverpb::MemberAddResponse { header, member, members };
            encode::encode_message(out, &message);
        }
        MemberChangeKind::Removed => {
            encode::encode_message(out, &etcdserverpb::MemberRemoveResponse { header, members });
        }
        MemberChangeKind::Updated => {
            encode::encode_message(out, &etcdserverpb::MemberUpdateResponse { header, members });
        }
        MemberChangeKind::Promoted { .. } => {
            encode::encode_message(out, &etcdserverpb::MemberPromoteResponse { header, members });
        }
    }
}

/// Sends one watch's share of a batch.
pub(crate) fn send_events(
    transmit: &mut Transmit,
    id: u32,
    batch: &WatchBatch,
    delivery: &WatchDelivery,
    shared: &mut SharedEvents,
    context: &mut Context,
) {
    let stream = StreamId(id);
    let method = Method::Watch.id() as usize - 1;
    let header = context.responder(batch.raft_term).at(batch.header_revision);
    if delivery.size_bytes < SHARED_EVENTS_BYTES_MIN && !batch.has_more {
        context.metrics.grpc_sent(method);
        let template = shared.template(batch, delivery, &header);
        return transmit.send(stream, |out| template.encode(out, delivery.watch_id));
    }
    if delivery.is_shared {
        context.metrics.grpc_sent(method);
        let mut head = Vec::new();
        encode::encode_watch(
            &mut head,
            &header,
            &WatchHead { watch_id: delivery.watch_id, ..WatchHead::default() },
        );
        return transmit.send_shared(
            stream,
            &head,
            shared.protobuf(batch, delivery, context.memory.responses(delivery.origin.group)),
        );
    }
    if !delivery.fragment {
        context.metrics.grpc_sent(method);
        return transmit.send(stream, |out| encode_events(out, batch, delivery, context));
    }
    let events = delivery.events(batch);
    let filters = WatchFilters::default();
    let size_bytes_max = context.config.clients.max_request_bytes + FRAGMENT_SLACK_BYTES;
    let (watch_id, prev_kv) = (delivery.watch_id, delivery.prev_kv);
    let mut pieces =
        WatchFragments::new(header, watch_id, filters, prev_kv, size_bytes_max, events);
    let mut piece = Vec::new();
    while pieces.encode_next(&mut piece) {
        if batch.has_more && pieces.is_finished() {
            encode::encode_fragment_flag(&mut piece);
        }
        context.metrics.grpc_sent(method);
        transmit.send(stream, |out| out.extend_from_slice(&piece));
        piece.clear();
    }
}

/// Encodes one watch's share of a batch as one message.
pub(crate) fn encode_events(
    out: &mut Vec<u8>,
    batch: &WatchBatch,
    delivery: &WatchDelivery,
    context: &Context,
) {
    let header = context.responder(batch.raft_term).at(batch.header_revision);
    let (filters, events) = (WatchFilters::default(), delivery.events(batch));
    let (watch_id, prev_kv) = (delivery.watch_id, delivery.prev_kv);
    let sent = encode::encode_watch_events(out, &header, watch_id, filters, prev_kv, events);
    assert!(0 < sent, "a delivery holds events of its watch");
    if batch.has_more {
        encode::encode_fragment_flag(out);
    }
}

/// etcd fragments a watch response at the request size limit plus this.
const FRAGMENT_SLACK_BYTES: usize = 512 << 10;
const _: () = assert!(SHARED_EVENTS_BYTES_MIN < FRAGMENT_SLACK_BYTES, "small events are not split");

const TOO_MANY: &str = "etcdserver: too many requests";

/// Sends a watch notice.
pub(crate) fn send_notice(
    transmit: &mut Transmit,
    id: u32,
    notice: &WatchNotice,
    context: &mut Context,
) {
    context.metrics.grpc_sent(Method::Watch.id() as usize - 1);
    transmit.send(StreamId(id), |out| encode_notice(out, notice, context));
}

/// Encodes a watch notice as a `WatchResponse`.
pub(crate) fn encode_notice(out: &mut Vec<u8>, notice: &WatchNotice, context: &Context) {
    let header = context.responder(notice.raft_term).at(notice.revision);
    let refused = |cancel_reason| WatchHead {
        watch_id: cancel_reason::WATCH_ID_NONE,
        created: true,
        canceled: true,
        cancel_reason,
        ..WatchHead::default()
    };
    let watch_id = notice.watch_id;
    let reason = match notice.kind {
        WatchNoticeKind::RefusedAuth(reject) | WatchNoticeKind::Revoked(reject) => {
            status::from_reject(reject).to_string()
        }
        _ => String::new(),
    };
    let head = match notice.kind {
        WatchNoticeKind::Created => WatchHead { watch_id, created: true, ..WatchHead::default() },
        WatchNoticeKind::RefusedDuplicateId => refused(cancel_reason::WATCH_ID_DUPLICATE),
        WatchNoticeKind::RefusedNegativeStart => refused(cancel_reason::START_REVISION_NEGATIVE),
        WatchNoticeKind::RefusedEmptyRange => refused(cancel_reason::RANGE_EMPTY),
        WatchNoticeKind::RefusedTooMany => refused(TOO_MANY),
        WatchNoticeKind::RefusedStopped => refused(cancel_reason::SERVER_STOPPED),
        WatchNoticeKind::RefusedAuth(_) => refused(&reason),
        WatchNoticeKind::Canceled
        | WatchNoticeKind::CanceledCompacted
        | WatchNoticeKind::Revoked(_) => {
            WatchHead { watch_id, canceled: true, cancel_reason: &reason, ..WatchHead::default() }
        }
        WatchNoticeKind::Compacted { compact_revision, is_too_large } => {
            let cancel_reason = if is_too_large { cancel_reason::REVISION_TOO_LARGE } else { "" };
            WatchHead {
                watch_id,
                canceled: true,
                compact_revision,
                cancel_reason,
                ..WatchHead::default()
            }
        }
        WatchNoticeKind::AllRevoked(_) => unreachable!("it ends the stream, or is dropped"),
        WatchNoticeKind::Progress | WatchNoticeKind::Position => {
            WatchHead { watch_id, ..WatchHead::default() }
        }
    };
    let is_compacted = matches!(notice.kind, WatchNoticeKind::Compacted { .. });
    let header = if is_compacted { Header { revision: 0, ..header } } else { header };
    encode::encode_watch(out, &header, &head);
}

#[cfg(test)]
mod tests {
    use net::etcd::encode::Ids;

    use super::*;
    use crate::call::{Origin, PutAck};
    use crate::input::{ConnectionId, CoreId};

    #[test]
    fn a_put_response_is_only_a_header() {
        let responder = Responder { ids: Ids::new(7, 1 << 60), raft_term: 300 };
        let origin = Origin {
            core: CoreId(0),
            group: Default::default(),
            connection: ConnectionId(1),
            stream: 1,
        };
        for revision in [1, 127, 128, 1 << 40] {
            let response = PutAck { origin, raft_term: 300, revision };
            let Outcome::Applied(response) = CallResponse::from(response).outcome else {
                unreachable!()
            };
            let (mut like_others, mut short) = (Vec::new(), Vec::new());
            encode_applied(&mut like_others, &responder, Method::Put, &response);
            encode::encode_header_only(&mut short, Some(&responder.at(revision)));
            assert_eq!(like_others, short);
        }
    }
}
