//! The `protobuf` output format of `corestone ctl`: the response as etcd's gRPC API encodes it.

use corestone_client::{ClusterMember, ResponseHeader};
use net::etcd::encode::{self, Ids, Responder, WatchHead};
use net::etcd::proto::etcdserverpb as pb;

use super::printable::Printable;

pub(super) fn show(out: &mut Vec<u8>, header: &ResponseHeader, printable: &Printable<'_>) {
    let ids = Ids::new(header.cluster_id, header.member_id);
    let responder = Responder { ids, raft_term: header.raft_term };
    let header = responder.at(header.revision);
    match printable {
        Printable::Put(put) => encode::encode_put(out, &responder, put),
        Printable::Get(range) => encode::encode_range(out, &responder, range),
        Printable::Del(delete) => encode::encode_delete_range(out, &responder, delete),
        Printable::Txn(txn) => encode::encode_txn(out, &responder, txn),
        Printable::Watch(message) => {
            encode::encode_watch(out, &header, &WatchHead::default());
            encode::encode_events(out, message.events.iter());
        }
        Printable::Members(members) | Printable::MemberChange { members, .. } => {
            let (header, members) = (Some(header.into()), members.iter().map(member).collect());
            encode::encode_message(out, &pb::MemberListResponse { header, members });
        }
        Printable::MemberAdd { added, .. } => {
            let response = pb::MemberAddResponse {
                header: Some(header.into()),
                member: added.members.iter().find(|it| it.id == added.id).map(member),
                members: added.members.iter().map(member).collect(),
            };
            encode::encode_message(out, &response);
        }
        // etcdctl prints only the header of these.
        Printable::LeaseGrant(_)
        | Printable::LeaseKeepAlive(_)
        | Printable::LeaseTimeToLive { .. }
        | Printable::Leases(_) => {
            encode::encode_message(out, &pb::ResponseHeader::from(header));
        }
        _ => unreachable!("check_format refuses this format for the command"),
    }
}

fn member(member: &ClusterMember) -> pb::Member {
    let ClusterMember { id, name, peer_urls, client_urls, is_learner, .. } = member.clone();
    pb::Member { id, name, peer_urls, client_urls, is_learner }
}
